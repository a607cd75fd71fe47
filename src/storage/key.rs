//! Keys of all objects in the store (*pure*).
//!
//! Processes find each other's objects only by computing or listing these keys, so the layout is a stored format and
//! must never change. A stream's manifest has a fixed key, on which its writers race. Its data lies under its random
//! incarnation, and chunks and pages have ids that are never reused (I-11). So a late PUT or DELETE of a frozen process
//! cannot hit the data of a newer stream. Work lists begin with a time, so that a LIST returns the oldest work first.
//! `docs/design/objects.md` says how each object is written.
//!
//! | key | content |
//! |---|---|
//! | `manifest/<hh>/<hash>` | manifest of a stream |
//! | `data/<class>/<hh>/<incarnation>/<id>` | chunk: records of a stream |
//! | `index/<hh>/<incarnation>/<id>` | index page: references to chunks or other pages |
//! | `due/<slot>/<hh>/<hash>-<incarnation>-<nonce>` | due marker: when the sweeper visits a stream |
//! | `meta/store` | store record: id, result of the consistency probe |
//! | `meta/probe/<id>` | object of a running consistency probe or check for versioning, or a random value that another server must read back |
//! | `meta/place` | URL of the store, by which a server notices a copy |
//! | `meta/clock` | empty; written to measure the time of the store |
//! | `meta/basins-compared` | empty; written when every basin was found to have an entry |
//! | `meta/restore[-<kind>-<name>]` | key of the generation from which the store, a basin or a bucket is being restored |
//! | `meta/restore-stream-in-<kind>-<name>` | the same while single streams of a basin or bucket are being restored |
//! | `meta/damaged/<key>.<checksum>` | copy of a damaged object that was replaced |
//! | `meta/erasures/<kind>-<name>/<stream>-<request>-<id>` | selection and progress of an erasure; stream and request are hashes |
//! | `basins/<basin>` | basin record |
//! | `basin-catalog/<basin>!<incarnation>` | empty; lists a basin |
//! | `buckets/<bucket>` | bucket record (Durable Streams) |
//! | `catalog/<container>/<name>/!<created_at>-<incarnation>-<cipher>` | empty; lists a stream of a basin or bucket |
//! | `index/<hh>/<incarnation>/00…0` | empty; the stream is being restored |
//! | `index/<hh>/<incarnation>/{has-events,history,deleted}` | notes for the case that the manifest is lost |
//! | `index/<hh>/<incarnation>/events/<id>/<size>/<start>-<level>-<shard>` | segment of an event index: the positions of types, tags and ids |
//! | `index/<hh>/<incarnation>/events/<a constant id>/<edition>-<hash>` | saved state: the result of a fold by a client |
//! | `due/<slot>/urgent-<hash>-<incarnation>-<nonce>` | due marker of a stream whose chunks must be copied |
//! | `due/<slot>/search-<hash>-<incarnation>-<nonce>` | search marker: when the sweeper looks for the orphans of a stream |
//! | `due/<slot>/basin-<incarnation>-<nonce>` | due marker of a basin that is being deleted |
//! | `due/<slot>/journal-<id>-<nonce>` | due marker of a journal |
//! | `due/<slot>/erasure-<id>` | due marker of an erasure |
//! | `due/any-feed` | empty; sweeps must look for the markers of feeds, and for subscriptions |
//! | `due/catalog/<slot>/<container>-<step>` | catalog marker: when the sweeper checks the streams that a basin got in one week |
//! | `journal/<hh>/<id>/<number>` | entry of a journal: appends to many streams |
//! | `journal/<hh>/<id>/index` | which entry has the newest records of each stream |
//! | `inbox/<hh>/<incarnation>/<epoch>/<id>` | submission: batches that another process may commit |
//! | `inbox/<hh>/<incarnation>/hint` | a yield request: asks busy writers to let others commit |
//! | `feeds/<feed>` | checkpoint of a feed |
//! | `feed-markers/<feed>/s-<time>-<hash>-<version>` | a stream has changes that its feed may lack |
//! | `feed-markers/<feed>/j-<id>` | the same for a journal |
//! | `feed-markers/<feed>/f-<nonce>` | the feed is being enabled or removed |
//! | `subscriptions/…`, `meta/signing` | subscriptions and the seed of their keys: see `format/subscription` |
//! | `tokens/<id>` | access token without its secret |
//! | `express/manifest/<hh>/<hash>/<id>` | manifest of a stream, in the express store |
//! | `express/journal/…` | like `journal/…`, in the express store |
//! | `express/meta/probe/<id>` | object of a running check for versioning, in an express store that can have it |
//! | `express/inbox/…` | like `inbox/…`, in the express store |
//!
//! - `<container>` is the incarnation of the basin or bucket.
//! - `<hash>` is a hash of the stream's identity, and `<hh>` its first two digits. They distribute the keys evenly.
//! - `<name>` is the stream name in base32hex, as is the `<id>` of a token, split into parts of 200 characters. This encoding keeps the byte order of
//!   names, and fits into the limits for keys (1,024 bytes) and file names (255 bytes). The `!` sorts before all encoded
//!   characters, so that `a` is listed before `ab`.

