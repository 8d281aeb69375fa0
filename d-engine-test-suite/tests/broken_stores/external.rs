//! Stores whose data is outside their directory: the laws neither blame them nor vouch for them.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};

use d_engine_core::Result;
use d_engine_test_suite::directory::{Exceptions, InDirectory, OpenEngine, OpenKvStore, OpenMachine};
use d_engine_test_suite::{LawResult, Outcome};
use tempfile::TempDir;

use crate::fault::Fault;
use crate::{ToyEngine, ToyKv, ToyMachine, child, kv_laws, log_laws, machine_laws, wait};

thread_local! {
    /// Stands for a database server.
    static SERVER: RefCell<PathBuf> = RefCell::default();
}

/// How a store names its data in the server.
const FROM_A_FILE: u8 = 0;
const FROM_THE_PATH: u8 = 1;
const FIXED: u8 = 2;

struct External<const NAMING: u8>;

impl<const NAMING: u8> External<NAMING> {
    fn start() -> (InDirectory<Self>, TempDir) {
        let server = TempDir::new().unwrap();
        SERVER.set(server.path().into());
        (InDirectory::new(), server)
    }

    fn place(dir: &Path) -> Result<PathBuf> {
        let (file, unique) = (dir.join("name"), dir.to_string_lossy().replace('/', "_"));
        if !file.exists() {
            fs::create_dir_all(dir)?;
            fs::write(&file, &unique)?;
        }
        let name = match NAMING {
            FROM_A_FILE => fs::read_to_string(file)?,
            FROM_THE_PATH => unique,
            _ => "fixed".into(),
        };
        Ok(SERVER.with_borrow(|server| server.join(name)))
    }
}

impl<const NAMING: u8> Exceptions for External<NAMING> {}

impl<const NAMING: u8> OpenEngine for External<NAMING> {
    type Engine = ToyEngine;

    fn open(dir: &Path) -> Result<ToyEngine> {
        ToyEngine::open(&Self::place(dir)?, None)
    }
}

impl<const NAMING: u8> OpenKvStore for External<NAMING> {
    type Store = ToyKv;

    fn open(dir: &Path) -> Result<ToyKv> {
        ToyKv::open(&Self::place(dir)?)
    }
}

impl<const NAMING: u8> OpenMachine for External<NAMING> {
    type Machine = ToyMachine;

    fn open(dir: &Path) -> Result<ToyMachine> {
        ToyMachine::open(&Self::place(dir)?)
    }
}

#[test]
fn the_laws_of_files_and_power_cuts_are_not_checked() {
    fn check<const NAMING: u8>() {
        let ((builder, _server), child) = (External::<NAMING>::start(), child("correct_log", Fault::None));
        for result in [
            wait(log_laws::power_cut_keeps_the_vote(&builder, &child)),
            wait(log_laws::purge_shrinks_disk_use(&builder, &child)),
            wait(kv_laws::damage_is_corrupt_and_never_an_empty_store(&builder, &child)),
            wait(machine_laws::a_full_disk_is_clean_and_retryable(&builder, &child)),
        ] {
            let Ok(Outcome::NotChecked { why }) = result else { panic!("{result:?}") };
            assert!(why.starts_with("the data is outside the directory"), "{why}");
        }
    }
    check::<FROM_A_FILE>();
    check::<FROM_THE_PATH>();
}

#[test]
fn directories_that_share_their_data_are_found() {
    fn check<const NAMING: u8>() -> [LawResult; 3] {
        let log = wait(log_laws::two_directories_are_independent(&External::<NAMING>::start().0));
        let kv = wait(kv_laws::two_directories_are_independent(&External::<NAMING>::start().0));
        [log, kv, wait(machine_laws::two_directories_are_independent(&External::<NAMING>::start().0))]
    }
    for (own, shared) in check::<FROM_A_FILE>().into_iter().zip(check::<FIXED>()) {
        assert_eq!(own.unwrap(), Outcome::Held);
        let violation = shared.unwrap_err().to_string();
        assert!(violation.contains("a second store in another directory"), "{violation}");
    }
}
