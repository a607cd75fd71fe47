//! Feeds: their settings, events and filters.
//!
//! A feed is a stream that has the changes of all streams of a basin or bucket in one order. Each [`FeedEvent`] is one
//! record. In a basin it begins with `leat-…` headers, and in a bucket it is a JSON message. A writer may use the same
//! header names, so the feed's own headers are recognised by their places. Both forms are stored formats, from which
//! collectors also recover their progress. See `docs/design/feeds.md`.

use std::borrow::Cow;
use std::ops::Range;
use std::str::FromStr;

use serde::Deserialize;

use crate::types::config::RetentionPolicy;
use crate::types::error::Invalid;
use crate::types::id::Incarnation;
use crate::types::json_object::object_text;
use crate::types::json_text::JsonText;
use crate::types::name::StreamName;
use crate::types::record::{Header, Record, SequencedRecord};

/// Names of the first headers of an event in a basin. Only `lost` has the last one.
const HEADERS: [&str; 6] = [
    "leat-type",
    "leat-stream",
    "leat-incarnation",
    "leat-seq-num",
    "leat-timestamp",
    "leat-next-seq-num",
];

/// Number of the feed's own headers that precede the headers of a copied record.
pub const OWN_HEADERS: usize = 5;

/// Name of the header that follows them if the feed has shown the record before. Its value is the incarnation of the event, so
/// that a writer who copies headers from a feed does not mark a record of its own.
const SHOWN_AGAIN: &str = "leat-shown-again";
/// Place of the incarnation among the headers.
const INCARNATION_INDEX: usize = 2;

/// Only a feed that a restore or repair has built has such positions.
pub(crate) const REBUILT_POSITION_MIN: u64 = 1 << 50;

/// What the reader of a feed is told whose events a restore or repair could not vouch for.
pub const INCOMPLETE_FEED: &str = "after a restore or repair, this feed may lack events or have other times: see \
    docs/operate/backup.md for a complete restore, or accept the feed as it is with `leat repair BASIN --accept-feed`";

/// What the reader of a feed is told by a read-only server.
pub const UNCOLLECTED_CHANGES: &str = "this feed may lack the newest changes, because a server with `--read-only` \
    cannot collect them: read the feed once on a server that may write, or wait for the next sweep";

/// Whether an event in the feed of a basin only serves to show a stream a second time.
pub fn is_shown_again(event: &SequencedRecord) -> bool {
    match (
        event.headers.get(OWN_HEADERS),
        event.headers.get(INCARNATION_INDEX),
    ) {
        (Some(mark), Some(incarnation)) => {
            mark.name == SHOWN_AGAIN && mark.value == incarnation.value
        }
        _ => false,
    }
}

/// Number of leading headers that the feed has added to this event.
pub fn own_headers(event: &SequencedRecord) -> usize {
    OWN_HEADERS + usize::from(is_shown_again(event))
}

/// Settings of a feed. Only the retention can change later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedConfig {
    /// Name under which clients read the feed.
    pub name: StreamName,
    /// Whether events contain copies of the records.
    pub bodies: bool,
    /// Whether the feed begins with the records that exist already. With `None`, an existing feed keeps its setting, and a
    /// new feed is refused if its basin or bucket has streams.
    pub history: Option<bool>,
    /// How long events are kept. With `None`, a new feed keeps them as long as new streams keep their records. In a bucket, that
    /// is for ever.
    pub retention_policy: Option<RetentionPolicy>,
}

impl FeedConfig {
    /// Whether the feed begins with the records that exist already.
    #[doc(hidden)]
    #[must_use]
    pub fn has_history(&self) -> bool {
        self.history == Some(true)
    }
}

impl Default for FeedConfig {
    fn default() -> Self {
        let name = StreamName::try_from("$all").expect("the name is valid");
        Self {
            name,
            bodies: true,
            history: None,
            retention_policy: None,
        }
    }
}

/// State of a feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedState {
    /// Existing streams are being added. The feed cannot be read yet.
    Enabling = 1,
    /// The feed can be read.
    Active = 2,
    /// The feed is being removed.
    Removing = 3,
}

/// The feed of a basin or bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedInfo {
    /// Settings, with `history` and the retention.
    pub config: FeedConfig,
    /// State.
    pub state: FeedState,
    /// Id of the feed. A feed that is removed and enabled again has another one, and other positions.
    pub incarnation: Incarnation,
}