use std::fmt;

use data_encoding::{BASE32HEX_NOPAD, HEXLOWER};

use crate::storage::frame::Place;
use crate::types::encryption::Cipher;
use crate::types::hash::short_hash;
use crate::types::id::{Incarnation, ObjectId, StreamHash, random};
use crate::types::name::{
    BasinName, BasinNamePart, BucketName, ContainerName, StreamName, StreamNamePart, TokenId,
    TokenIdPart,
};

/// Prefix of manifests.
pub const MANIFESTS: &str = "manifest/";

/// Key of the manifest of a stream.
#[must_use]
pub fn manifest(hash: &StreamHash) -> String {
    // Each commit needs this key, and `format!` would grow its text three times.
    let hash = hash.to_string();
    let (partition, _) = hash.split_at(2);
    [MANIFESTS, partition, "/", &hash].concat()
}

/// Key of a chunk.
#[must_use]
pub fn chunk(
    class: DataClass,
    hash: &StreamHash,
    incarnation: Incarnation,
    id: ObjectId,
) -> String {
    format!(
        "data/{}/{}/{incarnation}/{id}",
        class.as_str(),
        partition(hash)
    )
}

/// Key of an index page.
#[must_use]
pub fn page(hash: &StreamHash, incarnation: Incarnation, id: ObjectId) -> String {
    format!("index/{}/{incarnation}/{id}", partition(hash))
}

/// Prefix of due markers.
pub const DUE: &str = "due/";

/// Length of the time slots in the keys of due markers. A marker is due when its slot begins.
pub const DUE_SLOT_MS: u64 = 5 * 60 * 1_000;

/// Creates a unique key for the due marker of a stream.
#[must_use]
pub fn due_stream(at_ms: u64, hash: &StreamHash, incarnation: Incarnation) -> String {
    let nonce = HEXLOWER.encode(&random::<6>());
    format!(
        "{DUE}{:010}/{}/{hash}-{incarnation}-{nonce}",
        at_ms / DUE_SLOT_MS,
        partition(hash)
    )
}

/// First parts of all keys. `leat setup` protects them from the lifecycle rules of other programs.
pub(crate) const FOLDERS: [&str; 16] = [
    MANIFESTS,
    "meta/",
    BASINS,
    BASIN_ENTRIES,
    BUCKETS,
    "catalog/",
    "data/",
    "index/",
    DUE,
    JOURNALS,
    "inbox/",
    FEEDS,
    FEED_MARKERS,
    "subscriptions/",
    TOKENS,
    EXPRESS,
];

/// Prefix of the checkpoints of feeds.
pub(crate) const FEEDS: &str = "feeds/";
/// Key of an object that says that the store has or had a feed. It lies among the due markers, which sweeps list
/// anyway.
pub(crate) const ANY_FEED: &str = "due/any-feed";
/// Prefix of the markers of feeds.
pub(crate) const FEED_MARKERS: &str = "feed-markers/";

/// Characters in one part of an encoded name.
const PART_CHARS: usize = 200;

/// API that a stream belongs to. The number is part of the stream's hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum StreamKind {
    /// Stream in a basin of the S2 API.
    S2 = 1,
    /// Stream in a bucket of the Durable Streams API.
    Durable = 2,
}

impl StreamKind {
    /// Parses the number used in stored documents.
    #[must_use]
    pub(crate) fn from_number(number: u32) -> Option<Self> {
        [Self::S2, Self::Durable]
            .into_iter()
            .find(|kind| *kind as u32 == number)
    }
}

impl From<&ContainerName> for StreamKind {
    fn from(container: &ContainerName) -> Self {
        match container {
            ContainerName::Basin(_) => Self::S2,
            ContainerName::Bucket(_) => Self::Durable,
        }
    }
}

/// Hashes the identity of a stream. `container` is the incarnation of its basin or bucket.
#[must_use]
pub fn stream_hash(kind: StreamKind, container: Incarnation, name: &str) -> StreamHash {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[kind as u8]);
    hasher.update(container.as_bytes());
    hasher.update(&(name.len() as u64).to_le_bytes());
    hasher.update(name.as_bytes());
    let mut bytes = [0; 20];
    hasher.finalize_xof().fill(&mut bytes);
    StreamHash::from_bytes(bytes)
}

fn partition(hash: &StreamHash) -> impl fmt::Display {
    let first = hash.as_bytes().first().copied().unwrap_or_default();
    fmt::from_fn(move |f| write!(f, "{first:02x}"))
}

