//! The `d-engine` command line, which runs a node and administers a cluster.
//!
//! [`Cli`] builds the same program around your own backend, application or state machine:
//!
//! ```no_run
//! # use d_engine::file::Files as MyBackend;
//! fn main() -> std::process::ExitCode {
//!     d_engine_cli::Cli::new().backend::<MyBackend>().run()
//! }
//! ```
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command-line tool writes to its standard streams")]

mod app;
mod archives;
mod backup;
mod bench;
mod certs;
mod cluster;
mod common;
mod completion;
mod coordination;
mod doctor;
mod health;
mod key_value;
mod local;
mod log;
mod man;
mod mistyped;
mod program;
mod serve;
mod store;
mod task;

use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use common::client::ClientArguments;
use common::failure::Failure;
use common::output::{self, Format};
use common::streams;
use key_value::KeyValue;
pub use program::Cli;
pub use task::Serving;

/// How long the process waits at its end for output and background work.
const LAST_MOMENT: Duration = Duration::from_secs(1);

const AFTER_HELP: &str = "\
Try it with three nodes on this machine:
  d-engine demo                 kills the leader, corrupts a node, and verifies every response
  d-engine up                   runs a cluster until Ctrl-C; then, in another terminal:
  d-engine put colour blue
  d-engine get colour

Start a three-node cluster manually (in production, run each node on its own machine):
  d-engine serve --data n1 --listen 127.0.0.1:9081 --seeds 1=127.0.0.1:9081,2=127.0.0.1:9082,3=127.0.0.1:9083
  d-engine serve --data n2 --listen 127.0.0.1:9082 --seeds 1=127.0.0.1:9081,2=127.0.0.1:9082,3=127.0.0.1:9083
  d-engine serve --data n3 --listen 127.0.0.1:9083 --seeds 1=127.0.0.1:9081,2=127.0.0.1:9082,3=127.0.0.1:9083

Exit codes:
  0  success
  1  the command failed and had no effect; for `demo`: a check failed; for `status`: the cluster cannot accept writes, or a member
     needs an operator; for `doctor`: a problem was found; for `log check`: the log is corrupt; for `serve`: the node
     could not start, or has failed
  2  invalid flags, configuration or input
  3  the key or lease does not exist, or does not have the expected value; for `txn`: the `else` branch ran
  4  the write may have been applied, or may be applied later; retry only if applying it twice is harmless. For `import`,
     `member` and `bench`: the command may have made only some of its changes
  5  the command succeeded, but writing to standard output failed, for example because the disk is full
  101  an internal error; the outcome is unknown
`lock` and `elect` exit with the exit code of the command that they run; see `d-engine help lock`. `watch` exits with 126 or 127 if it
cannot start its command. If a signal terminates a command, the outcome of its write is unknown";

/// Server and command-line client for a replicated, durable key-value store built on Raft
#[derive(Debug, Parser)]
#[command(name = "d-engine", version, after_help = AFTER_HELP, arg_required_else_help = true)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs three local nodes, kills the leader under load, corrupts a node's files, and verifies every response
    Demo(local::demo::Demo),
    Up(local::up::Up),
    /// Runs one node until it receives SIGINT (Ctrl-C) or SIGTERM
    Serve(Box<serve::Serve>),
    Init(serve::init::Init),
    #[command(flatten)]
    KeyValue(KeyValue),
    /// Consul-style aliases: kv get, kv put, kv export and the other key-value commands
    #[command(subcommand)]
    Kv(KeyValue),
    /// Grants, revokes, renews and lists leases; keys attached to a lease are deleted when it expires
    #[command(subcommand)]
    Lease(key_value::lease::Lease),
    Lock(coordination::lock::LockArguments),
    Elect(coordination::elect::Elect),
    /// Shows or configures the retention of past revisions
    #[command(subcommand)]
    History(key_value::history::History),
    Compact(key_value::history::Compact),
    /// Calls, inspects, repairs and upgrades the cluster's typed application
    #[command(subcommand)]
    App(app::App),
    /// Shows the leader, each node's replication lag, and how many more failures the cluster can tolerate
    Status(ClientArguments),
    Top(cluster::top::Top),
    Health(health::Health),
    Doctor(doctor::Doctor),
    Verify(cluster::verify::Verify),
    /// Lists, adds, promotes, removes and replaces members
    #[command(subcommand)]
    Member(cluster::member::Member),
    /// Shows the leader, or transfers leadership
    #[command(subcommand)]
    Leader(cluster::leader::Leader),
    /// Manages access control: users, tokens and permissions
    #[command(subcommand)]
    Access(cluster::access::Access),
    /// Saves the state to an archive, inspects an archive, or restores one into a new cluster
    #[command(subcommand)]
    Snapshot(archives::Snapshot),
    /// Lists and verifies a continuous backup, and fetches its state at a point in time
    #[command(subcommand)]
    Backup(backup::Backup),
    Recover(archives::recover::Recover),
    Adopt(archives::adopt::Adopt),
    Config(serve::config::ConfigArguments),
    #[command(subcommand)]
    Certs(certs::Certs),
    /// Inspects and verifies the log and hard state of a stopped node
    #[command(subcommand)]
    Log(log::Log),
    /// Cleans up or takes over the stores that a storage engine keeps on a server
    #[command(subcommand)]
    Store(store::Store),
    /// Measures the throughput and latency of a running cluster
    Bench(bench::Bench),
    Completion(completion::Completion),
    Man(man::ManArguments),
}

