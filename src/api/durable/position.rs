//! Offsets, ids of server-sent events, ETags and cursors of Durable Streams (*pure*).
//!
//! An offset is the number of the next message as 16 hexadecimal digits, so offsets sort like numbers. The id of an event
//! is the offset after it, followed by `:c` if the stream ends there, and by `:` and the stream's incarnation. So a browser
//! that reconnects to a recreated stream is refused, instead of skipping its first messages.
//!
//! Clients store these texts, so their formats must stay readable. An ETag must change whenever its response would, or
//! caches keep serving stale or erased messages. A cursor is no position: it only makes the URL of the next live read
//! differ, so that a cache does not repeat an old response.

use std::ops::Range;

use crate::api::http::request::uri::decimal;
use crate::types::{durable::StateTag, id::Incarnation};

/// The first offset in the format of other servers, which their clients may send.
const ZERO: &str = "0000000000000000_0000000000000000";
/// Suffix for the end of a closed stream.
const END: &str = ":c";
/// Time of cursor 0: 2024-10-09T00:00:00Z.
const CURSOR_EPOCH_MS: u64 = 1_728_432_000_000;
/// Time between two cursors.
const CURSOR_MS: u64 = 20_000;
/// Larger cursors are ignored, because this server never creates them.
const CURSOR_MAX: u64 = 1 << 53;

pub(crate) fn offset(next: u64) -> String {
    format!("{next:016x}")
}

pub(crate) fn parse(text: &str) -> Option<u64> {
    if text == ZERO {
        return Some(0);
    }
    let is_valid = text.len() == 16
        && text
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_valid {
        u64::from_str_radix(text, 16).ok()
    } else {
        None
    }
}

/// Formats the id of an event. The incarnation is unknown only while the store does not answer.
pub(crate) fn event_id(next: u64, is_end: bool, incarnation: Option<Incarnation>) -> String {
    let offset = offset(next);
    let end = if is_end { END } else { "" };
    match incarnation {
        Some(incarnation) => format!("{offset}{end}:{incarnation}"),
        None => format!("{offset}{end}"),
    }
}

/// The last event that a client has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastEvent {
    /// The offset after the event.
    pub(crate) next: u64,
    /// Whether the stream ends there.
    pub(crate) is_end: bool,
    /// The incarnation to which the offset belongs, if the id names it.
    pub(crate) incarnation: Option<Incarnation>,
}

/// Parses the id of an event, which is `offset[:c][:incarnation]`.
pub(crate) fn parse_event_id(text: &str) -> Option<LastEvent> {
    let (text, incarnation) = text
        .rsplit_once(':')
        .and_then(|(rest, last)| Some((rest, Some(Incarnation::parse(last)?))))
        .unwrap_or((text, None));
    let (offset, is_end) = text
        .strip_suffix(END)
        .map_or((text, false), |offset| (offset, true));
    Some(LastEvent {
        next: parse(offset)?,
        is_end,
        incarnation,
    })
}

/// ETag of the state of a stream.
pub(crate) fn state_tag(tag: &StateTag) -> String {
    let StateTag {
        incarnation,
        tail,
        is_closed,
    } = tag;
    format!(
        "\"{incarnation}:{tail:x}:{}\"",
        if *is_closed { 'c' } else { 'o' }
    )
}

/// Whether a range of messages reaches the end of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// The stream contains more messages.
    Part,
    /// The range ends at the tail of an open stream.
    Tail,
    /// The range ends at the tail of a closed stream.
    End,
}

/// ETag of a range of messages. It depends on the reach, because the response says whether it is up to date, and a cache
/// must not repeat that when it is no longer true. It depends on the collection epoch, which an erasure raises.
pub(crate) fn range_tag(
    incarnation: Incarnation,
    epoch: u64,
    range: Range<u64>,
    reach: Reach,
) -> String {
    let reach = match reach {
        Reach::Part => "",
        Reach::Tail => ":t",
        Reach::End => END,
    };
    let Range { start, end } = range;
    // The epoch is in the second field, which Leat only compares and never parses.
    format!("\"{incarnation}:{start:x}.{epoch:x}:{end:x}{reach}\"")
}

/// ETags in `if-match` or `if-none-match`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Tags {
    /// `*`.
    Any,
    /// ETags with their quotes.
    Listed(Vec<String>),
}

impl Tags {
    /// Parses the value of a header. An invalid ETag matches nothing.
    pub(crate) fn parse(text: &str) -> Self {
        if text.trim() == "*" {
            return Self::Any;
        }
        Self::Listed(text.split(',').map(|tag| tag.trim().to_owned()).collect())
    }

