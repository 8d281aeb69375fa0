//! A private PostgreSQL server for the demo and the tests. It listens only on a Unix socket in a temporary directory.

use std::io::{Error, Result};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// PostgreSQL refuses to run as root, so root runs it as this user.
const NOBODY: u32 = 65_534;

/// The server is stopped and deleted when this is dropped, or when the process exits in any way.
pub struct Server {
    dir: PathBuf,
    /// Cleans up once its standard input is closed.
    janitor: Child,
}

impl Server {
    /// Creates a database, and starts its server.
    ///
    /// # Errors
    /// Fails if PostgreSQL is not installed.
    pub fn start() -> Result<Self> {
        let dir =
            tempfile::Builder::new().permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700)).tempdir()?.keep();
        if dir.metadata()?.uid() == 0 {
            chown(&dir, Some(NOBODY), Some(NOBODY))?;
        }
        let mut janitor =
            shell(&dir, r#"read -r _; kill -9 "$(cat pooler.pid)"; pg_ctl stop -m immediate; rm -rf "$PWD""#)?;
        let janitor =
            janitor.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn()?;
        let server = Self { dir, janitor };
        server.run("initdb --username=postgres --auth=trust --no-sync --no-locale")?;
        server.restart()?;
        Ok(server)
    }

    /// Returns the connection string.
    pub fn url(&self) -> String {
        format!("host='{}' port=5432 user=postgres", self.dir.display())
    }

    /// Stops the server without writing its buffers.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub fn crash(&self) -> Result<()> {
        self.run("pg_ctl stop -m immediate")
    }

    /// Starts the stopped server, and waits until it accepts connections.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub fn restart(&self) -> Result<()> {
        // The accident test runs eight clusters at once, which can need more than the default of 100 connections.
        self.run(r#"pg_ctl start -l log -o "-h '' -p 5432 -N 300 -k '$PWD'" || { tail log >&2; exit 1; }"#)
    }

    /// Starts PgBouncer in transaction mode, and returns its connection string. Call this only once.
    ///
    /// # Errors
    /// Fails if PgBouncer is not installed.
    pub fn start_pooler(&self) -> Result<String> {
        self.run(
            r#"PATH=$PATH:/usr/sbin
            command -v pgbouncer || { echo 'PgBouncer is not installed; on Debian, run `apt install pgbouncer`' >&2; exit 1; }
            printf '%s\n' '[databases]' "* = host='$PWD' port=5432 user=postgres" '[pgbouncer]' "unix_socket_dir=$PWD" \
                auth_type=any pool_mode=transaction server_round_robin=1 server_login_retry=0 \
                "pidfile=$PWD/pooler.pid" "logfile=$PWD/pooler.log" >pooler.ini
            pgbouncer -d pooler.ini || exit 1
            for _ in $(seq 600); do pg_isready -h "$PWD" -p 6432 -U postgres && exit; sleep 0.1; done
            tail pooler.log >&2; exit 1"#,
        )?;
        Ok(format!("host='{}' port=6432 user=postgres", self.dir.display()))
    }

    /// Runs a shell script as the server's user, in the directory that contains the server's socket and its `data`.
    ///
    /// # Errors
    /// Fails if the script does.
    pub fn run(&self, script: &str) -> Result<()> {
        let output = shell(&self.dir, script)?.output()?;
        match output.status.code() {
            Some(0) => Ok(()),
            Some(127) => Err(Error::other("PostgreSQL is not installed; on Debian, run `apt install postgresql`")),
            _ => Err(Error::other(format!("{script}: {}", String::from_utf8_lossy(&output.stderr)))),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Waiting closes the janitor's input.
        let _ = self.janitor.wait();
    }
}

/// Debian keeps the server's programs out of `PATH`.
fn shell(dir: &std::path::Path, script: &str) -> Result<Command> {
    let mut command = Command::new("sh");
    command.arg("-c").arg(format!("for bin in /usr/lib/postgresql/*/bin; do PATH=$bin:$PATH; done; {script}"));
    command.current_dir(dir).env("PGDATA", dir.join("data"));
    if dir.metadata()?.uid() == NOBODY {
        command.uid(NOBODY).gid(NOBODY);
    }
    Ok(command)
}
