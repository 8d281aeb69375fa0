//! The commands of one version against a node of another, and the archives that it makes there.

use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use d_engine_harness::processes::{LocalCluster, log_tails};
use d_engine_net::Client;
use tokio::time::sleep;

use crate::faults::POLL_INTERVAL;

const START_TIMEOUT: Duration = Duration::from_secs(30);
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Commands and their output, as far as it is always the same; `FILE` is a new file, `TXN` one with a transaction.
const COMMANDS: &[(&str, Option<&str>)] = &[
    ("put a/1 x", None),
    ("get a/1", Some("x")),
    ("put a/1 y --prev", None),
    ("cas a/1 --expect y z", None),
    ("txn TXN", None),
    ("range a/", Some("a/1\tz\na/2\tw")),
    ("range --count a/", Some("2")),
    ("watch a/ --prefix --from 1 --limit 4", None),
    ("lease grant 600 --id 7", Some("7")),
    ("put a/3 leased --lease 7", None),
    ("lease keep-alive 7", None),
    ("lease ttl 7 --keys", None),
    ("lease list", Some("7")),
    ("lease revoke 7", None),
    ("get a/2 --local", Some("w")),
    ("delete a/2", None),
    ("bench --duration 0.2 --rounds 1 --keys 10 --clients 4", None),
    ("status", None),
    ("member list", None),
    ("leader show", None),
    ("snapshot make", None),
    ("snapshot save FILE", None),
];

/// Runs the commands of each program against a node of the other one. Returns how many.
pub(crate) async fn check(released: &Path, todays: &Path, directory: &Path) -> Result<u64, String> {
    let mut count = 0;
    for (name, node, commands) in [("new-on-old", released, todays), ("old-on-new", todays, released)] {
        let directory = directory.join(name);
        let checked = on_node(node, commands, &directory).await;
        count += checked.map_err(|why| format!("{name}: {why}{}", log_tails(&directory)))?;
        // What either has saved, today's version restores.
        let archive = directory.join("archive");
        restores(todays, &archive, &directory.join("restored")).await.map_err(|why| format!("{name}: {why}"))?;
        count += 1;
    }
    Ok(count)
}

async fn on_node(node: &Path, program: &Path, directory: &Path) -> Result<u64, String> {
    let mut cluster = start(node, directory).await?;
    let files = [("FILE", directory.join("archive")), ("TXN", directory.join("txn"))];
    fs::write(&files[1].1, "if\n exists a/1\nthen\n put a/2 w\n").map_err(|error| error.to_string())?;
    for (line, expected) in COMMANDS {
        let with_files =
            files.iter().fold((*line).to_owned(), |line, (name, path)| line.replace(name, &path.display().to_string()));
        let printed = run(program, &with_files, cluster.address(1))?;
        if expected.is_some_and(|expected| expected != printed) {
            return Err(format!("d-engine {line} printed {printed:?} instead of {expected:?}"));
        }
    }
    cluster.shut_down(STOP_TIMEOUT).await?;
    Ok(COMMANDS.len() as u64)
}

/// Restores an archive as a new cluster. What that saves must have the same digest.
async fn restores(program: &Path, archive: &Path, directory: &Path) -> Result<(), String> {
    let (archive, second) = (archive.display(), directory.join("archive"));
    let mut cluster = LocalCluster::new(directory, 1)?;
    let (data, address) = (cluster.data(1), cluster.address(1).to_owned());
    let restore = format!("snapshot restore {archive} --node-id 1 --members 1={address} --dir {}", data.display());
    // The digests are compared, and they include the revision.
    let restore = format!("{restore} --bump-revision 0");
    run(program, &restore, "")?;
    serve(program, &mut cluster).await?;
    run(program, &format!("snapshot save {}", second.display()), &address)?;
    let digest = |archive: &dyn Display| -> Result<String, String> {
        let shown = run(program, &format!("snapshot inspect {archive}"), "")?;
        let line = shown.lines().find(|line| line.starts_with("digest"));
        line.map(str::to_owned).ok_or_else(|| format!("`snapshot inspect` shows no digest:\n{shown}"))
    };
    let (saved, restored) = (digest(&archive)?, digest(&second.display())?);
    if saved != restored {
        return Err(format!("the archive has the {saved}, the restored state the {restored}"));
    }
    cluster.shut_down(STOP_TIMEOUT).await
}

async fn start(program: &Path, directory: &Path) -> Result<LocalCluster, String> {
    let mut cluster = LocalCluster::new(directory, 1)?;
    serve(program, &mut cluster).await?;
    Ok(cluster)
}

/// Starts the only node of a cluster, and waits until it serves.
pub(crate) async fn serve(program: &Path, cluster: &mut LocalCluster) -> Result<Client, String> {
    let command = cluster.serve(program, 1, false);
    cluster.start(1, command)?;
    let client = Client::new([cluster.address(1)]).map_err(|error| error.to_string())?;
    let started = Instant::now();
    while let Err(error) = client.get("settled").await {
        cluster.check()?;
        if started.elapsed() > START_TIMEOUT {
            return Err(format!("the node does not serve within {} s: {error}", START_TIMEOUT.as_secs()));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(client)
}

/// What a command prints for scripts, without the last newline.
fn run(program: &Path, line: &str, endpoint: &str) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(line.split(' ')).args(["-o", "plain"]).stdin(Stdio::null());
    if !endpoint.is_empty() {
        command.args(["--endpoints", endpoint]);
    }
    let output = command.output().map_err(|error| format!("{} cannot be started: {error}", program.display()))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    Err(format!("d-engine {line} ended with {}: {}", output.status, text(&output.stderr)))
}
