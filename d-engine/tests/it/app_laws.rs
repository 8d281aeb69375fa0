//! The laws of applications pass a correct one, and name the fault in each broken one.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use d_engine::app::laws::{Laws, Violation};
use d_engine::app::{App, Context, Data, Key, Table, View};
use serde::{Deserialize, Serialize};

const CORRECT: u8 = 0;
const FINE_CLOCK: u8 = 1;
const COARSE_CLOCK: u8 = 2;
const HASH_MAP: u8 = 3;
const PROCESS_ID: u8 = 4;
const STATIC_COUNTER: u8 = 5;
const PANIC_IN_TIMER: u8 = 6;
const UNREADABLE_ROW: u8 = 7;
const REFUSES_ALL: u8 = 8;
// These are version 2.
const GATED: u8 = 9;
const UNGATED_ROW_FIELD: u8 = 10;
const UNGATED_COMMAND_FIELD: u8 = 11;
const UNGATED_VARIANT: u8 = 12;
const UNGATED_TIMER: u8 = 13;

#[derive(Serialize, Deserialize)]
enum Command {
    Add {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        colour: Option<u8>,
    },
    Expire {
        name: String,
    },
    Clear,
}

#[derive(Serialize, Deserialize)]
struct Item {
    mark: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<u8>,
}

const ITEMS: Table<String, Item> = Table::new("items");

struct Items<const FAULT: u8, const ON_LEADER: bool = false>;

impl<const FAULT: u8, const ON_LEADER: bool> App for Items<FAULT, ON_LEADER> {
    const RUNS_ON_LEADER: bool = ON_LEADER;
    const NAME: &str = "items";
    const VERSION: u32 = if FAULT >= GATED { 2 } else { 1 };
    type Command = Command;
    type Output = ();
    type Error = ();
    type Query = ();
    type Answer = ();
    type Event = String;

    fn apply(cx: &mut Context<'_, Self>, command: Command) -> Result<(), ()> {
        static COUNTER: AtomicU64 = AtomicU64::new(0);
        let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        match command {
            _ if FAULT == REFUSES_ALL => return Err(()),
            Command::Add { name, .. } => {
                let mark = match FAULT {
                    FINE_CLOCK => u64::try_from(clock.as_nanos()).unwrap(),
                    COARSE_CLOCK => clock.as_secs(),
                    HASH_MAP => {
                        let items: HashMap<_, _> = cx.range(ITEMS, .., 10).into_iter().collect();
                        items.values().next().map_or(0, |item| item.mark) ^ cx.random()
                    }
                    PROCESS_ID => std::process::id().into(),
                    STATIC_COUNTER => COUNTER.fetch_add(1, Ordering::Relaxed),
                    UNREADABLE_ROW => cx.get(Table::<String, u64>::new("items"), &name).unwrap_or(0),
                    _ => cx.random(),
                };
                let owner = (cx.version() >= 2 || FAULT == UNGATED_ROW_FIELD).then_some(1);
                cx.put(ITEMS, &name, &Item { mark, owner });
                let later =
                    if FAULT == UNGATED_TIMER { Command::Clear } else { Command::Expire { name: name.clone() } };
                cx.schedule(&name, cx.now() + Duration::from_secs(30), later);
            }
            Command::Expire { name } => {
                assert!(FAULT != PANIC_IN_TIMER, "planted");
                cx.remove(ITEMS, &name).then(|| cx.emit(name)).ok_or(())?;
            }
            Command::Clear => return Err(()),
        }
        Ok(())
    }

