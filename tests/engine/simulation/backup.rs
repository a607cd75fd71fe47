//! Backups and restores. The backup has keys of its own in the store, so its requests meet the same faults.

use std::sync::Arc;

use leat::backup::{self, Backup, Expired, FeedUse, Mode, Selection};
use leat::service::{Service, ServiceError as Error};
use leat::store::{Store, memory};
use leat::types::name::ContainerName;
use leat::types::time::{Clock, rfc3339_ms};

use super::SECOND;
use super::client::Client;
use super::durable;
use super::history::{COMMAND, Mark, ReadStart, Request, Response, Status};
use super::plan::{Action, Plan, Role};
use super::workload::call;
use crate::helpers::cluster::{basin, name};

/// All that a reader can find out about a stream, apart from its incarnation.
#[derive(Debug, PartialEq)]
pub(super) struct Content {
    response: Response,
    /// Position of the first record, which may be erased.
    first: u64,
    /// Sequence numbers, marks and timestamps.
    records: Vec<(u64, Mark, u64)>,
}

/// Reads a stream without creating it, and without a trace in the history.
pub(super) async fn content(client: &Client, stream: usize) -> Content {
    let client = Client {
        history: Arc::default(),
        reads_copy: true,
        ..client.clone()
    };
    if !client.plan.streams[stream].is_durable()
        && let Err(error) = client
            .service
            .streams()
            .stream_config(&basin(), &name(&format!("s{stream}")))
            .await
    {
        return Content {
            response: error.into(),
            first: 0,
            records: Vec::new(),
        };
    }
    let response = match call(
        &client,
        stream,
        Request::Read {
            from: 0,
            follow_ms: 0,
        },
    )
    .await
    {
        Response::Done(status) => Response::Done(Status {
            incarnation: None,
            ..status
        }),
        response => response,
    };
    assert!(
        !matches!(response, Response::Failed(_) | Response::Unknown(_)),
        "s{stream}: {response:?}"
    );
    let history = client.history.lock();
    let records = history
        .records
        .iter()
        .map(|(at, mark)| (at.1, *mark, history.timestamps[at]));
    let first = history
        .timestamps
        .keys()
        .next()
        .map_or(0, |(_, position)| *position);
    Content {
        response,
        first,
        records: records.collect(),
    }
}

/// Checks that every complete generation has all its objects.
pub(super) async fn verify(client: &Client) {
    let verified = Backup::new(client.network.store.clone())
        .verify()
        .await
        .expect("in memory");
    assert_eq!(verified.problems.count, 0, "{verified}");
}

/// Restores a generation into a new store, in no time, and answers the calls with what that has.
pub(super) async fn check_generation(client: &Client, started_at: &str, calls: &[usize]) {
    let backup = Backup::new(client.network.store.clone());
    let all = backup.list().await.expect("in memory").generations;
    // Another process may have pruned it, or begun another one in the same millisecond.
    if all
        .iter()
        .filter(|generation| generation.started_at == started_at)
        .count()
        != 1
    {
        return;
    }
    let service = Service::new(
        memory(),
        Clock::system(),
        client.plan.options(Role::Function),
    );
    let restore = backup
        .restore(&service, Selection::Store, rfc3339_ms(started_at))
        .await
        .expect("found");
    let restored = restore
        .run(Expired::Keep, Mode::Apply)
        .await
        .expect("in memory");
    assert_eq!(restored.problems.count, 0, "{restored}");
    // The streams of a basin can be used for a moment after its deletion has begun.
    let is_deleted = matches!(
        service.basins().basin_config(&basin()).await,
        Err(Error::BasinNotFound(_))
    ) && client.plan.actions.contains(&Action::DeleteContainer);
    let copy = Client {
        service,
        ..client.clone()
    };
    super::feed::fold(copy.clone()).await;
    for (stream, (&call, kind)) in calls.iter().zip(&client.plan.streams).enumerate() {
        if is_deleted && !kind.is_durable() {
            continue;
        }
        let Content {
            response,
            first,
            records,
        } = content(&copy, stream).await;
        client.end(call, response);
        let mut history = client.history.lock();
        let mut original = None;
        for (seq_num, mark, _) in records.iter().filter(|(_, mark, _)| *mark != COMMAND) {
            let Some((at, _)) = history.records.iter().find(|(_, known)| *known == mark) else {
                continue;
            };
            assert_eq!(at.1, *seq_num, "a backup has moved a record of s{stream}");
            original = Some(at.0);
        }
        // A fork has the marks of its source, so only those of S2 streams tell the incarnation.
        let Some(incarnation) = original.filter(|_| !kind.is_durable()) else {
            continue;
        };
        let at_ms = client.host.now_ms();
        history.read_starts.push(ReadStart {
            call,
            incarnation,
            from: 0,
            first,
            at_ms,
        });
        for (seq_num, mark, timestamp) in records {
            // An erased record of an encrypted stream looks like a command.
            if mark != COMMAND || !client.plan.erases() {
                history.note_record((incarnation, seq_num), mark);
            }
            history.note_timestamp((incarnation, seq_num), timestamp);
        }
    }
}

/// The option that a restore needs `pause_ms` after the backup. Once the feed's events have expired, nothing shows that
/// a stream had no later records, so the operator must accept a difference.
pub(super) fn feed_use_after(plan: &Plan, pause_ms: u64) -> FeedUse {
    let retention = plan.feed.as_ref().and_then(|feed| feed.retention_policy);
    match retention.and_then(|policy| policy.age_secs()) {
        Some(secs) if secs * SECOND <= pause_ms => FeedUse::AcceptDifference,
        _ => FeedUse::Complete,
    }
}

/// Restores the basin and the bucket.
pub(super) async fn restore(
    client: Client,
    store: Arc<dyn Store>,
    feed_use: FeedUse,
) -> backup::Result<()> {
    for (is_durable, name) in [
        (false, ContainerName::Basin(basin())),
        (true, ContainerName::Bucket(durable::bucket())),
    ] {
        if client
            .plan
            .streams
            .iter()
            .any(|kind| kind.is_durable() == is_durable)
        {
            let restore = Backup::new(store.clone())
                .restore(&client.service, Selection::Container(name), None)
                .await?
                .with_feed_use(feed_use);
            let restored = restore.run(Expired::Remove, Mode::Apply).await?;
            assert_eq!(restored.problems.count, 0, "{restored}");
        }
    }
    Ok(())
}
