//! Faults that need two things at once: a huge batch and a race or crash, or a race and a power cut.

use std::process::Command;

use d_engine_test_suite::{LawResult, Outcome, run_as_test};

use crate::fault::{Fault, VARIABLE};
use crate::{Toy, child, expect_found, kv_laws, log_laws, machine_laws, wait};

macro_rules! found_with_all_cases {
    ($($test:ident: $fault:ident, $laws:ident::$law:ident $(in $module:ident)?, $scenario:literal;)*) => {
        $(
            #[test]
            fn $test() {
                let fault = Fault::$fault;
                let check = || wait($laws::$law(&Toy::new() $(, &child(stringify!($module), fault))?));
                expect_found_in(stringify!($test), fault, stringify!($law), $scenario, check);
            }
        )*
    };
}

found_with_all_cases! {
    a_flush_that_forgets_a_concurrent_write: FlushForgetsAConcurrentWrite, kv_laws::power_cut_loses_nothing_flushed in correct_kv, "a write during";
    a_flush_that_forgets_a_concurrent_chunk: FlushForgetsAConcurrentWrite, machine_laws::power_cut_leaves_one_moment in correct_machine, "a write during";
    a_flush_that_joins_an_earlier_one: FlushJoinsAnEarlierFlush, kv_laws::power_cut_loses_nothing_flushed in correct_kv, "a write during";
    huge_entries_that_are_not_synced: HugeRecordIsNotSynced, log_laws::power_cut_loses_nothing_flushed in correct_log, "after the largest";
    huge_values_that_are_not_synced: HugeRecordIsNotSynced, kv_laws::power_cut_loses_nothing_flushed in correct_kv, "after the largest";
    a_huge_append_that_a_kill_splits: HugeBatchIsWrittenInHalves, log_laws::kill_nine_loses_nothing_flushed in correct_log, "during the largest";
    a_huge_batch_that_a_kill_splits: HugeBatchIsWrittenInHalves, kv_laws::kill_nine_loses_nothing_flushed in correct_kv, "during the largest";
    a_huge_chunk_that_a_kill_splits: HugeBatchIsWrittenInHalves, machine_laws::kill_nine_leaves_one_moment in correct_machine, "during the largest";
    readers_that_see_half_a_huge_append: ReadersSeeHalfAHugeBatch, log_laws::sizes_up_to_the_limits_are_stored, "once a large write";
    readers_that_see_half_a_huge_batch: ReadersSeeHalfAHugeBatch, kv_laws::sizes_up_to_the_limits_are_stored, "once a large write";
    readers_that_see_half_a_huge_chunk: ReadersSeeHalfAHugeBatch, machine_laws::sizes_up_to_the_limits_are_stored, "once a large write";
}

/// Reruns the test outside quick mode. The violation must name `scenario`, which shows that the law's simpler cases miss the fault.
fn expect_found_in(test: &str, fault: Fault, law: &str, scenario: &str, check: impl FnOnce() -> LawResult) {
    if std::env::var_os(VARIABLE).is_none() {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args([&format!("combined::{test}"), "--exact", "--show-output"]).stderr(std::io::stderr());
        let output = command.env(VARIABLE, fault.name()).env("D_ENGINE_TEST_SUITE_QUICK", "0").output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains("ok. 1 passed"), "{said}");
        return said.lines().filter(|line| line.starts_with('|')).for_each(|row| println!("{row}"));
    }
    match check() {
        unchecked @ Ok(Outcome::NotChecked { .. }) => run_as_test(law, Box::pin(async { unchecked })),
        Err(violation) if !violation.to_string().contains(scenario) => panic!("another case fails first: {violation}"),
        result => expect_found(fault, law, result),
    }
}
