//! Publishes the template and the PostgreSQL example outside the checkout, and runs a third crate on both.
//!
//! The crate gets the adaptors and the engine by git URL, and then from packages that stand in for a registry.

use std::fs;
use std::process::{Command, Stdio};

use super::outside::{commit_everything, forget_in_cargo, name_for_checkout};
use super::{Packages, QUICKLY, empty, write};
use crate::{Failed, root, run};

pub(super) fn publish_and_use(packages: &Packages) -> Result<(), Failed> {
    let name = name_for_checkout("adaptors");
    let place = std::env::temp_dir().join(&name);
    empty(&place)?;
    let repository = place.join(format!("{name}.git"));
    commit_everything(&repository)?;
    write(&place.join("registry.toml"), &packages.patch().to_string())?;
    write(&place.join("main.rs"), include_str!("adaptors/user.rs"))?;

    let mut shell = Command::new("sh");
    shell.args(["-euc", include_str!("adaptors/publish.sh")]).current_dir(&place).stdin(Stdio::null());
    shell.env("CHECKOUT", root()).env("URL", format!("file://{}", repository.display())).env("NAME", &name);
    let result = run("publishing the adaptors", shell.env("CARGO_TARGET_DIR", &packages.target).envs(QUICKLY));
    forget_in_cargo(&name);
    result?;
    // A failure leaves only a temporary directory behind.
    let _ = fs::remove_dir_all(&place);
    Ok(())
}
