//! Finds the prebuilt RocksDB that `.ci/install rocksdb` puts below the target directory.

use std::path::{Path, PathBuf};

use crate::{root, target};

/// The value for `ROCKSDB_LIB_DIR`: the caller's, or the installed library of the locked version. Without one, cargo compiles RocksDB.
pub(crate) fn prebuilt() -> Option<PathBuf> {
    let given = std::env::var_os("ROCKSDB_LIB_DIR").map(PathBuf::from);
    given.or_else(|| installed(&target().ok()?, &std::fs::read_to_string(root().join("Cargo.lock")).ok()?))
}

fn installed(target: &Path, lock_file: &str) -> Option<PathBuf> {
    let version = lock_file.lines().skip_while(|line| *line != "name = \"librocksdb-sys\"").nth(1)?;
    let prefix = target.join(format!("rocksdb-{}", version.split_once('+')?.1.trim_end_matches('"')));
    prefix.join("installed").exists().then(|| prefix.join("lib"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_installation_of_the_locked_version_is_linked() {
        let target = std::env::temp_dir().join(format!("d-engine-xtask-{}-rocksdb", std::process::id()));
        let find = |version| installed(&target, &format!("name = \"librocksdb-sys\"\nversion = \"0.1.0+{version}\"\n"));
        crate::package::empty(&target.join("rocksdb-1.2.3")).unwrap();
        assert_eq!(find("1.2.3"), None);
        std::fs::write(target.join("rocksdb-1.2.3/installed"), "").unwrap();
        assert_eq!(find("1.2.3"), Some(target.join("rocksdb-1.2.3/lib")));
        assert_eq!(find("1.2.4"), None);
        std::fs::remove_dir_all(target).unwrap();
    }
}