/// Runs the standard `d-engine` binary.
#[doc(hidden)]
pub fn main() -> ExitCode {
    Cli::named(program::STANDARD_NAME).run()
}

/// The commands and flags, under the name of this program.
fn command_line() -> clap::Command {
    let name = program::name();
    Arguments::command().name(name).after_help(AFTER_HELP.replace(program::STANDARD_NAME, name))
}

fn execute() -> ExitCode {
    #[cfg(unix)]
    if common::job::guard::run_if_requested() {
        return ExitCode::SUCCESS;
    }
    common::failure::filter_panics();
    common::allocator::configure();
    common::names::use_built_in_lookup();
    if let Err(failure) = common::inline_pem::check() {
        failure.report(Format::Table);
        return failure.exit.into();
    }
    let matches = match command_line().try_get_matches() {
        Ok(matches) => matches,
        Err(help) if !help.use_stderr() => return output::print_help(&help),
        Err(error) => {
            let error = mistyped::with_suggestion(error, std::env::args_os(), &command_line());
            mistyped::without_secrets(error, std::env::args_os()).exit()
        }
    };
    let (format, client) = reporting(&matches);
    let command = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).command;
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            let failure = Failure::new(format!("cannot start the runtime's threads: {error}")).next("ulimit -u");
            failure.report(format);
            return failure.exit.into();
        }
    };
    common::signals::exit_as_first_process();
    let exit = match runtime.block_on(run(command)).and_then(|()| output::written()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            let failure = client.iter().fold(failure, Failure::at);
            failure.report(format);
            failure.exit.into()
        }
    };
    // A thread that hangs in a file system must not keep the process alive.
    runtime.shutdown_timeout(LAST_MOMENT);
    streams::flush(LAST_MOMENT);
    exit
}

/// How errors are printed, and which cluster is asked, if any. These options have the same names in every command.
fn reporting(mut matches: &ArgMatches) -> (Format, Option<ClientArguments>) {
    while let Some((_, of_subcommand)) = matches.subcommand() {
        matches = of_subcommand;
    }
    let is_json = matches!(matches.try_get_one("output"), Ok(Some(Format::Json)))
        || matches!(matches.try_get_one("verdict_json"), Ok(Some(true)))
        || matches!(matches.try_get_one("log_json"), Ok(Some(true)));
    let asks_cluster = matches!(matches.try_contains_id("endpoints"), Ok(true));
    let client = asks_cluster.then(|| ClientArguments::from_arg_matches(matches).ok()).flatten();
    (if is_json { Format::Json } else { Format::Table }, client)
}

