//! Runs the storage laws on a [`Backend`].

use std::marker::PhantomData;
use std::path::Path;
use std::sync::Arc;

use d_engine_core::{Backend, BackendOption, BackendOptions, Result, StorageEngine as _};

use crate::ServerControl;
use crate::directory::{self, OpenEngine, OpenKvStore};
use crate::server::rig::BackendStore;
use crate::server::store::Store;

/// Generates one `#[test]` per law for both stores of a [`Backend`](d_engine_core::Backend), in the modules `storage_engine_laws`
/// and `kv_store_laws`.
///
/// The optional second argument is a type whose [`directory::Exceptions`](crate::directory::Exceptions) constants declare the guarantees
/// that the backend does not provide.
///
/// With an `except` list for each store, a test [passes only if its law holds](crate#laws-that-were-not-checked):
/// `backend_tests!(B; log except { law: "reason" }; data except {})`.
#[macro_export]
macro_rules! backend_tests {
    ($backend:ty $(, $exceptions:ty)?) => {
        $crate::storage_engine_tests!(
            $crate::directory::InDirectory::<$crate::backend::Stores<$backend $(, $exceptions)?>>::new()
        );
        $crate::kv_store_tests!(
            $crate::directory::InDirectory::<$crate::backend::Stores<$backend $(, $exceptions)?>>::new()
        );
    };
    ($backend:ty $(, $exceptions:ty)?; log except $log:tt; data except $data:tt) => {
        $crate::storage_engine_tests!(
            storage_engine_laws,
            $crate::directory::InDirectory::<$crate::backend::Stores<$backend $(, $exceptions)?>>::new(),
            except $log
        );
        $crate::kv_store_tests!(
            kv_store_laws,
            $crate::directory::InDirectory::<$crate::backend::Stores<$backend $(, $exceptions)?>>::new(),
            except $data
        );
    };
}

/// The stores of the backend `B` with the exceptions `E`, in the form that [`InDirectory`](directory::InDirectory) accepts.
#[derive(Debug)]
pub struct Stores<B, E = NoExceptions>(PhantomData<fn() -> (B, E)>);

/// The two stores of a backend, without their types.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct UnderTest {
    pub(crate) log: BackendStore,
    pub(crate) data: BackendStore,
}

/// Declares that a backend provides every guarantee.
#[derive(Debug)]
pub struct NoExceptions;

impl directory::Exceptions for NoExceptions {}

impl<B: Backend, E: directory::Exceptions> directory::Exceptions for Stores<B, E> {
    const KNOWN_FAILURES: &'static [(&'static str, &'static str)] = E::KNOWN_FAILURES;
    const TELLS_TORN_TAIL_FROM_DAMAGE: bool = E::TELLS_TORN_TAIL_FROM_DAMAGE;
    const REFUSES_CLEANLY_WHEN_FULL: bool = E::REFUSES_CLEANLY_WHEN_FULL;
    // The node relies on the backend's own constant, so the laws must test that claim. The log's laws ask the open engine instead.
    const SURVIVES_POWER_LOSS: bool = B::SURVIVES_POWER_LOSS && !B::REBUILDS_DATA_AFTER_CRASH;
    const DECLARED_OPTIONS: Option<&'static [BackendOption]> = Some(B::OPTIONS);
    const UNDER_TEST: Option<UnderTest> = Some(UnderTest {
        log: BackendStore {
            location: B::store_location,
            options: E::backend_options,
            open: |dir, options| B::open_log(dir, options).map(|log| Store::Engine(log.log_store(), log.meta_store())),
        },
        data: BackendStore {
            location: B::store_location,
            options: E::backend_options,
            open: |dir, options| Ok(Store::Data(Arc::new(B::open_data(dir, options)?))),
        },
    });

    fn server_control() -> Option<Box<dyn ServerControl>> {
        E::server_control()
    }

    fn backend_options() -> BackendOptions {
        E::backend_options()
    }
}

impl<B: Backend, E: directory::Exceptions> OpenEngine for Stores<B, E> {
    type Engine = B::Log;

    fn open(dir: &Path) -> Result<B::Log> {
        B::open_log(dir, &E::backend_options())
    }
}

impl<B: Backend, E: directory::Exceptions> OpenKvStore for Stores<B, E> {
    type Store = B::Data;

    fn open(dir: &Path) -> Result<B::Data> {
        B::open_data(dir, &E::backend_options())
    }
}
