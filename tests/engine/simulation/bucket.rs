//! Looks at the objects in the store, and checks that it ends with exactly what it should hold.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use leat::storage::cas::document::load;
use leat::storage::cas::header::State;
use leat::storage::format::durable_state::Stage;
use leat::storage::format::journal::{Content, Entry, EntryId};
use leat::storage::format::manifest::Manifest;
use leat::storage::key;
use leat::storage::placement::Pointer;
use leat::store::{Listed, Store, WithExpress, list_all};
use leat::types::feed::FeedConfig;
use leat::types::id::Incarnation;

use super::DAY;
use super::plan::{Plan, Role};
use super::world::START_MS;
use crate::helpers::cluster::Cluster;
use crate::helpers::objects::{assert_tidy, manifests};

pub(super) fn now<T>(request: impl Future<Output = T>) -> T {
    request.now_or_never().expect("the store is in memory")
}

pub(super) fn list(store: &Arc<dyn Store>, prefix: &str) -> Vec<Listed> {
    now(list_all(&**store, prefix.to_owned())).expect("listed")
}

pub(super) fn remove_all(store: &Arc<dyn Store>, is_selected: impl Fn(&str) -> bool) {
    for key in keys(store, "").iter().filter(|key| is_selected(key)) {
        delete(store, key);
    }
}

pub(super) fn keys(store: &Arc<dyn Store>, prefix: &str) -> Vec<String> {
    list(store, prefix)
        .into_iter()
        .map(|listed| listed.key)
        .collect()
}

pub(super) fn get(store: &Arc<dyn Store>, key: &str) -> Bytes {
    now(store.get(key))
        .expect("readable")
        .expect("listed")
        .bytes
}

pub(super) fn put(store: &Arc<dyn Store>, key: &str, bytes: Bytes) {
    now(store.put(key, bytes)).expect("written");
}

pub(super) fn delete(store: &Arc<dyn Store>, key: &str) {
    now(store.delete(key)).expect("deleted");
}

/// The store for those who look at it between two steps.
pub(super) fn read_only(store: &Arc<dyn Store>) -> Arc<dyn Store> {
    Arc::new(WithExpress::new(store.clone(), store.clone(), key::EXPRESS).read_only())
}

/// Time of the earliest due marker.
pub(super) fn next_due_ms(store: &Arc<dyn Store>) -> Option<u64> {
    let times = list(store, key::DUE)
        .into_iter()
        .filter_map(|listed| key::visit_time_ms(&listed.key));
    Some(times.min()?.saturating_sub(START_MS))
}

/// The manifests in both stores, without the pointers between them.
pub(super) fn stored_manifests(store: &Arc<dyn Store>) -> impl Iterator<Item = Manifest> {
    let listed = [
        list(store, key::MANIFESTS),
        list(store, "express/manifest/"),
    ]
    .concat();
    let objects = listed
        .into_iter()
        .filter_map(|listed| now(store.get(&listed.key)).expect("readable"));
    objects.filter_map(|object| Manifest::decode_any(&object.bytes).ok())
}

/// The newest stored manifest of each stream, from whichever store has it.
pub(super) fn newest_manifests(store: &Arc<dyn Store>) -> impl Iterator<Item = Manifest> {
    keys(store, key::MANIFESTS).into_iter().map(|key| {
        match Pointer::decode(&get(store, &key)).expect("whole") {
            Some(pointer) => manifest(store, &key::in_express(&key, pointer.id)),
            None => manifest(store, &key),
        }
    })
}

/// Time at which the first lifetime of a Durable Stream ends.
pub(super) fn next_expiry_ms(store: &Arc<dyn Store>) -> Option<u64> {
    let states = stored_manifests(store).filter_map(|manifest| manifest.log.durable);
    Some(
        states
            .filter_map(|state| state.lifetime.ends_ms(state.last_used_ms))
            .min()?
            .saturating_sub(START_MS),
    )
}

/// Checks that no manifest has more records or refs than its limits allow.
pub(super) fn check_sizes(store: &Arc<dyn Store>, plan: &Plan) {
    let limits = plan.options(Role::Server).engine.manifest_limits;
    for Manifest {
        hash, tail, levels, ..
    } in stored_manifests(store)
    {
        let bytes = tail.bytes();
        let refs = levels.iter().map(Vec::len).max().unwrap_or(0);
        let fits = bytes <= limits.inline_bytes_max && refs <= limits.refs_max;
        assert!(
            fits,
            "manifest {hash} has {bytes} bytes of records, and a level with {refs} refs"
        );
    }
}

