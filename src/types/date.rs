//! Parses dates as people and other programs write them (*pure*).

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::types::{error::Invalid, time::parse_rfc3339_ns};

/// The start or end of a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeBound {
    /// Milliseconds since 1970, rounded up.
    pub(crate) ms: u64,
}

impl TimeBound {
    /// Parses a time, a number of milliseconds, or a day, which means its start in UTC.
    pub(crate) fn parse(text: &str) -> Result<Self, Invalid> {
        let text = text.trim();
        check_is_no_date_in_digits(text)?;
        let number = text.parse().ok();
        let ms = number
            .or_else(|| date_ms(text))
            .or_else(|| start_of_day_ms(text))
            .ok_or_else(|| Invalid(why_no_time(text).to_owned()))?;
        Ok(Self { ms })
    }
}

/// Refuses digits that spell a date where a number means milliseconds.
pub(crate) fn check_is_no_date_in_digits(text: &str) -> Result<(), Invalid> {
    date_in_digits(text).map_or(Ok(()), |date| {
        Err(Invalid(format!(
            "a number counts as milliseconds since 1970, but this one looks like a date: write {date}"
        )))
    })
}

fn why_no_time(text: &str) -> &'static str {
    if date_ms(&format!("{text}Z")).is_some() {
        "it lacks its time zone: add `Z` for UTC, or an offset such as `+01:00`"
    } else {
        "it must be a day such as 2030-01-31, a time with its zone such as 2030-01-31T12:00:00Z, \
         or whole milliseconds since 1970"
    }
}

/// The day or time that digits such as `2026`, `202601` or `202601311200` spell.
fn date_in_digits(digits: &str) -> Option<String> {
    const START_OF_YEAR: &str = "YYYY0101000000";
    const DAY_DIGITS: usize = "YYYYMMDD".len();
    if digits.len() < "YYYY".len() || !digits.len().is_multiple_of(2) {
        return None;
    }
    let whole = format!("{digits}{}", START_OF_YEAR.get(digits.len()..)?);
    let pair = |at: usize| whole.get(at..at + 2);
    let year = whole.get(..4)?;
    let day = format!("{year}-{}-{}", pair(4)?, pair(6)?);
    let time = format!("{day}T{}:{}:{}Z", pair(8)?, pair(10)?, pair(12)?);
    if !("1900"..="2100").contains(&year) || date_ms(&time).is_none() {
        return None;
    }
    Some(if digits.len() > DAY_DIGITS { time } else { day })
}

fn start_of_day_ms(day: &str) -> Option<u64> {
    date_ms(&format!("{day}T00:00:00Z"))
}

/// Unlike a timestamp, a bound in RFC 3339 may have any year, such as 0001 or 9999 for an open end.
fn date_ms(text: &str) -> Option<u64> {
    let ns = match OffsetDateTime::parse(text, &Rfc3339) {
        Ok(time) => u128::try_from(time.unix_timestamp_nanos()).unwrap_or(0),
        Err(_) => parse_date_ns(text)?.into(),
    };
    u64::try_from(ns.div_ceil(1_000_000)).ok()
}

/// Parses RFC 3339, and what databases and languages make of it, such as `2026-01-31 13:00:00,5 +01`.
pub(crate) fn parse_date_ns(text: &str) -> Option<u64> {
    // Refuse dates before 1970, which the parser would silently turn into 0.
    let (date, rest) = text
        .split_once(['T', 't', ' '])
        .filter(|(date, _)| *date >= "1970")?;
    let (clock, zone) =
        rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c))?);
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
    let ns = parse_rfc3339_ns(&format!(
        "{date}T{}{seconds}{offset}",
        clock.replace(',', ".")
    ))?;
    // PostgreSQL writes the era after the zone.
    (!zone.ends_with(" BC")).then_some(ns)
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
