//! The versions of the other systems, read from this build's lock file.

/// The version of a package.
pub fn locked_version(name: &str) -> Option<&'static str> {
    include_str!("../Cargo.lock").split("[[package]]").find_map(|package| {
        package.trim_start().strip_prefix(&format!("name = \"{name}\"\nversion = \""))?.split('"').next()
    })
}
