//! A private S3 server on loopback, without telemetry.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use d_engine_core::BackendOptions;
use d_engine_harness::processes::free_ports;
use futures_util::TryStreamExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{ClientOptions, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, RetryConfig};

use super::eventually;

/// The server is stopped and deleted when this is dropped, or when the process exits in any way.
pub(crate) struct Seaweed {
    dir: PathBuf,
    ports: Vec<u16>,
    /// These shells clean up once their standard input is closed, which waiting for them does.
    server: Mutex<Option<Child>>,
    master: Child,
}

/// The backend's options for the server, or for a proxy of it.
pub(crate) fn settings(address: SocketAddr) -> [(&'static str, String); 4] {
    [
        ("url", "s3://stores/test".into()),
        ("endpoint", format!("http://{address}")),
        ("access_key_id", "node-key-id".into()),
        ("secret_access_key", "node-secret".into()),
    ]
}

pub(crate) fn options(address: SocketAddr) -> BackendOptions {
    settings(address).into_iter().fold(BackendOptions::default(), |options, (name, value)| options.with(name, value))
}

impl Seaweed {
    pub(crate) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap().keep();
        let ports = free_ports(8).unwrap();
        // The master holds no objects, and is never restarted, because it would then refuse writes for 15 s.
        let master = weed(&ports, "-master.peers=none -master.volumeSizeLimitMB=1024 -dir=. -volume=false");
        let sockets: String = ports.iter().map(|port| format!(" /tmp/seaweedfs-*-grpc-{port}.sock")).collect();
        let master = shell(&dir, &format!(r#"{master}; rm -rf "$PWD"{sockets}"#)).spawn().unwrap();
        let server = Self { dir, ports, server: Mutex::default(), master };
        server.run("mkdir data; command -v weed >/dev/null || { echo 'run `.ci/install bucket`' >&2; exit 1; }");
        server.set_writable(true);
        server.spawn();
        let address = |at: usize| format!("127.0.0.1:{}.{}", server.ports[at], server.ports[at + 1]);
        let weed = format!("weed -logdir=. shell -master {} -filer {}", address(0), address(4));
        server.run(&format!("echo s3.bucket.create -name stores | {weed}"));
        server.wait_until_ready();
        server
    }

    pub(crate) fn address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.ports[6]).into()
    }

    pub(crate) fn kill(&self) {
        if let Some(mut server) = self.server.lock().unwrap().take() {
            server.wait().unwrap();
        }
    }

    pub(crate) fn start(&self) {
        self.spawn();
        self.wait_until_ready();
    }

    pub(crate) fn save(&self, name: &str) {
        self.while_stopped(|| self.run(&format!("rm -rf {name} && cp -a data {name}")));
    }

    pub(crate) fn restore(&self, name: &str) {
        self.while_stopped(|| self.run(&format!("rm -r data && cp -a {name} data")));
    }

    /// Revokes or grants the nodes' permission to write.
    pub(crate) fn set_rejecting(&self, is_rejecting: bool) {
        self.while_stopped(|| self.set_writable(!is_rejecting));
    }

    /// Lists the objects of all stores.
    pub(crate) fn objects(&self) -> Vec<ObjectMeta> {
        self.as_admin(async |bucket| bucket.list(Some(&"test".into())).try_collect().await).unwrap()
    }

    /// Runs on another thread, because the caller may be within a runtime.
    pub(crate) fn as_admin<T: Send>(&self, work: impl AsyncFnOnce(AmazonS3) -> T + Send) -> T {
        #[allow(deprecated, reason = "ring is the provider that the node uses too")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = ClientOptions::new().with_allow_http(true).with_no_system_certificates(true);
        let bucket = AmazonS3Builder::new()
            .with_client_options(client.with_timeout(Duration::from_secs(60)))
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
            .with_endpoint(format!("http://{}", self.address()))
            .with_bucket_name("stores")
            .with_access_key_id("admin-key-id")
            .with_secret_access_key("admin-secret");
        let run = || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(work(bucket.build().unwrap()))
        };
        std::thread::scope(|scope| scope.spawn(run).join().unwrap())
    }

    fn while_stopped(&self, work: impl FnOnce()) {
        self.kill();
        work();
        self.start();
    }

    fn set_writable(&self, is_writable: bool) {
        let identity = |name: &str, actions: &str| {
            let key = format!(r#"{{"accessKey": "{name}-key-id", "secretKey": "{name}-secret"}}"#);
            format!(r#"{{"name": "{name}", "actions": ["Read", "List"{actions}], "credentials": [{key}]}}"#)
        };
        let admin = identity("admin", r#", "Write", "Admin""#);
        let node = identity("node", if is_writable { r#", "Write""# } else { "" });
        std::fs::write(self.dir.join("s3.json"), format!(r#"{{"identities": [{admin}, {node}]}}"#)).unwrap();
    }

    fn spawn(&self) {
        let flags = format!(
            "-master=false -master.peers=127.0.0.1:{}.{} -dir=data -volume.max=100 -volume.minFreeSpace=100MiB \
             -s3 -s3.config=s3.json -s3.port.iceberg=0 -s3.localSocket=s3.sock -filer.localSocket=filer.sock",
            self.ports[0], self.ports[1]
        );
        let script = weed(&self.ports, &flags);
        *self.server.lock().unwrap() = Some(shell(&self.dir, &script).spawn().unwrap());
        eventually("SeaweedFS listens", || std::net::TcpStream::connect(self.address()).is_ok());
    }

    /// One write proves too little. A new master accepts the write that creates its first volume, and then refuses others until it
    /// is 15 s old. Meanwhile, a lone write waits, but concurrent ones fail with status 500.
    fn wait_until_ready(&self) {
        let probe = async |bucket: AmazonS3| {
            for _ in 0..2 {
                bucket.put(&"probe".into(), vec![0; 4096].into()).await?;
            }
            bucket.get(&"probe".into()).await?.bytes().await
        };
        eventually("SeaweedFS stores objects", || self.as_admin(probe).is_ok());
    }

    fn run(&self, script: &str) {
        let output = shell(&self.dir, script).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for Seaweed {
    fn drop(&mut self) {
        self.kill();
        let _ = self.master.wait();
    }
}

/// A script that runs a server until its standard input is closed, and then kills it.
fn weed(ports: &[u16], flags: &str) -> String {
    let mut weed = format!("weed -logdir=. server -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false {flags}");
    for (service, ports) in ["master", "volume", "filer", "s3"].iter().zip(ports.chunks(2)) {
        weed += &format!(" -{service}.port={} -{service}.port.grpc={}", ports[0], ports[1]);
    }
    format!("exec >>log 2>&1; {weed} & read -r _; kill -9 $!; wait")
}

/// Finds the program that `.ci/install bucket` installs, or else the one in PATH.
fn shell(dir: &Path, script: &str) -> Command {
    let path = concat!(env!("CARGO_TARGET_TMPDIR"), "/../seaweedfs/bin:", env!("CARGO_MANIFEST_DIR"));
    let path = format!("{path}/../../target/seaweedfs/bin:{}", std::env::var("PATH").unwrap());
    let mut command = Command::new("sh");
    command.args(["-c", script]).current_dir(dir).env_clear().env("PATH", path).env("HOME", dir);
    command.stdin(Stdio::piped()).process_group(0);
    command
}