impl FeedInfo {
    #[doc(hidden)]
    #[must_use]
    pub fn new(config: FeedConfig, state: FeedState, incarnation: Incarnation) -> Self {
        Self {
            config,
            state,
            incarnation,
        }
    }
}

/// The kind of a change in a feed; the types of an application's own events are the variants of a
/// [`DomainEvent`](crate::typed::DomainEvent).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    /// The stream was created.
    Created,
    /// The stream got a record, of which the event has a copy.
    Record,
    /// The stream got a record, which must be read from the stream.
    Reference,
    /// The stream got a fence command.
    Fence,
    /// The stream got a trim command.
    Trim,
    /// The stream was closed.
    Closed,
    /// The stream was deleted.
    Deleted,
    /// The stream got records that were damaged or gone before they reached the feed.
    Lost,
}

impl EventKind {
    const ALL: [Self; 8] = {
        use EventKind::*;
        [
            Created, Record, Reference, Fence, Trim, Closed, Deleted, Lost,
        ]
    };

    /// Name in events and filters.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Record => "record",
            Self::Reference => "reference",
            Self::Fence => "fence",
            Self::Trim => "trim",
            Self::Closed => "closed",
            Self::Deleted => "deleted",
            Self::Lost => "lost",
        }
    }
}

impl FromStr for EventKind {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.as_str() == text)
            .ok_or_else(|| {
                let known = Self::ALL.map(Self::as_str).join(", ");
                Invalid(format!(
                    "unknown event type {text:?}; known types are {known}"
                ))
            })
    }
}

/// A change in a feed, without the content of its record; an application's own event is read as a
/// [`RecordedEvent`](crate::typed::RecordedEvent).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedEvent {
    /// What has happened.
    pub kind: EventKind,
    /// The stream that has changed.
    pub stream: StreamName,
    /// Incarnation of that stream.
    pub incarnation: Incarnation,
    /// Sequence number in that stream: of the record, or else of the next record.
    pub seq_num: u64,
    /// Sequence number after the records that the event stands for.
    pub next_seq_num: u64,
    /// Timestamp of the record, or else the time of the change.
    pub timestamp: u64,
}

/// An event in a bucket, without its content.
#[derive(Deserialize)]
struct Message<'a> {
    r#type: &'a str,
    stream: Cow<'a, str>,
    incarnation: &'a str,
    offset: &'a str,
    next_offset: &'a str,
    timestamp: u64,
}

/// Form of the events of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventForm {
    /// The feed's own headers, followed by the headers and body of the original record.
    Headers,
    /// JSON, with the content in `data`.
    Json,
    /// JSON, with the content in `data_base64`.
    Base64,
}

impl FeedEvent {
    #[doc(hidden)]
    #[must_use]
    pub fn new(
        kind: EventKind,
        stream: StreamName,
        incarnation: Incarnation,
        seq_nums: Range<u64>,
        timestamp: u64,
    ) -> Self {
        Self {
            kind,
            stream,
            incarnation,
            seq_num: seq_nums.start,
            next_seq_num: seq_nums.end,
            timestamp,
        }
    }

    /// The same event without the copy of its record.
    #[doc(hidden)]
    #[must_use]
    pub fn into_reference(self) -> Self {
        Self {
            kind: EventKind::Reference,
            ..self
        }
    }

    /// Reads a record of the feed of a basin or bucket. `None` if it is no event.
    #[must_use]
    pub fn parse(record: &SequencedRecord) -> Option<Self> {
        if record.headers.is_empty() {
            return Self::parse_message(&record.body);
        }
        // Match the feed's headers by position, because the copied headers of the original record may have the same
        // names.
        let mut values = record
            .headers
            .iter()
            .zip(HEADERS)
            .map_while(|(header, name)| {
                if header.name != name {
                    return None;
                }
                str::from_utf8(&header.value).ok()
            });
        let kind = values.next()?.parse().ok()?;
        let stream = StreamName::try_from(values.next()?).ok()?;
        let incarnation = Incarnation::parse(values.next()?)?;
        let mut number = || values.next()?.parse::<u64>().ok();
        let seq_num = number()?;
        let timestamp = number()?;
        let next_seq_num = match kind {
            EventKind::Created | EventKind::Closed | EventKind::Deleted => seq_num,
            EventKind::Lost => number()?,
            _ => seq_num.checked_add(1)?,
        };
        Some(Self {
            kind,
            stream,
            incarnation,
            seq_num,
            next_seq_num,
            timestamp,
        })
    }

