//! Starts a handler that Leat calls directly, without a webhook.
//!
//! The sender, the body and the response are those of a webhook, so leases, timers, retries and parking work alike. Only
//! the network and the signature are left out.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::library::error::Error;
use crate::library::event_error::EventResult;
use crate::library::reactions::webhook::{Parallelism, Webhook};
use crate::library::reactions::{gate::Pass, reactor::Reactor};
use crate::library::subscription::Subscriber;
use crate::library::typed::DomainEvent;
use crate::library::{Process, Stream, closed};
use crate::service::subscriptions::{Answer, LocalHandler, Reactions, run_handler};
use crate::types::{query::Query, subscription::SubscriptionName};

const POLL_INTERVALS: RangeInclusive<Duration> =
    Duration::from_millis(250)..=Duration::from_secs(60 * 60);

/// A handler that runs until the store is closed.
struct StartedHandler<E> {
    reactor: Arc<Reactor<E>>,
    parallelism: Parallelism,
    pass: Pass,
}

impl<E> std::fmt::Debug for StartedHandler<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StartedHandler").finish_non_exhaustive()
    }
}

#[async_trait]
impl<E: DomainEvent> Reactions for StartedHandler<E> {
    async fn react(&self, body: Bytes, timeout: Duration, attempt: u32) -> Answer {
        let webhook = Webhook {
            reactor: &self.reactor,
            parallelism: &self.parallelism,
            pass: &self.pass,
        };
        let (Ok(reply) | Err(reply)) = webhook.respond_directly(&body, timeout, attempt).await;
        reply.into_answer()
    }

    fn subscribed_query(&self, name: &SubscriptionName) -> Option<Query> {
        let Stream { local, target, .. } = self.reactor.stream.untyped();
        let id = (target.basin.clone(), name.clone());
        local.handlers.subscribed_query(&id)
    }
}

/// Checks a handler against its stored subscriptions, and spawns their delivery. After an error, nothing runs.
pub(super) async fn start<E: DomainEvent>(
    reactor: &Arc<Reactor<E>>,
    parallelism: &Parallelism,
    poll_interval: Duration,
) -> EventResult<()> {
    let stream @ Stream {
        backend, target, ..
    } = reactor.stream.untyped();
    let leat = backend.leat("Handler::start")?;
    if leat.is_opened_in_function() {
        return refuse(
            "`Handler::start` does not work in a Lambda function, which is frozen between invocations: use `handle_sqs` or `route`",
        );
    }
    if !POLL_INTERVALS.contains(&poll_interval) {
        return refuse(format!(
            "`poll_every` must be 250 ms to one hour, got {poll_interval:?}"
        ));
    }
    let mut names = Vec::new();
    let mut topic = None;
    for name in reactor.reactions.keys() {
        let found = Subscriber::new(stream, name)?.find_for_handler().await?;
        topic = Some(found.topic());
        names.push(found.name);
    }
    let Some(topic) = topic else {
        return refuse("the handler has no reaction: add one with `Handler::on`");
    };
    let pass = stream
        .local
        .handlers
        .started_gate
        .enter()
        .ok_or_else(closed)?;
    register(stream, &names)?;
    if leat.0.process == Process::Test {
        return Ok(());
    }
    let local = LocalHandler {
        basin: target.basin.clone(),
        stream: target.name.clone(),
        names,
        poll_interval,
        stop: pass.clone(),
        reactions: Box::new(StartedHandler {
            reactor: reactor.clone(),
            parallelism: parallelism.clone(),
            pass,
        }),
    };
    let subscriptions = leat.service().subscriptions().clone();
    tokio::spawn(run_handler(subscriptions, topic, local));
    Ok(())
}

/// Notes that these subscriptions have a started handler. Two handlers for one of them would each get some of its events.
fn register(stream: &Stream, names: &[SubscriptionName]) -> EventResult<()> {
    let ids = names
        .iter()
        .map(|name| (stream.target.basin.clone(), name.clone()));
    let mut started = stream.local.handlers.started.lock();
    if let Some((_, name)) = ids.clone().find(|id| started.contains(id)) {
        return refuse(format!(
            "this program has already started a handler for the subscription `{name}`: give each reaction a subscription of its own"
        ));
    }
    for id in ids {
        stream.local.handlers.warn_if_refused(&id);
        started.insert(id);
    }
    Ok(())
}

fn refuse(why: impl Into<String>) -> EventResult<()> {
    Err(Error::Invalid(why.into()).into())
}
