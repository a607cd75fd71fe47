//! Finds the decoder of a stored object. An unknown kind of object fails the test, so that no format stays unfuzzed.

use bytes::Bytes;

use crate::service::walk::Container;
use crate::storage::cas::header::Document;
use crate::storage::format::backup::{self, Generation, Pack};
use crate::storage::format::chunk::read_records;
use crate::storage::format::due_marker::DueMarker;
use crate::storage::format::erasures::erasure::Erasure;
use crate::storage::format::events::segment_blocks::StoredSegment;
use crate::storage::format::events::segment_set::SegmentKeys;
use crate::storage::format::events::state::StoredState;
use crate::storage::format::events::state_passes::Passes;
use crate::storage::format::feed::checkpoint::Checkpoint;
use crate::storage::format::feed::marker::FeedMarker;
use crate::storage::format::index::Page;
use crate::storage::format::journal::{Entry, EntryId, Index};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::store_record::StoreRecord;
use crate::storage::format::subscription::Subscription;
use crate::storage::format::{salvage, submission};
use crate::storage::frame::{Damaged, Place};
use crate::storage::key::{self, DataClass};
use crate::storage::placement::Pointer;
use crate::tests::fuzz::bucket::Objects;
use crate::tests::fuzz::tree::{BACKUP, CHUNK, directory_of};
use crate::types::access::StoredToken;
use crate::types::id::{Incarnation, ObjectId};
use crate::types::name::ContainerName;

pub(super) type Decoder = Box<dyn Fn(&Bytes) -> Result<(), Damaged> + Send + Sync>;

pub(super) fn decoder<T>(
    decode: impl Fn(&Bytes) -> Result<T, Damaged> + Send + Sync + 'static,
) -> Decoder {
    Box::new(move |bytes| decode(bytes).map(drop))
}

pub(super) fn manifests(objects: &Objects) -> impl Iterator<Item = Manifest> {
    let documents = objects.values().filter(|bytes| bytes.starts_with(b"LEATM"));
    documents.filter_map(|bytes| Manifest::decode_any(bytes).ok())
}

/// The basin or bucket whose record has this key.
pub(super) fn container_of(key: &str) -> Option<ContainerName> {
    match key.strip_prefix(key::BUCKETS) {
        Some(name) => name.try_into().ok().map(ContainerName::Bucket),
        None => key::parse_basin(key).map(ContainerName::Basin),
    }
}

/// The decoder for mutants of the object with this key; `None` if the object has no format.
pub(super) fn decoder_of(objects: &Objects, key: &str) -> Option<Decoder> {
    let original = &objects[key];
    if key.ends_with(".blocks") {
        return Some(segment_decoder(objects, key));
    }
    let kind = *original.strip_prefix(b"LEAT")?.first()?;
    let id = key.split('/').find_map(Incarnation::parse);
    let key = key.to_owned();
    Some(match kind {
        _ if original.starts_with(CHUNK) => decoder(decode_chunk),
        _ if key.starts_with(backup::GENERATIONS) => {
            decoder(|bytes| backup::decode::<Generation>(bytes))
        }
        _ if original.starts_with(BACKUP) => decoder(decode_pack),
        b'M' if Place::of(original) == Place::Pointer => decoder(|bytes| {
            let pointer = Pointer::decode(bytes)?;
            Manifest::decode_any(pointer.as_ref().map_or(bytes, |pointer| &pointer.copy))
        }),
        b'M' => match Manifest::decode_any(original).unwrap().identity {
            Some(identity) => decoder(move |bytes| Manifest::decode(bytes, &identity)),
            None => decoder(Manifest::decode_any),
        },
        b'B' | b'K' => decoder(move |bytes| Container::decode(bytes, &container_of(&key).unwrap())),
        b'I' => decoder(move |bytes| Page::decode_checked(bytes, id.unwrap())),
        b'S' => decoder(StoreRecord::decode),
        b'D' => decoder(DueMarker::decode),
        b'Q' => decoder(move |bytes| submission::decode(bytes, id.unwrap())),
        b'T' => decoder(StoredToken::decode),
        b'J' => {
            let entry = EntryId {
                journal: id.unwrap(),
                number: key::journal_entry_number(&key).unwrap(),
            };
            decoder(move |bytes| Entry::decode(bytes, &entry))
        }
        b'X' => decoder(move |bytes| Index::decode(bytes, &id.unwrap())),
        b'c' => decoder(move |bytes| Checkpoint::decode(bytes, &id.unwrap())),
        b'd' | b'e' => segment_decoder(objects, &key),
        b'm' => decoder(FeedMarker::decode),
        b'r' => decoder(Erasure::from_stored),
        b's' => decoder(move |bytes| StoredState::decode(bytes, &key)),
        b't' => decoder(Passes::from_stored),
        b'w' => decoder(Subscription::decode_any),
        _ => panic!("add the decoder of `{key}`"),
    })
}

/// Salvages a chunk as a repair does that has lost its ref, and then reads it.
fn decode_chunk(bytes: &Bytes) -> Result<(), Damaged> {
    let stream = Incarnation::from_bytes([0; 16]);
    let chunk = salvage::ref_to(
        bytes,
        ObjectId::from_bytes([0; 16]),
        DataClass::Infinite,
        stream,
    );
    let chunk = chunk.ok_or_else(|| Damaged::new("chunk", "it has no footer"))?;
    salvage::records(bytes, &chunk, stream)?;
    read_records(bytes, &chunk, stream, |_, _| ())
}

fn decode_pack(bytes: &Bytes) -> Result<(), Damaged> {
    let rows = backup::decode::<Pack>(bytes)?.rows;
    let mut streams = rows.iter().filter(|row| row.document.starts_with(b"LEATM"));
    streams.try_for_each(|row| row.manifest().map(drop))
}

fn segment_decoder(objects: &Objects, key: &str) -> Decoder {
    let place = manifests(objects).find_map(|stream| {
        let index = stream.header.event_index()?;
        Some((index, SegmentKeys::new(&stream, index).owner(key)?))
    });
    let (index, id) = place.expect(key);
    let Some(directory) = key.strip_suffix(".blocks").map(|key| objects[key].clone()) else {
        return decoder(move |bytes| StoredSegment::decode(bytes, index, id));
    };
    decoder(move |bytes| {
        let directory = StoredSegment::decode(&directory_of(&directory, bytes), index, id)?;
        let (StoredSegment::Divided(directory), _) = directory else {
            panic!("the blocks have no directory");
        };
        let block = directory.block_with(0).unwrap().decode(id, bytes, 0);
        block.ok_or_else(|| Damaged::new("segment", "its block is malformed"))
    })
}
