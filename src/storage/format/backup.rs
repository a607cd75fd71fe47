//! Keys and formats of the objects of a backup (*pure*).
//!
//! | key | content |
//! |---|---|
//! | `generations/<started>-<run>` | a [`Generation`]; changed by compare-and-swap until it is complete |
//! | `objects/<run>/<id>` | a [`Pack`], or a chunk exactly as the store had it; never changed |
//!
//! ```text
//! generation, pack := "LEATBAK"  version(1)  CRC32C(4, little endian)  zstd( protobuf )
//! ```
//! A generation is a sorted table with a [`Row`] for each basin, bucket, stream and token. The table is divided into sections.
//! The first pack of a section has its rows, and each further pack has the changes of one later backup.
//!
//! A generation is also the checkpoint of its run, and is complete only once `finished_ms` is set. Generations share
//! unchanged objects, and an old one may hold the only copy of records that the store has lost. [`needed`] says which
//! generations pruning must therefore keep. See `docs/design/backup.md`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;

use bytes::Bytes;
use prost::Message;

use crate::storage::format::feed::backlog::SavedBacklog;
use crate::storage::format::{index::Ref, manifest::Manifest, salvage::original_up_to};
use crate::storage::{frame::Damaged, key};
use crate::types::id::ObjectId;
use crate::types::name::{BasinName, BucketName, ContainerName, StreamName};

pub(crate) const GENERATIONS: &str = "generations/";
/// Prefix of packs and chunks.
pub(crate) const OBJECTS: &str = "objects/";
/// Object with the key of the generation after which a schedule has last pruned.
pub(crate) const PRUNED: &str = "meta/pruned";

/// Difference up to which two clocks count as right.
pub(crate) const CLOCK_ERROR_MS_MAX: u64 = 5 * 60 * 1_000;

/// Most damaged rows that a generation lists. One further entry stands for all rows from its key on.
pub(crate) const DAMAGE_MAX: usize = 1_000;

const MAGIC: &[u8; 7] = b"LEATBAK";
/// Format of the objects of a backup. Increase it for every change that the last release must not ignore.
const VERSION: u8 = 2;
const COMPRESSION_LEVEL: i32 = 3;

/// What one run of a backup has saved.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Generation {
    /// Random id of the run, in hexadecimal digits.
    #[prost(string, tag = "1")]
    pub(crate) run: String,
    /// Orders the generations. After a run with a wrong clock, it is later than the true start.
    #[prost(uint64, tag = "2")]
    pub(crate) started_ms: u64,
    /// Time at which the run ended; `None` until the generation is complete.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) finished_ms: Option<u64>,
    /// Id of the store.
    #[prost(string, tag = "4")]
    pub(crate) source: String,
    /// Row key of the only basin or bucket; `None` for the whole store.
    #[prost(string, optional, tag = "5")]
    pub(crate) scope: Option<String>,
    /// Key of the only generation whose objects the run may use again.
    #[prost(string, optional, tag = "6")]
    pub(crate) parent: Option<String>,
    #[prost(message, repeated, tag = "7")]
    pub(crate) sections: Vec<Section>,
    /// The first things that were damaged in the store.
    #[prost(message, repeated, tag = "8")]
    pub(crate) damage: Vec<Damage>,
    /// Row keys of basins and buckets that were deleted during the run. Their rows do not count, because some are missing.
    #[prost(string, repeated, tag = "9")]
    pub(crate) deleted: Vec<String>,
    /// Row keys of all basins and buckets.
    #[prost(string, repeated, tag = "10")]
    pub(crate) containers: Vec<String>,
    /// Whether the run uses its parent only for what the store has lost.
    #[prost(bool, tag = "11")]
    pub(crate) is_full: bool,
    /// Keys of the generations beside its parent whose records the run has looked for in the store.
    #[prost(string, repeated, tag = "12")]
    pub(crate) compared: Vec<String>,
    /// Keys of the earlier generations that have records which this one lacks, although no user has removed them, or may
    /// have such records (I-29).
    #[prost(string, repeated, tag = "13")]
    pub(crate) kept: Vec<String>,
    /// The true start, if that is before `started_ms`.
    #[prost(uint64, optional, tag = "14")]
    pub(crate) clock_ms: Option<u64>,
    /// URL of the store, if known. A plain copy of a store has its id.
    #[prost(string, tag = "15")]
    pub(crate) source_url: String,
    /// Keys of the other generations that earlier runs were compared with. Those runs may be pruned before them.
    #[prost(string, repeated, tag = "16")]
    pub(crate) superseded: Vec<String>,
    /// Records of the erasures in deleted basins and buckets, which have no row, by their keys in the store.
    #[prost(btree_map = "string, bytes", tag = "17")]
    pub(crate) erasures: BTreeMap<String, Vec<u8>>,
    /// Keys of the earlier generations that the run could not read, and so could not compare with the store (I-29). This
    /// field and the next are absent in data up to 0.2.0.
    #[prost(string, repeated, tag = "18")]
    pub(crate) unread: Vec<String>,
    /// The damage that earlier runs have reported, and that this run could not check without the `unread` generations.
    #[prost(message, repeated, tag = "19")]
    pub(crate) unchecked: Vec<Damage>,
}