    fn query(_: &View<'_>, (): ()) {}

    fn since(command: &Command) -> u32 {
        match command {
            Command::Add { colour: Some(_), .. } if FAULT != UNGATED_COMMAND_FIELD => 2,
            Command::Clear if FAULT != UNGATED_VARIANT => 2,
            _ => 1,
        }
    }
}

fn laws<const FAULT: u8>() -> Laws<Items<FAULT>> {
    Laws::new(|rng| match (FAULT >= GATED, rng.u8(..10)) {
        (true, 0) => Command::Clear,
        (is_new, kind) => Command::Add { name: rng.char('a'..='h').into(), colour: (is_new && kind == 1).then_some(7) },
    })
}

#[track_caller]
fn assert_names(checked: Result<(), Violation>, parts: &[&str]) {
    let message = checked.unwrap_err().to_string();
    assert!(parts.iter().all(|part| message.contains(part)), "expected {parts:?} in:\n{message}");
}

macro_rules! path_of {
    ($test:ident) => {
        concat!(module_path!(), "::", stringify!($test))
    };
}

#[test]
fn a_correct_application_keeps_all_laws() {
    let laws = laws::<GATED>();
    laws.replicas_agree(path_of!(a_correct_application_keeps_all_laws)).unwrap();
    laws.values_decode_and_nothing_panics().unwrap();
    laws.chunks_and_snapshots_change_nothing().unwrap();
    laws.retries_and_errors_change_nothing().unwrap();
}

#[test]
fn a_clock_is_named() {
    let parts = ["the command {\"Add\"", "the row items/", "reads a clock"];
    assert_names(laws::<FINE_CLOCK>().replicas_agree(path_of!(a_clock_is_named)), &parts);
    assert_names(laws::<FINE_CLOCK>().chunks_and_snapshots_change_nothing(), &parts);
}

#[test]
fn a_clock_in_whole_seconds_is_named() {
    assert_names(
        laws::<COARSE_CLOCK>().replicas_agree(path_of!(a_clock_in_whole_seconds_is_named)),
        &["reads a clock"],
    );
}

#[test]
fn a_hash_map_is_named() {
    assert_names(laws::<HASH_MAP>().replicas_agree(path_of!(a_hash_map_is_named)), &["the row items/", "HashMap"]);
}

#[test]
fn a_global_counter_is_named() {
    assert_names(laws::<STATIC_COUNTER>().replicas_agree(path_of!(a_global_counter_is_named)), &["global counter"]);
}

#[test]
fn a_value_that_is_constant_within_a_process_is_named() {
    let checked = laws::<PROCESS_ID>().replicas_agree(path_of!(a_value_that_is_constant_within_a_process_is_named));
    // The second process also runs this test, and only produces its trace.
    if std::env::var_os("APP_LAWS_EXCHANGE").is_none() {
        assert_names(checked, &["depends on the process"]);
    }
}

#[test]
fn panics_and_laws_that_check_nothing_are_reported() {
    assert_names(laws::<PANIC_IN_TIMER>().values_decode_and_nothing_panics(), &["a timer", "planted"]);
    assert_names(laws::<UNREADABLE_ROW>().values_decode_and_nothing_panics(), &["cannot read the row items/", "u64"]);
    assert_names(laws::<UNGATED_TIMER>().values_decode_and_nothing_panics(), &["was rejected", "requires version 2"]);
    assert_names(laws::<REFUSES_ALL>().values_decode_and_nothing_panics(), &["no generated command succeeded"]);
    assert_names(laws::<CORRECT>().replicas_agree("it::no_such_test"), &["did not complete the test no_such_test"]);
}

#[test]
fn ungated_changes_are_named_and_gated_ones_pass() {
    fn check<const FAULT: u8>(dir: &std::path::Path) -> Result<(), Violation> {
        laws::<FAULT>().recorded_versions_are_compatible(dir)
    }
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    assert_names(check::<CORRECT>(dir), &["items-1.bin is missing", "APP_LAWS_RECORD=1"]);
    laws::<CORRECT>().record(dir).unwrap();
    check::<CORRECT>(dir).unwrap();
    assert_names(check::<PROCESS_ID>(dir), &["the behaviour has changed", "raise `App::VERSION`"]);

    assert_names(check::<GATED>(dir), &["items-2.bin is missing"]);
    laws::<GATED>().record(dir).unwrap();
    check::<GATED>(dir).unwrap();
    assert_names(check::<UNGATED_ROW_FIELD>(dir), &["items-1.bin", "the field `owner` is new", "cx.version()"]);
    assert_names(check::<UNGATED_COMMAND_FIELD>(dir), &["version 1 does not know `Add.colour`", "App::since"]);
    assert_names(check::<UNGATED_VARIANT>(dir), &["version 1 does not know `Clear`", "App::since"]);

    std::fs::write(dir.join("items-1.bin"), "d-engine recording 1\r\n").unwrap();
    assert_names(check::<GATED>(dir), &["items-1.bin is damaged"]);
    std::fs::remove_file(dir.join("items-1.bin")).unwrap();
    assert_names(check::<GATED>(dir), &["version 1 cannot be checked", "items-1.retired"]);
    std::fs::write(dir.join("items-1.retired"), "").unwrap();
    check::<GATED>(dir).unwrap();
}

#[test]
fn a_new_command_field_at_its_default_value_needs_no_new_version() {
    macro_rules! version {
        ($app:ident { $($field:tt)* }) => {
            #[derive(Default, Serialize, Deserialize)]
            #[serde(default)]
            struct $app { name: u8, $($field)* }

            impl App for $app {
                const NAME: &str = "plain";
                type Command = Self;
                type Output = u8;
                type Error = ();
                type Query = ();
                type Answer = ();
                type Event = ();

                fn apply(_: &mut Context<'_, Self>, command: Self) -> Result<u8, ()> {
                    Ok(command.name)
                }

                fn query(_: &View<'_>, (): ()) {}
            }
        };
    }
    version!(Old {});
    version!(New { priority: u8 });
    let dir = tempfile::tempdir().unwrap();
    Laws::<Old>::new(|_| Old::default()).record(&dir).unwrap();
    Laws::<New>::new(|_| New::default()).recorded_versions_are_compatible(&dir).unwrap();
    let urgent = Laws::<New>::new(|_| New { name: 0, priority: 1 });
    assert_names(urgent.recorded_versions_are_compatible(&dir), &["`priority`"]);
}

#[test]
fn an_application_on_the_leader_need_not_be_deterministic() {
    let laws =
        Laws::<Items<FINE_CLOCK, true>>::new(|rng| Command::Add { name: rng.char('a'..='h').into(), colour: None });
    let dir = tempfile::tempdir().unwrap();
    laws.record(&dir).unwrap();
    laws.recorded_versions_are_compatible(&dir).unwrap();
    laws.replicas_agree("unused").unwrap();
    laws.chunks_and_snapshots_change_nothing().unwrap();
    laws.retries_and_errors_change_nothing().unwrap();
}

#[test]
fn a_changed_type_of_key_or_value_is_named() {
    struct Plain<K, V>(K, V);

    impl<K: Key + Default + 'static, V: Data + Default + 'static> App for Plain<K, V> {
        const NAME: &str = "plain";
        type Command = ();
        type Output = ();
        type Error = ();
        type Query = ();
        type Answer = ();
        type Event = ();

        fn apply(cx: &mut Context<'_, Self>, (): ()) -> Result<(), ()> {
            cx.put(Table::<K, V>::new("rows"), &K::default(), &V::default());
            Ok(())
        }

        fn query(_: &View<'_>, (): ()) {}
    }

    fn check<A: App<Command = ()>>(dir: &tempfile::TempDir) -> Result<(), Violation> {
        Laws::<A>::new(|_| ()).recorded_versions_are_compatible(dir)
    }

    let dir = tempfile::tempdir().unwrap();
    Laws::<Plain<(u64, String), u8>>::new(|_| ()).record(&dir).unwrap();
    check::<Plain<(u64, String), Option<u64>>>(&dir).unwrap();
    assert_names(check::<Plain<(i64, String), u8>>(&dir), &["`rows` was (u64, String) and is now (i64, String)"]);
    assert_names(check::<Plain<(u64, String), String>>(&dir), &["no longer readable", "the row rows/"]);
    // Version 0.3.1 recorded no key types.
    std::fs::remove_file(dir.path().join("plain-1.tables")).unwrap();
    assert_names(check::<Plain<u32, u8>>(&dir), &["its key is not a valid u32"]);
}
