//! What the two APIs for subscriptions share: access, audit log and JSON.
//!
//! Leat's own API and that of Durable Streams manage the same stored subscriptions. A subscription sends records
//! elsewhere, so its client must be permitted to read the whole feed. Responses show the names of webhook headers, but
//! neither their values nor the signing secret.

use std::ops::RangeInclusive;

use serde_json::{Map, Value, json};

use crate::api::http::error::HttpError;
use crate::api::http::security::access::Access;
use crate::api::http::security::audit::{Audit, Failure};
use crate::service::subscriptions::{
    Delivery, Error, Settings, Status, Subscription, listed_streams, wake_stream,
};
use crate::service::{Service, ServiceError};
use crate::types::subscription::{SubscriptionName, stream_path};
use crate::types::{access::Operation, name::ContainerName, time::rfc3339};

/// The service, for a client that may do this operation on a container and read its whole feed.
pub(crate) fn authorize<'a>(
    access: &'a Access,
    operation: Operation,
    container: &ContainerName,
) -> Result<&'a Service, HttpError> {
    let service = access.basin(operation, container.clone())?;
    access.check_feed(Operation::Read, container, "")?;
    Ok(service)
}

/// Checks that the client may append to the stream in which a `pull-wake` subscription notifies its workers.
pub(crate) fn authorize_wakes(access: &Access, settings: &Settings) -> Result<(), HttpError> {
    let Some(stream) = wake_stream(settings) else {
        return Ok(());
    };
    access
        .stream(&[Operation::Append], &stream.bucket, &stream.name)
        .map(drop)
}

/// A line of the audit log. It has no URL, which may contain a secret.
pub(crate) fn audit(
    access: &Access,
    action: &'static str,
    container: &ContainerName,
    name: &SubscriptionName,
) -> Audit {
    Audit::container(access, action, container.clone()).detail(name.to_string())
}

impl Failure for Error {
    fn service_error(&self) -> Option<&ServiceError> {
        if let Self::Other(error) = self {
            error.service_error()
        } else {
            None
        }
    }
}

pub(crate) fn within(field: &str, value: u64, allowed: RangeInclusive<u64>) -> Result<u64, Error> {
    if allowed.contains(&value) {
        return Ok(value);
    }
    Err(Error::invalid(format!(
        "`{field}` must be {} to {}, got {value}",
        allowed.start(),
        allowed.end()
    )))
}

/// A subscription in a response.
pub(crate) fn describe(
    Status {
        doc,
        tail,
        lag_ms,
        due_ms,
        search_ms,
    }: &Status,
) -> Map<String, Value> {
    let Subscription {
        container,
        settings,
        progress,
        ..
    } = doc;
    let retry = progress.wake.as_ref().filter(|wake| wake.has_failed);
    let next_attempt_ms = if progress.is_paused {
        None
    } else {
        retry.map(|wake| wake.due_ms).max(*due_ms)
    };
    let common = json!({
        "name": doc.name.as_str(),
        "type": settings.delivery().as_str(),
        "url": settings.url,
        "created_at": rfc3339(doc.created_at_ms),
        "status": if progress.is_paused { "paused" } else if progress.failures > 0 { "failed" } else { "active" },
        "position": progress.position,
        "history": doc.history().map(|history| history.to_string()),
        "tail": tail,
        "lag_ms": lag_ms,
        "failures": progress.failures,
        "next_attempt_at": next_attempt_ms.map(rfc3339),
        "last_error": progress.last_error.as_ref().map(|error| json!({"at": rfc3339(error.at_ms), "message": error.message})),
        "expired_events": progress.expired_events,
    });
    let own = match settings.delivery() {
        Delivery::Events => json!({
            "prefix": settings.prefix,
            "types": settings.types,
            "batch_events": settings.batch_events,
            "timeout_ms": settings.timeout_ms,
            "stream": settings.stream,
            "format": if settings.has_event_format { "events" } else { "records" },
            "delay_ms": settings.delay_ms,
            "when": if settings.has_timers { "due" } else { "arrival" },
            "clock": progress.timers.as_ref().map(|timers| rfc3339(timers.clock.due_ms())),
            "next_due_at": due_ms.map(rfc3339),
            "next_search_at": search_ms.map(rfc3339),
            "queue": settings.queue,
            "group_by_tag": settings.group_by_tag,
            "batch_bytes": settings.batch_bytes,
            "park_after": settings.park_after,
            "pause_on_gone": settings.pause_on_gone,
            "header_names": settings.headers.keys().collect::<Vec<_>>(),
            "signature": settings.url.as_ref().filter(|_| !settings.is_for_handler()).map(|_| if settings.secret.is_some() { "standard-webhooks" } else { "ed25519" }),
            "failed_batch": progress.batches.failed.as_ref().map(|failed| json!({
                "first": failed.first,
                "last": failed.last,
                "events": failed.events,
                "status": failed.status,
                "answer": failed.answer,
            })),
            "failing_position": progress.batches.failing_event().map(|failed| failed.first),
            "parked_events": progress.batches.parked.len(),
        }),
        Delivery::Webhook | Delivery::PullWake => json!({
            "pattern": settings.pattern.as_ref().map(|pattern| stream_path(container.as_str(), pattern)),
            "streams": listed_streams(doc),
            "wake_stream": settings.wake_stream.as_ref().map(|name| stream_path(&settings.wake_bucket, name)),
            "lease_ttl_ms": settings.lease_ms,
            "description": settings.description,
        }),
    };
    let query = if settings.query.is_empty() {
        Value::Null
    } else {
        json!({"query": settings.to_query()})
    };
    let warnings = progress.warnings.map_or(
        Value::Null,
        |warnings| json!({"warnings": warnings.messages()}),
    );
    let stops = if settings.stopping_types().next().is_some() {
        json!({"stops_at_timers": true})
    } else {
        Value::Null
    };
    [common, own, query, warnings, stops]
        .iter_mut()
        .filter_map(Value::as_object_mut)
        .flat_map(std::mem::take)
        .collect()
}
