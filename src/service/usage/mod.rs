//! Usage figures for metrics, and the two streams that store them.
//!
//! Each process counts in memory, and regularly appends its counts to the internal stream `minutes`. The sweeper
//! condenses those records into the stream `hours`, so that a query over weeks reads few records. A crash loses the
//! counts that a process has not appended yet. See `docs/design/usage.md`.
//!
//! | file | content |
//! |---|---|
//! | `streams` | the streams `minutes` and `hours`: create, append, read |
//! | `write` | appends what this process has counted to `minutes` |
//! | `sum_up` | sums up each hour of `minutes` in one record of `hours` |
//! | `count` | counts what a basin or bucket contains |
//! | `query` | reads usage for metrics |
//! | `history` | sums up usage by intervals (*pure*) |
//! | `prices` | prices of requests and storage (*pure*) |
//!
//! A record of `minutes` is one append, and a record of `hours` is an append that expects to be the next one. So a stored
//! record counts exactly once, wherever a process is interrupted.

mod count;
mod history;
mod prices;
mod query;
mod streams;
mod sum_up;
mod write;

use std::sync::Arc;
use std::time::Duration;

pub use history::{History, Scope};
pub use prices::Prices;

use crate::engine;
use crate::service::context::Context;
use crate::service::lifecycle::container::Containers;
use crate::service::usage::query::UsageQuery;
use crate::service::usage::write::UsageWriter;
use crate::storage::format::basin::BasinRecord;
use crate::storage::format::bucket::BucketRecord;
use crate::storage::format::identity::INTERNAL;
use crate::types::name::ContainerName;
use crate::types::usage::Counter;

/// Counts, writes and reads the usage of a store.
#[derive(Debug)]
pub struct Usage {
    context: Arc<Context>,
    containers: Arc<Containers>,
    writer: Arc<UsageWriter>,
    prices: Prices,
}

impl Usage {
    pub(crate) fn new(
        context: Arc<Context>,
        containers: Arc<Containers>,
        interval: Duration,
        prices: Prices,
    ) -> Self {
        let writer = Arc::new(UsageWriter::new(
            context.clone(),
            containers.clone(),
            interval,
        ));
        Self {
            context,
            containers,
            writer,
            prices,
        }
    }

    /// Writes the usage of this process to the store.
    pub fn writer(&self) -> &Arc<UsageWriter> {
        &self.writer
    }

    /// Sums up the usage of all hours that are over.
    pub async fn sum_up(&self) -> engine::Result<()> {
        sum_up::sum_up_usage(&self.context).await
    }

    /// Reads the usage of all processes.
    pub fn query(&self) -> UsageQuery<'_> {
        UsageQuery {
            context: &self.context,
            containers: &self.containers,
            writer: &self.writer,
        }
    }

    /// Counts a request of a client: for a basin or bucket that was just used, or for the account.
    pub(crate) fn count_operation(&self, counter: Counter, container: Option<&ContainerName>) {
        let container = container.and_then(|name| match name {
            ContainerName::Basin(name) => self.containers.cached::<BasinRecord>(name),
            ContainerName::Bucket(name) => self.containers.cached::<BucketRecord>(name),
        });
        self.context
            .engine
            .meter()
            .count(container.unwrap_or(INTERNAL), &[(counter, 1)]);
    }

    pub(crate) fn prices(&self) -> &Prices {
        &self.prices
    }
}
