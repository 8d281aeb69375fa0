//! A storage backend: a name, and how to open its two stores.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::str::FromStr;

use crate::size::{UNITS, parse_with_unit};
use crate::{Error, KvStore, Result, StorageEngine, StoreLocation};

/// A named kind of storage for a node's log and key-value data.
///
/// On a unit struct, set [`NAME`](Self::NAME) and the two store types, and implement [`open_log`](Self::open_log) and
/// [`open_data`](Self::open_data). This one implementation serves the laws (`d_engine_test_suite::backend_tests!`), the node
/// (`NodeBuilder::backend`) and the command line (`d_engine_cli::Cli::backend`).
///
/// # Example
///
/// `MyStore` is a [`KvStore`]. One instance holds the log, and another the data:
///
/// ```
/// # use {d_engine_core::*, std::path::Path};
/// # struct MyStore;
/// # impl MyStore { fn open(_: &Path, _: &str) -> Result<Self> { Ok(Self) } }
/// # impl KvStore for MyStore {
/// #     fn get(&self, _: &[u8]) -> Result<Option<Bytes>> { Ok(None) }
/// #     fn scan(&self, _: KeyRange<'_>, _: usize, _: Direction) -> Result<Vec<(Bytes, Bytes)>> { Ok(Vec::new()) }
/// #     fn write(&self, _: WriteBatch) -> Result<()> { Ok(()) }
/// #     fn replace_all(&self, _: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> { Ok(()) }
/// #     fn flush(&self) -> Result<()> { Ok(()) }
/// # }
/// struct MyBackend;
///
/// impl Backend for MyBackend {
///     const NAME: &str = "my-store";
///     const OPTIONS: &[BackendOption] = &[BackendOption::new("url", "the connection string").secret()];
///
///     type Log = KvStorageEngine<MyStore>;
///     type Data = MyStore;
///
///     fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log> {
///         KvStorageEngine::new(Self::open_data(dir, options)?)
///     }
///     fn open_data(dir: &Path, options: &BackendOptions) -> Result<MyStore> {
///         MyStore::open(dir, options.require("url")?)
///     }
///     fn check_options(options: &BackendOptions) -> Result<()> {
///         options.require("url").map(drop)
///     }
/// }
/// ```
///
/// # Contract
///
/// Each store gets a directory of its own, which it must create if necessary. While a durable store is open, it must hold an
/// exclusive lock ([`File::try_lock`](std::fs::File::try_lock)) on the file `LOCK` in that directory, which `log check` and
/// `serve --check` also test. Opening may block.
///
/// A new directory must yield an empty store, and a store must move with the files in its directory. The directory may be the root of
/// a volume, so leave the entries `lost+found` and `.aside` alone.
///
/// # Which error to return
///
/// | Condition | Error |
/// |---|---|
/// | The store is open elsewhere | [`Error::Locked`] |
/// | Another process has taken over the open store | [`Error::Locked`], from every later call |
/// | An option is wrong | [`Error::invalid`] |
/// | At opening, the server lacks the schema that the directory names | [`Error::invalid`]; create nothing |
/// | The server is away or busy, and retrying is safe | [`Error::unavailable`] |
/// | The server has lost writes, or the schema, while the store was open | [`Error::backend`], from every later call |
/// | The disk or the server is full, and nothing has changed | [`Error::NoSpace`] |
/// | Stored bytes are damaged | [`Error::corrupt`] |
/// | An I/O call failed and changed nothing | [`Error::refused`] |
/// | Any other I/O call failed | [`Error::Io`], with the `?` operator |
/// | The database returned any other error | [`Error::backend`], from every later call |
pub trait Backend: 'static {
    /// The name in `--engine`, in `storage.engine` and in data directories. It consists of lower-case ASCII letters, digits, `-` and
    /// `_`, and must never change.
    const NAME: &'static str;
    /// A one-line description for `--help`.
    const ABOUT: &'static str = "";
    /// Whether all data is lost when the process exits. The node then does not create its data directory.
    const IS_VOLATILE: bool = false;
    /// Whether flushed data survives power loss. If not, a node votes in a multi-node cluster only with `allow_unsafe_voters`.
    const SURVIVES_POWER_LOSS: bool = !Self::IS_VOLATILE;
    /// Whether the key-value data is unreliable after a crash. If so, the node uses it only after a clean close. After any other
    /// stop, it opens an empty store, and rebuilds the data from its snapshot and log.
    ///
    /// Only the log must then survive power loss; with a log that does not, this constant has no effect. The data store must keep all
    /// of its files in its directory, and must have closed them when it is dropped.
    const REBUILDS_DATA_AFTER_CRASH: bool = false;
    /// Whether all key-value data must fit in memory. `doctor` then compares the data with the available memory.
    const KEEPS_DATA_IN_MEMORY: bool = Self::IS_VOLATILE;
    /// The backend's own options, which users set in `storage.options`. The node refuses any other name.
    const OPTIONS: &'static [BackendOption] = &[];

    /// The store for the Raft log and the hard state.
    type Log: StorageEngine;
    /// The store for the key-value data.
    type Data: KvStore;

    /// Opens the log and the hard state in `dir`.
    ///
    /// # Errors
    /// Any error prevents the node from starting.
    fn open_log(dir: &Path, options: &BackendOptions) -> Result<Self::Log>;

    /// Opens the key-value data in `dir`. A node with a custom state machine does not call this.
    ///
    /// # Errors
    /// After [`Error::Corrupt`], the node moves the directory aside, calls this method again, and rebuilds
    /// the data from its snapshot and log. Any other error prevents the node from starting.
    fn open_data(dir: &Path, options: &BackendOptions) -> Result<Self::Data>;

    /// Validates the backend's [own options](Self::OPTIONS), without any I/O. `config check` and `serve --check` call this, and so
    /// does the node before it opens a store. Implement it if the backend has options; the default accepts any values.
    ///
    /// # Errors
    /// Return `Invalid`, naming the option, if a value is wrong or a required one is missing. The methods of [`BackendOptions`] do so.
    fn check_options(_options: &BackendOptions) -> Result<()> {
        Ok(())
    }

    /// Returns where the stores keep their data. This decides how commands such as `log check` open them, and whether the backend is
    /// told to discard them. Every backend should implement it; the default is [`StoreLocation::Unknown`].
    fn store_location() -> StoreLocation {
        StoreLocation::Unknown
    }
}

