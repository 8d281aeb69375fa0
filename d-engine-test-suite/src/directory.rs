//! Ready-made builders for stores that keep their data in a directory. A backend only has to specify how to open its stores.

use std::fs;
use std::io;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use d_engine_core::{BackendOption, BackendOptions, Error, KvStore, StateMachine, StorageEngine};
use tempfile::TempDir;

use crate::kv_store_test::KvStoreBuilder;
use crate::state_machine_test::StateMachineBuilder;
use crate::storage_engine_test::StorageEngineBuilder;
use crate::{ServerControl, SimulatedDisk};

/// The subdirectory in which [`InDirectory`] opens its store.
pub(crate) const STORE: &str = "store";

/// The guarantees that a backend does not provide, and how to reach its server. Pass the implementing type to
/// [`backend_tests!`](crate::backend_tests).
///
/// To test single stores, also implement [`OpenEngine`], [`OpenKvStore`] or [`OpenMachine`] for each kind of store that the backend has, then pass
/// [`InDirectory`] to the suites as the builder.
pub trait Exceptions: Send + Sync + 'static {
    /// See [`StorageEngineBuilder::known_failures`].
    const KNOWN_FAILURES: &'static [(&'static str, &'static str)] = &[];
    /// See [`StorageEngineBuilder::tells_torn_tail_from_damage`].
    const TELLS_TORN_TAIL_FROM_DAMAGE: bool = true;
    /// See [`StorageEngineBuilder::refuses_cleanly_when_full`].
    const REFUSES_CLEANLY_WHEN_FULL: bool = true;
    /// See [`KvStoreBuilder::survives_power_loss`].
    const SURVIVES_POWER_LOSS: bool = true;
    /// The options of the backend under test, which `backend_tests!` sets.
    #[doc(hidden)]
    const DECLARED_OPTIONS: Option<&'static [BackendOption]> = None;
    /// The functions of the backend under test, which `backend_tests!` sets.
    #[doc(hidden)]
    const UNDER_TEST: Option<crate::backend::UnderTest> = None;

    /// See [`StorageEngineBuilder::server_control`].
    fn server_control() -> Option<Box<dyn ServerControl>> {
        None
    }

    /// Returns the options with which [`backend_tests!`](crate::backend_tests) opens the stores, also in child processes.
    fn backend_options() -> BackendOptions {
        BackendOptions::default()
    }
}

/// A backend with a storage engine.
pub trait OpenEngine: Exceptions {
    /// The engine.
    type Engine: StorageEngine;

    /// Opens the engine in `dir`, creating the directory if necessary.
    ///
    /// # Errors
    /// Returns the engine's error.
    fn open(dir: &Path) -> Result<Self::Engine, Error>;

    /// See [`StorageEngineBuilder::simulated_disk`].
    fn simulated_disk() -> Option<Box<dyn SimulatedDisk<Self::Engine>>> {
        None
    }
}

/// A backend with a key-value store.
pub trait OpenKvStore: Exceptions {
    /// The store.
    type Store: KvStore;

    /// Opens the store in `dir`, creating the directory if necessary.
    ///
    /// # Errors
    /// Returns the store's error.
    fn open(dir: &Path) -> Result<Self::Store, Error>;

    /// See [`KvStoreBuilder::simulated_disk`].
    fn simulated_disk() -> Option<Box<dyn SimulatedDisk<Self::Store>>> {
        None
    }
}

/// A backend with a state machine for the built-in commands.
pub trait OpenMachine: Exceptions {
    /// The state machine.
    type Machine: StateMachine;

    /// Opens the state machine in `dir`, creating the directory if necessary.
    ///
    /// # Errors
    /// Returns the state machine's error.
    fn open(dir: &Path) -> Result<Self::Machine, Error>;

    /// See [`StateMachineBuilder::simulated_disk`].
    fn simulated_disk() -> Option<Box<dyn SimulatedDisk<dyn StateMachine>>> {
        None
    }
}

/// A builder that opens a backend's stores in a new temporary directory, or in a directory chosen by the suite.
#[derive(Debug)]
pub struct InDirectory<B> {
    place: PathBuf,
    _own: Option<TempDir>,
    _backend: PhantomData<B>,
}