/// Applies the lifecycle rule for inboxes. The store itself applies those for chunks.
pub(super) fn expire_submissions(store: &Arc<dyn Store>, now_ms: u64) {
    for listed in [list(store, "inbox/"), list(store, "express/inbox/")].concat() {
        if listed.last_modified_ms + DAY < START_MS + now_ms {
            delete(store, &listed.key);
        }
    }
}

pub(super) fn check(store: &Arc<dyn Store>) {
    let cluster = Cluster {
        store: store.clone(),
        ..Cluster::new()
    };
    let streams = now(manifests(&cluster));
    let exists = |incarnation| {
        streams
            .iter()
            .any(|stream| stream.header.incarnation == incarnation)
    };
    // No manifest names the objects of its index. `events::check_segments` looks closer at them.
    for key in keys(store, "index/")
        .into_iter()
        .filter(|key| key.contains("events"))
    {
        let incarnation = key
            .split('/')
            .nth(2)
            .and_then(Incarnation::parse)
            .expect("an id");
        assert!(exists(incarnation), "{key} has outlived its stream");
        delete(store, &key);
    }
    now(assert_tidy(&cluster));
    assert!(
        list(store, "due/catalog/").is_empty(),
        "a catalog was not checked"
    );
    check_journals(store);
    for durable in streams
        .iter()
        .filter_map(|stream| stream.log.durable.as_deref())
    {
        let has_forks = durable.forks.iter().any(|fork| exists(fork.incarnation));
        assert!(
            durable.stage == Stage::Ready || has_forks,
            "a stream is kept without forks: {durable:?}"
        );
    }
    for listed in list(store, key::MANIFESTS) {
        let header = manifest(store, &listed.key).header;
        assert!(
            !header.is_live() || exists(header.incarnation),
            "{} is live and not listed",
            listed.key
        );
    }
}

/// Checks that sweeps alone have collected everything, and that removed feeds have left nothing.
pub(super) fn check_feeds(store: &Arc<dyn Store>) {
    let markers = list(store, "feed-markers/");
    assert!(markers.is_empty(), "markers are left: {markers:?}");
    for Listed { key, .. } in list(store, key::MANIFESTS) {
        assert_ne!(
            manifest(store, &key).header.state,
            State::Deleting,
            "{key} has no tombstone"
        );
    }
    for Listed { key, .. } in list(store, "feeds/") {
        let feed = Incarnation::parse(&key["feeds/".len()..]).expect("an id");
        assert!(
            stream_of_feed(store, feed).is_some(),
            "{key} has outlived its feed"
        );
    }
}

/// Incarnation of the stream with the events of a feed, if that exists.
pub(super) fn stream_of_feed(store: &Arc<dyn Store>, feed: Incarnation) -> Option<Incarnation> {
    let id = feed.as_bytes();
    let name = FeedConfig::default().name;
    list(store, key::MANIFESTS).iter().find_map(|listed| {
        let bytes = get(store, &listed.key);
        let Manifest {
            header, identity, ..
        } = Manifest::decode_any(&bytes).ok()?;
        (identity?.name == name && bytes.windows(id.len()).any(|part| part == id))
            .then_some(header.incarnation)
    })
}

fn manifest(store: &Arc<dyn Store>, key: &str) -> Manifest {
    Manifest::decode_any(&get(store, key)).expect("whole")
}

/// Checks that the journals have no records any more.
fn check_journals(store: &Arc<dyn Store>) {
    for Listed { key, .. } in [
        list(store, key::JOURNALS),
        list(store, key::EXPRESS_JOURNALS),
    ]
    .concat()
    {
        let mut parts = key.rsplit('/');
        let Some(Ok(number)) = parts.next().map(|number| u64::from_str_radix(number, 16)) else {
            continue;
        };
        let journal = parts.next().and_then(Incarnation::parse).expect("an id");
        let entry = now(load::<Entry>(&**store, &EntryId { journal, number }))
            .expect("whole")
            .expect("listed");
        let has_records =
            matches!(entry.doc.content, Content::Append(portions) if !portions.is_empty());
        assert!(!has_records, "{key} still has records");
    }
}