/// Declares one of a backend's [own options](Backend::OPTIONS).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackendOption {
    /// The name, which consists of lower-case ASCII letters, digits and `_`.
    pub name: &'static str,
    /// A one-line description for `config explain storage.options`.
    pub about: &'static str,
    /// Whether the value must never be shown.
    pub is_secret: bool,
}

impl BackendOption {
    /// Declares an option whose value may be shown.
    pub const fn new(name: &'static str, about: &'static str) -> Self {
        Self { name, about, is_secret: false }
    }

    /// Hides the value in listings, errors and the log, and makes the command line refuse it in `--set`.
    #[must_use]
    pub const fn secret(self) -> Self {
        Self { is_secret: true, ..self }
    }
}

/// The node's `storage` settings. A [`Backend`] ignores those that do not apply to it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackendOptions {
    /// The size of the read cache for the key-value data.
    pub cache_bytes: u64,
    /// The size of the cache for the most recent log entries.
    pub tail_bytes: usize,
    /// The maximum size of one log file.
    pub segment_bytes_max: u64,
    /// Whether to compress the log.
    pub compresses_log: bool,
    /// Whether the store is opened only to be read. A [remote](StoreLocation::Remote) store must then change nothing on its server, and
    /// must not disturb its owner, which may be running. The directory is a private copy, so local files need no such care.
    ///
    /// * Opening fails with `Invalid` if the directory names no store.
    /// * Reads show one point in time, which includes all writes that were flushed before the store was opened. If the owner's writes
    ///   make that impossible, they fail with `Locked`.
    /// * Writes fail with `Unsupported`.
    ///
    /// Laws: `a_read_only_open_changes_nothing` and `a_read_only_store_shows_one_state`.
    pub is_read_only: bool,
    /// The node will replace the stored data with a snapshot, so the file backend need not load it.
    #[doc(hidden)]
    pub is_data_outdated: bool,
    /// The node [rebuilds](Backend::REBUILDS_DATA_AFTER_CRASH) this data store after a crash, a panic or a fatal error, so the store
    /// need not be able to complete an interrupted batch.
    #[doc(hidden)]
    pub is_rebuilt_after_crash: bool,
    own: OwnOptions,
}

