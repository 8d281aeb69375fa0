//! The child's side of the protocol with its parent.

use std::ffi::OsString;
use std::io::Read;

use super::{FIELD, JOB, MARK};

/// Whether the suite has started this process.
pub(crate) fn is_child() -> bool {
    std::env::var_os(JOB).is_some()
}

/// The job of this process, if it is a child: its fields. The builder is there by then, and nothing else has made a directory.
pub(crate) fn job() -> Option<Vec<OsString>> {
    let job = std::env::var_os(JOB)?;
    crate::crash::redirect::find(&std::env::temp_dir());
    // Paths of the suite are temporary directories; one that is no UTF-8 could not be split.
    Some(job.to_str()?.split(FIELD).map(OsString::from).collect())
}

/// Tells the parent what comes next, if this process checks a whole law. A law may take longer than the parent waits for a line.
pub(crate) fn report_progress(doing: &str) {
    if std::env::var(JOB).is_ok_and(|job| job.split(FIELD).next() == Some("law")) {
        say_to_parent(&["doing", doing]);
    }
}

/// Says a line to the parent. Without a parent there is nothing left to do.
pub(crate) fn say_to_parent(fields: &[&str]) {
    let text = fields.join(&FIELD.to_string()).replace('\n', " ");
    let line = format!("\n{MARK}{text}\n");
    match crate::crash::os::write_output(line.as_bytes()) {
        Ok(written) if written == line.len() => {}
        _ => std::process::exit(1),
    }
}

/// Waits until the parent sends a word; ends the process if the parent is gone.
pub(crate) fn wait_for_word() {
    let mut word = [0];
    match std::io::stdin().read(&mut word) {
        Ok(1) => {}
        _ => std::process::exit(0),
    }
}
