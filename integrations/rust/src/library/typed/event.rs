//! The trait for an application's events, and the forms that an event has before and after it is stored.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::library::event_error::ErasedEvent;
use crate::library::typed::declaration::Declaration;
use crate::types::{event::StoredEvent, record::Header};

/// An enum with one variant for each type of event.
///
/// The name that serde gives a variant is the event's type, and the variant's content is the event's data in JSON. So
/// the enum needs serde's default representation, without `tag`, `untagged`, `other` or an `alias` of a variant.
///
/// Readers get what serde reads from that JSON. If that is another event, as when `Some(None)` becomes `None`, the append
/// fails with [`BadNewEvent`](crate::typed::EventError::BadNewEvent). It cannot notice a skipped field, or untagged
/// variants with the same type of content.
///
/// Use a `BTreeSet` for a set, because a retry must have its arrays in the stored order.
///
/// ```
/// # use leat_events::typed::DomainEvent;
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// #[serde(rename_all = "kebab-case")]
/// enum LoanEvent {
///     Lent { book: String, until: u64 },
///     Returned { book: String },
/// }
///
/// impl DomainEvent for LoanEvent {
///     fn tags(&self) -> Vec<String> {
///         let (Self::Lent { book, .. } | Self::Returned { book }) = self;
///         vec![format!("book:{book}")]
///     }
///
///     fn due_at(&self) -> Option<u64> {
///         match self {
///             Self::Lent { until, .. } => Some(*until),
///             Self::Returned { .. } => None,
///         }
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not declared as an enum of events",
    note = "derive `Serialize` and `Deserialize` for the enum, and implement `DomainEvent` with its `tags`"
)]
pub trait DomainEvent: Serialize + DeserializeOwned + Send + 'static {
    /// The variant that receives stored events of undeclared types, such as those of a later release or of another
    /// program. Without one, reading such an event fails, and so does a query that names an undeclared type. With one,
    /// such a query logs a warning once, because a misspelt type would match nothing.
    ///
    /// ```
    /// # use leat_events::{StoredEvent, typed::DomainEvent};
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// enum AuditEvent {
    ///     Checked,
    ///     #[serde(skip)]
    ///     Other(StoredEvent),
    /// }
    ///
    /// impl DomainEvent for AuditEvent {
    ///     const UNDECLARED: Option<fn(StoredEvent) -> Self> = Some(Self::Other);
    ///     # fn tags(&self) -> Vec<String> { Vec::new() }
    /// }
    /// ```
    const UNDECLARED: Option<fn(StoredEvent) -> Self> = None;

    /// The entities that this event concerns, such as `order:7`. Queries find the event by its tags.
    ///
    /// Stored tags never change, and an erasure keeps them. So they must not contain personal data.
    fn tags(&self) -> Vec<String>;

    /// Makes this event a timer that is due at this time, in milliseconds since 1970. See
    /// [`Subscription::when_due`](crate::reactions::Subscription::when_due).
    fn due_at(&self) -> Option<u64> {
        None
    }

    /// The versions and stored names of the types that have changed. Any other type has the version 1, and is stored
    /// under the name of its variant.
    fn declarations() -> Vec<Declaration> {
        Vec::new()
    }
}

/// A new event with more than its variant gives: an id, further tags, metadata or another due time.
///
/// Appends and decisions take either plain events or drafts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct EventDraft<E> {
    pub(super) data: E,
    pub(super) tags: Vec<String>,
    pub(super) id: Option<String>,
    pub(super) metadata: Vec<Header>,
    pub(super) due_at: Option<u64>,
}

impl<E> EventDraft<E> {
    /// Wraps an event.
    pub fn new(data: E) -> Self {
        Self {
            data,
            tags: Vec::new(),
            id: None,
            metadata: Vec::new(),
            due_at: None,
        }
    }

    /// Sets the idempotency key. If the first event of an append has an id, a retry stores nothing twice.
    pub fn with_id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// Adds a tag after those of [`DomainEvent::tags`].
    pub fn with_tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Adds metadata, such as the id of a trace.
    pub fn with_metadata(mut self, name: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.metadata.push(Header {
            name: name.into(),
            value: value.into(),
        });
        self
    }

    /// Sets the due time in milliseconds since 1970, in the place of [`DomainEvent::due_at`].
    pub fn with_due_at(mut self, ms: u64) -> Self {
        self.due_at = Some(ms);
        self
    }
}

impl<E> From<E> for EventDraft<E> {
    fn from(data: E) -> Self {
        Self::new(data)
    }
}

/// A stored event, converted to the version that the application declares.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordedEvent<E> {
    /// The event, unless it was erased. `event.data?` lets the model, read or reaction fail at an erased event.
    pub data: Result<E, ErasedEvent>,
    /// The position in the stream, which counts from 0.
    pub position: u64,
    /// In a feed, the stream that the event comes from.
    pub stream: Option<String>,
    /// In a feed, the position of the event in its own stream.
    pub stream_position: Option<u64>,
    /// The time of the append, in milliseconds since 1970. In a feed, it is that of the original, so the times need not ascend.
    pub timestamp: u64,
    /// The name of the variant, which is also known for an erased event.
    pub event_type: String,
    /// The stored tags, without the tag of the event's command.
    pub tags: Vec<String>,
    /// The idempotency key that the event was appended with.
    pub id: Option<String>,
    /// The id of the command that has stored the event.
    pub command_id: Option<String>,
    /// The due time of a timer in milliseconds since 1970, rounded up to a second.
    pub due_at: Option<u64>,
    /// The application's own metadata. A feed adds four names that begin with `leat-`, which appends leave out again.
    pub metadata: Vec<Header>,
}
