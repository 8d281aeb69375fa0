//! The node program of `chaos --app`: the d-engine CLI with the bank. `BANK_VERSION=1` makes it the old version, so that one
//! program serves for both.

mod bank;

use std::process::ExitCode;

use d_engine_cli::Cli;
use serde::{Deserialize, Serialize};

use bank::{Bank, Newest, Sweep};

fn main() -> ExitCode {
    let is_old = std::env::var("BANK_VERSION").is_ok_and(|version| version == "1");
    let cli = Cli::new().offer_backend::<d_engine_redb::Redb>();
    if is_old { cli.app::<Bank<NoSweep>>().run() } else { cli.app::<Bank>().run() }
}

/// Has no values, so version 1 cannot decode a sweep.
#[derive(Serialize, Deserialize)]
enum NoSweep {}

impl Newest for NoSweep {
    const VERSION: u32 = 1;

    fn into_sweep(self) -> Sweep {
        match self {}
    }
}
