//! An empty crate whose manifest enables every feature that `cargo test` enables.
//!
//! Cargo resolves features for the packages that a command selects, and compiles a crate again whenever its features differ. A command
//! that also selects this package reuses the build of `cargo test`: `cargo test -p unify-features -p d-engine`.
