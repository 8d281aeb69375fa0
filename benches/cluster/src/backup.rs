//! The cost of continuous backup in throughput and memory, also while the bucket hangs, and the speed of a replay.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use d_engine_harness::processes::log_tails;
use serde_json::Value;
use three_nodes::Result;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::processes::{Binary, Processes};
use crate::report::{self, Row, at_least, at_most, stated};
use crate::samples::Sampler;
use crate::writes::{self, Rates};

const ROUND: Duration = Duration::from_secs(2);
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// With one upload a second, the work for a round is done within the pause after it, and does not slow down the next cluster.
const INTERVAL: &str = "backup.interval_s=1";
const PAUSE: Duration = Duration::from_millis(1100);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// Writes without a backup, with one into a directory, and with an S3 bucket that hangs, in alternating rounds
    Writes,
    /// `backup fetch` replays puts
    Replay,
}

#[derive(Debug, Args)]
pub(crate) struct Backup {
    /// Keeps the nodes' data and the backup below this directory; its disk is measured
    #[arg(long)]
    dir: PathBuf,
    #[command(flatten)]
    binary: Binary,
    /// Measures only these parts
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = [Part::Writes, Part::Replay])]
    only: Vec<Part>,
    /// Rounds on each cluster
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Puts before the replay; after about 64 MiB of them, the backup starts a new base
    #[arg(long, default_value_t = 200_000)]
    puts: u64,
}

impl Backup {
    pub(crate) async fn measure(&self) -> Result<()> {
        let program = self.binary.path()?;
        for part in &self.only {
            let dir = tempfile::tempdir_in(std::path::absolute(&self.dir)?)?;
            let url = format!("file://{}", dir.path().join("bucket").display());
            let measured = match part {
                Part::Writes => self.writes(&program, dir.path(), &url).await,
                Part::Replay => self.replay(&program, dir.path(), &url).await,
            };
            let tails = || log_tails(&dir.path().join("directory"));
            report::print(&cluster_bench::name(part), measured.map_err(|why| format!("{why}{}", tails()).into()));
        }
        Ok(())
    }

    async fn writes(&self, program: &Path, dir: &Path, url: &str) -> Result<Vec<Row>> {
        let bucket = HangingBucket::start().await?;
        let mut hanging = Processes::new(program, &dir.join("hanging"), 3)?;
        hanging.environment = bucket.environment.clone();
        hanging.start_all(&["backup.url=s3://bucket/bench", INTERVAL]).await?;
        let clusters = [
            Processes::start(program, &dir.join("none"), 3, &[]).await?,
            Processes::start(program, &dir.join("directory"), 3, &[&format!("backup.url={url}"), INTERVAL]).await?,
            hanging,
        ];
        let (mut rates, mut peaks_mib) = ([(); 3].map(|()| Rates::default()), [0.0_f64; 3]);
        for cluster in &clusters {
            Rates::default().add_round(&cluster.client, ROUND / 2).await?;
        }
        for _ in 0..self.rounds {
            for ((cluster, rates), peak_mib) in clusters.iter().zip(&mut rates).zip(&mut peaks_mib) {
                let sampler = Sampler::start(cluster);
                rates.add_round(&cluster.client, ROUND).await?;
                sleep(PAUSE).await;
                let samples = sampler.stop();
                *peak_mib = cluster.nodes.ids().into_iter().map(|id| samples.peak_mib(id)).fold(*peak_mib, f64::max);
            }
        }
        until_uploaded(program, url, &clusters[1]).await?;
        if bucket.uploads.load(Ordering::Relaxed) == 0 {
            return Err(format!("no upload reached the hanging bucket{}", log_tails(&dir.join("hanging"))).into());
        }
        let mut rows = vec![
            stated("puts/s without a backup", rates[0].median()),
            stated("    peak MiB of the largest node", peaks_mib[0]),
        ];
        for (place, what) in [(1, "puts/s with a backup into a directory"), (2, "puts/s while the bucket hangs")] {
            rows.extend(rates[place].compared(what, &rates[0]));
            rows.push(at_most("    additional MiB of the largest node", peaks_mib[place] - peaks_mib[0], 64.0));
        }
        Ok(rows)
    }

