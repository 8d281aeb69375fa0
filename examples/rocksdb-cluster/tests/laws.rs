//! The document store obeys the state machine laws.

use d_engine::state_machine::{Bytes, OnDiskBuilder, OnDiskLaws};
use documents::Store;
use documents::command::Header;

d_engine_test_suite::state_machine_tests!(OnDiskBuilder::<Laws>::temporary());

struct Laws;

impl OnDiskLaws for Laws {
    type State = Store;
    // RocksDB resumes in the background, some seconds after space has been freed.
    const REFUSES_CLEANLY_WHEN_FULL: bool = false;

    fn command(n: u64) -> Bytes {
        Header { client: n.to_string(), sequence: 1, id: n.to_string() }.put(r#"{"tags": ["new"]}"#)
    }

    fn overwrite(n: u64) -> Bytes {
        Header { client: n.to_string(), sequence: 2, id: n.to_string() }.put(r#"{"tags": ["changed"]}"#)
    }

    fn failing_command() -> Option<Bytes> {
        Some(Header { client: "failing".into(), sequence: 1, id: "absent".into() }.rename("other"))
    }

    fn key(n: u64) -> Option<Bytes> {
        Some(n.to_string().into())
    }

    fn question() -> Bytes {
        r#"{"find": {"tag": "new", "after": "", "limit": 1000}}"#.into()
    }
}
