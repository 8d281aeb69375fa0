//! Loads this machine's time zone. chrono silently uses UTC if that fails.

use tz::TimeZone;

/// The error continues a sentence that begins with the time.
pub(crate) fn local() -> Result<TimeZone, String> {
    let (zone, source) = match std::env::var_os("TZ").map(|name| name.to_string_lossy().into_owned()) {
        None => (TimeZone::local(), "/etc/localtime".to_owned()),
        Some(name) if ["", "UTC", "Etc/UTC"].contains(&name.as_str()) => return Ok(TimeZone::utc()),
        Some(name) => (TimeZone::from_posix_tz(&name), format!("TZ={name}")),
    };
    zone.map_err(|_| {
        format!("is local, but the time zone ({source}) cannot be loaded; use UTC or an offset such as +01:00")
    })
}

/// Returns the offset in seconds that `abbreviation` means in `zone` at a local time, which is given as if it were UTC.
pub(crate) fn offset_of(zone: &TimeZone, abbreviation: &str, local: i64) -> Option<i32> {
    let at = |time| {
        zone.find_local_time_type(time)
            .ok()
            .filter(|found| found.time_zone_designation().eq_ignore_ascii_case(abbreviation))
    };
    let nearby = [local - 86_400, local + 86_400].into_iter().filter_map(at);
    nearby
        .map(|found| found.ut_offset())
        .find(|offset| at(local - i64::from(*offset)).is_some_and(|found| found.ut_offset() == *offset))
}