/// Digest by which a retry of a create request is recognised. `config` is the stored form, so that the digest is the
/// same in every release.
#[must_use]
pub(crate) fn creation_digest(token: &str, config: &[u8]) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&(token.len() as u64).to_le_bytes());
    hasher.update(token.as_bytes());
    hasher.update(config);
    let mut digest = [0; 16];
    hasher.finalize_xof().fill(&mut digest);
    digest
}

/// Data class of a chunk: a key prefix for which a lifecycle rule of the bucket deletes objects by age.
///
/// A chunk is in the class with the shortest lifetime that exceeds the retention of its stream by two days. So S3 deletes
/// chunks even if no sweeper runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DataClass {
    /// Deleted after 4 days.
    Days4 = 0,
    /// Deleted after 32 days.
    Days32 = 1,
    /// Deleted after 400 days.
    Days400 = 2,
    /// Never deleted by a lifecycle rule.
    Infinite = 3,
}

impl DataClass {
    /// Class for a stream with this retention; `None` is infinite.
    #[must_use]
    pub(crate) fn for_age_secs(age: Option<u64>) -> Self {
        const DAY: u64 = 24 * 60 * 60;
        match age {
            Some(age) if age <= 2 * DAY => Self::Days4,
            Some(age) if age <= 30 * DAY => Self::Days32,
            Some(age) if age <= 398 * DAY => Self::Days400,
            _ => Self::Infinite,
        }
    }

    /// All classes, shortest lifetime first.
    pub const ALL: [Self; 4] = [Self::Days4, Self::Days32, Self::Days400, Self::Infinite];

    /// Lifetime in days; `None` if objects are never deleted.
    #[must_use]
    pub fn days(self) -> Option<u64> {
        match self {
            Self::Days4 => Some(4),
            Self::Days32 => Some(32),
            Self::Days400 => Some(400),
            Self::Infinite => None,
        }
    }

    /// Bit of this class in a set of classes.
    #[must_use]
    pub(crate) fn bit(self) -> u32 {
        1 << self as u32
    }

    /// Parses the number used in references to chunks.
    #[must_use]
    pub(crate) fn from_number(number: u64) -> Option<Self> {
        Self::ALL.into_iter().find(|class| *class as u64 == number)
    }

    /// Name in keys.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Days4 => "4d",
            Self::Days32 => "32d",
            Self::Days400 => "400d",
            Self::Infinite => "inf",
        }
    }
}

/// Prefix of all objects in the express store.
pub const EXPRESS: &str = "express/";

/// Key of the store record.
pub const STORE: &str = "meta/store";
/// Key of the URL under which servers have used the store.
pub(crate) const STORE_URL: &str = "meta/place";
/// Prefix of basin records.
pub const BASINS: &str = "basins/";

/// Key of a basin record.
#[must_use]
pub fn basin(name: &BasinName) -> String {
    format!("{BASINS}{name}")
}

/// Parses the key of a basin record.
pub(crate) fn parse_basin(key: &str) -> Option<BasinName> {
    BasinName::try_from(key.strip_prefix(BASINS)?).ok()
}

/// Object that is written when every basin was found to have an entry.
pub(crate) const BASINS_COMPARED: &str = "meta/basins-compared";

/// Prefix of the entries that list basins. An entry exists from before the creation of a basin until after its end, so a
/// listing does not depend on the number of deleted basins.
pub const BASIN_ENTRIES: &str = "basin-catalog/";

/// Key of the entry of a basin. The `!` sorts before all characters of names, so entries are sorted like names.
#[must_use]
pub(crate) fn basin_entry(name: &BasinName, incarnation: Incarnation) -> String {
    format!("{}{incarnation}", basin_entries(name))
}

/// Prefix of the entries of one basin name.
pub(crate) fn basin_entries(name: &BasinName) -> String {
    format!("{BASIN_ENTRIES}{name}!")
}

/// Key after all entries of a basin and before those of the next one.
#[must_use]
pub(crate) fn basin_entries_after(name: &BasinNamePart) -> String {
    format!("{BASIN_ENTRIES}{name}!~")
}

/// Parses the key of the entry of a basin.
#[must_use]
pub(crate) fn parse_basin_entry(key: &str) -> Option<BasinName> {
    let (name, _) = key.strip_prefix(BASIN_ENTRIES)?.split_once('!')?;
    BasinName::try_from(name).ok()
}

/// Prefix of bucket records.
pub const BUCKETS: &str = "buckets/";

/// Key of a bucket record.
#[must_use]
pub fn bucket(name: &BucketName) -> String {
    format!("{BUCKETS}{name}")
}

/// Key in the express store of a document whose pointer is under `key`.
#[must_use]
pub fn in_express(key: &str, id: ObjectId) -> String {
    format!("{}{id}", all_in_express(key))
}