impl BackendOptions {
    /// Returns the value of one of the backend's [own options](Backend::OPTIONS), if it is set.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.own.0.get(name).map(String::as_str)
    }

    /// Returns the value of an option that has no default.
    ///
    /// # Errors
    /// Returns `Invalid` if the option is not set.
    pub fn require(&self, name: &str) -> Result<&str> {
        self.get(name).ok_or_else(|| {
            Error::invalid(format!(
                "storage.options.{name} is required; set it in the configuration file or in \
                 D_ENGINE__STORAGE__OPTIONS__{}",
                name.to_ascii_uppercase()
            ))
        })
    }

    /// Parses the value of an option, if it is set.
    ///
    /// # Errors
    /// Returns `Invalid` if the value is not a `T`. The message omits the parser's error, which may quote a secret.
    pub fn parse<T: FromStr>(&self, name: &str) -> Result<Option<T>> {
        let invalid = |_| Error::invalid(format!("storage.options.{name} {}", expectation(std::any::type_name::<T>())));
        self.get(name).map(|value| value.parse().map_err(invalid)).transpose()
    }

    /// Parses a size, if the option is set: a number of bytes, or a number with a unit, such as `64MiB`.
    ///
    /// # Errors
    /// Returns `Invalid` if the value is not a size.
    pub fn size(&self, name: &str) -> Result<Option<u64>> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let bytes = value.trim().parse().ok().or_else(|| parse_with_unit(value, UNITS));
        bytes.map(Some).ok_or_else(|| {
            Error::invalid(format!("storage.options.{name} must be a number of bytes, or a size such as \"64MiB\""))
        })
    }

    /// Sets one of the backend's own options, to open a store without a node.
    #[must_use]
    pub fn with(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.own.0.insert(name.into(), value.into());
        self
    }

    /// Sets [`is_read_only`](Self::is_read_only).
    #[must_use]
    pub fn read_only(self) -> Self {
        Self { is_read_only: true, ..self }
    }
}

impl Default for BackendOptions {
    fn default() -> Self {
        Self {
            cache_bytes: 256 << 20,
            tail_bytes: 16 << 20,
            segment_bytes_max: 64 << 20,
            compresses_log: false,
            is_read_only: false,
            is_data_outdated: false,
            is_rebuilt_after_crash: false,
            own: OwnOptions::default(),
        }
    }
}

/// Values by name. `Debug` shows only the names.
#[derive(Clone, Default, PartialEq, Eq)]
struct OwnOptions(BTreeMap<String, String>);

impl fmt::Debug for OwnOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// Says what a value of this Rust type looks like.
fn expectation(type_name: &str) -> String {
    let name = type_name.trim_end_matches('>').rsplit([':', '<']).next().unwrap_or_default();
    let least = u8::from(type_name.contains("NonZero"));
    let form = match name {
        "bool" => "true or false".to_owned(),
        "u8" => format!("an integer from {least} to {}", u8::MAX),
        "u16" => format!("an integer from {least} to {}", u16::MAX),
        "u32" => format!("an integer from {least} to {}", u32::MAX),
        "u64" | "u128" | "usize" => format!("an integer, {least} or more"),
        "i8" | "i16" | "i32" | "i64" | "i128" | "isize" => "an integer within its range".to_owned(),
        "f32" | "f64" => "a number".to_owned(),
        "IpAddr" | "Ipv4Addr" | "Ipv6Addr" => "an IP address".to_owned(),
        "SocketAddr" => "an IP address and a port".to_owned(),
        "Url" => "a URL".to_owned(),
        _ => return "has an invalid value".to_owned(),
    };
    format!("must be {form}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_option_is_explained_without_a_rust_type() {
        let options = BackendOptions::default().with("a", "xy");
        let errors = [
            options.parse::<std::num::NonZeroU32>("a").map(drop),
            options.parse::<bool>("a").map(drop),
            options.parse::<char>("a").map(drop),
        ];
        let ends = ["must be an integer from 1 to 4294967295", "must be true or false", "has an invalid value"];
        for (error, end) in errors.into_iter().zip(ends) {
            assert!(matches!(&error, Err(Error::Invalid { why }) if why.ends_with(end)), "{error:?}");
        }
    }
}
