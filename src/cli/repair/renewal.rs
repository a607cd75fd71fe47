//! Invalidates what clients remember of streams that may have been replaced by earlier copies.
//!
//! Such a copy can be intact in every way, so no verification finds it, and the operator must ask for the renewal.
//! Without it, clients would go on using saved states and positions that describe other events. Each stream is renewed
//! by a commit of its own, so an interrupted renewal must be run again.

use futures::{Stream, StreamExt, TryStreamExt, future::ready, stream};
use tokio::sync::Semaphore;

use crate::cli::inspect::{Error, Result};
use crate::engine::{self, EarlierMarks, Engine, States, Updated};
use crate::service::walk::{self, CatalogItem, Container, FoundStream, Names};
use crate::storage::damage::stream_notes::note_history;
use crate::storage::format::feed::position::after_loss;
use crate::storage::format::manifest::Manifest;
use crate::types::name::{ContainerName, StreamName};

/// Streams that are changed at the same time, in all basins and buckets together.
const STREAMS_AT_ONCE: usize = 64;
/// Basins and buckets that are walked at the same time.
const CONTAINERS_AT_ONCE: usize = 32;

/// What a stream begins anew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// A new edition, so that models fold the events again. Earlier marks become unknown, so views are rebuilt.
    Edition,
    /// A new history, so that no position that was read earlier is valid.
    History,
}

/// Renews one stream, all streams of a container, or all streams of the store. Returns the number of changed streams.
pub(super) async fn renew_all(
    engine: &Engine,
    container: Option<&ContainerName>,
    stream: Option<&StreamName>,
    renewal: Renewal,
) -> Result<u64> {
    let store = &**engine.store();
    let containers = match container {
        Some(name) => vec![name.clone()],
        None => Container::names(store).await?,
    };
    let names = &stream.cloned().map_or(Names::All, Names::Only);
    let permits = &Semaphore::new(STREAMS_AT_ONCE);
    let renew_container = |name: ContainerName| async move {
        let container = Container::load(store, &name).await?;
        let Some(container) = container.filter(Container::is_open) else {
            return Ok(0);
        };
        let renew_stream = |item| async move {
            let CatalogItem::Stream(mut found) = item else {
                return Ok(0);
            };
            let _permit = permits.acquire().await;
            found.version = walk::load_stream(engine, &found.identity).await;
            renew(engine, found, names, renewal).await
        };
        let catalog = walk::catalog(engine.store().clone(), &container, names.clone());
        let outcomes = catalog.err_into::<Error>().map_ok(renew_stream);
        sum(outcomes.try_buffer_unordered(STREAMS_AT_ONCE)).await
    };
    let outcomes = stream::iter(containers).map(renew_container);
    sum(outcomes.buffer_unordered(CONTAINERS_AT_ONCE)).await
}

async fn sum(counts: impl Stream<Item = Result<u64>>) -> Result<u64> {
    counts
        .try_fold(0, |sum, count| ready(Ok(sum + count)))
        .await
}

/// Renews a stream that a walk over `names` has found. Returns 1, or 0 if it has nothing to renew.
async fn renew(
    engine: &Engine,
    found: FoundStream,
    names: &Names,
    renewal: Renewal,
) -> Result<u64> {
    let Some(version) = found.version?.filter(|found| found.doc.header.is_live()) else {
        return Ok(0);
    };
    let stream = engine.stream(&found.identity);
    let outcome = match renewal {
        Renewal::Edition if version.doc.header.event_index().is_none() => return Ok(0),
        Renewal::Edition => States(&stream).drop_all(EarlierMarks::Ended).await,
        Renewal::History => {
            let change = |now: &Manifest| Some(next_history(now, names));
            let updated = stream.update(change).await;
            if let Ok(Updated::Changed(committed)) = &updated {
                note_history(&**engine.store(), committed).await;
            }
            updated.map(drop)
        }
    };
    match outcome {
        Ok(()) => Ok(1),
        // The stream was deleted meanwhile.
        Err(engine::Error::NoStream) => Ok(0),
        Err(error) => Err(error.into()),
    }
}

/// The next version of a manifest, with a new history. If only this stream was rolled back, its feed has records that
/// the stream lacks, and must show the stream again. A feed that was rolled back with its streams agrees with them.
fn next_history(now: &Manifest, names: &Names) -> Manifest {
    if let Names::Only(_) = names {
        return after_loss(now);
    }
    let mut next = now.next();
    next.header.begin_history();
    next
}
