//! The simulated disk keeps synced data, and loses the rest as instructed.

use super::*;
use crate::vfs::{Vfs, VfsFile};

fn file(disk: &SimDisk, path: &str) -> Arc<dyn VfsFile> {
    let file = disk.create(Path::new(path)).unwrap();
    disk.sync_dir(Path::new("")).unwrap();
    file
}

fn read(disk: &SimDisk, path: &str) -> Vec<u8> {
    let file = disk.open(Path::new(path)).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

#[test]
fn what_is_synced_survives_every_power_cut_and_the_rest_any_of_them() {
    let disk = SimDisk::new();
    let f = file(&disk, "f");
    f.write_all_at(&[1; 8192], 0).unwrap();
    f.sync_data().unwrap();
    f.write_all_at(&[2; 8192], 8192).unwrap();
    let images: Vec<Vec<u8>> = (0..200).map(|seed| read(&disk.after_power_cut(seed), "f")).collect();
    assert!(images.iter().all(|bytes| bytes[..8192] == [1; 8192]));
    assert!(images.iter().any(|bytes| bytes.len() == 8192), "all of it lost");
    assert!(images.iter().any(|bytes| bytes[8192..] == [2; 8192]), "none of it lost");
    let torn = |bytes: &[u8]| bytes[8192..].contains(&2) && bytes[8192..].iter().any(|byte| *byte != 2);
    assert!(images.iter().any(|bytes| torn(bytes)), "a part of it lost");
    assert_eq!(read(&disk.after_kill(), "f")[8192..], [2; 8192]);
}

#[test]
fn a_failed_sync_leaves_pages_that_look_clean_and_are_not_durable() {
    let disk = SimDisk::new();
    let f = file(&disk, "f");
    f.write_all_at(b"lost", 0).unwrap();
    disk.fail(Operation::Sync, 0, 1);
    f.sync_data().unwrap_err();
    f.sync_data().unwrap();
    assert_eq!(read(&disk, "f"), b"lost");
    assert!((0..50).all(|seed| read(&disk.after_power_cut(seed), "f").is_empty()));
}

#[test]
fn a_name_may_be_lost_until_its_directory_is_synced() {
    let disk = SimDisk::new();
    file(&disk, "old");
    disk.rename(Path::new("old"), Path::new("new")).unwrap();
    let named = |name: &str| {
        let has = |seed| disk.after_power_cut(seed).paths() == [PathBuf::from(name)];
        (0..50).filter(|seed| has(*seed)).count()
    };
    assert!(named("old") > 0 && named("new") > 0 && named("old") + named("new") == 50);
    disk.sync_dir(Path::new("")).unwrap();
    assert_eq!(named("new"), 50);
}

#[test]
fn a_fault_of_one_thread_spares_the_others() {
    let disk = SimDisk::new();
    let f = file(&disk, "f");
    disk.fail_on_this_thread(Operation::Write);
    std::thread::scope(|scope| scope.spawn(|| f.write_all_at(b"x", 0)).join().unwrap()).unwrap();
    f.write_all_at(b"x", 0).unwrap_err();
    f.write_all_at(b"x", 0).unwrap();
}

#[test]
fn faults_come_when_they_are_due_and_a_full_disk_takes_no_more() {
    let disk = SimDisk::new();
    let f = file(&disk, "f");
    disk.fail(Operation::Write, 1, 1);
    let outcomes: Vec<bool> = (0..3).map(|_| f.write_all_at(b"x", 0).is_ok()).collect();
    assert_eq!(outcomes, [true, false, true]);
    disk.set_capacity(Some(3));
    f.write_all_at(b"yyy", 0).unwrap();
    assert_eq!(f.write_all_at(b"zzzz", 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!((read(&disk, "f"), disk.used()), (b"yyy".to_vec(), 3));
    disk.burn_after(2);
    f.sync_data().unwrap();
    assert!(!disk.is_dead());
    assert!(f.sync_data().is_err() && disk.is_dead());
}