impl Generation {
    pub(crate) fn key(&self) -> String {
        format!("{GENERATIONS}{:013}-{}", self.started_ms, self.run)
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.finished_ms.is_some()
    }

    /// Time at which the run began. It names the generation.
    pub(crate) fn began_ms(&self) -> u64 {
        // Backups up to 0.1.2 lack `clock_ms`. If `started_ms` lies after the end of the run, the end is the better estimate.
        let by_end = self
            .finished_ms
            .filter(|finished_ms| finished_ms.saturating_add(CLOCK_ERROR_MS_MAX) < self.started_ms);
        self.clock_ms.or(by_end).unwrap_or(self.started_ms)
    }

    /// Keys of the generations with which the run compares the store.
    pub(crate) fn predecessors(&self) -> impl Iterator<Item = &String> {
        self.parent.iter().chain(&self.compared)
    }

    /// Whether the damage that the run found may concern the row with this key, or that row's basin or bucket.
    pub(crate) fn may_have_damage(&self, key: &str) -> bool {
        let is_of_container =
            |damage: &Damage| damage.key.ends_with('\0') && key.starts_with(&damage.key);
        self.may_have_older_row(key) || self.damage.iter().any(is_of_container)
    }

    /// Whether the run has or may have found damage in the basin or bucket with this key.
    pub(crate) fn has_damage_in(&self, container: &str) -> bool {
        self.damage
            .iter()
            .any(|damage| damage.key.starts_with(container))
            || self.may_have_damage(container)
    }

    /// Whether the row with this key may come from an earlier generation, because the run could not read its subject.
    pub(crate) fn may_have_older_row(&self, key: &str) -> bool {
        self.damage.iter().any(|damage| damage.key == key)
            || self
                .damage
                .get(DAMAGE_MAX)
                .is_some_and(|rest| *rest.key <= *key)
    }

    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(crate) fn packs(&self) -> impl Iterator<Item = &PackRef> {
        self.sections.iter().flat_map(|section| &section.packs)
    }
}

/// Keys of the generations with which a complete run has compared the store, or has tried to.
pub(crate) fn compared(all: &[Generation]) -> BTreeSet<&String> {
    all.iter()
        .filter(|generation| generation.is_complete())
        .flat_map(|generation| generation.predecessors().chain(&generation.superseded))
        .collect()
}

/// The complete generations that no other one was compared with. Unless runs have overlapped, each scope has one.
pub(crate) fn newest(all: &[Generation]) -> Vec<&Generation> {
    let compared = compared(all);
    all.iter()
        .filter(|generation| generation.is_complete() && !compared.contains(&generation.key()))
        .collect()
}

/// Keys of the complete generations that may have the only copy of a record: the [`newest`], and those that they keep (I-29).
pub(crate) fn needed(all: &[Generation]) -> BTreeSet<String> {
    let complete = || all.iter().filter(|generation| generation.is_complete());
    // If a kept generation is gone, the one before it may have its records.
    let or_earlier = |generation: &Generation, kept: &String| {
        complete()
            .filter(|other| other.scope == generation.scope)
            .map(Generation::key)
            .filter(|key| key <= kept)
            .max()
    };
    newest(all)
        .into_iter()
        .flat_map(|generation| {
            generation
                .kept
                .iter()
                .filter_map(move |kept| or_earlier(generation, kept))
                .chain([generation.key()])
        })
        .collect()
}

