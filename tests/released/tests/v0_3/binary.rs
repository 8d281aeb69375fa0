//! The binary: commands, flags, exit codes, and the names in what it prints for programs.
#![allow(clippy::unwrap_used, reason = "a test")]

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;

/// Every command with its flags.
const FLAGS: &str = "\
serve --data --id --listen --advertise --peers --join --engine --allow-unsafe-voters --config --set --log --log-json
put --lease --ttl --keep-lease --prev --endpoints --timeout --output -o
get --local --lease --endpoints --timeout --output -o
delete --prefix --to --prev --endpoints --timeout --output -o
del --prefix --to --prev --endpoints --timeout --output -o
cas --expect --absent --delete --endpoints --timeout --output -o
range --from --to --limit --keys-only --reverse --count --local --lease --endpoints --timeout --output -o
txn --endpoints --timeout --output -o
watch --prefix --from --prev --limit --endpoints --timeout --output -o
lease grant --id --endpoints --timeout --output -o
lease revoke --endpoints --timeout --output -o
lease keep-alive --forever --endpoints --timeout --output -o
lease ttl --keys --endpoints --timeout --output -o
lease list --endpoints --timeout --output -o
status --endpoints --timeout --output -o
log inspect --engine --output -o
log check --engine --output -o
member list --endpoints --timeout --output -o
member add --learner --endpoints --timeout --output -o
member promote --endpoints --timeout --output -o
member remove --endpoints --timeout --output -o
member replace --endpoints --timeout --output -o
leader show --endpoints --timeout --output -o
leader transfer --endpoints --timeout --output -o
snapshot make --endpoints --timeout --output -o
snapshot save --force --local --dir --endpoints --timeout --output -o
snapshot inspect --output -o
snapshot restore --node-id --members --dir --cluster-name --output -o
recover --force-new-cluster --yes --output -o
up --nodes --data --engine --port
demo --json --keys --value-size --tasks --report --keep
bench --works --clients --rate --value-size --keys --prefix --duration --rounds --report --endpoints --timeout --output -o";

/// Commands against one node, in this order, and the fields of their answers in JSON.
const ONLINE: &[(&str, &str)] = &[
    ("put k v", "index revision"),
    ("put k w --prev", "index lease prev prev.key prev.mod_revision prev.value prev.version revision"),
    ("get k", "create_revision found index key lease mod_revision revision value version"),
    ("range", "more records records[].key records[].mod_revision records[].value records[].version revision"),
    ("range --count", "count index revision"),
    ("cas k --expect w x", "index revision succeeded"),
    (
        "txn DIR/txn",
        "index results results[].delete results[].delete.deleted results[].delete.prev results[].put \
         results[].put.lease results[].range results[].range.more results[].range.records \
         results[].range.records[].key results[].range.records[].mod_revision results[].range.records[].value \
         results[].range.records[].version revision succeeded",
    ),
    (
        "watch k --from 1 --limit 1",
        "event key record record.key record.mod_revision record.value record.version revision",
    ),
    ("lease grant 600 --id 7", "id index revision ttl_ms"),
    ("lease keep-alive 7", "id index revision ttl_ms"),
    ("lease ttl 7 --keys", "id index key_count keys remaining_ms renewals revision ttl_ms"),
    ("lease list", "ids"),
    ("lease revoke 7", "index keys revision"),
    (
        "status",
        "cluster leader nodes nodes[].address nodes[].applied nodes[].cluster nodes[].commit nodes[].counts \
         nodes[].failure nodes[].last nodes[].leader nodes[].node nodes[].note nodes[].persisted nodes[].pid \
         nodes[].reachable nodes[].role nodes[].sync_micros_p50 nodes[].sync_micros_p99 nodes[].term nodes[].version \
         nodes[].waiting_for term",
    ),
    ("member list", "[].address [].incarnation [].kind [].leads [].matched [].node [].silent_for_ms"),
    ("member remove 9", "done index"),
    ("leader show", "address leader term"),
    ("snapshot make", "done index"),
    ("snapshot save DIR/archive", "checksum file index node snapshot_bytes term"),
    (
        "bench --duration 0.2 --rounds 1 --keys 10 --clients 1",
        "bench bench[].api bench[].clients bench[].cpu_us_per_call bench[].errors bench[].first_error \
         bench[].latency_ns bench[].latency_ns.max bench[].latency_ns.p50 bench[].latency_ns.p99 \
         bench[].latency_ns.p999 bench[].offered_per_second bench[].per_second bench[].per_second.max \
         bench[].per_second.median bench[].per_second.min bench[].switches_per_call bench[].work",
    ),
    ("delete k", "existed index revision"),
    (
        "delete l --prefix --prev",
        "deleted index prev prev[].key prev[].mod_revision prev[].value prev[].version revision",
    ),
];

