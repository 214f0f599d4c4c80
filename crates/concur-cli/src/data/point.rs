//! Parses the points in a store's history that `--at`, `--since`, `--to` and `--until` take, and prints times.

use crate::terminal::exit::{CliResult, ExitStatus, Failure};
use concur_client::kv::{HistoryPoint, Revision};
use std::time::SystemTime;
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime, Time, UtcOffset};

const EXPECTED_POINT: &str = "expected a time such as 14:02, 20m (ago) or 2027-01-31T14:02:00Z, a revision, or a cursor";

/// The offset from UTC that a time zone has at an instant.
type Zone = fn(OffsetDateTime) -> UtcOffset;

/// The value of a flag that names a point. A time of day that today lacks is reported only when the command runs, so that the clock
/// does not decide whether a command line parses.
#[derive(Debug, Clone)]
pub(crate) struct PointArg(Result<HistoryPoint, String>);

impl PointArg {
    pub(crate) fn point(&self) -> CliResult<HistoryPoint> {
        self.0.clone().map_err(|reason| Failure::new(ExitStatus::UsageError, reason))
    }
}

/// Parses a time in RFC 3339, a local time of today, a duration ago, a revision or a cursor.
pub(crate) fn parse_point(text: &str) -> Result<PointArg, String> {
    match parse_point_in(text, OffsetDateTime::now_utc(), local_offset) {
        Err(reason) if parse_time_of_day(text).is_some() => Ok(PointArg(Err(format!("{text}: {reason}")))),
        result => result.map(|point| PointArg(Ok(point))),
    }
}

/// A point as the flags accept it.
pub(crate) fn format_point(point: &HistoryPoint) -> String {
    match point {
        HistoryPoint::Time(time) => format_time(*time),
        HistoryPoint::Revision(revision) => revision.to_string(),
        HistoryPoint::Cursor(cursor) => cursor.to_string(),
    }
}

/// A point within a sentence.
pub(crate) fn describe_point(point: &HistoryPoint) -> String {
    match point {
        HistoryPoint::Time(time) => format_time(*time),
        HistoryPoint::Revision(revision) => format!("revision {revision}"),
        HistoryPoint::Cursor(_) => "the cursor".into(),
    }
}

/// A local time in RFC 3339, with milliseconds.
pub(crate) fn format_time(time: SystemTime) -> String {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    match OffsetDateTime::from_unix_timestamp_nanos(since_epoch.as_nanos().cast_signed()) {
        Ok(time) => format_in(time, local_offset),
        // A member's clock may be wrong by any amount.
        Err(_) => "after the year 9999".into(),
    }
}

fn format_in(time: OffsetDateTime, zone: Zone) -> String {
    let local = time.checked_to_offset(zone(time)).unwrap_or(time);
    let offset = local.offset();
    let sign = if offset.is_negative() { '-' } else { '+' };
    let suffix = match offset.is_utc() {
        true => "Z".to_owned(),
        false => format!("{sign}{:02}:{:02}", offset.whole_hours().unsigned_abs(), offset.minutes_past_hour().unsigned_abs()),
    };
    format!("{}T{:02}:{:02}:{:02}.{:03}{suffix}", local.date(), local.hour(), local.minute(), local.second(), local.millisecond())
}

fn local_offset(time: OffsetDateTime) -> UtcOffset {
    UtcOffset::local_offset_at(time).unwrap_or(UtcOffset::UTC)
}

fn parse_point_in(text: &str, now: OffsetDateTime, zone: Zone) -> Result<HistoryPoint, String> {
    if text.contains('=') {
        return text.parse().map(HistoryPoint::Cursor).map_err(|_| EXPECTED_POINT.into());
    }
    if let Ok(revision) = text.parse() {
        return if revision > 0 { Ok(Revision(revision).into()) } else { Err("the first revision is 1".into()) };
    }

    let time = if let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) {
        time
    } else if let Some(time_of_day) = parse_time_of_day(text) {
        today_at(time_of_day, now, zone)?
    } else {
        let age = concur_base::parse_duration(text.strip_suffix("ago").unwrap_or(text)).ok_or(EXPECTED_POINT)?;
        Duration::try_from(age).ok().and_then(|age| now.checked_sub(age)).ok_or(EXPECTED_POINT)?
    };
    if time < OffsetDateTime::UNIX_EPOCH {
        return Err("the time is before 1970".into());
    }
    Ok(SystemTime::from(time).into())
}

