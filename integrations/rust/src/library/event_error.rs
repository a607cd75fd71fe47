//! The error of calls with typed events, which models and commands also use inside the library.
//!
//! [`Error`] has the failures of the store. [`EventError`] adds those of events and models, which the untyped calls report as
//! [`Error::Invalid`].

use crate::library::error::Error;
use crate::types::event::{ADVICE_FOR_DUE_TIME, Declined, cure_for_gone, why_gone};

/// The result of a call with events.
pub type EventResult<T> = Result<T, EventError>;

const ADVICE_FOR_OTHER_EVENTS: &str = "give each command its own id, and let a retry decide the same events; with an equal input, it must only read and decide the same entities, so derive their ids from the request";
const ADVICE_FOR_ORDER: &str = "only the order of an array differs, so if this call is a retry, its events are stored; use a `BTreeSet` in place of a `HashSet`, or sort the array";

/// Why a call of an [`EventStream`](crate::typed::EventStream) has failed. Nothing was stored, unless the error
/// [is indefinite](Self::is_indefinite).
///
/// Messages name fields but not their values, because an erasure cannot remove personal data from a log.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EventError {
    /// The data of a stored event does not fit its variant, or an upcaster or a model has refused it.
    #[error("{}the event `{event_type}` at position {position} cannot be used: {reason}", in_model(model.as_deref()))]
    #[non_exhaustive]
    BadEvent {
        /// The position of the event.
        position: u64,
        /// The type under which the event is stored.
        event_type: String,
        /// What is wrong with the data.
        reason: String,
        /// The name of the model that needed the event, if it was a model.
        model: Option<String>,
    },
    /// A stored event has a version for which the application has no upcaster or downcaster.
    #[error(
        "{}the event `{event_type}` at position {position} has {}: deploy a release that reads it, or declare an upcaster or a downcaster",
        in_model(model.as_deref()),
        version.map_or("a malformed version".to_owned(), |version| format!("the unknown version {version}"))
    )]
    #[non_exhaustive]
    UnknownVersion {
        /// The position of the event.
        position: u64,
        /// The type under which the event is stored.
        event_type: String,
        /// The stored version, or `None` if it is not a number.
        version: Option<u32>,
        /// The name of the model that needed the event, if it was a model.
        model: Option<String>,
        /// Marks the error for handlers.
        source: UnknownEvent,
    },
    /// A stored event has a type for which the enum has no variant.
    #[error(
        "{}the event at position {position} has the undeclared type `{event_type}`: add a variant for it, name the wanted types in the query, or set `DomainEvent::UNDECLARED`",
        in_model(model.as_deref())
    )]
    #[non_exhaustive]
    UndeclaredType {
        /// The position of the event.
        position: u64,
        /// The type under which the event is stored.
        event_type: String,
        /// The name of the model that needed the event, if it was a model.
        model: Option<String>,
        /// Marks the error for handlers.
        source: UnknownEvent,
    },
    /// The application needed the data of an erased event.
    #[error(transparent)]
    Erased(#[from] ErasedEvent),
    /// A repair has found an event damaged, and left a placeholder that matches every query.
    #[error(
        "position {position} stands for a lost event, so the result may be wrong: restore the stream, or erase that position to accept the loss"
    )]
    #[non_exhaustive]
    Lost {
        /// The position of the placeholder.
        position: u64,
    },
    /// A model needs events that were trimmed or have expired.
    #[error(
        "the events before position {oldest} were trimmed or have expired, so the state of `{model}` may be wrong: if it is right without them, use `beginning_at_oldest`"
    )]
    #[non_exhaustive]
    Trimmed {
        /// The first position that the stream still has.
        oldest: u64,
        /// The name of the model.
        model: String,
    },
    /// A new event cannot be written as JSON, or would not be read back as the same value.
    #[error("{message}")]
    #[non_exhaustive]
    BadNewEvent {
        /// What is wrong.
        message: String,
    },
    /// The enum of the events, or one of its declarations, is wrong.
    #[error("{message}")]
    #[non_exhaustive]
    BadDeclaration {
        /// What is wrong.
        message: String,
    },
    /// A query names a type for which the enum has no variant.
    #[error("{message}")]
    #[non_exhaustive]
    BadQuery {
        /// What is wrong.
        message: String,
    },
    /// A state does not survive a JSON round trip, or a command breaks the rules of a counted resource.
    #[error("{message}")]
    #[non_exhaustive]
    BadModel {
        /// What is wrong.
        message: String,
    },
    /// The checkpoint of a [`ReadModel`](crate::typed::ReadModel) is malformed, belongs to another stream or query, or was
    /// not stored.
    #[error("{message}")]
    #[non_exhaustive]
    BadCheckpoint {
        /// What is wrong.
        message: String,
    },
    /// A subscription exists with a setting that this call may not change.
    #[error("{message}")]
    #[non_exhaustive]
    OtherSubscription {
        /// What is wrong.
        message: String,
    },
    /// Another command has stored other events under the id of this command.
    #[error(
        "the command at position {position} has this command id, but other events: {}",
        if *differs_only_in_order { ADVICE_FOR_ORDER.to_owned() } else { format!("{ADVICE_FOR_OTHER_EVENTS}; {ADVICE_FOR_DUE_TIME}") }
    )]
    #[non_exhaustive]
    CommandIdInUse {
        /// The position of the other command's first event.
        position: u64,
        /// Whether the events differ only in the order of arrays in their data, as those of two equal `HashSet`s do.
        differs_only_in_order: bool,
    },
    /// An append condition has failed, an event's id is in use, or a position does not fit the stream.
    #[error("{}", describe_declined(.0))]
    Declined(Declined),
    /// An error that any call can have, such as an outage of the object store.
    // Not transparent, so that a handler finds an outage among the sources of the application's own error.
    #[error("{}{}", .0, advice_for(.0))]
    Store(#[from] Error),
}

