//! Refuses to run a build that belongs to another checkout.
//!
//! Cargo compares modification times, so checkouts that share a target directory can be given each other's builds. Finding the root at
//! run time would hide that: the other crates would still come from the wrong sources.

use std::path::Path;

/// Fails if Cargo started this program from a checkout other than the one it was built in.
pub(crate) fn check() -> Result<(), String> {
    match std::env::var_os("CARGO_MANIFEST_DIR") {
        Some(running) => compare(Path::new(env!("CARGO_MANIFEST_DIR")), Path::new(&running)),
        None => Ok(()),
    }
}

fn compare(built: &Path, running: &Path) -> Result<(), String> {
    if matches!((built.canonicalize(), running.canonicalize()), (Ok(built), Ok(running)) if built == running) {
        return Ok(());
    }
    Err(format!(
        "the target directory holds a build of {}, not of {}; run `cargo clean --workspace`, and give each checkout its own target \
         directory",
        built.display(),
        running.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::compare;
    use crate::root;

    #[test]
    fn another_path_to_the_same_checkout_is_accepted() {
        assert_eq!(compare(&root().join("xtask/src/.."), &root().join("xtask")), Ok(()));
    }

    #[test]
    fn a_build_of_another_or_a_deleted_checkout_is_refused() {
        for built in [root().join("docs"), root().join("deleted")] {
            let message = compare(&built, &root().join("xtask")).unwrap_err();
            assert!(message.contains(&built.display().to_string()), "{message}");
        }
    }
}