/// Prefix of all versions of a document that were in the express store.
#[must_use]
pub(crate) fn all_in_express(key: &str) -> String {
    format!("{EXPRESS}{key}/")
}

/// Object that exists while a whole store is being restored, and prefix of those for basins and buckets.
pub(crate) const RESTORE: &str = "meta/restore";
/// Prefix of the incarnations of restored streams, which get their chunks before their first commit.
const RESTORED: [u8; 4] = *b"rest";

/// Prefix of the incarnations of restored streams that have all their records in the manifest.
const RESTORED_INLINE: [u8; 4] = *b"rinl";

/// Creates an incarnation for a stream that is restored without chunks.
pub(crate) fn new_inline_restored_incarnation() -> Incarnation {
    tagged(RESTORED_INLINE)
}

/// Whether a restore has created an incarnation, with or without chunks. Up to 0.2.0, the latter had no tag.
pub(crate) fn is_from_backup(incarnation: Incarnation) -> bool {
    is_restored(incarnation) || incarnation.as_bytes().starts_with(&RESTORED_INLINE)
}

/// Creates an incarnation for a stream that is restored with chunks.
pub(crate) fn new_restored_incarnation() -> Incarnation {
    tagged(RESTORED)
}

/// Whether an incarnation may have objects of which no manifest knows the data class.
pub(crate) fn is_restored(incarnation: Incarnation) -> bool {
    incarnation.as_bytes().starts_with(&RESTORED)
}

/// Key of an empty object that tells an unfinished restore from a lost manifest. It becomes an orphan with the first
/// commit. `None` if the incarnation is not a restored one.
pub(crate) fn restore_note(hash: &StreamHash, incarnation: Incarnation) -> Option<String> {
    is_restored(incarnation).then(|| {
        page(
            hash,
            incarnation,
            ObjectId::from_bytes([0; ObjectId::BYTES]),
        )
    })
}

/// A random id that starts with a tag.
fn tagged(tag: [u8; 4]) -> Incarnation {
    let mut id: [u8; Incarnation::BYTES] = random();
    id[..4].copy_from_slice(&tag);
    Incarnation::from_bytes(id)
}

/// Prefix of catalog markers. They follow all due markers, and versions that do not know them take them for not due.
pub(crate) const DUE_CATALOGS: &str = "due/catalog/";
/// Value of `Manifest::due` for a stream that needs no due marker. It names the year 9999, and is not a valid key.
pub(crate) const NEVER_DUE: &str = "due/0844674335/";
/// Object that is written to measure the time of the store.
pub const CLOCK: &str = "meta/clock";

/// Creates a unique key for the due marker of a stream whose chunks must be copied before a lifecycle rule deletes them.
pub(crate) fn due_urgent(at_ms: u64, hash: &StreamHash, incarnation: Incarnation) -> String {
    let nonce = HEXLOWER.encode(&random::<6>());
    format!("{}{hash}-{incarnation}-{nonce}", due_urgents(at_ms))
}

/// Prefix of the urgent markers of a slot. They sort after all its other markers.
pub(crate) fn due_urgents(at_ms: u64) -> String {
    format!("{DUE}{:010}/urgent-", at_ms / DUE_SLOT_MS)
}

/// Whether a due marker is urgent.
pub(crate) fn is_due_urgent(key: &str) -> bool {
    key.contains("/urgent-")
}

/// Creates a unique key for a marker that asks for a search for the orphans of a stream.
pub(crate) fn due_search(at_ms: u64, hash: &StreamHash, incarnation: Incarnation) -> String {
    let nonce = HEXLOWER.encode(&random::<6>());
    let slot = at_ms / DUE_SLOT_MS;
    format!("{DUE}{slot:010}/search-{hash}-{incarnation}-{nonce}")
}

/// Like [`due_search`], but all writers get the same key for a slot, so that their requests lead to one search.
pub(crate) fn due_shared_search(at_ms: u64, hash: &StreamHash, incarnation: Incarnation) -> String {
    let slot = at_ms / DUE_SLOT_MS;
    format!("{DUE}{slot:010}/search-{hash}-{incarnation}-000000000000")
}

/// Whether a due marker asks for a search for orphans.
pub(crate) fn is_due_search(key: &str) -> bool {
    key.contains("/search-")
}

/// Creates a unique key for the due marker of a basin that is being deleted.
#[must_use]
pub(crate) fn due_basin(at_ms: u64, incarnation: Incarnation) -> String {
    format!(
        "{DUE}{:010}/basin-{incarnation}-{}",
        at_ms / DUE_SLOT_MS,
        HEXLOWER.encode(&random::<6>())
    )
}

/// Creates a unique key for the due marker of a journal.
#[must_use]
pub(crate) fn due_journal(at_ms: u64, id: Incarnation) -> String {
    format!(
        "{}{id}-{}",
        due_journals(at_ms),
        HEXLOWER.encode(&random::<6>())
    )
}

