//! The due time of a timer, and the two tags that store it.
//!
//! A *timer* is an event that a subscription delivers at its due time. One tag has the minute and one the second, so
//! the event index finds the timers of a period. Times are rounded up, and a number that looks like seconds is refused,
//! because its timer would fire at once. See `docs/design/timers.md`.
//!
//! The tags outlive an erasure. Their first byte occurs in no text, so no event can have them among its own tags.

use std::ops::Range;

use bytes::Bytes;
use serde_json::value::RawValue;

use crate::types::date::parse_rfc3339;
use crate::types::error::Invalid;
use crate::types::limits::DUE_MS_MAX;
use crate::types::query::TAG;
use crate::types::record::Header;

/// The start of both tags. The letter of the unit and a decimal number follow.
const PREFIX: &[u8] = b"\xffk7Qz2w";
/// Numbers that are probably seconds or durations. As milliseconds, they would lie before 1974.
const SECONDS: Range<u64> = 1..100_000_000_000;

/// Seconds by which the due time of a retry may be off, because the clocks of clients differ.
const RETRY_TOLERANCE_SECS: u64 = 60;

/// How the due time in a request relates to that of the stored event with the same id, type, tags and data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DueComparison {
    /// The request is a retry: the times are equal, or differ as two results of `now + 1 h` do.
    Retry,
    /// The stored timer has fired. The request counts as a retry, but its caller needs a warning that it has set no timer.
    Doubtful,
}

impl DueComparison {
    /// Compares the due time that was `sent` with the `stored` one, whose event has the timestamp `stored_at_ms`.
    /// Returns `None` if no retry explains the difference, so that the id is in use.
    ///
    /// Once the stored timer has fired, any time is accepted. A late retry that computes its time again then looks
    /// exactly like the next timer of a series, and refusing it would block its subscription for good.
    pub fn of(
        stored: Option<DueTime>,
        sent: Option<DueTime>,
        stored_at_ms: u64,
        now_ms: u64,
    ) -> Option<Self> {
        if stored == sent {
            return Some(Self::Retry);
        }
        let stored = stored?.second();
        let now = now_ms.div_ceil(1_000);
        if stored <= now {
            return Some(Self::Doubtful);
        }
        let age_secs = now.saturating_sub(stored_at_ms / 1_000);
        let earliest = stored.saturating_sub(RETRY_TOLERANCE_SECS);
        let latest = stored + age_secs + RETRY_TOLERANCE_SECS;
        let is_explained = (earliest..=latest).contains(&sent?.second());
        is_explained.then_some(Self::Retry)
    }
}

/// A whole second since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DueTime(u64);

impl DueTime {
    /// Takes seconds since 1970, without a check.
    pub fn from_second(second: u64) -> Self {
        Self(second)
    }

    /// Validates a time in milliseconds since 1970, and rounds it up, so that no timer is early.
    pub fn from_ms(ms: u64) -> Result<Self, Invalid> {
        if SECONDS.contains(&ms) {
            return Err(Invalid(format!(
                "`due_at` is {ms}, which looks like seconds or a duration: give milliseconds since 1970"
            )));
        }
        if ms > DUE_MS_MAX {
            return Err(Invalid(format!(
                "`due_at` must lie before the year 2200, but is {ms} milliseconds since 1970"
            )));
        }
        Ok(Self::from_second(ms.div_ceil(1_000)))
    }

    /// Takes milliseconds, or a time in RFC 3339.
    pub fn parse(text: &str) -> Result<Self, Invalid> {
        if let Ok(ms) = text.parse() {
            return Self::from_ms(ms);
        }
        let expected = "it must be whole milliseconds since 1970, or a time with its zone, such as \"2030-01-31T12:00:00Z\"";
        let time = parse_rfc3339(text).map_err(|error| {
            let why = error.explain(expected);
            Invalid(format!("`due_at` is `{text:.60}`; {why}"))
        })?;
        let second = time.unix_timestamp() + i64::from(time.nanosecond() > 0);
        let ms = u64::try_from(second).unwrap_or(0) * 1_000;
        // A time this early becomes 0, which is just as overdue. Otherwise a read would show a number that an append
        // refuses, because it looks like seconds.
        Self::from_ms(if SECONDS.contains(&ms) { 0 } else { ms })
    }

