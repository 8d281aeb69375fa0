//! A shell for the commands of the manual.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

/// How the ports 9080 to 9089 begin on the pages.
const SHOWN_PORTS: &str = ":908";
/// The directory of the session on the pages.
const SHOWN_DIRECTORY: &str = "~";
/// After each command; with the line break before it, for output that does not end in one.
const END: &str = "\n-- end of the command --\n";
/// How long a command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// After this time without output, a command in the background has said what it had to say.
const QUIET: Duration = Duration::from_secs(3);
/// After this time without any output, it has nothing to say.
const SILENT: Duration = Duration::from_secs(10);
/// How long the nodes of a session may take to end.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
/// How often is looked whether something has happened.
const LOOK: Duration = Duration::from_millis(20);
/// Starts a cluster.
const UP: &str = "d-engine up";

/// Gives nodes election timeouts that outlast a stall of the machine, so that node 1 stays the leader. Other commands, such as
/// `config explain`, still show the defaults.
const STABLE_LEADER: &str = "case \"$1\" in up | serve) \
    export D_ENGINE__RAFT__ELECTION_TIMEOUT_MIN_MS=2000 D_ENGINE__RAFT__ELECTION_TIMEOUT_MAX_MS=2800 ;; esac";

/// Kills what runs in the background when the shell ends, and thus also when this process does.
const PREPARE: &str = "background=; trap 'kill $background 2>/dev/null; wait' EXIT\n";

/// One shell, in which the commands of a page run.
pub(crate) struct Session {
    shell: Child,
    input: Option<ChildStdin>,
    output: Receiver<Vec<u8>>,
    /// The directory that the session has created, and removes.
    directory: Option<PathBuf>,
    /// How the session's ports begin, in place of [`SHOWN_PORTS`].
    ports: String,
}