    fn parse_message(body: &[u8]) -> Option<Self> {
        let message: Message<'_> = serde_json::from_slice(body).ok()?;
        Some(Self {
            kind: message.r#type.parse().ok()?,
            stream: StreamName::try_from(&*message.stream).ok()?,
            incarnation: Incarnation::parse(message.incarnation)?,
            seq_num: u64::from_str_radix(message.offset, 16).ok()?,
            next_seq_num: u64::from_str_radix(message.next_offset, 16).ok()?,
            timestamp: message.timestamp,
        })
    }

    /// Whether the event stands for exactly one record of its stream.
    #[doc(hidden)]
    pub fn has_record(&self) -> bool {
        self.kind != EventKind::Lost && self.seq_num < self.next_seq_num
    }

    /// Marks `record`, which encodes this event in the feed of a basin, as a duplicate. See [`is_shown_again`].
    #[doc(hidden)]
    pub fn mark_shown_again(&self, record: &mut Record) {
        let mark = Header {
            name: SHOWN_AGAIN.into(),
            value: self.incarnation.to_string().into(),
        };
        record.headers.insert(OWN_HEADERS, mark);
    }

    /// Replaces the incarnation in `record`, which encodes this event, and changes nothing else.
    #[doc(hidden)]
    pub fn replace_incarnation(&self, record: &mut Record, new: Incarnation) {
        if record.headers.is_empty() {
            // The first match is the real field: quotes in the stream name are escaped, and the data comes after the
            // field.
            let field = |id: Incarnation| format!(r#""incarnation":"{id}""#);
            let message = String::from_utf8_lossy(&record.body);
            record.body = message
                .replacen(&field(self.incarnation), &field(new), 1)
                .into();
        }
        for (index, header) in record.headers.iter_mut().enumerate() {
            let is_mark = index == OWN_HEADERS
                && header.name == SHOWN_AGAIN
                && header.value == self.incarnation.to_string();
            if is_mark || index == INCARNATION_INDEX {
                header.value = new.to_string().into();
            }
        }
    }

    /// The record of the feed, with a copy of `content`.
    #[doc(hidden)]
    pub fn encode(&self, form: EventForm, content: Option<&SequencedRecord>) -> Record {
        let Self {
            kind,
            stream,
            incarnation,
            seq_num,
            next_seq_num,
            timestamp,
        } = self;
        let body = content.map(|content| &content.body);
        if form == EventForm::Headers {
            let texts = [
                kind.as_str().to_owned(),
                stream.as_str().to_owned(),
                incarnation.to_string(),
            ];
            let numbers = [seq_num, timestamp]
                .into_iter()
                .chain((*kind == EventKind::Lost).then_some(next_seq_num));
            let own = HEADERS
                .into_iter()
                .zip(texts.into_iter().chain(numbers.map(u64::to_string)));
            let own = own.map(|(name, value)| Header {
                name: name.into(),
                value: value.into(),
            });
            // Drop the header with an empty name, which marks a command record. Otherwise the copy would trim or fence
            // the feed.
            let copied = content
                .iter()
                .flat_map(|content| &content.headers)
                .filter(|header| !header.name.is_empty());
            let copied_max = content.map_or(0, |content| content.headers.len());
            let mut headers = Vec::with_capacity(HEADERS.len() + copied_max);
            headers.extend(own.chain(copied.cloned()));
            return Record {
                timestamp: None,
                headers,
                body: body.cloned().unwrap_or_default(),
            };
        }
        let message = object_text(|message| {
            message.field("type", kind.as_str());
            message.field("stream", stream.as_str());
            message.field("incarnation", incarnation.to_string());
            message.field("offset", format!("{seq_num:016x}"));
            message.field("next_offset", format!("{next_seq_num:016x}"));
            message.field("timestamp", timestamp);
            if let Some(body) = body {
                let json = (form == EventForm::Json).then(|| JsonText::from_bytes(body));
                message.body(
                    body,
                    json.flatten().filter(|json| !json.has_reserved_name()),
                );
            }
        });
        Record {
            body: message.into(),
            ..Record::default()
        }
    }
}

/// Selects events of a feed. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedFilter {
    /// Start of the names of the streams.
    pub prefix: String,
    /// Types of the events; all if it is empty.
    pub kinds: Vec<EventKind>,
}

impl FeedFilter {
    /// Whether the filter selects an event.
    #[must_use]
    pub fn matches(&self, event: &FeedEvent) -> bool {
        event.stream.as_str().starts_with(&self.prefix)
            && (self.kinds.is_empty() || self.kinds.contains(&event.kind))
    }
}