    /// Like [`Self::parse`], for a JSON number or string.
    pub fn from_json(json: &RawValue) -> Result<Self, Invalid> {
        let text = serde_json::from_str::<String>(json.get());
        Self::parse(text.as_deref().unwrap_or(json.get()))
    }

    /// The time of a record with these tags. The S2 API can append any bytes, so only a single pair that agrees counts.
    pub fn in_tags(tags: &[&[u8]]) -> Option<Self> {
        let reserved: Vec<_> = tags
            .iter()
            .copied()
            .filter(|tag| is_reserved(tag))
            .collect();
        let [minute, second] = reserved[..] else {
            return None;
        };
        let digits = str::from_utf8(second.get(PREFIX.len() + 1..)?).ok()?;
        let due = Self(digits.parse().ok()?);
        let agrees = due.minute_tag() == minute && due.second_tag() == second;
        (agrees && due.ms() <= DUE_MS_MAX).then_some(due)
    }

    /// Seconds since 1970.
    pub fn second(self) -> u64 {
        self.0
    }

    /// Milliseconds since 1970.
    pub fn ms(self) -> u64 {
        self.second().saturating_mul(1_000)
    }

    /// The tag that the 60 seconds from a full minute on share.
    pub fn minute_tag(self) -> Bytes {
        tag('m', self.0 / 60)
    }

    /// The tag that only the timers of this second have.
    pub fn second_tag(self) -> Bytes {
        tag('s', self.0)
    }

    /// The two tags that store this time in a record.
    pub fn headers(self) -> [Header; 2] {
        [self.minute_tag(), self.second_tag()].map(|value| Header {
            name: TAG.into(),
            value,
        })
    }
}

/// Whether a tag belongs to a due time.
pub fn is_reserved(tag: &[u8]) -> bool {
    tag.starts_with(PREFIX)
}

/// Whether this is a reserved tag with its first byte replaced, as exports from before 0.1.7 have it.
pub fn is_garbled(tag: &str) -> bool {
    let rest = tag.strip_prefix(char::REPLACEMENT_CHARACTER);
    rest.is_some_and(|rest| is_reserved(&[b"\xff", rest.as_bytes()].concat()))
}

fn tag(unit: char, number: u64) -> Bytes {
    [PREFIX, format!("{unit}{number}").as_bytes()]
        .concat()
        .into()
}

#[cfg(test)]
mod tests {
    use super::DueComparison::{Doubtful, Retry};
    use super::*;

    #[test]
    fn another_due_time_is_refused_unless_a_retry_explains_it_or_the_timer_has_fired() {
        // The event was stored at second 1,000, and it is second 2,000 now.
        for (stored, sent, expected) in [
            (None, None, Some(Retry)),
            (Some(1_500), Some(1_500), Some(Retry)),
            (Some(4_600), Some(5_600), Some(Retry)),
            (Some(4_600), Some(4_540), Some(Retry)),
            (Some(4_600), Some(5_660), Some(Retry)),
            (Some(4_600), Some(4_539), None),
            (Some(4_600), Some(5_661), None),
            (Some(1_000), Some(2_000), Some(Doubtful)),
            (Some(2_000), Some(2_001), Some(Doubtful)),
            (Some(2_000), None, Some(Doubtful)),
            (Some(4_600), None, None),
            (None, Some(4_600), None),
        ] {
            let found =
                DueComparison::of(stored.map(DueTime), sent.map(DueTime), 1_000_000, 2_000_000);
            assert_eq!(found, expected, "{stored:?} and {sent:?}");
        }
    }
}
