//! The table of who is served, and the nodes that it is checked against.

use std::fs;
use std::path::Path;
use std::time::Instant;

use clap::ValueEnum;
use d_engine_harness::processes::{Lifetime, Process};

use crate::callers::{self, ADMIN_TOKEN, Caller, FROM_FILES, FROM_SECRET};
use crate::machines::{HERE, Machines, Place};
use crate::probes::{self, ETCD_PORT, HTTP_PORT, METRICS_PORT, NODE_PORT, Outcome};
use crate::{OPEN_PORT, Result, built, command, fails, run, until};

use Caller::*;
use Outcome::*;
use Place::*;
use SetUp::*;

/// The outcome holds for each protocol that the caller speaks, on the node's port and the etcd port, with each state machine.
#[rustfmt::skip]
const TABLE: &[(SetUp, Caller, Place, Outcome)] = &[
    (Insecure,      Plaintext,        Remote,   Served),
    (Insecure,      PlaintextNode,    Remote,   Served),

    (Secret,        Plaintext,        Remote,   Refused),
    (Secret,        Plaintext,        Loopback, Refused),
    (Secret,        PlaintextNode,    Remote,   Refused),
    (Secret,        NoCertificate,    Remote,   Refused),
    (Secret,        NoCertificate,    Loopback, Refused),
    (Secret,        WrongToken,       Remote,   Refused),
    (Secret,        WrongCertificate, Remote,   Refused),
    (Secret,        WrongSecret,      Remote,   Refused),
    (Secret,        Certificate,      Remote,   Served),
    (Secret,        SecretHolder,     Remote,   Served),

    (Tls,           Plaintext,        Remote,   Refused),
    (Tls,           PlaintextNode,    Remote,   Refused),
    (Tls,           NoCertificate,    Remote,   Refused),
    (Tls,           NoCertificate,    Loopback, Served),
    (Tls,           WrongToken,       Remote,   Refused),
    (Tls,           WrongCertificate, Remote,   Refused),
    (Tls,           WrongSecret,      Remote,   Refused),
    (Tls,           NodeCertificate,  Remote,   Served),

    (TlsInsecure,   Plaintext,        Remote,   Refused),
    (TlsInsecure,   NoCertificate,    Remote,   Served),

    (TlsAndAccess,  Plaintext,        Remote,   Refused),
    (TlsAndAccess,  PlaintextNode,    Remote,   Refused),
    (TlsAndAccess,  NoCertificate,    Remote,   Refused),
    (TlsAndAccess,  NoCertificate,    Loopback, Refused),
    (TlsAndAccess,  WrongToken,       Remote,   Refused),
    (TlsAndAccess,  Certificate,      Remote,   Refused),
    (TlsAndAccess,  Token,            Remote,   Served),
    (TlsAndAccess,  NodeCertificate,  Remote,   Served),

    (TlsClientCa,   Plaintext,        Remote,   Refused),
    (TlsClientCa,   PlaintextNode,    Remote,   Refused),
    (TlsClientCa,   NoCertificate,    Remote,   Refused),
    (TlsClientCa,   NoCertificate,    Loopback, Refused),
    (TlsClientCa,   WrongCertificate, Remote,   Refused),
    (TlsClientCa,   WrongSecret,      Remote,   Refused),
    (TlsClientCa,   Certificate,      Remote,   Served),
    (TlsClientCa,   NodeCertificate,  Remote,   Served),
];

/// Flags with which a node must not start, and the key that its error names.
const OPEN: &[(&str, &str)] = &[
    ("--listen 10.99.0.1:9081", "node.listen"),
    ("--listen 0.0.0.0:9081 --advertise 10.99.0.1:9081", "node.listen"),
    ("--listen [::]:9081 --advertise 10.99.0.1:9081", "node.listen"),
    ("--listen 10.99.0.1:9081 --secret-file cluster.secret --tls-mode optional", "node.listen"),
    ("--listen 10.99.0.1:9081 --secret-file cluster.secret --tls-mode off", "node.listen"),
    ("--listen 127.0.0.1:9081 --etcd-listen 10.99.0.1:2379", "etcd.listen"),
];

/// How the node is secured.
#[derive(Debug, Clone, Copy, PartialEq)]
enum SetUp {
    Insecure,
    Secret,
    /// Without a client CA, like the next two.
    Tls,
    TlsInsecure,
    TlsAndAccess,
    TlsClientCa,
}

impl SetUp {
    fn flags(self) -> String {
        let tls = callers::node_certificate_flags(HERE);
        match self {
            Insecure => "--insecure".to_owned(),
            Secret => format!("--secret-file {}", callers::SECRET),
            Tls | TlsAndAccess => tls,
            TlsInsecure => format!("{tls} --insecure"),
            TlsClientCa => format!("{tls} --tls-client-ca {FROM_FILES}/clients-ca.pem"),
        }
    }

    /// The directory with the CA of the node's certificate, and a client certificate.
    fn certificates(self) -> &'static str {
        if self == Secret { FROM_SECRET } else { FROM_FILES }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum StateMachine {
    BuiltIn,
    Application,
    /// Has no etcd port and no users.
    Custom,
}

impl StateMachine {
    fn program(self) -> &'static str {
        match self {
            Self::BuiltIn => "d-engine",
            Self::Application => "chaos-bank",
            Self::Custom => "chaos-counter",
        }
    }

    fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }
}

/// Checks the whole table, and reports every row that differs.
pub(crate) async fn check(machines: &Machines, only: Option<StateMachine>) -> Result {
    callers::create_credentials()?;
    let mut set_ups: Vec<SetUp> = TABLE.iter().map(|row| row.0).collect();
    set_ups.dedup();
    let mut failures = Vec::new();
    for &state_machine in StateMachine::value_variants().iter().filter(|kind| only.is_none_or(|only| only == **kind)) {
        for (flags, key) in OPEN {
            // A node that does start exits at the end of its input.
            let serve = format!("serve --data open --exit-with-parent {flags}");
            fails(&mut command(built(state_machine.program())?, &serve), &[OPEN_PORT, key])?;
        }
        for &set_up in set_ups.iter().filter(|set_up| (state_machine, **set_up) != (StateMachine::Custom, TlsAndAccess))
        {
            let started = Instant::now();
            let found = check_rows(machines, state_machine, set_up).await?;
            println!("{state_machine:?}, {set_up:?}: {} rows differ ({:.1?})", found.len(), started.elapsed());
            failures.extend(found);
        }
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n").into()) }
}

/// Starts a node, and returns the differences from the rows of its set-up.
async fn check_rows(machines: &Machines, state_machine: StateMachine, set_up: SetUp) -> Result<Vec<String>> {
    let directory = format!("{state_machine:?}-{set_up:?}");
    fs::create_dir(&directory)?;
    let program = built(state_machine.program())?;
    let start = |place, name: &str, flags: &str| {
        let serve =
            machines.command(place, &program, &format!("serve --data {directory}/{name} --exit-with-parent {flags}"));
        Process::start(serve, Path::new(&format!("{directory}/{name}.log")), Lifetime::WithParent)
    };
    let mut ports =
        format!("--listen 0.0.0.0:{NODE_PORT} --advertise {HERE}:{NODE_PORT} --set http.listen=0.0.0.0:{HTTP_PORT}");
    if state_machine != StateMachine::Custom {
        ports += &format!(" --etcd-listen 0.0.0.0:{ETCD_PORT} --etcd-metrics-listen 0.0.0.0:{METRICS_PORT}");
    }
    // A node that has joined is a voter, so it must keep running.
    let mut nodes =
        vec![start(Loopback, "node", &format!("--id 1 --set cluster.new=true {ports} {}", set_up.flags()))?];
    until(&format!("the node in {directory}"), async || probes::ready(HERE, NODE_PORT).await?.is(Served)).await?;
    if set_up == TlsAndAccess {
        let _ = fs::remove_file(ADMIN_TOKEN);
        let on = format!("access on --token-out {ADMIN_TOKEN} --tls-ca {FROM_FILES}/nodes-ca.pem --timeout 30");
        run(&mut command(&program, &on))?;
    }
    if set_up == Insecure {
        check_plaintext_token(machines, &program)?;
    }
    let mut failures = Vec::new();
    for (number, &(_, caller, place, expected)) in (0_u16..).zip(TABLE).filter(|(_, row)| row.0 == set_up) {
        let row = format!("--row {number} --state-machine {}", state_machine.name());
        let mut results = vec![run(&mut machines.command(place, std::env::current_exe()?, &row)).map(drop)];
        if let Some(credential) = caller.serve_flags() {
            let port = 10_000 + number;
            let addresses = format!("--listen {}:{port} --join {}:{NODE_PORT}", place.own_host(), place.node_host());
            nodes.push(start(place, &format!("newcomer-{number}"), &format!("--id {port} {addresses} {credential}"))?);
            let joined = until("the newcomer", async || probes::ready(place.own_host(), port).await).await;
            results.push(joined.and_then(|joined| joined.is(expected)).map_err(|why| format!("join: {why}").into()));
        }
        let describe = |why| format!("{state_machine:?}, {set_up:?}, {caller:?}, {place:?}: {why}");
        failures.extend(results.into_iter().filter_map(Result::err).map(describe));
    }
    Ok(failures)
}

/// A client sends its token to another machine without TLS only if it declares the network trusted.
fn check_plaintext_token(machines: &Machines, program: &Path) -> Result {
    let status = |place: Place, flags: &str| {
        let line = format!("status --endpoints {}:{NODE_PORT} --timeout 5 {flags}", place.node_host());
        let mut status = machines.command(place, program, &line);
        status.env("D_ENGINE_TOKEN", format!("user.{}", "0".repeat(64)));
        status
    };
    fails(&mut status(Remote, ""), &["the token was not sent"])?;
    run(&mut status(Remote, "--insecure"))?;
    run(&mut status(Loopback, "")).map(drop)
}

/// Makes the calls of one row. This process runs on the caller's machine.
pub(crate) async fn call(row: usize, state_machine: StateMachine) -> Result {
    let &(set_up, caller, place, expected) = TABLE.get(row).ok_or("the table has no such row")?;
    let has_etcd = state_machine != StateMachine::Custom;
    probes::check(caller, set_up.certificates(), place.node_host(), has_etcd, expected).await
}
