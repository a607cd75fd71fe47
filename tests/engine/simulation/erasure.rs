//! Erases records, and looks for their bytes in the end. The ledger checks what reads return meanwhile.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leat::backup::{Backup, Copies, Expired, Mode, Selection};
use leat::service::{Service, ServiceError as Error};
use leat::store::{Store, memory};
use leat::types::error::describe;
use leat::types::feed::{EventKind, FeedEvent};
use leat::types::time::{Clock, rfc3339_ms};
use leat::{Erase, Query};

use super::client::Client;
use super::damage::is_in_backup;
use super::feed::FeedJob;
use super::history::{Call, Request, Response};
use super::ledger::{Erasure, Marks, Progress, Sighting, Wanted};
use super::plan::{AGE_ERROR_MS_MAX, Incident, Plan, Role};
use super::site::Site;
use super::{bucket, one_in, pick, s2};
use crate::helpers::cluster::target;
use crate::helpers::erasure::secrets_in;

/// Repeats a request until the erasure is complete, or leaves it to the sweeper. Then it reads.
pub(super) async fn erase(client: &Client, stream: usize, wanted: Wanted) {
    for _ in 0..pick(&[1, 6, 6]) {
        if request(client, stream, &wanted).await == Progress::Complete {
            tokio::time::sleep(Duration::from_millis(1)).await;
            if one_in(2) {
                FeedJob::Read { follow_ms: 0 }.run(client, stream).await;
            }
            s2::call(
                client,
                stream,
                Request::Read {
                    from: 0,
                    follow_ms: 0,
                },
            )
            .await;
            return;
        }
    }
}

async fn request(client: &Client, stream: usize, wanted: &Wanted) -> Progress {
    let erasure = Erasure {
        stream,
        wanted: wanted.clone(),
        sent_ms: client.host.now_ms(),
        bound_ms: u64::MAX,
        progress: Progress::Begun,
    };
    let index = client.ledger.lock().erasures.len();
    client.ledger.lock().erasures.push(erasure);
    client.trace(format_args!("> s{stream} erase {wanted:?}"));
    let target = s2::target(&client.plan, stream);
    let container = client.plan.streams[stream].container();
    let erasures = client.service.erasures();
    let outcome = match wanted.clone() {
        Wanted::Tag(tag) => {
            erasures
                .erase_records(&container, &target.name, &Erase::matching(Query::tag(tag)))
                .await
        }
        Wanted::Positions(all) => {
            erasures
                .erase_records(&container, &target.name, &Erase::positions(all))
                .await
        }
        Wanted::Everything => {
            // The answer does not say whether there was a stream to delete.
            client.begin(stream, Request::Delete);
            erasures.erase_stream(&target.basin, &target.name).await
        }
    };
    client.trace(format_args!("< s{stream} erase {wanted:?}: {outcome:?}"));
    let now_ms = client.host.now_ms();
    let progress = match outcome {
        Ok(erased) if erased.is_complete => Progress::Complete,
        Ok(_) => Progress::Begun,
        // The stream may not have these positions.
        Err(Error::Invalid(_)) if matches!(wanted, Wanted::Positions(_)) => Progress::Refused,
        Err(error) if error.is_indefinite() => {
            let is_damage = describe(&error).contains("damaged");
            assert!(
                !is_damage || !client.is_intact(),
                "damage is reported: {error:?}"
            );
            Progress::Begun
        }
        Err(error) => {
            let _: Response = client.judge(error.into());
            Progress::Refused
        }
    };
    let mut ledger = client.ledger.lock();
    ledger.erasures[index].bound_ms = now_ms + misplaced_ms_max(&client.plan);
    ledger.erasures[index].progress = progress;
    if progress == Progress::Complete {
        ledger.complete(index, &client.history.lock(), now_ms);
    }
    progress
}

/// After a repair or a restore, the clocks of two processes decide what is older than a request. They may be wrong by this time.
fn misplaced_ms_max(plan: &Plan) -> u64 {
    let has_wrong_clocks = plan.skew_ms != 0 || plan.incidents.contains(&Incident::ClockStep);
    if plan.has_damage() && has_wrong_clocks {
        AGE_ERROR_MS_MAX
    } else {
        0
    }
}

