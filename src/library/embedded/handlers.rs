//! Starts a handler that Leat calls directly, without a webhook.
//!
//! The sender, the body and the response are those of a webhook, so leases, timers, retries and parking work alike. Only
//! the network and the signature are left out.

use std::ops::RangeInclusive;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http::Response;
use leat_events::Error;
use leat_events::library::{backend::DirectHandler, gate::Pass, subscription::Subscriber};
use leat_events::library::{closed, event_error::EventResult};

use crate::library::Leat;
use crate::library::embedded::{HandlerRegistry, StoredSubscription};
use crate::process::ProcessKind;
use crate::service::subscriptions::{Answer, LocalHandler, Reactions, run_handler};
use crate::types::{name::BasinName, query::Query, subscription::SubscriptionName};

const POLL_INTERVALS: RangeInclusive<Duration> =
    Duration::from_millis(250)..=Duration::from_secs(60 * 60);

/// A handler that runs until the store is closed.
struct StartedHandler {
    leat: Leat,
    handler: Box<dyn DirectHandler>,
    pass: Pass,
}

impl std::fmt::Debug for StartedHandler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StartedHandler").finish_non_exhaustive()
    }
}

#[async_trait]
impl Reactions for StartedHandler {
    async fn react(&self, body: Bytes, timeout: Duration, attempt: u32) -> Answer {
        let Self { handler, pass, .. } = self;
        answer_of(handler.respond_directly(body, timeout, attempt, pass).await)
    }

    fn subscribed_query(&self, name: &SubscriptionName) -> Option<Query> {
        let id = (self.handler.stream().target.basin.clone(), name.clone());
        self.leat.handlers().subscribed_query(&id)
    }
}

/// The response of a handler as a sender in this process takes it.
pub(in crate::library) fn answer_of(response: Response<String>) -> Answer {
    let (parts, body) = response.into_parts();
    let header = |name| Some(parts.headers.get(name)?.to_str().ok()?.to_owned());
    let pause_secs = header("retry-after").and_then(|text| text.parse().ok());
    Answer {
        status: parts.status.as_u16(),
        body: body.into(),
        retry_after: pause_secs.map(Duration::from_secs),
        refused: header("leat-refused"),
        next: header("leat-next"),
    }
}

/// Checks a handler against its stored subscriptions, and spawns their delivery. After an error, nothing runs.
pub(super) async fn start(
    leat: &Leat,
    handler: Box<dyn DirectHandler>,
    poll_interval: Duration,
) -> EventResult<()> {
    let stream = handler.stream();
    let target = &stream.target;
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
    for name in handler.subscriptions() {
        let subscriber = Subscriber::new(stream, &name)?;
        let stored = StoredSubscription::new(leat, &subscriber);
        let found = stored.find_for_handler().await?;
        topic = Some(found.topic());
        names.push(found.name);
    }
    let Some(topic) = topic else {
        return refuse("the handler has no reaction: add one with `Handler::on`");
    };
    let pass = leat.handlers().started_gate.enter().ok_or_else(closed)?;
    register(leat.handlers(), &target.basin, &names)?;
    if leat.kind() == ProcessKind::Test {
        return Ok(());
    }
    let local = LocalHandler {
        basin: target.basin.clone(),
        stream: target.name.clone(),
        names,
        poll_interval,
        stop: pass.clone(),
        reactions: Box::new(StartedHandler {
            leat: leat.clone(),
            handler,
            pass,
        }),
    };
    let subscriptions = leat.service().subscriptions().clone();
    tokio::spawn(run_handler(subscriptions, topic, local));
    Ok(())
}

/// Notes that these subscriptions have a started handler. Two handlers for one of them would each get some of its events.
fn register(
    registry: &HandlerRegistry,
    basin: &BasinName,
    names: &[SubscriptionName],
) -> EventResult<()> {
    let ids = names.iter().map(|name| (basin.clone(), name.clone()));
    let mut started = registry.started.lock();
    if let Some((_, name)) = ids.clone().find(|id| started.contains(id)) {
        return refuse(format!(
            "this program has already started a handler for the subscription `{name}`: give each reaction a subscription of its own"
        ));
    }
    for id in ids {
        registry.warn_if_refused(&id);
        started.insert(id);
    }
    Ok(())
}

fn refuse(why: impl Into<String>) -> EventResult<()> {
    Err(Error::Invalid(why.into()).into())
}