/// Prefix of the due markers of the journals that are due in the same slot.
#[must_use]
pub(crate) fn due_journals(at_ms: u64) -> String {
    format!("{DUE}{:010}/journal-", at_ms / DUE_SLOT_MS)
}

/// Parses the id of the journal in the key of its due marker.
#[must_use]
pub(crate) fn due_journal_id(key: &str) -> Option<Incarnation> {
    Incarnation::parse(key.split_once("/journal-")?.1.split('-').next()?)
}

/// Parses the incarnation of the stream, basin or journal in the key of its due marker.
pub(crate) fn due_incarnation(key: &str) -> Option<Incarnation> {
    Incarnation::parse(key.rsplit('-').nth(1)?)
}

/// Creates a unique key for the due marker of an erasure.
pub(crate) fn due_erasure(at_ms: u64) -> String {
    format!(
        "{DUE}{:010}/erasure-{}",
        at_ms / DUE_SLOT_MS,
        ObjectId::fresh()
    )
}

/// Whether a due marker is that of an erasure.
pub(crate) fn is_due_erasure(key: &str) -> bool {
    key.contains("/erasure-")
}

/// Prefix of the records of erasures.
pub(crate) const ERASURES: &str = "meta/erasures/";

/// Prefix of the erasures in a basin or bucket, or in one of its streams. It consists of names, which a restore keeps.
pub(crate) fn erasures(container: &ContainerName, stream: Option<&StreamName>) -> String {
    let stream = stream.map(erased_name);
    format!(
        "{ERASURES}{}-{}/{}",
        container.kind(),
        container.as_str(),
        stream.unwrap_or_default()
    )
}

/// Whether the key of an erasure can belong to a stream of this name, in any basin or bucket.
pub(crate) fn may_be_erasure_of(key: &str, stream: &StreamName) -> bool {
    key.rsplit_once('/')
        .is_some_and(|(_, last)| last.starts_with(&erased_name(stream)))
}

fn erased_name(stream: &StreamName) -> String {
    format!("{:016x}-", short_hash(&[stream.as_str().as_bytes()]))
}

/// Time at which a due marker is due; `None` if the key is not that of a due marker.
#[must_use]
pub fn visit_time_ms(key: &str) -> Option<u64> {
    let (slot, _) = key
        .strip_prefix(DUE_CATALOGS)
        .or(key.strip_prefix(DUE))?
        .split_once('/')?;
    slot.parse::<u64>().ok()?.checked_mul(DUE_SLOT_MS)
}

/// Rounds a time up, so that a marker for it is not due before `at_ms`.
#[must_use]
pub(crate) fn visit_not_before(at_ms: u64) -> u64 {
    at_ms.saturating_add(DUE_SLOT_MS - 1)
}

/// Prefix of the chunks in a data class.
#[must_use]
pub fn class(class: DataClass) -> String {
    format!("data/{}/", class.as_str())
}

/// Whether a key lies in a data class.
pub(crate) fn is_chunk(key: &str) -> bool {
    key.starts_with("data/")
}

/// Prefix of the chunks of an incarnation in a data class.
#[must_use]
pub fn chunks(class: DataClass, hash: &StreamHash, incarnation: Incarnation) -> String {
    format!("{}{}/{incarnation}/", self::class(class), partition(hash))
}

/// Prefix of the index pages of an incarnation.
#[must_use]
pub fn pages(hash: &StreamHash, incarnation: Incarnation) -> String {
    format!("index/{}/{incarnation}/", partition(hash))
}

/// Key of an empty object that reveals the loss of a manifest, also if the stream is too short to have chunks.
pub(crate) fn events_note(hash: &StreamHash, incarnation: Incarnation) -> String {
    format!("{}has-events", pages(hash, incarnation))
}

/// Key of the note that names the history of an incarnation that has left its first one.
pub(crate) fn history_note(hash: &StreamHash, incarnation: Incarnation) -> String {
    format!("{}history", pages(hash, incarnation))
}

/// Key of an empty object that marks an incarnation as deleted while it is kept for its forks.
pub(crate) fn deletion_note(hash: &StreamHash, incarnation: Incarnation) -> String {
    format!("{}deleted", pages(hash, incarnation))
}

/// Prefix of the inbox of an incarnation.
#[must_use]
pub fn inbox(hash: &StreamHash, incarnation: Incarnation) -> String {
    format!("inbox/{}/{incarnation}/", partition(hash))
}

/// Prefix of the inbox of a stream in the express store.
#[must_use]
pub fn express_inbox(hash: &StreamHash, incarnation: Incarnation) -> String {
    format!("{EXPRESS}{}", inbox(hash, incarnation))
}

