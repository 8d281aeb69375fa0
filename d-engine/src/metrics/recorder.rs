//! The process-wide Prometheus recorder.

use std::sync::OnceLock;
use std::time::Duration;

use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

/// Between two times at which the values of histograms are added up. Until then each takes memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Upper bounds of the buckets of all histograms of d-engine, in seconds: from a message on loopback to a disk that hangs.
const BUCKETS: &[f64] = &[
    0.000_025, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0,
    2.5, 5.0, 10.0,
];

static RECORDER: OnceLock<PrometheusHandle> = OnceLock::new();

/// The error returned when [`install`] cannot set up the Prometheus recorder.
#[derive(Debug, thiserror::Error)]
#[error("cannot install the metrics recorder: {why}")]
pub struct RecorderError {
    why: String,
}

impl From<BuildError> for RecorderError {
    fn from(error: BuildError) -> Self {
        let why = match error {
            BuildError::FailedToSetGlobalRecorder(_) => "another recorder is already installed in this process; \
                 metrics will be sent to that recorder instead"
                .to_owned(),
            other => other.to_string(),
        };
        Self { why }
    }
}

/// Installs a global Prometheus recorder, so that every node in this process serves `/metrics`.
///
/// Call it before you start any nodes.
///
/// # Errors
/// Fails if the process already has a recorder. That recorder then receives the nodes' metrics.
pub fn install() -> Result<(), RecorderError> {
    let builder = PrometheusBuilder::new().set_buckets_for_metric(Matcher::Prefix("d_engine_".to_owned()), BUCKETS)?;
    let recorder = builder.install_recorder()?;
    let kept = recorder.clone();
    let upkeep = move || {
        loop {
            std::thread::sleep(UPKEEP_INTERVAL);
            kept.run_upkeep();
        }
    };
    // As long as the process lives, like the recorder.
    let thread = std::thread::Builder::new().name("d-engine-metrics".to_owned()).spawn(upkeep);
    thread.map_err(|error| RecorderError { why: format!("starting a thread: {error}") })?;
    // Nobody else has one: the recorder was installed just now.
    let _ = RECORDER.set(recorder);
    Ok(())
}

/// What [`install`] has collected, in the format of Prometheus; `None`: it was not called.
pub(crate) fn text() -> Option<String> {
    let text = RECORDER.get()?.render();
    // What has no value is not there.
    Some(text.lines().filter(|line| !line.ends_with(" NaN")).flat_map(|line| [line, "\n"]).collect())
}