/// The object that a store has while it is being restored.
///
/// ```text
/// marker := key of the generation  "\n"  time in milliseconds             data up to 0.1.3 has only the key
/// ```
pub(crate) struct RestoreMarker {
    pub(crate) generation: String,
    pub(crate) written_ms: u64,
}

impl RestoreMarker {
    /// Age from which a marker is stale, because the store may have been used since the restore was interrupted.
    pub(crate) const AGE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

    /// Key of the marker for the restore of a basin or bucket.
    pub(crate) fn key_of_container(name: &ContainerName) -> String {
        format!("{}-{}-{}", key::RESTORE, name.kind(), name.as_str())
    }

    /// Key of the marker that the restores of single streams in a basin or bucket share.
    pub(crate) fn key_of_streams(container: &ContainerName) -> String {
        format!(
            "{}-stream-in-{}-{}",
            key::RESTORE,
            container.kind(),
            container.as_str()
        )
    }

    /// Keys of the markers of all restores that can add streams to a basin or bucket.
    pub(crate) fn keys_concerning(container: &ContainerName) -> [String; 3] {
        [
            key::RESTORE.to_owned(),
            Self::key_of_container(container),
            Self::key_of_streams(container),
        ]
    }

    pub(crate) fn encode(&self) -> Bytes {
        format!("{}\n{}", self.generation, self.written_ms).into()
    }

    /// Reads a marker. The time of its object counts only if it has none of its own, because a copy of the store has new times.
    pub(crate) fn decode(bytes: &[u8], last_modified_ms: u64) -> Self {
        let text = String::from_utf8_lossy(bytes);
        let (generation, time) = text.split_once('\n').unwrap_or((&text, ""));
        Self {
            generation: generation.to_owned(),
            written_ms: time.parse().unwrap_or(last_modified_ms),
        }
    }

    /// Whether the restore that wrote this marker may still run, or be continued by the same command.
    pub(crate) fn is_recent(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.written_ms) < Self::AGE_MS_MAX
    }
}

/// Something that a run could not read.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Damage {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(string, tag = "2")]
    pub(crate) message: String,
}

/// A range of adjacent rows of a generation, and the packs that store them.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Section {
    #[prost(string, tag = "1")]
    pub(crate) last_key: String,
    /// The pack with the rows, followed by packs with later changes.
    #[prost(message, repeated, tag = "2")]
    pub(crate) packs: Vec<PackRef>,
    #[prost(uint64, tag = "3")]
    pub(crate) streams: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) metered_bytes: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PackRef {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
    /// Size of its rows in memory.
    #[prost(uint64, tag = "3")]
    pub(crate) row_bytes: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) written_ms: u64,
    #[prost(bool, tag = "5")]
    pub(crate) names_chunks: bool,
}

/// Rows in one object.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Pack {
    /// Key of this pack, so that a read notices another pack in its place.
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(message, repeated, tag = "2")]
    pub(crate) rows: Vec<Row>,
}

impl Pack {
    pub(crate) fn encode(&self) -> Bytes {
        encode(self)
    }
}

/// A basin, bucket, stream or token.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Row {
    /// See [`Subject::key`].
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    /// The document in the format of the store. A manifest names all its chunks in level 0. Empty removes the row.
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) document: Vec<u8>,
    /// For each of the [`chunks`] of a stream, the run that has copied it.
    #[prost(string, repeated, tag = "3")]
    pub(crate) runs: Vec<String>,
    /// Size of the records, if it is a stream.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) metered_bytes: Option<u64>,
    /// Documents of the subscriptions of a basin or bucket, by name.
    #[prost(btree_map = "string, bytes", tag = "5")]
    pub(crate) subscriptions: BTreeMap<String, Vec<u8>>,
    /// A version that the manifest of a stream had in this state; 0 if that is not known. A deletion has a higher one.
    #[prost(uint64, tag = "6")]
    pub(crate) version: u64,
    /// Records of the erasures in a basin or bucket, by their keys in the store.
    #[prost(btree_map = "string, bytes", tag = "7")]
    pub(crate) erasures: BTreeMap<String, Vec<u8>>,
    /// What the feed of a basin or bucket had still to collect.
    #[prost(message, optional, tag = "8")]
    pub(crate) feed_backlog: Option<SavedBacklog>,
}

impl Row {
    /// A row without records.
    pub(crate) fn new(key: String, document: &[u8]) -> Self {
        Self {
            key,
            document: document.to_vec(),
            ..Self::default()
        }
    }