/// The same without a node.
const OFFLINE: &[(&str, &str)] = &[
    (
        "log inspect DIR/n1",
        "damage directory engine hard_state hard_state.identity hard_state.identity.cluster \
         hard_state.identity.formed hard_state.identity.incarnation hard_state.identity.node hard_state.term \
         hard_state.voted_for log log.last log.last.index log.last.term log.memberships log.purged log.purged.index \
         log.purged.term log.runs log.runs[].index log.runs[].term segments segments[].base segments[].bytes \
         segments[].end segments[].first segments[].last segments[].part segments[].path segments[].runs \
         segments[].runs[].index segments[].runs[].term segments[].sequence segments[].synced state \
         state.first_segment state.purged state.purged.index state.purged.term state.synced state.synced.offset \
         state.synced.segment state.uuid",
    ),
    ("log check DIR/n1", "damage directory engine entries sound"),
    (
        "snapshot inspect DIR/archive",
        "checksum cluster file index key_value key_value.bytes key_value.digest key_value.keys key_value.leases \
         key_value.revision key_value.sessions members members[].address members[].kind members[].node node saved \
         saved_ms snapshot_bytes term",
    ),
    ("snapshot restore DIR/archive --node-id 1 --members 1=a:1 --dir DIR/restored", "cluster dir index node term"),
    ("recover --force-new-cluster DIR/n1 --yes", "applied cluster dir index node old"),
];

fn d_engine(arguments: &[&str]) -> Command {
    // Cargo puts it two directories above the tests.
    let program = std::env::current_exe().unwrap().ancestors().nth(2).unwrap().join("d-engine");
    assert!(program.exists(), "run `cargo build -p d-engine-cli` first: there is no {}", program.display());
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).env_remove("D_ENGINE_ENDPOINTS").env_remove("RUST_LOG");
    command
}

/// A node that ends with the test.
struct Server {
    child: Child,
    address: String,
}

impl Server {
    fn start(data: &Path) -> Self {
        let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let data = data.to_str().unwrap();
        let mut child = d_engine(&["serve", "--data", data, "--id", "1", "--listen", &address, "--log", "error"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains("listens on")) && lines.any(|line| line.contains("leads")));
        Self { child, address }
    }

    fn run(&self, arguments: &[&str]) -> Output {
        d_engine(arguments).env("D_ENGINE_ENDPOINTS", &self.address).output().unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The paths of all fields, `[]` for every item of a list.
fn fields(prefix: &str, value: &Value, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => {
            for (name, value) in object {
                let path = format!("{prefix}{name}");
                fields(&format!("{path}."), value, found);
                found.insert(path);
            }
        }
        Value::Array(items) => {
            let prefix = format!("{}[].", prefix.trim_end_matches('.'));
            items.iter().for_each(|item| fields(&prefix, item, found));
        }
        _ => {}
    }
}

fn answers_have_their_fields(dir: &Path, cases: &[(&str, &str)], run: impl Fn(&[&str]) -> Output) {
    for (line, expected) in cases {
        let line = line.replace("DIR", dir.to_str().unwrap());
        let output = run(&line.split(' ').chain(["-o", "json"]).collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {output:?}");
        let mut found = BTreeSet::new();
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().for_each(|line| fields("", &serde_json::from_str(line).unwrap(), &mut found));
        let gone: Vec<&str> = expected.split(' ').filter(|field| !found.contains(*field)).collect();
        assert!(gone.is_empty(), "`{line}` no longer has {gone:?}, but {found:?}");
    }
}

#[test]
fn every_command_knows_its_flags() {
    for line in FLAGS.lines() {
        let (flags, command): (Vec<&str>, Vec<&str>) = line.split(' ').partition(|word| word.starts_with('-'));
        for flag in flags {
            // The second one keeps the command from being carried out.
            let refused = d_engine(&[&command[..], &[flag, "--no-such-flag"]].concat()).output().unwrap();
            let said = String::from_utf8(refused.stderr).unwrap();
            let is_known = !said.contains(&format!("argument '{flag}'")) && !said.contains("unrecognized subcommand");
            assert!(refused.status.code() == Some(2) && is_known, "{} {flag}: {said}", command.join(" "));
        }
    }
}

#[test]
fn answers_for_programs_keep_their_names_and_exit_codes_their_meaning() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("txn"), "if\n exists k\nthen\n put l m\n get k\n delete none\n").unwrap();
    let server = Server::start(&dir.path().join("n1"));
    answers_have_their_fields(dir.path(), ONLINE, |arguments| server.run(arguments));

    let plain = |arguments: &[&str]| {
        let output = server.run(&[arguments, &["-o", "plain"]].concat());
        // Without the last newline, as a shell's `$(…)` gives it.
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap().trim_end().to_owned())
    };
    assert_eq!(plain(&["get", "k"]).0, 3);
    assert_eq!(plain(&["put", "k", "v"]).0, 0);
    assert_eq!(plain(&["get", "k"]), (0, "v".into()));
    assert_eq!(plain(&["range", "k"]), (0, "k\tv".into()));
    assert_eq!(plain(&["cas", "k", "--absent", "w"]).0, 3);
    assert_eq!(plain(&["lease", "grant", "60", "--id", "8"]), (0, "8".into()));
    assert!(plain(&["leader", "show"]).1.starts_with("1\t"));
    assert_eq!(plain(&["get", "k", "--endpoints", "127.0.0.1:1", "--timeout", "0.2"]).0, 1);

    drop(server);
    answers_have_their_fields(dir.path(), OFFLINE, |arguments| d_engine(arguments).output().unwrap());
    assert!(PathBuf::from(dir.path()).join("restored").is_dir());
}
