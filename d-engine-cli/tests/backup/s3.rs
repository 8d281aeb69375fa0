//! A backup in a real S3 server, SeaweedFS, on loopback and with static credentials.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use d_engine_harness::processes::free_ports;

use crate::Store;
use crate::common::{Program, Ran, eventually, free_address, json};

const IDENTITIES: &str = r#"{"identities": [{
    "name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "test-key-id", "secretKey": "test-secret"}]
}]}"#;

/// Uses the program that `.ci/install backup` installs, or else the one in PATH.
fn weed(dir: &Path) -> Command {
    let installed = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("seaweedfs/bin/weed");
    let mut command = Command::new(if installed.exists() { &installed } else { Path::new("weed") });
    command.current_dir(dir).env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", dir);
    command.arg(format!("-logdir={}", dir.display()));
    command
}

/// Starts the server with the bucket `backups`, and returns its endpoint.
fn start(dir: &Path) -> (Program, String) {
    std::fs::write(dir.join("s3.json"), IDENTITIES).unwrap();
    let ports = free_ports(8).unwrap();
    let mut server = weed(dir);
    server.args(["server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.peers=none"]);
    server.args(["-dir=.", "-master.volumeSizeLimitMB=64", "-volume.max=32", "-volume.minFreeSpace=100MiB"]);
    server.args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"]);
    server.args(["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]);
    for (service, ports) in ["master", "volume", "filer", "s3"].iter().zip(ports.chunks(2)) {
        server.args([format!("-{service}.port={}", ports[0]), format!("-{service}.port.grpc={}", ports[1])]);
    }
    let server = Program::start(server);
    eventually("SeaweedFS listens", || std::net::TcpStream::connect(("127.0.0.1", ports[6])).is_ok());
    let address = |at: usize| format!("127.0.0.1:{}.{}", ports[at], ports[at + 1]);
    let mut shell = weed(dir);
    shell.args(["shell", "-master", &address(0), "-filer", &address(4)]);
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    shell.stdin.take().unwrap().write_all(b"s3.bucket.create -name backups\n").unwrap();
    Ran::from(shell.wait_with_output().unwrap()).ok();
    (server, format!("http://127.0.0.1:{}", ports[6]))
}

#[test]
#[ignore = "requires SeaweedFS; the backup lane runs it"]
fn a_destroyed_node_is_restored_from_s3() {
    let dir = tempfile::tempdir().unwrap();
    let (seaweed, endpoint) = start(dir.path());
    let store = |url: &str, secret: &str| Store {
        url: url.to_owned(),
        variables: vec![
            ("AWS_ENDPOINT_URL", endpoint.clone()),
            ("AWS_METADATA_ENDPOINT", endpoint.clone()),
            ("AWS_ACCESS_KEY_ID", "test-key-id".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", secret.to_owned()),
        ],
    };
    let good = store("s3://backups/eu/prod", "test-secret");
    good.backup("list", &[]).failed(1, "holds no backup");
    store("s3://absent/prod", "test-secret").backup("list", &[]).failed(1, "create the bucket");
    let refused = store("s3://backups/eu/prod", "wrong-secret").backup("list", &[]).failed(1, "check the credentials");
    assert!(!refused.err.contains("wrong-secret") && !refused.err.contains("test-key-id"), "{refused:?}");

    // The first base takes several parts.
    let (data, address) = (dir.path().join("data"), free_address());
    let server = crate::common::Server::leading(&data, 1, &address);
    let large = "0123456789".repeat(100_000);
    for key in 0..20 {
        server.run_with_input(&["put", &format!("large/{key}")], large.as_bytes()).ok();
    }
    assert_eq!(server.terminate(), 0);
    let server = good.serve(&data, &address);
    good.put(&server, "before", "the restart");
    server.kill();
    let restored = good.survives_a_disaster(good.serve(&data, &address), dir.path());
    assert!(restored.run(&["get", "large/19"]).ok() == large);
    let listed = json(&good.backup("list", &["--json"]).ok());
    assert!(
        listed["stretches"][0]["bases"] == 1 && listed["stretches"][0]["bytes"].as_u64() > Some(20_000_000),
        "{listed}"
    );

    seaweed.kill();
    good.backup("list", &[]).failed(1, "check the endpoint");
}
