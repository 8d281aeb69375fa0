//! The law of a database that has rows before its first command.

use std::ops::RangeInclusive;
use std::sync::Arc;

use d_engine_core::{Entry, EntryKind, Error, LogId, StateMachine};

use super::digest::digest;
use super::{Contents, StateMachineBuilder, TERM, apply, fresh, open, reopen};
use crate::state_machine_test::snapshots::{install, take};
use crate::suite::law::{LawResult, Violation, Why, held, not_checked};

const WHY: Why =
    Why("the rows of an adopted database are in no log, so other members get them only through its snapshots, and \
    a consistency check sees them only through its digest");
const ITEMS: RangeInclusive<u64> = 21..=30;
const OTHER_ITEMS: RangeInclusive<u64> = 31..=40;
/// The position that a node gives to an adopted database.
const ADOPTED: LogId = LogId::new(1, 1);

/// The rows of an adopted database can be read and changed, and are in its digest and its snapshots. An installation replaces them.
pub async fn a_populated_start_is_part_of_the_state<B: StateMachineBuilder>(builder: &B) -> LawResult {
    let why = WHY;
    let Some(other) = adopted(builder, OTHER_ITEMS).await? else {
        return not_checked("the builder cannot create an existing database; implement `populate` if users adopt one");
    };
    let other_digest = digest(why, &*other)?;
    drop(other);

    let mut machine = readopted(builder, ITEMS).await?;
    let is_covered = other_digest.is_none() || digest(why, &*machine)? != other_digest;
    why.holds("databases that began with different rows have different digests", is_covered, "the same digest")?;
    let change = Entry::new(6, TERM, EntryKind::Command, builder.overwrite(*ITEMS.start()));
    why.ok("changing an existing row", machine.apply(vec![change]).await)?;
    let contents = Contents::of(builder, why, &*machine, *OTHER_ITEMS.end())?;
    let expected_digest = digest(why, &*machine)?;
    let expect = |machine: &dyn StateMachine, when: &str| {
        contents.expect(builder, why, machine, when)?;
        why.holds(
            &format!("{when}, the digest is the same"),
            digest(why, machine)? == expected_digest,
            "another digest",
        )
    };
    if !builder.is_volatile() {
        why.ok("flush()", machine.flush())?;
        machine = reopen(builder, why, machine).await?;
        expect(&*machine, "after reopening an adopted database")?;
    }
    let Some(snapshot) = take(why, &*machine).await? else { return held() };
    drop(machine);

    machine = fresh(builder, why).await?;
    install(why, &*machine, &snapshot).await?;
    expect(&*machine, "after installing the snapshot of an adopted database on a new member")?;
    drop(machine);

    machine = readopted(builder, OTHER_ITEMS).await?;
    install(why, &*machine, &snapshot).await?;
    expect(&*machine, "after installing a snapshot over a database that began with other rows")?;
    if !builder.is_volatile() {
        machine = reopen(builder, why, machine).await?;
        expect(&*machine, "after installing a snapshot over a database that began with other rows, and reopening it")?;
    }
    held()
}

async fn readopted<B: StateMachineBuilder>(
    builder: &B,
    items: RangeInclusive<u64>,
) -> Result<Arc<dyn StateMachine>, Violation> {
    adopted(builder, items).await?.ok_or_else(|| WHY.violation("populate() works more than once", "Unsupported"))
}

/// Adopts a database with these items as a node does, and applies the commands 2 to 5. Returns `None` if the builder cannot create one.
async fn adopted<B: StateMachineBuilder>(
    builder: &B,
    items: RangeInclusive<u64>,
) -> Result<Option<Arc<dyn StateMachine>>, Violation> {
    let why = WHY;
    why.ok("cleanup()", builder.cleanup().await)?;
    match builder.populate(items.clone()).await {
        Err(Error::Unsupported { .. }) => return Ok(None),
        populated => why.ok("populate()", populated)?,
    }
    let machine = open(builder, why).await?;
    why.equal("in an existing database, last_applied()", machine.last_applied(), LogId::default())?;
    machine.set_cluster(1);
    machine.update_last_applied(ADOPTED);
    why.ok("adopting the database", machine.persist_last_applied(ADOPTED).and_then(|()| machine.flush()))?;
    apply(builder, why, &*machine, 2..=5).await?;
    why.equal("after four commands on an adopted database, len()", machine.len(), items.clone().count() + 4)?;
    for (n, key) in items.filter_map(|n| Some((n, builder.key(n)?))) {
        let found = why.ok("get()", machine.get(&key))?;
        why.equal(&format!("in an adopted database, get(key of item {n}).is_some()"), found.is_some(), true)?;
    }
    Ok(Some(machine))
}