/// The erased records, if no erasure waits for its cleanup.
pub(super) fn cleaned(site: &Site) -> Marks {
    if pending_cleanup(&site.world.network.store).is_some() {
        return Marks::new();
    }
    site.ledger.lock().erased()
}

/// The due marker of any erasure.
fn pending_cleanup(store: &Arc<dyn Store>) -> Option<String> {
    let markers = bucket::keys(store, "due/");
    markers.into_iter().find(|key| key.contains("erasure"))
}

/// Shows the ledger all records and copies in the basin, so that it finds those which no erasure has selected. After damage, no
/// other call reads them all, and none reads former feeds.
async fn read_all_streams(client: &Client) {
    let manifests = bucket::stored_manifests(&client.network.store);
    let names: BTreeSet<_> = manifests
        .filter(|manifest| manifest.header.is_live() && manifest.cipher.is_none())
        .filter_map(|manifest| Some(manifest.identity?.name.to_string()))
        .collect();
    for name in names {
        let began_ms = client.host.now_ms();
        let records = s2::records(&client.service, &target(&name), 0).await;
        for record in records.iter().flatten() {
            let (source, position) = match FeedEvent::parse(record) {
                Some(event) if event.kind != EventKind::Record => continue,
                Some(event) => (event.stream.to_string(), event.seq_num),
                None => (name.clone(), record.seq_num),
            };
            if let Ok(stream) = source[1..].parse() {
                client.see(&Sighting {
                    stream,
                    position,
                    record,
                    began_ms,
                });
            }
        }
    }
}

/// After the cleanups, checks that no restore has erased content, and that no object of the store or the pruned backup has.
pub(super) async fn check_bytes(client: Client, store: Arc<dyn Store>, erased: Marks) {
    if !client.is_intact() {
        read_all_streams(&client).await;
    }
    let saved = Backup::new(store)
        .save(&client.service, None, Copies::Changes)
        .await
        .expect("saved");
    let is_intact = client.is_intact();
    assert!(
        saved.generation.damage.count == 0 || !is_intact,
        "an erasure is taken for a loss: {saved}"
    );
    let store = &client.network.store;
    assert_eq!(pending_cleanup(store), None, "a cleanup has not ended");
    let backup = Backup::new(store.clone());
    let mut generations = backup.list().await.expect("in memory").generations;
    generations.retain(|generation| generation.finished_at.is_some());
    for generation in [
        &generations[0],
        &generations[fastrand::usize(..generations.len())],
    ] {
        let copy = memory();
        let target = Service::new(
            copy.clone(),
            Clock::system(),
            client.plan.options(Role::Function),
        );
        let restore = async {
            let restore = backup
                .restore(
                    &target,
                    Selection::Store,
                    rfc3339_ms(&generation.started_at),
                )
                .await?;
            restore.run(Expired::Keep, Mode::Apply).await
        };
        let restored = Box::pin(restore).await;
        assert!(
            !is_intact || restored.as_ref().is_ok_and(|it| it.problems.count == 0),
            "{restored:?}"
        );
        assert_lacks(&*copy, &erased, "a restored store").await;
    }
    if is_intact {
        backup
            .prune(u64::MAX, Mode::Apply)
            .await
            .expect("in memory");
    } else {
        // A generation with records that the store has lost outlasts every pruning.
        bucket::remove_all(store, is_in_backup);
        // The manual names these remains of an earlier stream with the same name.
        if client.history.lock().calls.iter().any(Call::may_delete) {
            bucket::remove_all(store, |key| {
                key.starts_with("meta/damaged/data/") || key.starts_with("express/manifest/")
            });
        }
    }
    assert_lacks(&**store, &erased, "the store").await;
}

async fn assert_lacks(store: &dyn Store, erased: &Marks, what: &str) {
    let mut left = secrets_in(store).await;
    left.retain(|mark, _| u32::try_from(*mark).is_ok_and(|mark| erased.contains(&mark)));
    assert!(left.is_empty(), "{what} has erased bytes: {left:?}");
}
