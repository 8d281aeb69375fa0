//! The process that runs one system. It serves the controlling process's requests, one JSON line each, until its
//! standard input closes. Lines that do not start with a brace are the system's own output.

use std::io::BufRead;
use std::path::Path;
use std::time::Duration;

use clap::ValueEnum;
use cluster_bench::{Work, name};
use d_engine_harness::load::Load;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::Result;
use crate::cluster::{self, Data};
use crate::consensus;
use crate::sqlite;
use crate::subject::Measure;

/// How long to wait for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the leader must stay the same after a pause, in which the election timeouts of followers may have passed.
const STEADY: Duration = Duration::from_millis(400);
/// How long one probe may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a system with its data below `dir` and answers requests until standard input ends; then the process exits.
pub fn serve(system: &str, dir: &Path, data: Data) -> Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let started = runtime.block_on(async {
        match cluster::start(system, dir, data).await {
            None => consensus::start(system).await.or_else(|| sqlite::start(system, dir, data)),
            started => started,
        }
    });
    let mut subjects = match started.unwrap_or_else(|| Err(format!("this program was built without {system}").into())) {
        Ok(subjects) => subjects,
        Err(why) => {
            println!("{}", json!({ "error": why.to_string() }));
            return Ok(());
        }
    };
    println!("{}", json!({ "subjects": subjects.iter().map(|subject| about(subject.as_ref())).collect::<Vec<_>>() }));
    for line in std::io::stdin().lock().lines() {
        let request: Value = serde_json::from_str(&line?)?;
        let answer = runtime.block_on(answer(&mut subjects, &request));
        println!("{}", answer.unwrap_or_else(|why| json!({ "error": why.to_string() })));
    }
    // Ends the child processes of the subjects; threads and nodes end with this process.
    drop(subjects);
    std::process::exit(0);
}

fn about(subject: &dyn Measure) -> Value {
    let works: Vec<_> = subject.works().iter().map(name).collect();
    json!({ "name": subject.name(), "about": subject.about(), "works": works })
}

async fn answer(subjects: &mut [Box<dyn Measure>], request: &Value) -> Result<Value> {
    let number = |name: &str| request[name].as_u64().ok_or_else(|| format!("{request} lacks {name}"));
    let subject = subjects.get_mut(usize::try_from(number("subject")?)?).ok_or("there is no such subject")?;
    match request["do"].as_str() {
        Some("fill") => {
            wait_for_leader(subject.as_mut(), false).await?;
            subject.fill().await?;
            Ok(json!({}))
        }
        Some("wait-for-leader") => {
            wait_for_leader(subject.as_mut(), request["steady"] == true).await?;
            Ok(json!({}))
        }
        Some("round") => {
            let work = Work::from_str(request["work"].as_str().unwrap_or_default(), false)?;
            let load = Load {
                clients: usize::try_from(number("clients")?)?,
                rate: None,
                round: Duration::from_nanos(number("nanoseconds")?),
                rounds: 1,
            };
            Ok(subject.round(work, &load).await?.json())
        }
        _ => Err(format!("unknown request {request}").into()),
    }
}

/// Waits until a leader answers; with `steady`, until the same one also answers some time later.
async fn wait_for_leader(subject: &mut dyn Measure, steady: bool) -> Result<()> {
    let begun = Instant::now();
    let mut last = String::new();
    while begun.elapsed() < LEADER_TIMEOUT {
        match probe(subject).await {
            Ok(_) if !steady => return Ok(()),
            Ok(leader) => {
                sleep(STEADY).await;
                match probe(subject).await {
                    Ok(still) if still == leader => return Ok(()),
                    Ok(_) => {}
                    Err(why) => last = why,
                }
            }
            Err(why) => last = why,
        }
        sleep(Duration::from_millis(20)).await;
    }
    Err(format!("no leader answered within {} s: {last}", LEADER_TIMEOUT.as_secs()).into())
}

async fn probe(subject: &mut dyn Measure) -> std::result::Result<u64, String> {
    match timeout(PROBE_TIMEOUT, subject.probe()).await {
        Ok(answered) => answered.map_err(|why| why.to_string()),
        Err(_) => Err(format!("a call had no answer after {} s", PROBE_TIMEOUT.as_secs())),
    }
}