/// Prefix of the submissions of one epoch in an inbox. Prefixes sort by epoch.
#[must_use]
pub(crate) fn inbox_epoch(inbox: &str, epoch: u64) -> String {
    format!("{inbox}{epoch:016x}/")
}

/// Key of a submission in an inbox.
#[must_use]
pub fn submission(inbox: &str, epoch: u64, id: ObjectId) -> String {
    format!("{}{id}", inbox_epoch(inbox, epoch))
}

/// Parses the key of a submission: its epoch and its id.
#[must_use]
pub(crate) fn parse_submission(key: &str) -> Option<(u64, ObjectId)> {
    let mut parts = key.rsplit('/');
    let id = ObjectId::parse(parts.next()?)?;
    Some((u64::from_str_radix(parts.next()?, 16).ok()?, id))
}

/// Key of the yield request to busy writers in an inbox. It sorts after all submissions.
#[must_use]
pub(crate) fn hint(inbox: &str) -> String {
    format!("{inbox}hint")
}

/// Prefix of journals.
pub const JOURNALS: &str = "journal/";

/// Prefix of journals in the express store.
pub const EXPRESS_JOURNALS: &str = "express/journal/";
/// Prefix of the ids of journals in the express store, so that the id alone locates a journal.
const EXPRESS_JOURNAL: [u8; 4] = *b"expr";

/// Creates an id for a journal in the express store.
#[must_use]
pub(crate) fn new_express_journal() -> Incarnation {
    tagged(EXPRESS_JOURNAL)
}

/// Store in which a journal is.
#[must_use]
pub(crate) fn journal_place(id: Incarnation) -> Place {
    if id.as_bytes().starts_with(&EXPRESS_JOURNAL) {
        Place::Express
    } else {
        Place::Main
    }
}

/// Prefix of the objects of a journal.
#[must_use]
pub(crate) fn journal(id: Incarnation) -> String {
    let prefix = if journal_place(id) == Place::Express {
        EXPRESS_JOURNALS
    } else {
        JOURNALS
    };
    format!("{prefix}{}/{id}/", id.to_string().split_at(2).0)
}

/// Parses the id in the key of an object of a journal.
#[must_use]
pub fn journal_id(key: &str) -> Option<Incarnation> {
    let key = key.trim_prefix(EXPRESS);
    Incarnation::parse(key.strip_prefix(JOURNALS)?.split('/').nth(1)?)
}

/// Key of an entry of a journal.
#[must_use]
pub fn journal_entry(id: Incarnation, number: u64) -> String {
    format!("{}{number:016x}", journal(id))
}

/// Parses the number in the key of an entry of a journal.
pub(crate) fn journal_entry_number(key: &str) -> Option<u64> {
    u64::from_str_radix(key.rsplit('/').next()?, 16).ok()
}

/// Key of the index of a journal. It sorts after all entries.
#[must_use]
pub fn journal_index(id: Incarnation) -> String {
    format!("{}index", journal(id))
}

/// Object id at the end of the key of a chunk or index page.
#[must_use]
pub(crate) fn object_id(key: &str) -> Option<ObjectId> {
    ObjectId::parse(key.rsplit('/').next()?)
}

fn encode_name(name: &str) -> String {
    let text = BASE32HEX_NOPAD.encode(name.as_bytes()).to_ascii_lowercase();
    let parts: Vec<_> = text
        .as_bytes()
        .chunks(PART_CHARS)
        .map(String::from_utf8_lossy)
        .collect();
    parts.join("/")
}

fn decode_name(encoded: &str) -> Option<String> {
    let text = encoded.replace('/', "").to_ascii_uppercase();
    String::from_utf8(BASE32HEX_NOPAD.decode(text.as_bytes()).ok()?).ok()
}

/// Catalog entry: lists a stream of a basin or bucket. The object is empty, its key contains all fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogEntry {
    /// Stream name.
    pub name: StreamName,
    /// Time of creation, as in the manifest.
    pub created_at_ms: u64,
    /// Incarnation of the stream.
    pub incarnation: Incarnation,
    /// Cipher of the stream, as in the manifest.
    pub cipher: Option<Cipher>,
}

impl CatalogEntry {
    /// Stands for the entry of an unfinished creation, whose key only a LIST can find.
    pub(crate) fn unknown(name: StreamName, incarnation: Incarnation) -> Self {
        Self {
            name,
            created_at_ms: 0,
            incarnation,
            cipher: None,
        }
    }

    /// Whether the key of the entry is known.
    pub(crate) fn is_known(&self) -> bool {
        self.created_at_ms > 0
    }
}

/// Start of an encoded name that all names with this prefix have. Some others have it too.
fn encode_prefix(prefix: &str) -> String {
    // The last encoded character also contains bits of the next byte, which is not part of the prefix.
    let mut text = encode_name(prefix);
    if !(prefix.len() * 8).is_multiple_of(5) {
        text.pop();
    }
    text.truncate(text.trim_end_matches('/').len());
    text
}

