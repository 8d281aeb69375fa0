//! The `d-engine` binary as `cargo demo` runs it.
//!
//! Cargo builds an example with the same features as the tests, and a binary without those that only the tests enable. Running
//! the demo as an example therefore lets `cargo test` reuse every crate that the demo has compiled.

fn main() -> std::process::ExitCode {
    d_engine_cli::main()
}
