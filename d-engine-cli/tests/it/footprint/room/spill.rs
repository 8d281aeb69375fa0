//! The walk for the temporary file of a store without views. It runs in process, so that a snapshot stays open throughout.

use bytes::Bytes;
use d_engine::command::KvCommand;
use d_engine::sled::SledKvStore;
use d_engine::state_machine::EntryKind;
use d_engine::{Entry, KvStateMachine, StateMachine as _};

use super::{AMPLE_BYTES, MIB, NEEDS, Tmpfs, VALUE_BYTES, in_mount_namespace};

/// A view spills from 16 MiB.
const DATA_BYTES: u64 = 17 * MIB;

#[test]
fn a_spill_waits_for_room_beyond_the_margin() {
    in_mount_namespace(|| {
        let log = tempfile::NamedTempFile::new().unwrap();
        tracing::subscriber::set_global_default(tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish())
            .unwrap();
        let mount_point = tempfile::tempdir().unwrap();
        let root = Tmpfs::mount(mount_point.path().to_owned());
        let scratch = Tmpfs::mount(root.0.join("scratch"));
        let snapshots = Tmpfs::mount(root.0.join("snapshots"));
        let store = SledKvStore::open(root.0.join("kv")).unwrap();
        let machine = KvStateMachine::new(store).unwrap().with_scratch_directory(&scratch.0);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let put = |key: u64, len: u64| {
            let command =
                KvCommand::Put { key: Bytes::from(key.to_string()), value: Bytes::from(vec![7; len as usize]) };
            let entry = Entry::new(machine.last_applied().index + 1, 1, EntryKind::Command, command.encode());
            runtime.block_on(machine.apply_chunk(vec![entry])).unwrap();
        };
        (0..DATA_BYTES / VALUE_BYTES).for_each(|key| put(key, VALUE_BYTES));

        let view = machine.begin_snapshot().unwrap().unwrap();
        scratch.leave(0);
        (0..DATA_BYTES / VALUE_BYTES).for_each(|key| put(key, 1));
        // The margin is half of a volume of this size.
        for percent in [0, 50, 150] {
            scratch.leave(DATA_BYTES * percent / 100);
            put(0, 1);
            assert_eq!(scratch.used_bytes(), 0, "with room for {percent}% of the data");
        }
        let logged = std::fs::read_to_string(log.path()).unwrap();
        assert_eq!(logged.matches(&format!("{NEEDS} {}", scratch.0.display())).count(), 1, "{logged}");

        scratch.resize(AMPLE_BYTES);
        put(0, 1);
        assert!(scratch.used_bytes() >= DATA_BYTES, "the spill resumes");
        view.write(&snapshots.0).unwrap();
        assert!(snapshots.used_bytes() >= DATA_BYTES, "the snapshot has the replaced values");
        assert_eq!(scratch.used_bytes(), 0);
    });
}