impl<B: Exceptions> InDirectory<B> {
    /// Creates a builder with a temporary directory, which is deleted when the builder is dropped.
    ///
    /// # Panics
    /// Panics if the temporary directory cannot be created.
    #[allow(clippy::new_without_default, reason = "it makes a directory")]
    #[must_use]
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("cannot create a temporary directory for the test");
        Self { place: dir.path().join(STORE), _own: Some(dir), _backend: PhantomData }
    }

    fn below(dir: &Path) -> Self {
        Self { place: dir.join(STORE), _own: None, _backend: PhantomData }
    }

    /// Returns the store's directory, which may not exist yet.
    #[must_use]
    pub fn place(&self) -> &Path {
        &self.place
    }

    fn empty(&self) -> Result<(), Error> {
        match fs::remove_dir_all(&self.place) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// What every builder trait asks, answered by [`Exceptions`].
macro_rules! answers_of_the_backend {
    () => {
        fn known_failures(&self) -> &'static [(&'static str, &'static str)] {
            B::KNOWN_FAILURES
        }

        fn server_control(&self) -> Option<Box<dyn ServerControl>> {
            B::server_control()
        }

        fn declared_options(&self) -> Option<(&'static [BackendOption], BackendOptions)> {
            B::DECLARED_OPTIONS.map(|declared| (declared, B::backend_options()))
        }

        fn backend_under_test(&self) -> Option<crate::backend::UnderTest> {
            B::UNDER_TEST
        }

        fn tells_torn_tail_from_damage(&self) -> bool {
            B::TELLS_TORN_TAIL_FROM_DAMAGE
        }

        fn refuses_cleanly_when_full(&self) -> bool {
            B::REFUSES_CLEANLY_WHEN_FULL
        }
    };
}

#[async_trait]
impl<B: OpenEngine> StorageEngineBuilder for InDirectory<B> {
    type Engine = B::Engine;

    async fn build(&self) -> Result<Arc<B::Engine>, Error> {
        Ok(Arc::new(B::open(&self.place)?))
    }

    async fn cleanup(&self) -> Result<(), Error> {
        self.empty()
    }

    fn at(dir: &Path) -> Option<Self> {
        Some(Self::below(dir))
    }

    answers_of_the_backend!();

    fn simulated_disk(&self) -> Option<Box<dyn SimulatedDisk<B::Engine>>> {
        B::simulated_disk()
    }
}

#[async_trait]
impl<B: OpenKvStore> KvStoreBuilder for InDirectory<B> {
    type Store = B::Store;

    async fn build(&self) -> Result<Arc<B::Store>, Error> {
        Ok(Arc::new(B::open(&self.place)?))
    }

    async fn cleanup(&self) -> Result<(), Error> {
        self.empty()
    }

    fn at(dir: &Path) -> Option<Self> {
        Some(Self::below(dir))
    }

    answers_of_the_backend!();

    fn simulated_disk(&self) -> Option<Box<dyn SimulatedDisk<B::Store>>> {
        B::simulated_disk()
    }

    fn survives_power_loss(&self) -> bool {
        B::SURVIVES_POWER_LOSS
    }
}

#[async_trait]
impl<B: OpenMachine> StateMachineBuilder for InDirectory<B> {
    async fn build(&self) -> Result<Arc<dyn StateMachine>, Error> {
        Ok(Arc::new(B::open(&self.place)?))
    }

    async fn cleanup(&self) -> Result<(), Error> {
        self.empty()
    }

    fn at(dir: &Path) -> Option<Self> {
        Some(Self::below(dir))
    }

    answers_of_the_backend!();

    fn simulated_disk(&self) -> Option<Box<dyn SimulatedDisk<dyn StateMachine>>> {
        B::simulated_disk()
    }

    fn survives_power_loss(&self) -> bool {
        B::SURVIVES_POWER_LOSS
    }
}

/// An engine builder that behaves like the one in the published guides: it supports only one directory, and `cleanup` deletes
/// nothing.
#[derive(Debug)]
pub struct Uncleaned<B>(InDirectory<B>);

impl<B: Exceptions> Uncleaned<B> {
    /// Creates a builder with a temporary directory, like [`InDirectory::new`].
    #[allow(clippy::new_without_default, reason = "it makes a directory")]
    #[must_use]
    pub fn new() -> Self {
        Self(InDirectory::new())
    }
}

#[async_trait]
impl<B: OpenEngine> StorageEngineBuilder for Uncleaned<B> {
    type Engine = B::Engine;

    async fn build(&self) -> Result<Arc<B::Engine>, Error> {
        StorageEngineBuilder::build(&self.0).await
    }

    async fn cleanup(&self) -> Result<(), Error> {
        Ok(())
    }

    answers_of_the_backend!();
}
