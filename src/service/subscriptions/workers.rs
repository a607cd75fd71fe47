//! Requests of workers: claim a wake, acknowledge offsets, and end the wake.
//!
//! A subscription of Durable Streams sends no messages. It wakes a worker, which holds a lease while it reads the
//! streams itself. Each request is one commit of the document, so only one of several claims wins. If the worker
//! crashes, its lease expires and the unacknowledged messages cause another wake. Late reports of the former worker are
//! fenced off by the generation.

use crate::service::context::Context;
use crate::service::durable::DurableRef;
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::documents::Documents;
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::receivers::signing::Ticket;
use crate::service::subscriptions::{scan::scan, work::Work};
use crate::storage::format::subscription::{Delivery, Phase, Subscription, SubscriptionKey};
use crate::types::subscription::stream_path;

/// What a worker wants to do with its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lease {
    Extend,
    End,
}

/// A worker's report on its wake, which acknowledges offsets, and extends or ends the lease.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) ticket: Ticket,
    pub(crate) wake_id: String,
    pub(crate) generation: u64,
    /// Streams, and the offsets that the worker has reached.
    pub(crate) acks: Vec<(DurableRef, u64)>,
    pub(crate) lease: Lease,
}

impl Report {
    fn check_is_current(&self, doc: &mut Subscription, now_ms: u64) -> Result<()> {
        doc.progress.expire_lease(now_ms);
        let is_current = self.ticket.incarnation == doc.header.incarnation
            && self.ticket.generation == self.generation
            && doc.progress.is_in_wake(self.generation, &self.wake_id);
        if is_current {
            Ok(())
        } else {
            Err(Error::Fenced)
        }
    }

    /// Applies the reported offsets to `doc`. `tail` is the end of the feed after the request arrived: only a scan up
    /// to there can prove that an offset lies beyond its stream.
    fn acknowledge(&self, doc: &mut Subscription, tail: u64) -> Result<()> {
        for (DurableRef { bucket, name, .. }, offset) in &self.acks {
            let path = stream_path(bucket.as_str(), name.as_str());
            let name = name.as_str();
            let link = doc.progress.links.get(name);
            if bucket.as_str() != doc.container.as_str()
                || (link.is_none() && !doc.settings.matches(name))
            {
                return Err(Error::invalid(format!(
                    "stream `{path}` is not part of this subscription"
                )));
            }
            if doc.progress.position >= tail
                && link.is_some_and(|link| link.woken_tail.is_some() && *offset > link.tail)
            {
                return Err(Error::invalid(format!(
                    "offset {offset:016x} lies beyond the end of stream `{path}`"
                )));
            }
            doc.progress.acknowledge(name, *offset);
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Workers<'a> {
    pub(super) context: &'a Context,
    pub(super) subscriptions: &'a Subscriptions,
}

impl Workers<'_> {
    /// Gives the lease of a subscription to a worker. Returns the subscription, and the token of its wake.
    pub(crate) async fn claim_wake(
        self,
        doc: &Subscription,
        worker: &str,
    ) -> Result<(Subscription, String)> {
        if doc.settings.delivery() != Delivery::PullWake {
            return Err(Error::invalid(
                "only a subscription of type `pull-wake` can be claimed",
            ));
        }
        let source = &self.subscriptions.collected_source(doc).await?;
        let keys = self.subscriptions.webhook_keys().await?;
        let claim = |mut doc: Subscription| async move {
            doc.progress.expire_lease(self.context.now_ms());
            if let Some(wake) = &doc.progress.wake
                && wake.phase() == Phase::Leased
            {
                return Err(Error::Claimed {
                    worker: wake.worker.clone(),
                    generation: doc.progress.generation,
                });
            }
            if doc.progress.is_paused || scan(source, &mut doc).await? == Work::None {
                source.check_is_complete()?;
                // The worker may have consumed the notification in the wake stream. End the wake, so that later work
                // sends a new one.
                doc.progress.end_wake();
            } else {
                doc.progress
                    .claim(worker, self.context.now_ms(), doc.settings.lease_ms);
            }
            Ok(doc)
        };
        let claimed = Documents(self.subscriptions)
            .change(&doc.entry(), claim)
            .await;
        // Some scheduler must watch for the end of the lease, even if the outcome of the commit is unknown.
        if !matches!(claimed, Err(Error::Claimed { .. })) {
            self.subscriptions.request_delivery(&doc.topic()).await;
        }
        let claimed = Some(claimed?)
            .filter(|doc| doc.progress.wake.is_some())
            .ok_or(Error::NoWork)?;
        let token = keys.token(&claimed);
        Ok((claimed, token))
    }

    /// Applies the report of a worker in one commit. Returns the subscription.
    pub(crate) async fn report_wake(self, report: &Report) -> Result<Subscription> {
        let name = &report.ticket.name;
        let arrived_ms = self.context.now_ms();
        let found = Documents(self.subscriptions)
            .load(&SubscriptionKey::durable(name))
            .await?;
        let mut doc = found
            .filter(|found| found.doc.header.is_live())
            .ok_or_else(|| Error::NotFound(name.clone()))?
            .doc;
        report.check_is_current(&mut doc, arrived_ms)?;
        let source = &self.subscriptions.collected_source(&doc).await?;
        // If the feed could not be collected, the known tails may be too low. `u64::MAX` turns off the check of offsets
        // against them.
        let tail = if source.failure.is_some() {
            u64::MAX
        } else {
            source.tail()?
        };
        let apply = |mut doc: Subscription| async move {
            report.check_is_current(&mut doc, arrived_ms)?;
            scan(source, &mut doc).await?;
            report.acknowledge(&mut doc, tail)?;
            // The first scan may have stopped at the limit of tracked streams, and acknowledged ones can now be
            // evicted.
            scan(source, &mut doc).await?;
            match report.lease {
                Lease::Extend => {
                    doc.progress.enter(
                        Phase::Leased,
                        self.context.now_ms().saturating_add(doc.settings.lease_ms),
                    );
                }
                Lease::End => doc.progress.end_wake(),
            }
            Ok(doc)
        };
        let applied = Documents(self.subscriptions)
            .change(&doc.entry(), apply)
            .await;
        // An extension needs no request: the scheduler finds it when the former lease would have ended.
        if report.lease == Lease::End {
            self.subscriptions.request_delivery(&doc.topic()).await;
        }
        applied
    }
}
