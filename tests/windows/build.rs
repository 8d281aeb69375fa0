//! Extracts the README's programs, and sets the size of the main stack.

use std::path::Path;
use std::{env, fs, io};

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=../../README.md");
    if env::var("TARGET").is_ok_and(|target| target.ends_with("windows-gnu")) {
        // The default of Microsoft's linker, which is half that of MinGW.
        println!("cargo::rustc-link-arg-bins=-Wl,--stack,1048576");
    }
    let readme = fs::read_to_string("../../README.md")?;
    let out = env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    for (number, code) in (1..).zip(readme.split("```").filter_map(|block| block.strip_prefix("rust"))) {
        fs::write(Path::new(&out).join(format!("readme_{number}.rs")), format!("{{ {code} main() }}"))?;
    }
    Ok(())
}
