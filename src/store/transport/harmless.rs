//! The list of requests that may be sent twice.
//!
//! Nothing can recall a request, so the slower of two copies may take effect up to 25 hours after its caller has gone on.
//! By then, its object may have been deleted, erased, replaced or created again. A write is listed only if such a late
//! duplicate does no harm, and each entry gives the reason. A new kind of key is unlisted, which is safe.
//!
//! `storage/key.rs` builds the keys. `docs/design/stores.md` says why some writes are missing here.

use crate::store::Operation::{self, Copy, Create, Delete, Get, GetRange, List, Put, Replace};

/// Whether a duplicate of this request is harmless, even if it arrives a day late.
pub(crate) fn is_harmless_twice(operation: Operation, key: &str) -> bool {
    let key = key.trim_prefix("express/");
    let parts: Vec<_> = key.split('/').collect();
    match (operation, parts.as_slice()) {
        (Get | GetRange | List, _) => true,

        // Chunks and index pages never change, and no other object gets their key (I-11). One that returns is an orphan, for
        // which the final visit to a deleted stream and the cleanup of an erasure wait.
        (Put | Copy | Delete, ["data", ..]) => true,
        (Put | Copy, ["index", _, _, name]) if is_page(name) => true,
        // Segments of the event index and saved states are caches, which are checked when they are loaded (I-35, I-43).
        (Put, ["index", _, _, "events", ..]) => true,
        // These notes are empty, and stay true for as long as their incarnation exists.
        (Put, ["index", _, _, "has-events" | "deleted"]) => true,
        // Only the keys of caches are written again after their deletion.
        (Delete, ["index", ..]) => true,

        // A manifest decides each submission once (I-17), and a yield request decides nothing.
        (Put | Delete, ["inbox", ..]) => true,
        // A marker that returns causes a needless visit or load. Later work gets a marker with another key.
        (Put | Delete, ["due" | "feed-markers", ..]) => true,

        // An entry lists one incarnation, and is deleted only when that has ended. Readers check it against the document of
        // its basin or subscription, because an interrupted creation also leaves an entry behind.
        (Put | Delete, ["basin-catalog", _] | ["subscriptions", "entries", ..]) => true,
        // The catalog entry of a stream and the checkpoint of a feed also belong to one incarnation, which has ended.
        (Delete, ["catalog" | "feeds", ..]) => true,

        // These objects only tell other processes to look at subscriptions. A duplicate can hide a newer announcement
        // by restoring the former ETag, but a sweep looks at the subscriptions in any case.
        (Put, ["subscriptions", "changed" | "revised" | "handed-over", ..]) => true,
        // A heartbeat that returns looks like a crash, which causes a needless round. The next renewal replaces one that
        // vanishes.
        (Put | Delete, ["subscriptions", "servers", _]) => true,
        // A scan checks the marker of a wake stream against the subscriptions, and corrects or removes it.
        (Put, ["subscriptions", "wake-streams", _]) => true,

        // The record of an erasure stays for good, so the duplicate of a conditional write fails its condition.
        (Create | Replace, ["meta", "erasures", ..]) => true,
        // Only the time of the last write matters, which is a true time of the store for a duplicate, too.
        (Put, ["meta", "clock"]) => true,
        // The key of a probe is random, and nobody reads it after that probe.
        (Put | Delete, ["meta", "probe", _]) => true,

        // The packs and chunks of a backup never change, and belong to one run. Pruning removes one that returns.
        (Put | Delete, ["objects", ..]) => true,
        // No later generation of a backup gets the key of a pruned one.
        (Delete, ["generations", ..]) => true,

        _ => false,
    }
}

/// Whether a name is the id of an index page. The id of only zeros is the note of an unfinished restore.
fn is_page(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_hexdigit()) && name.bytes().any(|byte| byte != b'0')
}