/// Returns the command's future. If this function awaited it, an unoptimised build would keep stack space for the futures of all
/// commands while one runs, and the main thread has only 1 MiB on Windows.
fn run(command: Command) -> Pin<Box<dyn Future<Output = Result<(), Failure>>>> {
    match command {
        Command::Serve(arguments) => Box::pin(serve::serve(*arguments)),
        Command::KeyValue(command) | Command::Kv(command) => Box::pin(key_value::key_value(command)),
        Command::Lease(command) => Box::pin(key_value::lease::lease(command)),
        Command::Lock(arguments) => Box::pin(coordination::lock::lock(arguments)),
        Command::Elect(arguments) => Box::pin(coordination::elect::elect(arguments)),
        Command::History(command) => Box::pin(key_value::history::history(command)),
        Command::Compact(arguments) => Box::pin(key_value::history::compact(arguments)),
        Command::App(command) => Box::pin(app::app(command)),
        Command::Status(client) => Box::pin(cluster::status::status(client)),
        Command::Health(arguments) => Box::pin(health::health(arguments)),
        Command::Top(arguments) => Box::pin(cluster::top::top(arguments)),
        Command::Doctor(arguments) => Box::pin(doctor::doctor(arguments)),
        Command::Verify(arguments) => Box::pin(cluster::verify::verify(arguments)),
        Command::Log(command) => Box::pin(log::log(command)),
        Command::Store(command) => Box::pin(store::store(command)),
        Command::Config(arguments) => Box::pin(async { serve::config::config(arguments) }),
        Command::Certs(command) => Box::pin(async { certs::certs(command) }),
        Command::Member(command) => Box::pin(cluster::member::member(command)),
        Command::Leader(command) => Box::pin(cluster::leader::leader(command)),
        Command::Access(command) => Box::pin(cluster::access::access(command)),
        Command::Snapshot(command) => Box::pin(archives::snapshot(command)),
        Command::Backup(command) => Box::pin(backup::backup(command)),
        Command::Recover(arguments) => Box::pin(archives::recover::recover(arguments)),
        Command::Adopt(arguments) => Box::pin(archives::adopt::adopt(arguments)),
        Command::Init(arguments) => Box::pin(async { serve::init::init(arguments) }),
        Command::Up(arguments) => Box::pin(local::up::up(arguments)),
        Command::Demo(arguments) => Box::pin(local::demo::demo(arguments)),
        Command::Bench(arguments) => Box::pin(bench::bench(arguments)),
        Command::Completion(arguments) => Box::pin(async {
            completion::completion(command_line(), arguments);
            Ok(())
        }),
        Command::Man(arguments) => Box::pin(async { man::man(command_line(), arguments) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_do_not_contradict_each_other() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn every_command_and_every_argument_is_described() {
        fn check(command: &clap::Command) {
            assert!(command.get_about().is_some(), "{} has no description", command.get_name());
            for argument in command.get_arguments() {
                let (command, name) = (command.get_name(), argument.get_id());
                assert!(argument.get_help().is_some(), "{name} of {command} has no description");
            }
            command.get_subcommands().for_each(check);
        }
        check(&Arguments::command());
    }

    #[test]
    fn suggestions_name_the_cluster_for_every_command_that_asks_one() {
        fn check(command: &clap::Command, path: &str, client: &ClientArguments) {
            if command.get_arguments().any(|argument| argument.get_id() == "endpoints") {
                assert_eq!(client.with_endpoints(path.to_owned()), format!("{path} --endpoints h:1"));
            }
            for subcommand in command.get_subcommands() {
                check(subcommand, &format!("{path} {}", subcommand.get_name()), client);
            }
        }
        let matches = Arguments::command().get_matches_from(["d-engine", "status", "--endpoints", "h:1"]);
        check(&Arguments::command(), "d-engine", &reporting(&matches).1.unwrap());
    }

    #[test]
    fn errors_of_every_command_are_printed_as_its_flags_say_and_name_its_cluster() {
        let reporting = |line: &str| reporting(&Arguments::command().get_matches_from(line.split(' ')));
        let (format, client) = reporting("d-engine lease ttl 7 -o json --endpoints h:1");
        assert_eq!((format, client.unwrap().endpoints), (Format::Json, vec!["h:1".to_owned()]));
        let (format, client) = reporting("d-engine serve --log-json");
        assert!(format == Format::Json && client.is_none());
        let (format, client) = reporting("d-engine demo --json");
        assert!(format == Format::Table && client.is_none());
    }
}
