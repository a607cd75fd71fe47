//! Parses the numbers, times and names of an import, as other programs write them (*pure*).
//!
//! Many notations are accepted, but an ambiguous value is an error: a time without a zone, or a number so large that
//! floating point may have rounded it.

use serde_json::value::RawValue;

use crate::cli::transfer::summary::Note;
use crate::types::date::{check_is_no_date_in_digits, parse_date, unix_ns};
use crate::types::{due::DueTime, error::Invalid};

const NS_PER_MS: u64 = 1_000_000;
/// The plausible timestamps in milliseconds: the years 1973 to 2286. A present-day time in seconds, microseconds or
/// nanoseconds falls outside, which reveals a wrong unit.
const USUAL_MS: std::ops::Range<u64> = 100_000_000_000..10_000_000_000_000;
/// Above this value, an `f64` cannot represent every integer.
const EXACT_MAX: u64 = 1 << f64::MANTISSA_DIGITS;

/// The content of a string, or any other value as it is written.
pub(super) fn text(field: &str, raw: &RawValue) -> Result<String, Invalid> {
    if raw.get().starts_with('"') {
        serde_json::from_str(raw.get())
            .map_err(|_surrogate| Invalid(format!("`{field}` contains half of a surrogate pair")))
    } else {
        Ok(raw.get().to_owned())
    }
}

/// A string, or a whole number such as the key of a table.
pub(super) fn name(field: &str, raw: &RawValue) -> Result<String, Invalid> {
    if raw.get().starts_with('"') {
        return text(field, raw);
    }
    let invalid = |_| {
        Invalid(format!(
            "`{field}` has {:.40}; it must be a string or a whole number",
            raw.get()
        ))
    };
    whole_number(field, raw)
        .map(|number| number.to_string())
        .map_err(invalid)
}

/// A number of 64 bits. Programs without such numbers write them as strings, and data frames write `7.0`.
pub(super) fn whole_number(field: &str, raw: &RawValue) -> Result<u64, Invalid> {
    match number(&text(field, raw)?) {
        Some((whole, 0)) => Ok(whole),
        _ => Err(Invalid(format!(
            "`{field}` is {:.40}; it must be a whole number below 2^64, in digits only",
            raw.get()
        ))),
    }
}

/// The whole part of a number and its billionths. `None` also if floating point may have changed the whole part.
fn number(text: &str) -> Option<(u64, u64)> {
    let text = text.trim();
    if let Ok(whole) = text.parse() {
        return Some((whole, 0));
    }
    let decimal = text.parse::<f64>().ok()?.to_string();
    let (whole, fraction) = decimal.split_once('.').unwrap_or((&decimal, ""));
    Some((
        whole.parse().ok().filter(|whole| *whole < EXACT_MAX)?,
        format!("{fraction:0<9.9}").parse().ok()?,
    ))
}

/// Whether a value is a number such as `1.89609E+12`. Spreadsheets write large numbers in this way, and drop their last digits.
pub(super) fn has_exponent(raw: &RawValue) -> bool {
    let text = raw.get().trim_matches('"');
    text.contains(['e', 'E']) && number(text).is_some()
}

/// Refuses a timestamp that spells a day, with or without a time, such as `202601151200`. Shorter numbers pass, because
/// the timestamps of records can be counters.
pub(super) fn check_is_no_date(raw: &RawValue) -> Result<(), Invalid> {
    match whole_number("timestamp", raw).map(|number| number.to_string()) {
        Ok(digits) if digits.len() >= "YYYYMMDD".len() => check_is_no_date_in_digits(&digits)
            .map_err(|Invalid(why)| Invalid(format!("`timestamp` is {digits}; {why}"))),
        _ => Ok(()),
    }
}

/// The timestamp of a line.
pub(super) struct Time {
    pub(super) ms: u64,
    /// Why the timestamp looks like a mistake, if it does.
    pub(super) doubt: Option<Note>,
}

impl Time {
    /// Parses a date with a time, or a number in this unit. What is finer than a millisecond is cut off.
    pub(super) fn parse(raw: &RawValue, unit_ns: Option<u64>) -> Result<Self, Invalid> {
        let text = text("timestamp", raw)?;
        let invalid = |why| Invalid(format!("`timestamp` is {:.60}; {why}", raw.get()));
        if let Some((whole, billionths)) = number(&text) {
            let unit_ns = unit_ns.unwrap_or(NS_PER_MS);
            let ns = u128::from(whole) * u128::from(unit_ns)
                + u128::from(billionths * unit_ns / 1_000_000_000);
            let ms = u64::try_from(ns / u128::from(NS_PER_MS))
                .map_err(|_size| invalid("that is too large for its --time-unit"))?;
            // Refuse a time in the far future. Timestamps never decrease, so all later records of the stream would get
            // it, too.
            if unit_ns > NS_PER_MS && ms >= USUAL_MS.end {
                return Err(invalid("that is too large for its --time-unit"));
            }
            let is_unusual = whole != 0 && !USUAL_MS.contains(&ms);
            let doubt = is_unusual
                .then_some(Note::OtherUnit)
                .or(has_exponent(raw).then_some(Note::Exponent));
            return Ok(Self { ms, doubt });
        }
        let expected = "it must be a number below 2^64 with all its digits, \
                        or a time since 1970 with its zone, such as \"2026-01-31T12:00:00Z\"";
        let time = parse_date(text.trim()).map_err(|error| invalid(error.explain(expected)))?;
        // Refuse an earlier year, which would silently become 0.
        let ns = unix_ns(time).filter(|_| time.year() >= 1970);
        let ms = ns.ok_or_else(|| invalid(expected))? / NS_PER_MS;
        Ok(Self { ms, doubt: None })
    }
}

/// A due time in any spelling of a timestamp. A number is always in milliseconds.
pub(super) fn due_time(raw: &RawValue) -> Result<DueTime, Invalid> {
    DueTime::from_json(raw).or_else(|why| match Time::parse(raw, None) {
        Ok(time) => DueTime::from_ms(time.ms),
        Err(_) => Err(why),
    })
}