/// Prefix of access tokens.
pub const TOKENS: &str = "tokens/";

/// Key of an access token.
#[must_use]
pub fn token(id: &TokenId) -> String {
    format!("{TOKENS}{}", encode_name(id.as_str()))
}

/// Parses the id in the key of an access token.
pub(crate) fn parse_token(key: &str) -> Option<TokenId> {
    TokenId::try_from(decode_name(key.strip_prefix(TOKENS)?)?.as_str()).ok()
}

/// Key prefix of all access tokens whose id starts with `prefix`. Some others have it too.
#[must_use]
pub(crate) fn token_prefix(prefix: &TokenIdPart) -> String {
    format!("{TOKENS}{}", encode_prefix(prefix.as_str()))
}

/// Key of the last access token that sorts before or at this text.
#[must_use]
pub(crate) fn tokens_after(text: &TokenIdPart) -> String {
    format!("{TOKENS}{}", encode_name(text.as_str()))
}

/// Prefix of the catalog of a basin or bucket.
#[must_use]
pub fn catalog(container: Incarnation) -> String {
    format!("catalog/{container}/")
}

/// Key prefix of all entries whose name starts with `prefix`. Some entries of other names have it too.
#[must_use]
pub(crate) fn catalog_prefix(container: Incarnation, prefix: &StreamNamePart) -> String {
    format!("{}{}", catalog(container), encode_prefix(prefix.as_str()))
}

/// Key after all entries of `name` and before those of the next name.
#[must_use]
pub(crate) fn catalog_after(container: Incarnation, name: &str) -> String {
    format!("{}{}/!z", catalog(container), encode_name(name))
}

/// Prefix of the entries of one name.
#[must_use]
pub(crate) fn catalog_name(container: Incarnation, name: &StreamName) -> String {
    format!("{}{}/!", catalog(container), encode_name(name.as_str()))
}

/// Key of a catalog entry. It ends with the number of the cipher, 0 for none.
#[must_use]
pub fn catalog_entry(container: Incarnation, entry: &CatalogEntry) -> String {
    let CatalogEntry {
        name,
        created_at_ms,
        incarnation,
        cipher,
    } = entry;
    let cipher = cipher.map_or(0, |cipher| cipher as u32);
    format!(
        "{}{created_at_ms:013}-{incarnation}-{cipher}",
        catalog_name(container, name)
    )
}