impl EventError {
    /// Lets a model report that it cannot use an event. A command with such an event stores nothing.
    #[must_use]
    pub fn bad_event(
        position: u64,
        event_type: impl Into<String>,
        reason: impl Into<String>,
    ) -> Self {
        Self::BadEvent {
            position,
            event_type: event_type.into(),
            reason: reason.into(),
            model: None,
        }
    }

    /// Whether nobody can know if the events were stored. Only a command or an event with an id is safe to retry then.
    #[must_use]
    pub fn is_indefinite(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_indefinite())
    }

    /// Whether the store has failed or is overloaded, so that the call itself is not at fault. An API responds with 503.
    #[must_use]
    pub fn is_unavailable(&self) -> bool {
        matches!(self, Self::Store(error) if is_unavailable(error))
    }

    /// The field for the name of a model, if the error names an event by its position and type.
    pub(super) fn model_mut(&mut self) -> Option<&mut Option<String>> {
        match self {
            Self::BadEvent { model, .. }
            | Self::UnknownVersion { model, .. }
            | Self::UndeclaredType { model, .. } => Some(model),
            _ => None,
        }
    }

    /// The error that the calls without types return.
    #[doc(hidden)]
    pub fn into_untyped(self) -> Error {
        match self {
            Self::Store(error) => error,
            Self::Declined(declined) => Error::Invalid(declined.to_string()),
            error => Error::Invalid(error.to_string()),
        }
    }
}

/// The beginning of a message about an event that a model may have needed.
fn in_model(model: Option<&str>) -> String {
    model.map_or_else(String::new, |name| format!("in the model `{name}`, "))
}

/// The message of a refusal, with the remedies that typed calls have.
fn describe_declined(declined: &Declined) -> String {
    match declined {
        Declined::EventsGone { oldest } => format!(
            "the events before position {oldest} {}, and any of them may have matched: {}to go on without them, use `reading_from_oldest`; \
             a read or condition that continues from a position needs at least position {last_gone}, and a read with `from_time` needs \
             `after({last_gone})`",
            why_gone(*oldest),
            cure_for_gone(*oldest),
            last_gone = oldest.saturating_sub(1)
        ),
        Declined::IdInUse { .. } | Declined::IdInUseInBatch { .. } => format!(
            "{declined}; if an event has a `HashSet`, use a `BTreeSet`, whose order is the same in each retry"
        ),
        _ => declined.to_string(),
    }
}

fn advice_for(error: &Error) -> &'static str {
    match error {
        Error::BasinNotFound(_) | Error::StreamNotFound(_) => {
            ": check its name, or create it with `EventStream::set_up`"
        }
        _ => "",
    }
}

/// See [`EventError::is_unavailable`].
pub(super) fn is_unavailable(error: &Error) -> bool {
    matches!(
        error,
        Error::Unavailable { .. }
            | Error::Storage { .. }
            | Error::Indefinite { .. }
            | Error::RateLimited(_)
            | Error::TransactionConflict(_)
    )
}

// Not derived, because a source would repeat the message with the remedies of the HTTP API.
impl From<Declined> for EventError {
    fn from(declined: Declined) -> Self {
        Self::Declined(declined)
    }
}

/// The source of the errors for an event that another release of the application may be able to read.
///
/// A handler looks for it among the sources of a reaction's error, and then parks nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this release of the application does not know the event")]
#[non_exhaustive]
pub struct UnknownEvent;

/// Takes the place of the data of an event that was erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the event at position {position} was erased: if the application can do without its data, handle the `Err` in its field `data`"
)]
#[non_exhaustive]
pub struct ErasedEvent {
    /// The position of the event.
    pub position: u64,
}

/// Why a command has not succeeded. `R` is the error of the application's decision.
///
/// ```
/// # use {axum::http::StatusCode, leat_events::typed::{CommandError, EventError}};
/// fn status_of<R>(error: &CommandError<R>) -> StatusCode {
///     match error {
///         CommandError::Refused(_) | CommandError::Failed(EventError::CommandIdInUse { .. }) => StatusCode::CONFLICT,
///         CommandError::Failed(error) if error.is_unavailable() => StatusCode::SERVICE_UNAVAILABLE,
///         _ => StatusCode::INTERNAL_SERVER_ERROR,
///     }
/// }
/// ```
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError<R> {
    /// The decision has refused the command on a current state. Nothing was stored.
    #[error("{0}")]
    Refused(R),
    /// The state could not be read, or the events could not be appended.
    #[error("{0}")]
    Failed(#[from] EventError),
}

impl<R> From<Error> for CommandError<R> {
    fn from(error: Error) -> Self {
        Self::Failed(error.into())
    }
}
