//! Parses and validates the request bodies for subscriptions of Durable Streams.
//!
//! Such a subscription sends no data. When its streams grow, it *wakes* a worker, which reads them itself. The type
//! `webhook` does that with a request, and `pull-wake` with a message in a *wake stream*, after which one worker
//! [`Claim`]s the lease. The worker then reports its progress with an [`Ack`].
//!
//! The protocol names streams by paths and patterns, but a subscription follows the feed of one bucket. So paths in
//! several buckets are refused, since some of them would never cause a wake.

use std::collections::BTreeSet;

use serde::Deserialize;

use crate::api::durable::subscriptions::refusal::{Refusal, Result};
use crate::api::durable::{position, stream_path::any_path};
use crate::api::http::request::uri::echo;
use crate::api::http::security::subscriptions::within;
use crate::service::durable::DurableRef;
use crate::service::subscriptions::{Delivery, Lease, Report, Settings, TIMEOUT_MS_MAX, Ticket};
use crate::types::capped::List;
use crate::types::error::{Invalid, check_length};
use crate::types::name::ContainerName;

/// Timeout of a `pull-wake` delivery, which is one append to the wake stream.
const APPEND_TIMEOUT_MS: u64 = 10_000;

fn invalid(why: impl Into<String>) -> Refusal {
    Invalid(why.into()).into()
}

/// Parses a path relative to the root of all streams.
fn stream(path: &str) -> Result<DurableRef> {
    if path.starts_with("/v1/stream/") || path.starts_with("/ds/") {
        return Err(invalid(format!(
            "a path must be relative to `/v1/stream/`, got `{}`",
            echo(path)
        )));
    }
    Ok(any_path(path.trim_prefix('/'))?)
}

/// Converts paths to sorted, distinct stream names. Fails if a path lies outside `bucket`.
pub(super) fn names_in(bucket: &ContainerName, paths: &[String]) -> Result<Vec<String>> {
    let name = |path: &String| match stream(path)? {
        stream if stream.bucket.as_str() == bucket.as_str() => Ok(stream.name.to_string()),
        _ => Err(invalid(format!(
            "all streams of this subscription must lie in {bucket}, got `{}`",
            echo(path)
        ))),
    };
    let names: BTreeSet<_> = paths.iter().map(name).collect::<Result<_>>()?;
    Ok(names.into_iter().collect())
}

/// Parses a glob pattern of stream paths, such as `chats/**`. The bucket must not be a wildcard.
fn pattern(text: &str) -> Result<DurableRef> {
    if text
        .split('/')
        .any(|segment| segment.contains('*') && !matches!(segment, "*" | "**"))
    {
        return Err(invalid(format!(
            "in `pattern`, `*` and `**` must be whole segments, got `{}`",
            echo(text)
        )));
    }
    let relative = text.trim_start_matches('/');
    if relative.starts_with('*') && relative != "*" {
        return Err(invalid(format!(
            "`pattern` must lie in one bucket, as `chats/**` does, got `{}`",
            echo(text)
        )));
    }
    stream(text)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Webhook {
    url: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Create {
    r#type: String,
    pattern: Option<String>,
    streams: Option<List<String>>,
    webhook: Option<Webhook>,
    wake_stream: Option<String>,
    lease_ttl_ms: Option<u64>,
    description: Option<String>,
}

impl Create {
    /// Validates the request, and returns the bucket that its streams lie in, with the subscription's settings.
    ///
    /// `callback_url` is the address of this server to which the receiver of a webhook sends its [`Ack`].
    pub(super) fn check(self, callback_url: String) -> Result<(ContainerName, Settings)> {
        let (delivery, timeout_ms) = match (self.r#type.as_str(), &self.webhook, &self.wake_stream)
        {
            ("webhook", Some(_), None) => (Delivery::Webhook, TIMEOUT_MS_MAX),
            ("pull-wake", None, Some(_)) => (Delivery::PullWake, APPEND_TIMEOUT_MS),
            ("webhook", ..) => {
                return Err(invalid(
                    "type `webhook` needs `webhook.url` and no `wake_stream`",
                ));
            }
            ("pull-wake", ..) => {
                return Err(invalid(
                    "type `pull-wake` needs `wake_stream` and no `webhook`",
                ));
            }
            (other, ..) => {
                return Err(invalid(format!(
                    "`type` must be `webhook` or `pull-wake`, got `{}`",
                    echo(other)
                )));
            }
        };
        check_length(
            "`description`",
            self.description.as_ref().map_or(0, String::len),
            0..=1_024,
        )?;
        let pattern = self.pattern.as_deref().map(pattern).transpose()?;
        let List(paths) = self.streams.unwrap_or_default();
        let bucket = ContainerName::Bucket(match (&pattern, paths.first()) {
            (Some(pattern), _) => pattern.bucket.clone(),
            (None, Some(path)) => stream(path)?.bucket,
            (None, None) => {
                return Err(invalid(
                    "the body must contain `pattern` or at least one of `streams`",
                ));
            }
        });
        let wake = self.wake_stream.as_deref().map(stream).transpose()?;
        let settings = Settings {
            delivery: delivery.into(),
            url: self.webhook.map(|webhook| webhook.url),
            timeout_ms,
            pattern: pattern.map(|pattern| pattern.name.to_string()),
            streams: names_in(&bucket, &paths)?,
            wake_bucket: wake
                .as_ref()
                .map(|wake| wake.bucket.to_string())
                .unwrap_or_default(),
            wake_stream: wake.map(|wake| wake.name.to_string()),
            lease_ms: within(
                "lease_ttl_ms",
                self.lease_ttl_ms.unwrap_or(30_000),
                1_000..=600_000,
            )?,
            description: self.description,
            callback_url,
            ..Settings::default()
        };
        Ok((bucket, settings))
    }
}

#[derive(Deserialize)]
pub(super) struct AddStreams {
    pub(super) streams: List<String>,
}

/// A worker's request for the lease of a `pull-wake` subscription. Its name is shown to the workers that come too late.
#[derive(Deserialize)]
pub(super) struct Claim {
    pub(super) worker: String,
}

/// The offset up to which a worker has processed one stream.
#[derive(Deserialize)]
struct Offset {
    #[serde(alias = "path")]
    stream: String,
    offset: String,
}

impl Offset {
    fn check(&self) -> Result<(DurableRef, u64)> {
        let stream = stream(&self.stream)?;
        let Some(offset) = position::parse(&self.offset) else {
            return Err(invalid(format!(
                "`{}` is not an offset of stream `{}`",
                echo(&self.offset),
                echo(&self.stream)
            )));
        };
        Ok((stream, offset))
    }
}

/// A worker's report on the wake that `wake_id` and `generation` identify.
///
/// `acks` acknowledges offsets. `done: true` ends the lease, and any other report extends it, like a heartbeat. Three
/// routes take this body: `callback` after a webhook, `ack` after a claim, and `release`, which always ends the lease.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Ack {
    wake_id: String,
    generation: u64,
    acks: Option<List<Offset>>,
    done: Option<bool>,
}

impl Ack {
    /// Validates the offsets. `ticket` names the wake for which the request's bearer token was issued.
    pub(super) fn check(self, ticket: Ticket) -> Result<Report> {
        let acks = self.acks.iter().flat_map(|List(acks)| acks);
        let lease = if self.done == Some(true) {
            Lease::End
        } else {
            Lease::Extend
        };
        Ok(Report {
            ticket,
            acks: acks.map(Offset::check).collect::<Result<_>>()?,
            wake_id: self.wake_id,
            generation: self.generation,
            lease,
        })
    }
}
