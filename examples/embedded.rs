//! An event store inside a program: places and pays an order, then lists all orders from the feed.
//!
//! Run it with `cargo run --example embedded`. With a store as argument, such as `./leat-data`, each run adds an order.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{Write, stdout};

use leat::{BasinConfig, FeedConfig, FeedFilter, Leat, Record, feed::EventKind};

#[tokio::main]
#[allow(
    clippy::disallowed_methods,
    reason = "this program reads its own arguments"
)]
async fn main() -> Result<(), Box<dyn Error>> {
    let leat = Leat::open(std::env::args().nth(1).as_deref().unwrap_or("memory:")).await?;
    let basin = leat.basin("embedded-orders")?;
    basin.ensure(BasinConfig::event_store()).await?;
    let feed = basin.enable_feed(&FeedConfig::default()).await?;

    // Each append names the version that it expects, and fails if another writer came first.
    let order = basin.stream(&format!("order-{}", feed.end().await?))?;
    let placed = order.append_at(0, [Record::new("placed")]).await?;
    order
        .append_at(placed.end.seq_num, [Record::new("paid")])
        .await?;

    let filter = FeedFilter {
        prefix: "order-".to_owned(),
        ..FeedFilter::default()
    };
    let mut events = feed.with_filter(filter).read(0).await?;
    let mut states = BTreeMap::new();
    while let Some(event) = events.next().await? {
        match event.change.kind {
            EventKind::Record => drop(states.insert(event.change.stream, event.body)),
            EventKind::Created | EventKind::Deleted => drop(states.remove(&event.change.stream)),
            _ => return Err(format!("unexpected event: {:?}", event.change).into()),
        }
    }
    writeln!(stdout(), "{states:?} at position {}", events.position())?;

    leat.close().await;
    Ok(())
}
