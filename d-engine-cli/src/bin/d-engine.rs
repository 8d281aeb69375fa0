//! The `d-engine` binary.

fn main() -> std::process::ExitCode {
    d_engine_cli::main()
}