    /// Times the whole command, including its start, the base and the new archive.
    async fn replay(&self, program: &Path, dir: &Path, url: &str) -> Result<Vec<Row>> {
        let settings = [&format!("backup.url={url}"), INTERVAL];
        let mut node = Processes::start(program, &dir.join("directory"), 1, &settings).await?;
        until_uploaded(program, url, &node).await?;
        writes::append(&node.client, self.puts, 500).await?;
        until_uploaded(program, url, &node).await?;
        node.shut_down().await?;
        let (mut rates, mut entries) = (Rates::default(), 0);
        for run in 0..5 {
            let (archive, started) = (dir.join(format!("{run}.archive")), Instant::now());
            let fetched = backup(program, &["fetch", url, &archive.display().to_string()]).await?;
            let indexes = fetched["index"].as_u64().zip(fetched["base_index"].as_u64());
            entries = indexes.map(|(last, base)| last - base).ok_or("`backup fetch` printed no indexes")?;
            rates.0.push(entries as f64 / started.elapsed().as_secs_f64());
        }
        let what = format!("`backup fetch` replays {entries} puts of {} bytes, puts/s", writes::HOT_VALUE_BYTES);
        Ok(vec![at_least(&what, rates.median(), 300_000.0)])
    }
}

/// Writes a key, and waits until the backup includes it.
async fn until_uploaded(program: &Path, url: &str, cluster: &Processes) -> Result<()> {
    let (index, started) = (cluster.client.put("uploaded", "").await?.index, Instant::now());
    loop {
        let listed = backup(program, &["list", url]).await;
        let newest = listed.as_ref().ok().and_then(|listed| listed["stretches"].as_array()?.last());
        if newest.and_then(|stretch| stretch["last_index"].as_u64()) >= Some(index) {
            return Ok(());
        }
        if started.elapsed() > UPLOAD_TIMEOUT {
            return Err(format!("the backup does not reach entry {index}: {}", listed?).into());
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// Runs `d-engine backup`, and returns its JSON output.
async fn backup(program: &Path, arguments: &[&str]) -> Result<Value> {
    let output = Command::new(program).arg("backup").args(arguments).args(["-o", "json"]).output().await?;
    if !output.status.success() {
        let [out, err] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        return Err(format!("`d-engine backup {}` failed: {out}{err}", arguments.join(" ")).into());
    }
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// An S3 endpoint on loopback that lists an empty bucket, and never answers any other request.
struct HangingBucket {
    /// The variables that direct a node here, with static credentials.
    environment: Vec<(&'static str, String)>,
    uploads: Arc<AtomicU64>,
    _server: JoinSet<()>,
}

impl HangingBucket {
    async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let environment = [
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ENDPOINT_URL_S3", &endpoint),
            ("AWS_ENDPOINT", &endpoint),
            ("AWS_ACCESS_KEY_ID", "bench"),
            ("AWS_SECRET_ACCESS_KEY", "bench"),
            ("AWS_REGION", "us-east-1"),
            ("NO_PROXY", "127.0.0.1"),
        ];
        let (uploads, mut server) = (Arc::<AtomicU64>::default(), JoinSet::new());
        let counter = Arc::clone(&uploads);
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(Self::serve(stream, Arc::clone(&counter)));
            }
        });
        Ok(Self {
            environment: environment.map(|(name, value)| (name, value.to_owned())).into(),
            uploads,
            _server: server,
        })
    }

    async fn serve(stream: TcpStream, uploads: Arc<AtomicU64>) -> std::io::Result<()> {
        const EMPTY: &str = "<ListBucketResult></ListBucketResult>";
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await? > 0 {}
        if head.starts_with("GET ") && head.contains("list-type=2") {
            let response =
                format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{EMPTY}", EMPTY.len());
            return stream.write_all(response.as_bytes()).await;
        }
        uploads.fetch_add((head.starts_with("PUT ") || head.starts_with("POST ")).into(), Ordering::Relaxed);
        std::future::pending().await
    }
}