/// Parses `HH:MM` or `HH:MM:SS`.
fn parse_time_of_day(text: &str) -> Option<Time> {
    let fields = text.split(':').map(|field| field.parse().ok()).collect::<Option<Vec<u8>>>()?;
    match fields[..] {
        [hour, minute] => Time::from_hms(hour, minute, 0).ok(),
        [hour, minute, second] => Time::from_hms(hour, minute, second).ok(),
        _ => None,
    }
}

/// A time that today has not reached is refused. To take it for yesterday's would turn a wrong zone into a revert of a whole day.
fn today_at(time_of_day: Time, now: OffsetDateTime, zone: Zone) -> Result<OffsetDateTime, String> {
    let wall_time = now.to_offset(zone(now)).date().with_time(time_of_day);
    let mut offsets = vec![zone(now - Duration::days(2)), zone(now + Duration::days(2))];
    offsets.dedup();

    let mut instants = offsets.into_iter().map(|offset| wall_time.assume_offset(offset)).filter(|time| zone(*time) == time.offset());
    match (instants.next(), instants.next()) {
        (Some(time), None) if time <= now => Ok(time),
        (Some(_), None) => {
            Err(format!("that time is still to come today; for an earlier day, write it like the present time, {}", format_in(now, zone)))
        }
        _ => Err(format!("the clocks skip or repeat that time today; write it with its offset, like {}", format_in(now, zone))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(text: &str) -> OffsetDateTime {
        OffsetDateTime::parse(text, &Rfc3339).unwrap()
    }

    /// Its clocks go back from 03:00 to 02:00 on 31 October 2027.
    fn berlin(instant: OffsetDateTime) -> UtcOffset {
        UtcOffset::from_hms(if instant < time("2027-10-31T01:00:00Z") { 2 } else { 1 }, 0, 0).unwrap()
    }

    fn parse(text: &str) -> Result<HistoryPoint, String> {
        parse_point_in(text, time("2027-10-31T15:00:00+01:00"), berlin)
    }

    #[test]
    fn times_are_absolute_local_or_relative() {
        for (text, expected) in [
            ("2027-10-30T09:00:00.250-05:00", "2027-10-30T14:00:00.250Z"),
            ("14:02", "2027-10-31T13:02:00Z"),
            ("14:02:30", "2027-10-31T13:02:30Z"),
            ("1:30", "2027-10-30T23:30:00Z"),
            ("20m", "2027-10-31T13:40:00Z"),
            ("1h30m ago", "2027-10-31T12:30:00Z"),
        ] {
            assert_eq!(parse(text), Ok(HistoryPoint::Time(time(expected).into())), "{text}");
        }
    }

    #[test]
    fn number_is_a_revision_and_assignment_is_a_cursor() {
        assert_eq!(parse("42"), Ok(Revision(42).into()));
        assert_eq!(parse("a=5,b=7").map(|point| format_point(&point)), Ok("a=5,b=7".into()));
    }

    #[test]
    fn empty_future_ambiguous_and_malformed_points_are_refused() {
        for text in ["", "0", "-1", "15:01", "02:30", "24:00", "2027-10-31", "1969-12-31T00:00:00Z", "99999999d", "a=", "ago"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn every_time_of_day_parses_whatever_the_clock_shows() {
        assert!(parse_point("00:00").is_ok());
        assert!(parse_point("23:59:59").is_ok());
    }

    #[test]
    fn printed_time_states_its_zone_and_parses_again() {
        let instant = time("2027-10-31T00:30:00.007Z");
        assert_eq!(format_in(instant, berlin), "2027-10-31T02:30:00.007+02:00");
        assert_eq!(format_in(instant, |_| UtcOffset::UTC), "2027-10-31T00:30:00.007Z");
        assert_eq!(format_in(instant, |_| UtcOffset::from_hms(-3, -30, 0).unwrap()), "2027-10-30T21:00:00.007-03:30");
        assert_eq!(parse(&format_in(instant, berlin)), Ok(HistoryPoint::Time(instant.into())));
    }
}
