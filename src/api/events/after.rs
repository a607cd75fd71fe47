//! The values of `after`, and of the `head` and `next` that a client sends back in its place (*pure*).
//!
//! A read without `after` begins at the oldest event that is left, so a command could decide on a part of the history.
//! And generated clients turn the `null` of an empty stream into 0, which skips the first event. The position -1 avoids
//! both mistakes. Only a read that has sent -1 gets it back, because clients expect `null`.

use std::fmt;

use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::api::http::request::uri::decimal;

/// The place after which a read or an append condition begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum After {
    /// The position -1, which lies before the first event that the stream has ever had.
    Start,
    Position(u64),
}

impl After {
    /// Parses the value in a URL or a header.
    pub(super) fn parse(text: &str) -> Option<Self> {
        match text {
            "-1" => Some(Self::Start),
            _ => decimal(text).map(Self::Position),
        }
    }

    /// The position as the service takes it, which is `None` before the first event.
    pub(super) fn position(self) -> Option<u64> {
        match self {
            Self::Start => None,
            Self::Position(position) => Some(position),
        }
    }

    /// The `head` or `next` of a page, as a client gets it whose read has begun at `requested`.
    pub(super) fn of_page(position: Option<u64>, requested: Option<Self>) -> Option<Self> {
        match position {
            Some(position) => Some(Self::Position(position)),
            None => requested.filter(|after| *after == Self::Start),
        }
    }
}

impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start => f.write_str("-1"),
            Self::Position(position) => write!(f, "{position}"),
        }
    }
}

impl Serialize for After {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Start => serializer.serialize_i64(-1),
            Self::Position(position) => serializer.serialize_u64(*position),
        }
    }
}

impl<'de> Deserialize<'de> for After {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AfterVisitor)
    }
}

struct AfterVisitor;

impl Visitor<'_> for AfterVisitor {
    type Value = After;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a whole number, or -1 for the whole history")
    }

    fn visit_u64<E: Error>(self, position: u64) -> Result<After, E> {
        Ok(After::Position(position))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<After, E> {
        match u64::try_from(number) {
            Ok(position) => Ok(After::Position(position)),
            Err(_) if number == -1 => Ok(After::Start),
            Err(_) => Err(E::invalid_value(Unexpected::Signed(number), &self)),
        }
    }
}
