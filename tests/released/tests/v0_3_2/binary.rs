//! The binary: new commands, flags, environment variables, JSON fields and metrics.

use std::path::Path;
use std::time::Duration;

use crate::data::{config, start, unpack};
use crate::observed::{assert_appear, json_fields, metrics};
use crate::orders::{Orders, node_at};
use crate::support::{Lines, assert_still_there, d_engine, fields, request, stdout};

/// Run against the released application, in this order. `json.txt` lists the fields that each command prints.
const ONLINE: &[&str] = &[
    "app timers",
    "app retry-timer audit",
    "app cancel-timer 1",
    "app rows cents --limit 1",
    "app set-row last-id %00 7",
    "app delete-row last-id %00",
    "app upgrade",
    "app status",
    "status",
    "snapshot save archive",
];

/// Run on that archive, and on a damaged directory.
const OFFLINE: &[&str] = &["snapshot inspect archive", "snapshot save stopped --dir restored"];

/// Whether the command accepts a flag, which may be a hidden alias.
fn accepts(dir: &Path, command: &str, flag: &str) -> bool {
    // The second flag keeps the command from running. clap names the first argument that it does not know.
    let refused = d_engine(dir, &format!("{command} {flag}=1 --no-such-flag")).output().unwrap();
    !String::from_utf8(refused.stderr).unwrap().contains(&format!("unexpected argument '{flag}"))
}

#[test]
fn every_command_keeps_its_flags_and_environment_variables() {
    let dir = tempfile::tempdir().unwrap();
    for line in include_str!("commands.txt").lines() {
        let (command, inputs) = line.split_once(':').unwrap();
        let help = stdout(&mut d_engine(dir.path(), &format!("{command} --help")));
        for input in inputs.split_whitespace() {
            let is_known = match input.strip_prefix('$') {
                Some(variable) => help.contains(&format!("[env: {variable}")),
                None => accepts(dir.path(), command, input),
            };
            assert!(is_known, "`{command}` no longer accepts {input}");
        }
    }
    assert!(!accepts(dir.path(), "verify", "--never-released"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_keeps_its_json_fields_and_metrics() {
    d_engine::metrics::install().unwrap();
    let (application, dir, mut today) = (unpack("application"), unpack("backup"), Lines::new());
    let config = config(&application.path().join("node")).listen("127.0.0.1:0");
    let node = start(node_at::<Orders<2>>(config, Duration::ZERO)).await;
    let address = node.listen_address().unwrap();
    let client = |line: &str| d_engine(dir.path(), &format!("{line} --timeout 60 --endpoints {address} -o json"));

    assert_eq!(stdout(&mut client("app query 3")).trim(), "[[4,400]]");
    assert_eq!(stdout(client(r#"app call "Audit""#).args(["--once", "order 2"])).trim(), "2");
    assert_eq!(client(r#"app call {"Expire":1}"#).output().unwrap().status.code(), Some(3));
    assert_appear("metrics.txt", include_str!("metrics.txt"), |today| metrics(address, today));

    let mut add = |label: &str, text: String| {
        for value in serde_json::Deserializer::from_str(&text).into_iter() {
            fields(&format!("{label} => "), &value.unwrap(), &mut today);
        }
    };
    for line in ONLINE {
        add(line, stdout(&mut client(line)));
    }
    for path in ["/status.json", "/cluster.json"] {
        add(&format!("node {path}"), request(address, "GET", path, "").unwrap().1);
    }
    node.shutdown().await.unwrap();
    std::fs::write(dir.path().join("restored/log/log_state"), "damaged").unwrap();
    for line in OFFLINE {
        json_fields(line, &mut d_engine(dir.path(), line), &mut today);
    }
    assert_still_there("json.txt", include_str!("json.txt"), &today);
}
