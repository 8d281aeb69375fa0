//! Stores whose data is outside their directory: the laws neither blame them nor vouch for them.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use d_engine_core::Result;
use d_engine_test_suite::directory::{Exceptions, InDirectory, OpenEngine, OpenKvStore, OpenMachine};
use d_engine_test_suite::kv_store_test::KvStoreTestSuite;
use d_engine_test_suite::{Child, Ext4, LawResult, Outcome, ServerControl, run_as_test, run_child};
use tempfile::TempDir;

use crate::fault::{self, Fault};
use crate::{ToyEngine, ToyKv, ToyMachine, child, kv_laws, log_laws, machine_laws, wait};

thread_local! {
    /// Stands for a database server.
    static SERVER: RefCell<PathBuf> = RefCell::default();
}

/// How a store names its data in the server.
const FROM_A_FILE: u8 = 0;
const FROM_THE_PATH: u8 = 1;
const FIXED: u8 = 2;
/// The data is local, but the store finds it through the absolute path that it has recorded.
const RECORDED_PATH: u8 = 3;
/// As `FROM_A_FILE`, on a server that can crash.
const CRASHING: u8 = 4;
/// As `FROM_A_FILE`, on a server that can lose power.
const ON_A_DISK: u8 = 5;

struct External<const NAMING: u8>;

impl<const NAMING: u8> External<NAMING> {
    fn start() -> (InDirectory<Self>, TempDir) {
        let server = TempDir::new().unwrap();
        SERVER.set(server.path().into());
        (InDirectory::new(), server)
    }

    fn place(dir: &Path) -> Result<PathBuf> {
        let file = dir.join("name");
        let path = dir.to_string_lossy().into_owned();
        if !file.exists() {
            fs::create_dir_all(dir)?;
            fs::write(&file, if NAMING == RECORDED_PATH { path.clone() } else { fastrand::u64(..).to_string() })?;
        }
        let name = match NAMING {
            FROM_THE_PATH => path.replace('/', "_"),
            FIXED => "fixed".into(),
            _ => fs::read_to_string(file)?,
        };
        Ok(SERVER.with_borrow(|server| server.join(name)))
    }
}

impl<const NAMING: u8> Exceptions for External<NAMING> {
    fn server_control() -> Option<Box<dyn ServerControl>> {
        matches!(NAMING, CRASHING | ON_A_DISK).then(|| Box::new(Disk { can_lose_power: NAMING == ON_A_DISK }) as _)
    }
}

static DISK: Mutex<Option<Ext4>> = Mutex::new(None);

/// A server that consists only of its disk.
struct Disk {
    can_lose_power: bool,
}

impl ServerControl for Disk {
    fn kill(&self) -> Result<()> {
        Ok(())
    }

    fn start(&self) -> Result<()> {
        Ok(())
    }

    fn cut_power(&self) -> Result<()> {
        if !self.can_lose_power {
            return Err(d_engine_core::Error::unsupported("cutting the power"));
        }
        DISK.lock().unwrap().as_mut().map_or(Ok(()), |disk| disk.cut().and_then(|()| disk.remount()))
    }
}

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

#[test]
fn a_store_that_depends_on_its_path_is_found() {
    fn check<const NAMING: u8>() -> [LawResult; 2] {
        let log = wait(log_laws::a_store_moves_with_its_directory(&External::<NAMING>::start().0));
        [log, wait(kv_laws::a_store_moves_with_its_directory(&External::<NAMING>::start().0))]
    }
    assert_eq!(check::<FROM_A_FILE>().map(Result::unwrap), [Outcome::Held, Outcome::Held]);
    for result in check::<FROM_THE_PATH>().into_iter().chain(check::<RECORDED_PATH>()) {
        assert!(result.unwrap_err().to_string().contains("in a renamed directory"));
    }
}

#[test]
fn a_local_store_that_records_its_path_is_not_taken_for_a_server() {
    let (builder, _server) = External::<RECORDED_PATH>::start();
    let outcome = wait(kv_laws::lost_writes_are_noticed(&builder, &Child::none())).unwrap();
    assert_eq!(outcome, Outcome::NotChecked { why: "the data is in the directory".into() });
}

#[test]
fn only_a_power_cut_of_the_server_vouches_for_its_fsyncs() {
    const PLACE: &str = "BROKEN_STORES_SERVER";
    fn check<const NAMING: u8>(fault: Fault) -> LawResult {
        fault::set(fault);
        let child = Child::of_this_test().with_variable(fault::VARIABLE, &fault.name());
        let child = SERVER.with_borrow(|server| child.with_variable(PLACE, server.to_str().unwrap()));
        wait(kv_laws::power_cut_loses_nothing_flushed(&InDirectory::<External<NAMING>>::new(), &child))
    }
    SERVER.set(std::env::var_os(PLACE).unwrap_or_default().into());
    run_child::<KvStoreTestSuite, _>(InDirectory::<External<FROM_A_FILE>>::new);

    let _server = External::<CRASHING>::start();
    let killed = check::<CRASHING>(Fault::FlushDoesNotSync).unwrap();
    assert!(matches!(&killed, Outcome::NotChecked { why } if why.contains("cut_power")), "{killed:?}");

    let disk = match Ext4::make() {
        Ok(disk) => disk,
        Err(why) => {
            return run_as_test("power_cut_loses_nothing_flushed", Box::pin(async { Ok(Outcome::NotChecked { why }) }));
        }
    };
    SERVER.set(disk.dir().into());
    *DISK.lock().unwrap() = Some(disk);
    let [synced, unsynced] = [Fault::None, Fault::FlushDoesNotSync].map(check::<ON_A_DISK>);
    *DISK.lock().unwrap() = None;
    assert_eq!(synced.unwrap(), Outcome::Held);
    assert!(unsynced.unwrap_err().to_string().contains("power cut of the server"));
}
