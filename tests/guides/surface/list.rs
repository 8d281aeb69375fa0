//! Compares a list of released names with those that exist today.

use std::collections::BTreeSet;

use d_engine_data::eventually;

pub(crate) type Lines = BTreeSet<String>;

/// Fails if a line of the list is missing today. `--nocapture` shows the lines that the list lacks.
pub(crate) fn assert_still_there(list: &str, today: &Lines) {
    let released = BTreeSet::from_iter(applicable(list));
    today.iter().filter(|line| !released.contains(line.as_str())).for_each(|line| println!("unlisted: {line}"));
    let gone = Vec::from_iter(released.into_iter().filter(|line| !today.contains(*line)));
    assert!(gone.is_empty(), "removed or changed, which needs a step in the changelog:\n{}", gone.join("\n"));
}

/// Calls `collect` until it has added every line of the list. Some lines appear only after a background task has run.
pub(crate) fn assert_appear(list: &str, mut today: Lines, mut collect: impl FnMut(&mut Lines)) {
    eventually(|| {
        collect(&mut today);
        applicable(list).all(|line| today.contains(line))
    });
    assert_still_there(list, &today);
}

/// The lines that apply to this build, without their conditions.
fn applicable(list: &str) -> impl Iterator<Item = &str> {
    list.lines().filter_map(|line| match line.split_once(" # ") {
        None => Some(line),
        Some((line, "backup")) => cfg!(feature = "backup").then_some(line),
        Some((line, "linux")) => cfg!(target_os = "linux").then_some(line),
        Some(_) => panic!("unknown condition: {line}"),
    })
}
