//! Parses dates as people and other programs write them (*pure*).
//!
//! [`parse_rfc3339`] is the one parser, and the HTTP APIs accept nothing else. For flags and imports, [`parse_date`]
//! rewrites other spellings as RFC 3339.

use time::OffsetDateTime;

use crate::types::error::Invalid;

pub use leat_events::types::date::{DateError, parse_rfc3339};

/// Parses RFC 3339, and what databases and languages make of it, such as `2026-01-31 13:00:00,5 +01`.
pub fn parse_date(text: &str) -> Result<OffsetDateTime, DateError> {
    parse_rfc3339(text).or_else(|error| parse_rfc3339(&as_rfc3339(text).ok_or(error)?))
}

/// Nanoseconds since 1970. An earlier time becomes 0, and a time after the year 2554 is `None`.
pub fn unix_ns(time: OffsetDateTime) -> Option<u64> {
    u64::try_from(time.unix_timestamp_nanos().max(0)).ok()
}

/// The start or end of a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeBound {
    /// Milliseconds since 1970, rounded up.
    pub ms: u64,
}

impl TimeBound {
    /// Parses a time, a number of milliseconds, or a day, which means its start in UTC.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        let text = text.trim();
        check_is_no_date_in_digits(text)?;
        if let Ok(ms) = text.parse() {
            return Ok(Self { ms });
        }
        let expected = "it must be a day such as 2030-01-31, a time with its zone such as 2030-01-31T12:00:00Z, \
                        or whole milliseconds since 1970";
        let time = parse_rfc3339(&format!("{text}T00:00:00Z"))
            .or_else(|_not_a_day| parse_date(text))
            .map_err(|error| Invalid(error.explain(expected).to_owned()))?;
        // Unlike a timestamp, a bound may have any year, such as 0001 or 9999 for an open end.
        let ms = (time.unix_timestamp_nanos() + 999_999) / 1_000_000;
        Ok(Self {
            ms: u64::try_from(ms).unwrap_or(0),
        })
    }
}

/// Refuses digits that spell a date where a number means milliseconds.
pub fn check_is_no_date_in_digits(text: &str) -> Result<(), Invalid> {
    date_in_digits(text).map_or(Ok(()), |date| {
        Err(Invalid(format!(
            "a number counts as milliseconds since 1970, but this one looks like a date: write {date}"
        )))
    })
}

/// Refuses a `due_at` whose digits spell a date. If a read may have printed it, a whole second passes, as Leat stores it.
pub(crate) fn check_due_is_no_date(ms: u64, may_be_read: bool) -> Result<(), Invalid> {
    if may_be_read && ms.is_multiple_of(1_000) {
        return Ok(());
    }
    check_is_no_date_in_digits(&ms.to_string())
        .map_err(|Invalid(why)| Invalid(format!("`due_at` is {ms}; {why}")))
}

/// The day or time that digits such as `2026`, `202601` or `202601311200` spell.
fn date_in_digits(text: &str) -> Option<String> {
    const START_OF_YEAR: &str = "YYYY0101000000";
    const DAY_DIGITS: usize = "YYYYMMDD".len();
    let number = text.parse::<u64>().ok()?.to_string();
    let has_milliseconds = number.len() == START_OF_YEAR.len() + "000".len();
    let digits = if has_milliseconds {
        number.get(..START_OF_YEAR.len())?
    } else {
        &number
    };
    if digits.len() < "YYYY".len() || !digits.len().is_multiple_of(2) {
        return None;
    }
    let whole = format!("{digits}{}", START_OF_YEAR.get(digits.len()..)?);
    let pair = |at: usize| whole.get(at..at + 2);
    let year = whole.get(..4)?;
    let day = format!("{year}-{}-{}", pair(4)?, pair(6)?);
    let time = format!("{day}T{}:{}:{}Z", pair(8)?, pair(10)?, pair(12)?);
    if !("1900"..="2100").contains(&year) || parse_rfc3339(&time).is_err() {
        return None;
    }
    Some(if digits.len() > DAY_DIGITS { time } else { day })
}

/// Rewrites the separators and the zone of a date as RFC 3339 has them.
fn as_rfc3339(text: &str) -> Option<String> {
    let (date, rest) = text.split_once(['T', 't', ' '])?;
    let zone = rest.trim_start_matches(|c: char| c.is_ascii_digit() || ":.,".contains(c));
    let clock = rest.strip_suffix(zone)?.replace(',', ".");
    let seconds = if clock.len() == "12:00".len() {
        ":00"
    } else {
        ""
    };
    let offset = match zone.trim_start() {
        "UTC" | "GMT" => "Z".to_owned(),
        // Java and Go add the name of the zone to its offset.
        zone => match zone.split(['[', ' ']).next()? {
            hours if hours.len() == "+01".len() => format!("{hours}:00"),
            both if both.len() == "+0100".len() => format!("{}:{}", both.get(..3)?, both.get(3..)?),
            offset => offset.to_owned(),
        },
    };
    // PostgreSQL writes the era after the zone.
    (!zone.ends_with(" BC")).then(|| format!("{date}T{clock}{seconds}{offset}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW_YEAR: u64 = 1_767_225_600_000;

    #[test]
    fn a_bound_is_a_day_a_time_with_its_zone_or_milliseconds() {
        for (text, expected) in [
            ("2026-01-01", NEW_YEAR),
            (" 2026-01-01 01:00 +01 ", NEW_YEAR),
            ("2026-01-01 00:00:00,0001 UTC", NEW_YEAR + 1),
            ("2026-01-01T00:00:00.0001Z", NEW_YEAR + 1),
            ("1767225600000", NEW_YEAR),
            ("0001-01-01T00:00:00Z", 0),
            ("9999-12-31", 253_402_214_400_000),
            ("0", 0),
            ("1000", 1_000),
            ("20260000", 20_260_000),
            ("202613", 202_613),
            ("20260", 20_260),
            ("2026013112305", 2_026_013_112_305),
            ("1970-01-01T00:03:22.601Z", 202_601),
        ] {
            assert_eq!(TimeBound::parse(text).unwrap().ms, expected, "{text}");
        }
    }

    #[test]
    fn an_ambiguous_bound_is_refused_with_the_right_spelling() {
        for (text, advice) in [
            ("2026", "write 2026-01-01"),
            ("202601", "write 2026-01-01"),
            ("20260131", "write 2026-01-31"),
            ("2026013112", "write 2026-01-31T12:00:00Z"),
            ("202601311230", "write 2026-01-31T12:30:00Z"),
            ("20260131123059", "write 2026-01-31T12:30:59Z"),
            ("20260131123059000", "write 2026-01-31T12:30:59Z"),
            ("+202601311230", "write 2026-01-31T12:30:00Z"),
            ("2026-01-31 12:00", "lacks its time zone"),
            ("2026-02-30", "must be a day"),
            ("01/02/2026", "must be a day"),
            ("", "must be a day"),
        ] {
            let Invalid(why) = TimeBound::parse(text).unwrap_err();
            assert!(why.contains(advice), "{text}: {why}");
        }
    }
}
