//! The suites: how each is installed and run, and what d-engine is known to fail.

use super::outcomes::{self, Left, Outcomes};

/// The tests of one client. Its commands run by `sh`, in its directory below the target directory.
pub(super) struct Suite {
    pub(super) name: &'static str,
    /// In the table.
    pub(super) title: &'static str,
    /// The registry that `install` needs.
    pub(super) source: &'static str,
    pub(super) install: &'static str,
    /// Runs the tests that its arguments choose, against 127.0.0.1:2379.
    pub(super) run: &'static str,
    /// Arguments of `run`. Each part gets a new cluster; no test is in two parts.
    pub(super) parts: &'static [&'static [&'static str]],
    /// After this time without use, etcd lets a token of `Authenticate` expire.
    pub(super) token_ttl_seconds: u32,
    pub(super) parse: fn(&str) -> Outcomes,
    pub(super) left: &'static [Left],
}

pub(super) static SUITES: [Suite; 4] = [ETCDCTL, AETCD, ETCD3, ETCD_CLIENT];

const ALARMS: &str = "alarms cannot be raised by hand";
const NAMES: &str = "members are named after their ids";
const TOKENS: &str = "the lifetime of tokens cannot be set";

const ETCDCTL: Suite = Suite {
    name: "etcdctl",
    title: "etcdctl (output comparison)",
    source: "apt",
    install: "",
    run: r#"bash "$SCRIPTS/etcdctl.sh" "$@""#,
    parts: &[&["keys", "transactions", "watches", "leases", "locks"], &["cluster", "access", "certificates"]],
    token_ttl_seconds: 300,
    parse: outcomes::transcript,
    left: &[],
};

pub(super) const AETCD: Suite = Suite {
    name: "aetcd",
    title: "aetcd 1.0.0 (Python)",
    source: "PyPI",
    // Only the source distribution has the tests.
    install: "python3 -m venv .venv
.venv/bin/pip install --no-compile --only-binary :all: grpcio==1.86.1 protobuf==7.37.1 pytest==9.0.3 \
    pytest-asyncio==1.3.0 pytest-mock==3.15.1 pytest-timeout==2.4.0 setuptools==82.0.1 setuptools-scm==10.0.5
.venv/bin/pip download --no-deps --no-build-isolation --no-binary aetcd aetcd==1.0.0
tar -xf aetcd-1.0.0.tar.gz --strip-components=1 --no-same-owner",
    run: r#".venv/bin/python -m pytest -v --tb=short --timeout=60 -p no:cacheprovider -o addopts= \
    tests/integration --with-cluster -k "$1""#,
    parts: &[&["test_lock or test_watch"], &["not (test_lock or test_watch)"]],
    token_ttl_seconds: 300,
    parse: outcomes::pytest,
    left: &[
        ("test_create_alarm_all_members", ALARMS),
        ("test_create_alarm_specific_member", ALARMS),
        ("test_disarm_alarm", ALARMS),
        ("test_list_alarms", ALARMS),
        ("test_member_list", NAMES),
    ],
};

const ETCD3: Suite = Suite {
    name: "etcd3",
    title: "etcd3 0.12.0 (Python)",
    source: "PyPI",
    // Each example of Hypothesis starts etcdctl: 10 for a test instead of 100, and the same in every run.
    install: r#"python3 -m venv .venv
.venv/bin/pip install --no-compile --only-binary :all: grpcio==1.86.1 protobuf==3.20.3 tenacity==6.1.0 six==1.17.0 \
    pytest==9.0.3 pytest-timeout==2.4.0 hypothesis==6.177.3 mock==5.2.0 setuptools==82.0.1
.venv/bin/pip download --no-deps --no-build-isolation --no-binary etcd3 etcd3==0.12.0
tar -xf etcd3-0.12.0.tar.gz --strip-components=1 --no-same-owner
cat > conftest.py <<END
from hypothesis import HealthCheck, settings
settings.register_profile("default", max_examples=10, derandomize=True, suppress_health_check=list(HealthCheck))
settings.load_profile("default")
END"#,
    // The classes that use a server.
    run: r#"TEST_ETCD_VERSION=v3.5 .venv/bin/python -m pytest -v --tb=short --timeout=60 -p no:cacheprovider \
    tests/test_etcd3.py::TestEtcd3 tests/test_etcd3.py::TestAlarms -k "$1""#,
    parts: &[&["watch"], &["test_lock"], &["not (watch or test_lock)"]],
    token_ttl_seconds: 300,
    parse: outcomes::pytest,
    left: &[
        ("TestAlarms::test_create_alarm_all_members", ALARMS),
        ("TestAlarms::test_create_alarm_specific_member", ALARMS),
        ("TestAlarms::test_disarm_alarm", ALARMS),
        ("TestAlarms::test_list_alarms", ALARMS),
        ("TestEtcd3::test_member_list", NAMES),
    ],
};

const ETCD_CLIENT: Suite = Suite {
    name: "etcd-client",
    title: "etcd-client 0.21.1 (Rust)",
    source: "crates.io",
    // `cargo info` downloads the package. Its own `[workspace]` keeps it out of ours, in which the target directory may lie.
    install: r#"(cd / && "$CARGO" info etcd-client@0.21.1)
set -- "${CARGO_HOME:-$HOME/.cargo}"/registry/cache/*/etcd-client-0.21.1.crate
tar -xzf "$1" --strip-components=1 --no-same-owner
printf '\n[workspace]\n[profile.dev]\ndebug = false\nincremental = false\n' >> Cargo.toml
"$CARGO" test --locked --no-run --target-dir build --test client --test namespace
for test in client namespace; do
    mv "$(find build/debug/deps -name "$test-*" -perm -u+x)" $test
done
rm -r build"#,
    // The tests expect this user.
    run: r#"etcdctl user add root:rootpwd; etcdctl role add root; etcdctl user grant-role root root
./client --test-threads=1 "$@"; ./namespace "$@""#,
    parts: &[&["test_auth"], &["--skip", "test_auth"]],
    token_ttl_seconds: 2,
    parse: outcomes::libtest,
    left: &[("test_auth_refresh_token", TOKENS), ("test_auth_refresh_token_once_for_concurrent_calls", TOKENS)],
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_names_every_suite_and_every_test_that_is_left() {
        let page = std::fs::read_to_string(crate::root().join("tests/README.md")).unwrap();
        for suite in &SUITES {
            for name in suite.left.iter().map(|(test, _)| test).chain([&suite.title]) {
                let name = name.rsplit("::").next().unwrap();
                assert!(page.contains(name), "the page lacks {name}");
            }
        }
    }
}
