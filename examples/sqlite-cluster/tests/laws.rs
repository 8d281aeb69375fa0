//! The inventory obeys the state machine laws.

use d_engine::state_machine::{Bytes, OnDiskBuilder, OnDiskLaws};
use inventory::Inventory;
use serde_json::json;

d_engine_test_suite::state_machine_tests!(OnDiskBuilder::<Laws>::temporary());

struct Laws;

impl OnDiskLaws for Laws {
    type State = Inventory;
    const KNOWN_FAILURES: &[(&str, &str)] = &[
        ("damage_below_an_open_machine_is_noticed", "SQLite has no page checksums"),
        ("damage_is_corrupt_and_never_another_state", "SQLite has no page checksums"),
    ];

    fn command(n: u64) -> Bytes {
        json!({"id": format!("add-{n}"), "change": {"receive": {"sku": n.to_string(), "quantity": 1}}})
            .to_string()
            .into()
    }

    fn overwrite(n: u64) -> Bytes {
        json!({"change": {"receive": {"sku": n.to_string(), "quantity": 2}}}).to_string().into()
    }

    fn question() -> Bytes {
        r#"{"list": {"after": ""}}"#.into()
    }

    fn key(n: u64) -> Option<Bytes> {
        Some(json!({"item": n.to_string()}).to_string().into())
    }

    fn failing_command() -> Option<Bytes> {
        Some(r#"{"change": {"ship": {"sku": "missing", "quantity": 1}}}"#.into())
    }
}
