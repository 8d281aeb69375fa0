//! Runs the differential test in `differential/`, which sends the same random requests to etcd and d-engine.

use std::path::PathBuf;

use super::suites::AETCD;
use super::{cache, check_machine, find_binary, in_namespaces, is_installed, path};
use crate::{Failed, installed, root, run};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u32,
    /// The number of seeds; each gets new servers and about 1,200 requests
    #[arg(long, default_value_t = 10)]
    seeds: u32,
    /// The binary to check, instead of the debug build
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// `cargo xtask etcd-differential`.
pub(crate) fn check(arguments: &Arguments) -> Result<(), Failed> {
    let binary = find_binary(arguments.binary.clone())?;
    check_machine()?;
    // That suite's environment has grpcio and protobuf.
    let Some(etcd) = installed("etcd").filter(|_| is_installed(&AETCD)) else {
        return Err("the test requires etcd and Python's gRPC packages; run .ci/install clients".to_owned().into());
    };
    let mut command = in_namespaces();
    command.env("PATH", path()).args(["sh", "-c", r#"ip link set lo up && exec "$@""#, "sh"]);
    command.arg(cache()?.join(AETCD.name).join(".venv/bin/python")).arg("-B");
    command.arg(root().join("xtask/src/etcd/differential/main.py")).args([etcd, binary]);
    command.args([format!("--seed={}", arguments.seed), format!("--seeds={}", arguments.seeds)]);
    run("the differential test", &mut command)
}