    /// Approximate size in memory.
    pub(crate) fn bytes(&self) -> u64 {
        (self.encoded_len() + size_of::<Self>()) as u64
    }

    pub(crate) fn document(&self) -> Bytes {
        Bytes::copy_from_slice(&self.document)
    }

    pub(crate) fn manifest(&self) -> Result<Manifest, Damaged> {
        Manifest::decode_any(&self.document())
    }

    /// The chunks of its manifest, with their keys in the backup.
    pub(crate) fn chunks(&self, manifest: &Manifest) -> Vec<(Ref, String)> {
        chunks(manifest)
            .zip(&self.runs)
            .map(|(chunk, run)| (chunk, object_key(run, chunk.id)))
            .collect()
    }

    /// The backup keys of the manifest's chunks, by chunk id.
    pub(crate) fn chunk_keys(&self, manifest: &Manifest) -> HashMap<ObjectId, String> {
        let chunks = self.chunks(manifest).into_iter();
        chunks.map(|(chunk, key)| (chunk.id, key)).collect()
    }
}

/// A version as a backup keeps it: with all its chunks in level 0, and without anything about its place in this store.
pub(crate) fn saved_manifest(version: &Manifest, chunks: Vec<Ref>) -> Manifest {
    let Manifest {
        identity,
        creation_digest,
        config,
        cipher,
        log,
        tail,
        ..
    } = version.clone();
    let blank = Manifest::blank(
        version.hash,
        version.header.without_history(),
        None,
        version.created_at_ms,
        String::new(),
    );
    Manifest {
        identity,
        creation_digest,
        config,
        cipher,
        log,
        tail,
        levels: vec![chunks],
        ..blank
    }
}

/// The chunks of a manifest without index pages: those with records, then side objects.
pub(crate) fn chunks(manifest: &Manifest) -> impl Iterator<Item = Ref> {
    let with_records = manifest.levels.iter().flatten().copied();
    with_records.chain(manifest.side_objects())
}

/// Key of a pack or chunk. Each run writes under its own prefix, so a delayed DELETE cannot remove an object of a later
/// run.
pub(crate) fn object_key(run: &str, id: ObjectId) -> String {
    format!("{OBJECTS}{run}/{id}")
}

/// Parses the run and the id in the key of a pack or chunk.
pub(crate) fn parse_object_key(key: &str) -> Option<(ObjectId, ObjectId)> {
    let (run, id) = key.strip_prefix(OBJECTS)?.split_once('/')?;
    ObjectId::parse(run).zip(ObjectId::parse(id))
}

/// Parses the start in the key of a generation.
pub(crate) fn started_ms(key: &str) -> Option<u64> {
    let (started_ms, run) = key.strip_prefix(GENERATIONS)?.split_once('-')?;
    ObjectId::parse(run).and(started_ms.parse().ok())
}

/// What a row describes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Container(ContainerName),
    Stream(ContainerName, StreamName),
    /// Key of a token in the store.
    Token(String),
}

impl Subject {
    /// Key of the row. Keys sort in the order of a walk: each basin before its streams, then buckets, then tokens.
    pub(crate) fn key(&self) -> String {
        match self {
            Self::Container(name) => format!("{}/{}\0", name.kind(), name.as_str()),
            Self::Stream(container, name) => {
                format!("{}{name}", Self::Container(container.clone()).key())
            }
            Self::Token(key) => key.clone(),
        }
    }

    pub(crate) fn parse(key: &str) -> Result<Self, Damaged> {
        let parse = || {
            let (container, stream) = key.split_once('\0')?;
            let container = match container.split_once('/')? {
                ("basin", name) => ContainerName::Basin(BasinName::try_from(name).ok()?),
                ("bucket", name) => ContainerName::Bucket(BucketName::try_from(name).ok()?),
                _ => return None,
            };
            Some(match stream {
                "" => Self::Container(container),
                name => Self::Stream(container, StreamName::try_from(name).ok()?),
            })
        };
        let subject = if key.starts_with(key::TOKENS) {
            Some(Self::Token(key.to_owned()))
        } else {
            parse()
        };
        subject.ok_or_else(|| Damaged::new("backup", format!("unknown row {key:?}")))
    }

