//! Converts the failure of a request into the error that the service would have returned.
//!
//! A refused token and the errors of a gateway count as an outage, as the refused credentials of a store do. No call can
//! work then, so a handler must not park its event.

use std::sync::Arc;

use crate::client::{Failure, RemoteStream};
use crate::library::error::{DenialReason, Error};
use crate::library::event_error::EventError;

/// The conversion for the requests of one stream.
pub(super) fn error_of(stream: &RemoteStream) -> impl Fn(Failure) -> EventError {
    move |failure| match failure.declined() {
        _ if failure.is_indefinite => EventError::Store(Error::Indefinite {
            message: describe_unknown_outcome(&failure),
            source: Arc::new(failure),
        }),
        Some(declined) => declined.into(),
        None => definite_error(stream, failure).into(),
    }
}

fn describe_unknown_outcome(failure: &Failure) -> String {
    match failure.stored_before_erasure() {
        // The message of the server says that nothing was stored.
        Some(position) => format!(
            "it is unknown whether the events were stored: the erased event at position {position} has their id, and can be \
             from this call or an earlier one. No retry can tell which. To store the data again, use a new id"
        ),
        None => format!("it is unknown whether the request has taken effect: {failure}"),
    }
}

/// The position of the erased event, if an append's outcome is unknown only because that event has its id.
pub(in crate::library) fn erased_position_of(error: &EventError) -> Option<u64> {
    let EventError::Store(Error::Indefinite { source, .. }) = error else {
        return None;
    };
    source.downcast_ref::<Failure>()?.stored_before_erasure()
}

fn definite_error(stream: &RemoteStream, failure: Failure) -> Error {
    let message = failure.to_string();
    match failure.code() {
        "basin_not_found" => Error::BasinNotFound(stream.basin.to_string()),
        "basin_deletion_pending" => Error::BasinDeletionPending(stream.basin.to_string()),
        "stream_not_found" => Error::StreamNotFound(stream.name.to_string()),
        "transaction_conflict" => Error::TransactionConflict(stream.name.to_string()),
        "permission_denied" => Error::Denied {
            reason: match failure.reason_code() {
                Some("protected") => DenialReason::Protected,
                Some("read_only_feed") => DenialReason::ReadOnlyFeed,
                Some("read_only") => DenialReason::ReadOnlyServer,
                _ => DenialReason::Permission,
            },
            message: failure.reason().to_owned(),
        },
        "invalid" => Error::Invalid(failure.reason().to_owned()),
        "storage" => Error::Storage {
            message,
            source: Arc::new(failure),
        },
        _ if failure.has_status(429) => Error::RateLimited(message),
        _ if is_fault_of_call(&failure) => Error::Invalid(message),
        _ => Error::Unavailable {
            message,
            source: Arc::new(failure),
        },
    }
}

/// Whether the request was malformed or too large, so that other calls can still work.
fn is_fault_of_call(failure: &Failure) -> bool {
    [400, 413, 414]
        .into_iter()
        .any(|status| failure.has_status(status))
}

/// The error of a remote stream for a call that it cannot serve.
pub(super) fn needs_store(call: &str) -> Error {
    Error::Invalid(format!(
        "`{call}` needs the store itself, but this stream is connected over HTTP, which serves only events and webhooks: \
         open the store with `Leat::open` of the crate `leat-server`, or for reactions use `Subscription::to_url` with `Handler::handle_webhook`"
    ))
}
