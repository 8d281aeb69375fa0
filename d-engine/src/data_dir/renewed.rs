//! Opens a state machine's store although its files are damaged.

use std::fs;
use std::path::Path;

use d_engine_core::{Error, Result};

/// Opens a state machine's store in `dir`, replacing it with an empty one if it is corrupt.
///
/// The corrupt directory is renamed to `DIR.damaged`, replacing any earlier directory of that name. When the node starts, it rebuilds the
/// state from its snapshots and log.
///
/// Use this only for state machine data. The log and the hard state cannot be rebuilt.
///
/// ```
/// # #[cfg(feature = "mem")] {
/// # use d_engine::{mem::MemKvStore, storage::open_renewed};
/// # let data = std::path::Path::new("data");
/// let store = open_renewed(data, |dir| Ok(MemKvStore::new()))?;
/// # }
/// # Ok::<(), d_engine::Error>(())
/// ```
///
/// # Errors
/// Returns the errors of `open`. Corruption is returned only if the directory cannot be renamed.
pub fn open_renewed<S>(dir: &Path, open: impl Fn(&Path) -> Result<S>) -> Result<S> {
    let damage = match open(dir) {
        Err(damage @ Error::Corrupt { .. }) => damage,
        opened => return opened,
    };
    let mut name = dir.as_os_str().to_owned();
    name.push(".damaged");
    let aside = Path::new(&name);
    if fs::remove_dir_all(aside).is_err() && aside.exists() || fs::rename(dir, aside).is_err() {
        return Err(damage);
    }
    tracing::error!(
        error = %damage,
        kept = %aside.display(),
        "the state machine's data is corrupt and was moved aside; rebuilding the state from the snapshots and the log"
    );
    open(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_data_is_set_aside_and_other_errors_are_told() {
        let place = tempfile::tempdir().unwrap();
        let dir = place.path().join("data");
        let open = |dir: &Path| match fs::read(dir.join("store")) {
            Ok(bytes) if bytes == b"damaged" => Err(Error::corrupt("store")),
            Ok(bytes) if bytes == b"locked" => Err(Error::Locked { path: "store".into() }),
            _ => Ok(()),
        };
        for _ in 0..2 {
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("store"), "damaged").unwrap();
            open_renewed(&dir, open).unwrap();
            assert!(!dir.exists() && place.path().join("data.damaged/store").exists());
        }
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("store"), "locked").unwrap();
        assert!(matches!(open_renewed(&dir, open), Err(Error::Locked { .. })));
        assert!(dir.exists());
    }
}