/// Parses the key of a catalog entry.
#[must_use]
pub fn parse_catalog_entry(container: Incarnation, key: &str) -> Option<CatalogEntry> {
    let (encoded, leaf) = key.strip_prefix(&catalog(container))?.rsplit_once("/!")?;
    let name = decode_name(encoded)?;
    let mut parts = leaf.split('-');
    Some(CatalogEntry {
        name: StreamName::try_from(name.as_str()).ok()?,
        created_at_ms: parts.next()?.parse().ok()?,
        incarnation: Incarnation::parse(parts.next()?)?,
        // An unknown cipher is no error, because a later release may have written the entry.
        cipher: Cipher::from_number(parts.next()?.parse().ok()?),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::name::NamePart;

    fn entry(name: &str) -> (Incarnation, CatalogEntry) {
        let basin = Incarnation::from_bytes([7; 16]);
        let name = StreamName::try_from(name).expect("valid");
        (
            basin,
            CatalogEntry {
                name,
                created_at_ms: 1_700_000_000_000,
                incarnation: Incarnation::from_bytes([9; 16]),
                cipher: Some(Cipher::Aes256Gcm),
            },
        )
    }

    fn valid_name() -> impl Strategy<Value = String> {
        "[^\\x00]{1,40}|(a|b|/|\\.|ü|😀){1,130}"
            .prop_filter("valid", |name| StreamName::try_from(name.as_str()).is_ok())
    }

    /// The store layer cannot import this module, so its list has keys of its own.
    #[test]
    fn only_writes_whose_late_duplicate_is_harmless_are_hedged() {
        use crate::storage::format::{backup, subscription};
        use crate::store::Operation::{Create, Delete, Put, Replace};
        use crate::store::{Operation, is_harmless_twice};

        let (container, listed) = entry("orders");
        let hash = stream_hash(StreamKind::S2, container, "orders");
        let id = new_restored_incarnation();
        let object = ObjectId::fresh();
        let name = BasinName::try_from("orders-eu").expect("valid");
        let owner = ContainerName::Basin(name.clone());
        let kinds: [(String, &[Operation]); 28] = [
            (chunk(DataClass::Days4, &hash, id, object), &[Put, Delete]),
            (page(&hash, id, object), &[Put, Delete]),
            (events_note(&hash, id), &[Put, Delete]),
            (deletion_note(&hash, id), &[Put, Delete]),
            (history_note(&hash, id), &[Delete]),
            (restore_note(&hash, id).expect("restored"), &[Delete]),
            (submission(&inbox(&hash, id), 1, object), &[Put, Delete]),
            (hint(&express_inbox(&hash, id)), &[Put, Delete]),
            (due_stream(1, &hash, id), &[Put, Delete]),
            (basin_entry(&name, id), &[Put, Delete]),
            (catalog_entry(container, &listed), &[Delete]),
            (subscription::changed_key(&owner), &[Put]),
            (subscription::wake_stream_key(id), &[Put]),
            (format!("{}a", subscription::SERVERS), &[Put, Delete]),
            (subscription::PUBLIC_KEYS.to_owned(), &[]),
            (format!("{}1", erasures(&owner, None)), &[Create, Replace]),
            (CLOCK.to_owned(), &[Put]),
            (backup::object_key("run", object), &[Put, Delete]),
            (format!("{}1", backup::GENERATIONS), &[Delete]),
            (RESTORE.to_owned(), &[]),
            (backup::RestoreMarker::key_of_streams(&owner), &[]),
            (STORE_URL.to_owned(), &[]),
            (STORE.to_owned(), &[]),
            (format!("{TOKENS}a"), &[]),
            (basin(&name), &[]),
            (manifest(&hash), &[]),
            (in_express(&manifest(&hash), object), &[]),
            (journal_entry(id, 1), &[]),
        ];
        for (key, hedged) in kinds {
            let mut writes = vec![Put, Create, Replace, Delete];
            writes.retain(|write| is_harmless_twice(*write, &key));
            assert_eq!(writes, hedged, "{key}");
        }
    }

    #[test]
    fn the_key_of_the_longest_stream_name_is_within_the_limits() {
        let (basin, entry) = entry(&"ü".repeat(256));
        let key = catalog_entry(basin, &entry);
        assert!(
            key.len() + crate::types::limits::ROOT_PREFIX_BYTES_MAX < 1_024,
            "{}",
            key.len()
        );
        assert!(
            key.split('/')
                .all(|part| part.len() <= 255 && !part.is_empty())
        );
        assert_eq!(parse_catalog_entry(basin, &key), Some(entry));
    }

    #[test]
    fn streams_with_different_kind_container_or_name_have_different_hashes() {
        let a = Incarnation::from_bytes([1; 16]);
        let b = Incarnation::from_bytes([2; 16]);
        let hashes = [
            stream_hash(StreamKind::S2, a, "x"),
            stream_hash(StreamKind::S2, b, "x"),
            stream_hash(StreamKind::Durable, a, "x"),
            stream_hash(StreamKind::S2, a, "xx"),
        ];
        for (i, one) in hashes.iter().enumerate() {
            assert_eq!(hashes.iter().position(|other| other == one), Some(i));
        }
    }

    #[test]
    fn the_lifetime_of_a_data_class_exceeds_the_retention_by_two_days() {
        let day = 86_400;
        assert_eq!(DataClass::for_age_secs(Some(2 * day)), DataClass::Days4);
        assert_eq!(
            DataClass::for_age_secs(Some(2 * day + 1)),
            DataClass::Days32
        );
        assert_eq!(DataClass::for_age_secs(Some(30 * day)), DataClass::Days32);
        assert_eq!(DataClass::for_age_secs(Some(398 * day)), DataClass::Days400);
        assert_eq!(DataClass::for_age_secs(Some(u64::MAX)), DataClass::Infinite);
        assert_eq!(DataClass::for_age_secs(None), DataClass::Infinite);
    }

    proptest! {
        #[test]
        fn catalog_keys_are_sorted_like_names(a in valid_name(), b in valid_name()) {
            let (basin, a) = entry(&a);
            let (_, b) = entry(&b);
            prop_assert_eq!(
                a.name.cmp(&b.name),
                catalog_entry(basin, &a).cmp(&catalog_entry(basin, &b))
            );
            prop_assert!(catalog_after(basin, a.name.as_str()) > catalog_entry(basin, &a));
            if a.name < b.name {
                prop_assert!(catalog_after(basin, a.name.as_str()) < catalog_entry(basin, &b));
            }
        }

        #[test]
        fn the_catalog_prefix_matches_all_names_with_this_prefix(name in valid_name(), cut in 0usize..300) {
            let prefix: String = name.chars().take(cut).collect();
            let (basin, entry) = entry(&name);
            let prefix = StreamNamePart::parse(&prefix, "prefix").expect("shorter than a valid name");
            let key = catalog_entry(basin, &entry);
            prop_assert!(key.starts_with(&catalog_prefix(basin, &prefix)));
            prop_assert_eq!(parse_catalog_entry(basin, &key), Some(entry));
        }
    }
}