impl Session {
    /// Starts a shell with `d-engine` on its path, an empty directory, and private ports that the pages show as 9081 to 9089.
    pub(super) fn begin(binary: &Path) -> Result<Self, String> {
        // Sessions of one process may run at the same time, and ports look free until their nodes have started.
        static BEGUN: AtomicU32 = AtomicU32::new(0);
        let (process, number) = (std::process::id(), BEGUN.fetch_add(1, Ordering::Relaxed));
        let ports = free_ports(process + number)?;
        let because = |error| format!("could not start a session: {error}");
        let directory = std::env::temp_dir().join(format!("d-engine-book-{process}-{number}"));
        let programs = programs(&directory);
        for path in [&directory, &programs] {
            fs::create_dir_all(path).map_err(because)?;
        }
        // `up` would take ports 9081 to 9083.
        let up = format!("if [ \"$1\" = up ]; then shift; set -- up --port {}1 \"$@\"; fi", &ports[1..]);
        let script = format!("#!/bin/sh\n{up}\n{STABLE_LEADER}\nexec '{}' \"$@\"\n", binary.display());
        write_program(&programs.join("d-engine"), &script).map_err(because)?;
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new("sh");
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("D_ENGINE") || name == "RUST_LOG" {
                command.env_remove(name);
            }
        }
        command
            .current_dir(&directory)
            .env("PATH", format!("{}:{path}", programs.display()))
            // The default, with the session's port.
            .env("D_ENGINE_ENDPOINTS", format!("127.0.0.1{ports}1"));
        Self::start(command, Some(directory), ports)
    }

    /// Runs commands unchanged in `shell`, which must have its own files and network.
    pub(crate) fn isolated(shell: Command) -> Result<Self, String> {
        Self::start(shell, None, SHOWN_PORTS.to_owned())
    }

    fn start(mut command: Command, directory: Option<PathBuf>, ports: String) -> Result<Self, String> {
        let because = |error| format!("could not start a shell: {error}");
        let (mut reader, writer) = std::io::pipe().map_err(because)?;
        command.stdin(Stdio::piped()).stderr(writer.try_clone().map_err(because)?).stdout(writer);
        let mut shell = command.spawn().map_err(because)?;
        // The command keeps its ends of the pipe; without this the reader would never see the end.
        drop(command);
        let input = shell.stdin.take();
        let (sender, output) = channel();
        // Ends with the pipe, or at the next output once nobody listens.
        thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(read @ 1..) = reader.read(&mut bytes) {
                if sender.send(bytes[..read].to_vec()).is_err() {
                    break;
                }
            }
        });
        let mut session = Self { shell, input, output, directory, ports };
        session.write(PREPARE)?;
        Ok(session)
    }

    /// Runs a script, and returns what it prints. The first command that fails ends the session.
    pub(crate) fn paste(&mut self, script: &str) -> Result<Vec<String>, String> {
        // `set -e` ignores the failure of a final `a && b`.
        self.run(&format!("set -e\n{script}\n[ $? = 0 ]; set +e"), None::<fn(&[String]) -> bool>)
    }

    /// Runs a command and returns the lines that it prints. One in the background (`&`) runs on: it is waited for until it has
    /// printed what is expected; if nothing is, until it has been quiet for a while.
    pub(super) fn run(
        &mut self,
        command: &str,
        is_expected: Option<impl Fn(&[String]) -> bool>,
    ) -> Result<Vec<String>, String> {
        let in_background = command.trim_end().ends_with('&');
        let remember = if in_background { "\nbackground=\"$background $!\"" } else { "" };
        let real = command.replace(SHOWN_PORTS, &self.ports);
        // Not from standard input, where the next commands are.
        self.write(&format!("{{ {real}{remember}\n}} </dev/null\nprintf '{}'\n", END.replace('\n', "\\n")))?;
        let mut bytes = Vec::new();
        let (started, mut heard) = (Instant::now(), Instant::now());
        loop {
            let text = String::from_utf8_lossy(&bytes);
            let has_returned = text.contains(END);
            let lines = self.lines(&text.replace(END, if in_background { "" } else { "\n" }));
            let has_spoken = match &is_expected {
                Some(is_expected) => is_expected(&lines) || started.elapsed() >= COMMAND_TIMEOUT,
                None => heard.elapsed() >= if lines.is_empty() { SILENT } else { QUIET },
            };
            if has_returned && (!in_background || has_spoken) {
                if command.starts_with(UP) {
                    self.settle()?;
                }
                return Ok(lines);
            }
            match self.output.recv_timeout(LOOK) {
                Ok(more) => {
                    bytes.extend(more);
                    heard = Instant::now();
                }
                Err(RecvTimeoutError::Timeout) if has_returned || started.elapsed() < COMMAND_TIMEOUT => {}
                Err(RecvTimeoutError::Timeout) => return Err(format!("`{command}` did not end, but printed: {text}")),
                Err(RecvTimeoutError::Disconnected) => return Err(format!("`{command}` failed, and printed: {text}")),
            }
        }
    }

    /// Lets node 1 lead, so that every session shows the same.
    fn settle(&mut self) -> Result<(), String> {
        const TRANSFER: &str = "until d-engine leader transfer 1 >/dev/null 2>&1; do sleep 0.1; done";
        self.run(TRANSFER, None::<fn(&[String]) -> bool>).map(drop)
    }

    /// What the page shows of an output.
    fn lines(&self, text: &str) -> Vec<String> {
        let mut text = text.replace(&self.ports, SHOWN_PORTS);
        if let Some(directory) = &self.directory {
            text = text.replace(&*directory.to_string_lossy(), SHOWN_DIRECTORY);
        }
        let mut lines: Vec<String> = text.lines().map(|line| line.trim_end().to_owned()).collect();
        while lines.last().is_some_and(String::is_empty) {
            lines.pop();
        }
        lines
    }

    fn write(&mut self, text: &str) -> Result<(), String> {
        let written = self.input.as_mut().map_or(Ok(()), |input| input.write_all(text.as_bytes()));
        written.map_err(|error| format!("the shell has ended: {error}"))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // The shell ends with its input, and ends what runs in the background first.
        self.input = None;
        let started = Instant::now();
        while matches!(self.shell.try_wait(), Ok(None)) && started.elapsed() < SHUTDOWN_TIMEOUT {
            thread::sleep(LOOK);
        }
        // Nothing is left to do if it has ended, or if there is nothing to remove.
        let _ = self.shell.kill();
        let _ = self.shell.wait();
        if let Some(directory) = &self.directory {
            let _ = fs::remove_dir_all(programs(directory));
            let _ = fs::remove_dir_all(directory);
        }
    }
}

/// Where the shell finds `d-engine`: beside the directory of the commands, which is empty at first.
fn programs(directory: &Path) -> PathBuf {
    directory.with_extension("bin")
}

fn write_program(path: &Path, script: &str) -> std::io::Result<()> {
    fs::write(path, script)?;
    #[cfg(unix)]
    fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    Ok(())
}

/// How ten free ports of four digits begin, as `:731` does for 7310 to 7319. Four digits, so that tables keep their columns.
/// `first` says where the search begins.
fn free_ports(first: u32) -> Result<String, String> {
    const TENS: std::ops::Range<u32> = 200..900;
    let is_free = |ten: &u32| {
        let ports = (0..10).filter_map(|port| u16::try_from(ten * 10 + port).ok());
        let held: Vec<_> = ports.map(|port| TcpListener::bind(("127.0.0.1", port))).collect();
        held.iter().all(Result::is_ok)
    };
    let mut tens = TENS.map(|ten| TENS.start + (ten + first) % (TENS.end - TENS.start));
    let ten = tens.find(is_free).ok_or("no ten free ports in a row on 127.0.0.1 between 2000 and 9000")?;
    Ok(format!(":{ten}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pasted_script_keeps_its_variables_and_fails_with_any_command() {
        for failing in ["false\ntrue", "false && true", "name=$(false)\ntrue"] {
            let mut session = Session::isolated(Command::new("sh")).unwrap();
            session.paste("port=:9081 # a comment").unwrap();
            assert_eq!(session.paste("echo $port").unwrap(), [":9081"]);
            assert!(session.paste(failing).unwrap_err().contains("failed"), "{failing}");
        }
    }
}
