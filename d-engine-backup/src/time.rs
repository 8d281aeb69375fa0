//! Parses, stores and formats points in time.

use std::time::{Duration, SystemTime};

use chrono::{DateTime, Days, FixedOffset, Local, MappedLocalTime, NaiveDateTime, SecondsFormat, TimeZone, Utc};

use crate::{BackupError, zone};

const EXAMPLES: &str =
    "write it like 2026-12-24T09:14:00Z, \"2026-12-24 10:14 +01:00\", \"2026-12-24 10:14 local\" or \"10 minutes ago\"";
/// Dates such as 01/02/2026 are left out: their meaning depends on the country.
const DATES: [&str; 7] = ["%Y-%m-%d", "%A %Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y", "%d %B %Y", "%B %d %Y", "%A %d %B %Y"];
const CLOCKS: [&str; 5] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p", "%H%M%S%.f"];
/// ISO 8601, the names of objects, and the output of `date` and `git log`.
const OTHERS: [&str; 5] =
    ["%Y-%m-%dt%H:%M:%S%.f", "%Y-%m-%dt%H:%M", "%Y%m%dt%H%M%S%.f", "%A %B %d %H:%M:%S %Y", "%A %B %d %I:%M:%S %p %Y"];

/// Formats a time as RFC 3339 in UTC, with milliseconds. [`parse_time`] accepts the result.
pub fn format_time(time: SystemTime) -> String {
    let time = i64::try_from(to_ms(time)).ok().and_then(DateTime::<Utc>::from_timestamp_millis);
    time.unwrap_or(DateTime::<Utc>::MAX_UTC).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Parses a date and time with a zone, a duration before `now` such as `10 minutes ago`, or Unix seconds such as `@1798103640`.
///
/// The zone is `Z`, `UTC`, an offset, or `local` for the zone of this machine. The date can be `today` or `yesterday`. In systemd's
/// format, such as `Thu 2026-12-24 10:14:00 CET`, it can also be the abbreviation that this machine's zone had at that time.
///
/// # Errors
/// Returns [`BackupError::Config`] if the text is not a time or is ambiguous, for example because it has no zone.
pub fn parse_time(text: &str, now: SystemTime) -> Result<SystemTime, BackupError> {
    let lower = text.trim().to_lowercase().replace(", ", " ").replace(',', ".").replace('\u{2212}', "-");
    let time = if (lower.ends_with("ago") || lower.starts_with('@')) && has_thousands_comma(text) {
        Err("is ambiguous, because a comma can separate thousands or decimals; leave it out, or use a decimal point"
            .to_owned())
    } else if let Some(duration) = lower.strip_suffix("ago") {
        ago(duration, now)
    } else if let Some(seconds) = lower.strip_prefix('@') {
        unix(seconds)
    } else if lower.split('.').next().is_some_and(|whole| whole.len() == 10) && lower.parse::<f64>().is_ok() {
        unix(&lower)
    } else if let Some(time) = systemd(&lower) {
        Ok(time)
    } else {
        calendar(&lower, now.into())
    };
    time.map_err(|why| BackupError::Config { why: format!("the time \"{}\" {why}", text.trim()) })
}

fn has_thousands_comma(text: &str) -> bool {
    text.split(',').skip(1).any(|after| after.bytes().take_while(u8::is_ascii_digit).count() == 3)
}

fn ago(duration: &str, now: SystemTime) -> Result<SystemTime, String> {
    let one = duration.strip_prefix("a ").or(duration.strip_prefix("an ")).map(|unit| format!("1 {unit}"));
    let duration = humantime::parse_duration(one.as_deref().unwrap_or(duration).replace(" and ", " ").trim());
    duration.ok().and_then(|duration| now.checked_sub(duration)).ok_or_else(not_understood)
}

fn unix(seconds: &str) -> Result<SystemTime, String> {
    let time = NaiveDateTime::parse_from_str(seconds, "%s%.f").map_err(|_| not_understood())?;
    Ok(time.and_utc().into())
}

fn systemd(text: &str) -> Option<SystemTime> {
    let (time, abbreviation) = text.rsplit_once(' ')?;
    let time = NaiveDateTime::parse_from_str(time, "%a %Y-%m-%d %H:%M:%S%.f").ok()?;
    let offset = zone::offset_of(&zone::local().ok()?, abbreviation, time.and_utc().timestamp())?;
    Some(FixedOffset::east_opt(offset)?.from_local_datetime(&time).single()?.into())
}

fn not_understood() -> String {
    format!("is not a valid time; {EXAMPLES}")
}

fn calendar(text: &str, now: DateTime<Utc>) -> Result<SystemTime, String> {
    let (mut rest, mut offsets, mut is_local, mut has_named_zone) = (Vec::new(), Vec::new(), false, false);
    let mut previous = "";
    for word in text.split_whitespace().flat_map(split_zone).filter(|word| !word.is_empty()) {
        let follows_number = previous.contains(['+', '-']) && offset(previous).is_some();
        previous = word;
        let word = if word == "sept" { "sep" } else { word };
        let is_abbreviation = word.len() <= 5 && word.ends_with('t') && !["sat", "oct", "night"].contains(&word);
        if let Some(offset) = offset(word) {
            offsets.push(offset);
        } else if word == "at" {
            continue;
        } else if word == "local" {
            is_local = true;
        } else if word.starts_with(char::is_alphabetic) && (is_abbreviation || word.contains('/')) {
            // In "+0100 CET", the name only repeats the offset.
            has_named_zone |= !follows_number;
        } else {
            rest.push(word);
        }
    }
    offsets.dedup();
    match (&offsets[..], is_local) {
        ([offset], false) if !has_named_zone => in_zone(&rest, offset, now),
        ([], true) if !has_named_zone => match zone::local()? {
            zone if zone == tz::TimeZone::utc() => in_zone(&rest, &Utc, now),
            _ => in_zone(&rest, &Local, now),
        },
        ([], false) => in_zone(&rest, &Utc, now).and(Err(match has_named_zone {
            true => "names a time zone, which can be ambiguous; use UTC, an offset such as +01:00, or local".to_owned(),
            false => "is ambiguous without a time zone; add UTC, an offset such as +01:00, or local".to_owned(),
        })),
        _ if has_named_zone => Err(
            "has two time zones, or a word that is not understood; use only UTC, an offset such as +01:00, or local"
                .to_owned(),
        ),
        _ => Err("is ambiguous, because it has two time zones".to_owned()),
    }
}

/// Separates a zone that is attached to a time of day.
fn split_zone(word: &str) -> [&str; 2] {
    let clock = word.find([':', 't']).filter(|_| word.starts_with(|first: char| first.is_ascii_digit()));
    let zone = clock.and_then(|clock| Some(clock + word[clock..].find(['z', 'u', 'g', '+', '-'])?));
    word.split_at(zone.unwrap_or(word.len())).into()
}

fn offset(word: &str) -> Option<FixedOffset> {
    let number = word.strip_prefix("utc").or(word.strip_prefix("gmt")).unwrap_or(word);
    if ["", "z"].contains(&number) {
        return FixedOffset::east_opt(0);
    }
    let (sign, digits) =
        number.strip_prefix('+').map(|rest| (1, rest)).or(number.strip_prefix('-').map(|rest| (-1, rest)))?;
    let undivided = digits.split_at_checked(2).filter(|_| digits.len() == 4);
    let (hours, minutes) = digits.split_once(':').or(undivided).unwrap_or((digits, "0"));
    let (hours, minutes) = (hours.parse::<u8>().ok()?, minutes.parse::<u8>().ok().filter(|minutes| *minutes < 60)?);
    FixedOffset::east_opt(sign * (i32::from(hours) * 3600 + i32::from(minutes) * 60))
}

fn in_zone(words: &[&str], zone: &impl TimeZone, now: DateTime<Utc>) -> Result<SystemTime, String> {
    let today = now.with_timezone(zone).date_naive();
    let text = words.join(" ").replace("today", &today.to_string());
    let text = text.replace("yesterday", &(today - Days::new(1)).to_string());
    let mut formats: Vec<String> = OTHERS.map(str::to_owned).into();
    formats.extend(DATES.iter().flat_map(|date| CLOCKS.map(|clock| format!("{date} {clock}"))));
    formats.extend(CLOCKS[..4].iter().map(|clock| format!("{clock} %Y-%m-%d")));
    let parse = |text: &str| {
        let mut times = formats.iter().filter_map(|format| NaiveDateTime::parse_from_str(text, format).ok());
        // In 24.12.26, the year could be either number.
        times.find(|time| time.and_utc().timestamp() >= 0)
    };
    let Some(time) = parse(&text) else {
        let is_numeric_date = words.first().is_some_and(|date| {
            date.split(['/', '-', '.']).count() == 3 && date.find(['/', '-', '.']).is_some_and(|end| end <= 2)
        });
        return Err(if parse(&format!("{text} 00:00")).is_some() {
            "is ambiguous without a time of day; add one, such as 09:14".to_owned()
        } else if parse(&format!("{today} {text}")).is_some() {
            "is ambiguous without a date; add one, such as 2026-12-24, today or yesterday".to_owned()
        } else if is_numeric_date {
            "has an ambiguous or invalid date; write it as year-month-day, such as 2026-12-24".to_owned()
        } else {
            not_understood()
        });
    };
    match zone.from_local_datetime(&time) {
        MappedLocalTime::Single(time) => Ok(time.into()),
        MappedLocalTime::Ambiguous(..) => {
            Err("is ambiguous, because it occurred twice when the clocks went back; use UTC or an offset".to_owned())
        }
        MappedLocalTime::None => {
            Err("does not exist, because the clocks went forward; use UTC or an offset".to_owned())
        }
    }
}

pub(crate) fn to_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn from_ms(ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(ms)
}

/// Rounds up, so that everything that has already happened is before the result.
pub(crate) fn now_ms() -> u64 {
    to_ms(SystemTime::now()) + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<String, String> {
        // 2026-12-24 10:44:00 UTC
        parse_time(text, from_ms(1_798_109_040_000)).map(format_time).map_err(|error| error.to_string())
    }

    #[test]
    fn times_are_accepted_as_people_type_and_paste_them() {
        for text in [
            "2026-12-24T09:14:00Z",
            " 2026-12-24t09:14z\n",
            "2026-12-24T10:14:00+01:00",
            "2026-12-24 04:14:00-05",
            "2026-12-24 9:14 UTC",
            "2026-12-24 09:14UTC",
            "2026/12/24 14:44 +0530",
            "2026-12-24 10:14 UTC+1",
            "2026-12-24 10:14:00 +0100 CET",
            "2026-12-24 09:14:00 +0000 UTC",
            "24.12.2026 09:14 GMT",
            "Thu, 24 Dec 2026 09:14:00 GMT",
            "Thu Dec 24 09:14:00 UTC 2026",
            "December 24, 2026 at 9:14 AM UTC",
            "Thu 2026-12-24 09:14:00 UTC",
            "Thu 2026-12-24 12:14:00.000000 +03",
            "20261224T091400.000Z",
            "today 9:14am utc",
            "09:14 today UTC",
            "yesterday 23:14 -10:00",
            "90 minutes ago",
            "1h30m ago",
            "1,5 hours ago",
            "an hour and 30 min ago",
            "@1798103640",
            "1798103640",
        ] {
            // In the zone -10:00, it is just after midnight.
            assert_eq!(parse(text).as_deref(), Ok("2026-12-24T09:14:00.000Z"), "{text}");
        }
        for text in ["2026-12-24T09:14:00.250999Z", "2026-12-24 09:14:00,25 UTC", "@1798103640.25"] {
            assert_eq!(parse(text).as_deref(), Ok("2026-12-24T09:14:00.250Z"), "{text}");
        }
        for text in ["24 Sept 2026 09:14 UTC", "Sept 24, 2026 11:14+02:00 CEST", "2026-09-24 09:14:00,000 UTC"] {
            assert_eq!(parse(text).as_deref(), Ok("2026-09-24T09:14:00.000Z"), "{text}");
        }
    }

    #[test]
    fn ambiguous_and_invalid_times_are_refused_with_the_cause() {
        for (text, cause) in [
            ("2026-12-24 09:14", "without a time zone"),
            ("2026-12-24T09:14:00", "without a time zone"),
            ("2026-12-24 09:14 IST", "names a time zone"),
            ("2026-12-24 09:14 Europe/Berlin", "names a time zone"),
            ("2026-12-24T09:14Z +01:00", "two time zones"),
            ("2026-12-24 09:14 EST UTC", "two time zones"),
            ("2026-12-24 09:14 UTC EST", "two time zones"),
            ("2026-12-24 09:14 EST +01:00", "two time zones"),
            ("last today 09:14 UTC", "not understood"),
            ("today 9:14 at night UTC", "not a valid time"),
            ("today 9:14 +01:00 at night", "not a valid time"),
            ("3,600 seconds ago", "thousands or decimals"),
            ("1h 1,800s ago", "thousands or decimals"),
            ("@1,798", "thousands or decimals"),
            ("2026-12-24", "without a time of day"),
            ("yesterday", "without a time of day"),
            ("09:14 UTC", "without a date"),
            ("01/02/2026 09:14 UTC", "year-month-day"),
            ("01/02/03 09:14 UTC", "year-month-day"),
            ("24.12.26 09:14 UTC", "year-month-day"),
            ("2026-02-30 09:14 UTC", "not a valid time"),
            ("10 ago", "not a valid time"),
            ("@99999999999999999999", "not a valid time"),
            ("ää:ö+ü", "not a valid time"),
            ("", "not a valid time"),
        ] {
            let why = parse(text).unwrap_err();
            assert!(why.contains(cause), "{text}: {why}");
        }
    }
}