    /// Formats a row key for messages.
    pub(crate) fn describe(key: &str) -> String {
        Self::parse(key).map_or_else(|_unknown| format!("{key:?}"), |subject| subject.to_string())
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Container(name) => name.fmt(f),
            Self::Stream(container, name) => write!(f, "{container}, stream {name:?}"),
            Self::Token(key) => match key::parse_token(key) {
                Some(id) => write!(f, "token `{}`", id.as_str().escape_debug()),
                None => write!(f, "token `{key}`"),
            },
        }
    }
}

/// Stored form of a generation or pack.
fn encode(message: &impl Message) -> Bytes {
    let compressed = zstd::bulk::compress(&message.encode_to_vec(), COMPRESSION_LEVEL);
    let compressed = compressed.expect("compression into memory does not fail");
    let crc = crc32c::crc32c_append(crc32c::crc32c(&[VERSION]), &compressed);
    [&MAGIC[..], &[VERSION], &crc.to_le_bytes(), &compressed]
        .concat()
        .into()
}

/// Reads the stored form of a generation or pack.
pub(crate) fn decode<M: Message + Default>(bytes: &[u8]) -> Result<M, Damaged> {
    let damaged = |why: &str| Damaged::new("backup", why);
    let parts = bytes
        .strip_prefix(MAGIC)
        .and_then(<[u8]>::split_first_chunk::<5>);
    let (&[version, ref crc @ ..], compressed) =
        parts.ok_or_else(|| damaged("not an object of a backup"))?;
    if crc32c::crc32c_append(crc32c::crc32c(&[version]), compressed).to_le_bytes() != *crc {
        return Err(damaged("checksum mismatch"));
    }
    if version > VERSION {
        return Err(damaged(&format!(
            "format {version} is newer than this version reads ({VERSION}): update Leat"
        )));
    }
    let plain =
        zstd::stream::decode_all(compressed).map_err(|error| damaged(&error.to_string()))?;
    M::decode(&*plain).map_err(|error| damaged(&error.to_string()))
}

/// Like [`decode`], but corrects one flipped bit. A wrong correction would have to pass the decompression, and the checksums of the
/// documents in the rows.
pub(crate) fn decode_corrected<M: Message + Default>(bytes: &[u8]) -> Result<M, Damaged> {
    let corrected = || {
        let (&[version, ref crc @ ..], compressed) =
            bytes.get(MAGIC.len()..)?.split_first_chunk::<5>()?;
        let data = original_up_to(
            usize::MAX,
            [&[version], compressed].concat(),
            u32::from_le_bytes(*crc),
        )?;
        let (version, compressed) = data.split_at_checked(1)?;
        decode(
            &[
                MAGIC,
                version,
                &crc32c::crc32c(&data).to_le_bytes(),
                compressed,
            ]
            .concat(),
        )
        .ok()
    };
    decode(bytes).or_else(|why| corrected().ok_or(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed_and_the_bit_can_be_corrected() {
        let pack = Pack {
            key: "objects/a".to_owned(),
            rows: vec![Row::new("tokens/a".to_owned(), b"b")],
        };
        let bytes = Pack::encode(&pack);
        assert_eq!(decode(&bytes).as_ref(), Ok(&pack));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(
                decode::<Pack>(&flipped).is_err() && decode::<Pack>(&bytes[..bit / 8]).is_err(),
                "{bit}"
            );
            assert_eq!(decode_corrected(&flipped).as_ref(), Ok(&pack), "{bit}");
        }
    }

    #[test]
    fn row_keys_sort_in_the_order_of_a_walk() {
        let keys = [
            "basin/orders-1\0",
            "basin/orders-1\0~/é",
            "basin/orders-1-b\0",
            "bucket/aaaa\0a",
            "tokens/0",
        ];
        assert!(keys.is_sorted());
        for key in keys {
            assert_eq!(Subject::parse(key).unwrap().key(), key);
        }
    }

    #[test]
    fn the_backlog_of_a_feed_keeps_its_format() {
        let frozen = include_bytes!("../../../tests/fixtures/backup-row-backlog.bin").as_slice();
        let row = Row::decode(frozen).unwrap();
        assert_eq!(row.encode_to_vec(), frozen);
        let backlog = row.feed_backlog.unwrap();
        let stream = backlog.streams.get("order").unwrap();
        assert_eq!(stream.member().unwrap().saved, 6);
        assert_eq!((stream.tail, stream.created_at_ms), (11, 12));
        assert_eq!(backlog.omitted_from_ms, Some(13));
    }
}