    /// Whether the header matches this ETag, by weak comparison.
    pub(crate) fn contains(&self, tag: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Listed(tags) => tags
                .iter()
                .any(|listed| listed.trim_start_matches("W/") == tag),
        }
    }

    /// The stream states that the listed ETags stand for, or `None` for `*`.
    pub(crate) fn states(&self) -> Option<Vec<StateTag>> {
        match self {
            Self::Any => None,
            Self::Listed(tags) => Some(tags.iter().filter_map(|tag| parse_state(tag)).collect()),
        }
    }
}

/// The state in the ETag of a stream, or of messages that reach its tail. Compression makes an ETag weak, but it still names
/// exactly one state.
fn parse_state(text: &str) -> Option<StateTag> {
    let text = text.trim_start_matches("W/").strip_circumfix('"', '"')?;
    let (incarnation, tail, is_closed) = match *text.split(':').collect::<Vec<_>>() {
        [incarnation, tail, "o"] | [incarnation, _, tail, "t"] => (incarnation, tail, false),
        [incarnation, tail, "c"] | [incarnation, _, tail, "c"] => (incarnation, tail, true),
        _ => return None,
    };
    Some(StateTag {
        incarnation: Incarnation::parse(incarnation)?,
        tail: u64::from_str_radix(tail, 16).ok()?,
        is_closed,
    })
}

/// Returns the cursor for this time. It is greater than the one that the client has sent.
pub(crate) fn cursor(now_ms: u64, known: Option<&str>) -> u64 {
    let current = now_ms.saturating_sub(CURSOR_EPOCH_MS) / CURSOR_MS;
    let known = known
        .and_then(decimal::<u64>)
        .filter(|known| *known < CURSOR_MAX);
    known.map_or(current, |known| current.max(known + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_has_16_hexadecimal_digits() {
        assert_eq!(offset(42), "000000000000002a");
        for next in [0, 1, 42, u64::MAX] {
            assert_eq!(parse(&offset(next)), Some(next));
        }
        assert_eq!(parse(ZERO), Some(0));
        let bad = [
            "",
            "-1",
            "now",
            "2a",
            "000000000000002A",
            "9999999999999999_9999999999999999",
            "0000000000000 00",
        ];
        for bad in bad {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn an_event_id_marks_the_end_of_the_stream() {
        assert_eq!(event_id(42, true, None), "000000000000002a:c");
        for (next, is_end) in [(42, false), (0, true)] {
            for incarnation in [Some(Incarnation::fresh()), None] {
                let text = event_id(next, is_end, incarnation);
                let known = LastEvent {
                    next,
                    is_end,
                    incarnation,
                };
                assert_eq!(parse_event_id(&text), Some(known));
            }
        }
        for bad in [
            "",
            ":c",
            "000000000000002a:",
            "000000000000002a:o",
            "000000000000002a:c:c",
        ] {
            assert_eq!(parse_event_id(bad), None, "{bad}");
        }
    }

    #[test]
    fn a_state_round_trips_through_its_etag() {
        let incarnation = Incarnation::from_bytes([0xab; 16]);
        let hex = "ab".repeat(16);
        let state = StateTag {
            incarnation,
            tail: 42,
            is_closed: true,
        };
        assert_eq!(state_tag(&state), format!("\"{hex}:2a:c\""));
        let tags = Tags::parse(&format!("\"x\", {} , W/\"{hex}:2b:o\"", state_tag(&state)));
        assert_eq!(
            tags.states(),
            Some(vec![
                state.clone(),
                StateTag {
                    incarnation,
                    tail: 43,
                    is_closed: false
                }
            ])
        );
        assert!(
            tags.contains(&state_tag(&state))
                && tags.contains(&format!("\"{hex}:2b:o\""))
                && !tags.contains("\"y\"")
        );
        assert_eq!(Tags::parse(" * ").states(), None);
        let tags = [Reach::Part, Reach::Tail, Reach::End]
            .map(|reach| range_tag(incarnation, 2, 1..16, reach));
        assert_eq!(
            tags,
            ["", ":t", ":c"].map(|reach| format!("\"{hex}:1.2:10{reach}\""))
        );
    }

    #[test]
    fn a_cursor_counts_intervals_and_always_increases() {
        let at = CURSOR_EPOCH_MS + 5 * CURSOR_MS;
        assert_eq!(cursor(at, None), 5);
        assert_eq!(cursor(at, Some("4")), 5);
        assert_eq!(cursor(at, Some("5")), 6);
        assert_eq!(cursor(at, Some("9")), 10);
        assert_eq!(cursor(at, Some("x")), 5);
        assert_eq!(cursor(at, Some("9007199254740991")), 1 << 53);
        for none in [
            "9007199254740992",
            "18446744073709551614",
            "18446744073709551615",
            "18446744073709551616",
        ] {
            assert_eq!(cursor(at, Some(none)), 5, "{none}");
        }
    }
}
