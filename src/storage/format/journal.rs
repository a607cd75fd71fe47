//! Journals: logs in which a server commits small appends to many streams with one PUT (*pure*).
//!
//! ```text
//! entry := frame( protobuf EntryProto )                    a CAS document that is written once
//! index := frame( protobuf IndexProto )                    a CAS document
//! ```
//! Entries have the numbers 0, 1, 2, …. A stream that is *attached* to a journal has the records of its manifest, then
//! those of its portions in the entries from [`Attachment::from`] on, up to the first entry that releases it.
//!
//! A [`Portion`] is what one entry appends to one stream. Entries are created with "PUT if absent", so an append of the
//! owner and a release by another process race for the same number, and only one wins. The [`Index`] may lag behind,
//! and readers continue with the entries after it. See `docs/design/journals.md`.

use std::collections::{BTreeMap, HashMap};

use bytes::{Bytes, BytesMut};
use prost::Message;

use crate::storage::cas::header::{Document, State};
use crate::storage::format::durable_state::{DurableState, DurableStateProto};
use crate::storage::format::manifest::{Attachment, LogState, Manifest, PendingTrim};
use crate::storage::format::tail::Tail;
use crate::storage::frame::{self, Damaged, Kind, Place};
use crate::storage::header::{DocumentFeatures, DocumentHeader, DocumentHeaderProto};
use crate::storage::key;
use crate::storage::ranges::check_numbers;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::record::FencingToken;

/// Largest durable state in a portion, encoded. With a larger one, a commit of the manifest costs less.
const DURABLE_STATE_BYTES_MAX: usize = 1_024;

/// Identifies an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryId {
    /// Id of the journal.
    pub journal: Incarnation,
    /// Number of the entry.
    pub number: u64,
}

/// An entry of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Header, whose commit id tells a process after a lost response whether the entry is its own.
    pub header: DocumentHeader,
    /// Number of the entry.
    pub number: u64,
    /// Time at which the entry was written.
    pub written_ms: u64,
    /// What the entry does.
    pub content: Content,
}

/// What an entry does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// Appends to these streams. Only the owner of the journal writes it.
    Append(Vec<Portion>),
    /// Releases these streams from the journal. Another process writes it before it changes them.
    Release(Vec<StreamHash>),
    /// Ends the journal, and releases all streams. No entry after it counts.
    End,
}

/// The part of a journal entry that belongs to one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Portion {
    /// The stream.
    pub hash: StreamHash,
    /// State of the stream after the entry.
    pub log: LogState,
    /// The newest commits of the stream: that of this entry, and often some of earlier entries.
    pub commits: Tail,
    /// Numbers of the entries with the commits between the manifest and `commits`, oldest first.
    pub earlier: Vec<u64>,
}

impl Entry {
    /// A new entry.
    #[must_use]
    pub fn new(id: EntryId, written_ms: u64, content: Content) -> Self {
        let header = DocumentHeader::first(id.journal, State::Live);
        Self {
            header,
            number: id.number,
            written_ms,
            content,
        }
    }

    /// Whether a release that was written at about this time can have this stored size. Most entries with records have another
    /// size, so that a listing identifies them.
    pub(crate) fn may_be_release(id: EntryId, written_ms: u64, bytes: u64) -> bool {
        let without_streams = Self::new(id, written_ms, Content::Release(Vec::new()))
            .encode()
            .len() as u64;
        let field = bytes.saturating_sub(without_streams);
        let hashes = field - field % StreamHash::BYTES as u64;
        // The size must be that of one protobuf field: a tag byte, a length and whole stream hashes.
        field == 1 + prost::encoding::encoded_len_varint(hashes) as u64 + hashes
    }

    /// The portion of a stream.
    #[must_use]
    pub(crate) fn portion(&self, hash: &StreamHash) -> Option<&Portion> {
        match &self.content {
            Content::Append(portions) => portions.iter().find(|portion| portion.hash == *hash),
            Content::Release(_) | Content::End => None,
        }
    }
}

impl Portion {
    /// Whether a portion may change the state of a stream in this way: a durable state must be small, and name the same objects.
    pub(crate) fn can_have(before: &LogState, after: &LogState) -> bool {
        let objects = |log: &LogState| {
            log.durable
                .as_deref()
                .map(|state| state.objects().collect::<Vec<_>>())
        };
        let durable_bytes = after
            .durable
            .as_deref()
            .map_or(0, |state| DurableStateProto::from(state).encoded_len());
        objects(after) == objects(before) && durable_bytes <= DURABLE_STATE_BYTES_MAX
    }

    /// Adds the commits that an earlier entry has.
    #[must_use]
    pub(crate) fn after(self, earlier: &Self) -> Self {
        Self {
            commits: Tail(
                earlier
                    .commits
                    .0
                    .iter()
                    .chain(&self.commits.0)
                    .cloned()
                    .collect(),
            ),
            ..self
        }
    }
}

impl Manifest {
    /// This version with the records of a portion from entry `number`.
    pub(crate) fn with_portion(&self, number: u64, portion: Portion) -> Result<Self, Damaged> {
        let journal = self.journal.map(|at| Attachment {
            included: number + 1,
            ..at
        });
        let mut next = Self {
            journal,
            ..self.clone()
        };
        if portion.log.next_seq_num <= self.log.next_seq_num {
            return Ok(next);
        }
        let mut seq_num = portion
            .log
            .next_seq_num
            .saturating_sub(portion.commits.count());
        for commit in portion.commits.0 {
            if seq_num == next.log.next_seq_num {
                next.log.next_seq_num += commit.count;
                next.tail.0.push(commit.clone());
            }
            seq_num += commit.count;
        }
        if next.log.next_seq_num != portion.log.next_seq_num {
            return Err(Damaged::new(
                "journal entry",
                "records before its own are missing",
            ));
        }
        // The sweeper may have raised the manifest's trim point since the portion was written.
        let trim_point = portion.log.trim_point.max(self.log.trim_point);
        next.log = LogState {
            trim_point,
            ..portion.log
        };
        next.log.pending_trims.retain(|trim| trim.to > trim_point);
        Ok(next)
    }
}

#[derive(Clone, PartialEq, prost::Message)]
struct EntryProto {
    #[prost(message, optional, tag = "1")]
    header: Option<DocumentHeaderProto>,
    #[prost(uint64, tag = "2")]
    number: u64,
    #[prost(uint64, tag = "3")]
    written_ms: u64,
    #[prost(message, repeated, tag = "4")]
    portions: Vec<PortionProto>,
    #[prost(bytes = "bytes", tag = "5")]
    released: Bytes,
    #[prost(bool, tag = "6")]
    is_end: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct PortionProto {
    #[prost(bytes = "bytes", tag = "1")]
    hash: Bytes,
    #[prost(uint64, tag = "2")]
    next_seq_num: u64,
    #[prost(uint64, tag = "3")]
    last_timestamp: u64,
    #[prost(uint64, tag = "4")]
    last_arrival_ms: u64,
    #[prost(uint64, tag = "5")]
    trim_point: u64,
    #[prost(message, repeated, tag = "6")]
    pending_trims: Vec<PendingTrim>,
    #[prost(string, tag = "7")]
    fencing_token: String,
    #[prost(message, optional, tag = "8")]
    durable: Option<DurableStateProto>,
    #[prost(bytes = "bytes", tag = "9")]
    commits: Bytes,
    #[prost(uint64, repeated, tag = "10")]
    earlier: Vec<u64>,
}

impl From<&Portion> for PortionProto {
    fn from(
        Portion {
            hash,
            log,
            commits,
            earlier,
        }: &Portion,
    ) -> Self {
        // Names every field, so that a new one cannot be forgotten here.
        let LogState {
            next_seq_num,
            last_timestamp,
            last_arrival_ms,
            trim_point,
            pending_trims,
            fencing_token,
            durable,
        } = log;
        let mut encoded = BytesMut::with_capacity(commits.bytes());
        commits.encode(&mut encoded);
        Self {
            hash: Bytes::copy_from_slice(hash.as_bytes()),
            next_seq_num: *next_seq_num,
            last_timestamp: *last_timestamp,
            last_arrival_ms: *last_arrival_ms,
            trim_point: *trim_point,
            pending_trims: pending_trims.clone(),
            fencing_token: fencing_token.as_str().to_owned(),
            durable: durable.as_deref().map(DurableStateProto::from),
            commits: encoded.freeze(),
            earlier: earlier.clone(),
        }
    }
}

impl TryFrom<PortionProto> for Portion {
    type Error = Damaged;

    fn try_from(proto: PortionProto) -> Result<Self, Damaged> {
        let portion = Self {
            hash: StreamHash::from_slice(&proto.hash).ok_or_else(|| damaged("invalid hash"))?,
            log: LogState {
                next_seq_num: proto.next_seq_num,
                last_timestamp: proto.last_timestamp,
                last_arrival_ms: proto.last_arrival_ms,
                trim_point: proto.trim_point,
                pending_trims: proto.pending_trims,
                fencing_token: FencingToken::new(proto.fencing_token)
                    .map_err(|error| damaged(&error.to_string()))?,
                durable: proto
                    .durable
                    .map(DurableState::try_from)
                    .transpose()?
                    .map(Box::new),
            },
            commits: Tail::decode(proto.commits)?,
            earlier: proto.earlier,
        };
        portion.log.check_ranges().map_err(|why| damaged(&why))?;
        portion
            .commits
            .check_ranges()
            .map_err(|why| damaged(&why))?;
        Ok(portion)
    }
}

fn damaged(why: &str) -> Damaged {
    Damaged::new("journal entry", why)
}

impl Document for Entry {
    type Id = EntryId;
    type Limits = ();
    type Features = DocumentFeatures;

    fn key(id: &EntryId) -> String {
        key::journal_entry(id.journal, id.number)
    }

    fn header(&self) -> &DocumentHeader {
        &self.header
    }

    fn encode(&self) -> Bytes {
        let (portions, released) = match &self.content {
            Content::Append(portions) => (
                portions.iter().map(PortionProto::from).collect(),
                Bytes::new(),
            ),
            Content::Release(streams) => (
                Vec::new(),
                streams
                    .iter()
                    .flat_map(|hash| hash.as_bytes().iter().copied())
                    .collect(),
            ),
            Content::End => Default::default(),
        };
        let proto = EntryProto {
            header: Some(self.header.to_proto()),
            number: self.number,
            written_ms: self.written_ms,
            portions,
            released,
            is_end: self.content == Content::End,
        };
        frame::build(
            (Kind::JournalEntry, 1, Place::Main),
            proto.encoded_len(),
            |out| {
                proto.encode(out).expect("a growing buffer has room");
            },
        )
    }

    fn decode(bytes: &Bytes, id: &EntryId) -> Result<Self, Damaged> {
        let opened = frame::open(Kind::JournalEntry, "journal entry", bytes)?;
        let proto =
            EntryProto::decode(opened.payload).map_err(|error| damaged(&error.to_string()))?;
        let header = DocumentHeader::from_proto(proto.header.as_ref(), opened.min_writer)?;
        if (header.incarnation, proto.number) != (id.journal, id.number) {
            return Err(damaged("it belongs to another place"));
        }
        let content = if proto.is_end {
            Content::End
        } else if proto.released.is_empty() {
            Content::Append(
                proto
                    .portions
                    .into_iter()
                    .map(Portion::try_from)
                    .collect::<Result<_, _>>()?,
            )
        } else {
            let hashes = proto
                .released
                .chunks(StreamHash::BYTES)
                .map(StreamHash::from_slice);
            Content::Release(
                hashes
                    .collect::<Option<_>>()
                    .ok_or_else(|| damaged("invalid hash"))?,
            )
        };
        Ok(Self {
            header,
            number: proto.number,
            written_ms: proto.written_ms,
            content,
        })
    }

    fn check_next(&self, _next: &Self, (): &()) -> Result<(), String> {
        Err("an entry of a journal is never replaced".to_owned())
    }
}

/// Finds the newest portion of each stream, so that a process need not read a journal from its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Index {
    /// Version and state. Its incarnation is the id of the journal.
    pub header: DocumentHeader,
    /// Number of the first entry that the index does not cover.
    pub next: u64,
    /// Time at which the index was written.
    pub written_ms: u64,
    /// Entry with the newest portion of each stream.
    pub newest: HashMap<StreamHash, u64>,
    /// Address at which other servers reach the owner.
    pub address: Option<String>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct IndexProto {
    #[prost(message, optional, tag = "1")]
    header: Option<DocumentHeaderProto>,
    #[prost(uint64, tag = "2")]
    next: u64,
    #[prost(uint64, tag = "3")]
    written_ms: u64,
    /// Concatenated stream hashes.
    #[prost(bytes = "bytes", tag = "4")]
    streams: Bytes,
    #[prost(uint64, repeated, tag = "5")]
    newest: Vec<u64>,
    #[prost(string, optional, tag = "6")]
    address: Option<String>,
}

impl Index {
    /// The index of a new journal.
    #[must_use]
    pub fn first(id: Incarnation, written_ms: u64, address: Option<String>) -> Self {
        let header = DocumentHeader::first(id, State::Live);
        Self {
            header,
            next: 0,
            written_ms,
            newest: HashMap::new(),
            address,
        }
    }

    /// The next version.
    #[must_use]
    pub(crate) fn next(
        &self,
        next: u64,
        written_ms: u64,
        newest: HashMap<StreamHash, u64>,
    ) -> Self {
        let header = self.header.next(self.header.incarnation, State::Live);
        Self {
            header,
            next,
            written_ms,
            newest,
            address: self.address.clone(),
        }
    }
}

impl Document for Index {
    type Id = Incarnation;
    type Limits = ();
    type Features = DocumentFeatures;

    fn key(id: &Incarnation) -> String {
        key::journal_index(*id)
    }

    fn header(&self) -> &DocumentHeader {
        &self.header
    }

    fn encode(&self) -> Bytes {
        let newest: BTreeMap<_, _> = self.newest.iter().collect();
        let proto = IndexProto {
            header: Some(self.header.to_proto()),
            next: self.next,
            written_ms: self.written_ms,
            streams: newest
                .keys()
                .flat_map(|hash| hash.as_bytes().iter().copied())
                .collect(),
            newest: newest.into_values().copied().collect(),
            address: self.address.clone(),
        };
        frame::seal(Kind::JournalIndex, &proto.encode_to_vec())
    }

    fn decode(bytes: &Bytes, id: &Incarnation) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("journal index", why);
        let opened = frame::open(Kind::JournalIndex, "journal index", bytes)?;
        let proto =
            IndexProto::decode(opened.payload).map_err(|error| damaged(&error.to_string()))?;
        let header = DocumentHeader::from_proto(proto.header.as_ref(), opened.min_writer)?;
        if header.incarnation != *id {
            return Err(damaged("it belongs to another journal"));
        }
        let last_entry = proto.newest.iter().copied().fold(proto.next, u64::max);
        check_numbers(&[("the number of an entry", last_entry)]).map_err(|why| damaged(&why))?;
        let hashes: Option<Vec<_>> = proto
            .streams
            .chunks(StreamHash::BYTES)
            .map(StreamHash::from_slice)
            .collect();
        let hashes = hashes.filter(|hashes| hashes.len() == proto.newest.len());
        let newest = hashes
            .ok_or_else(|| damaged("invalid hashes"))?
            .into_iter()
            .zip(proto.newest)
            .collect();
        Ok(Self {
            header,
            next: proto.next,
            written_ms: proto.written_ms,
            newest,
            address: proto.address,
        })
    }

    fn check_next(&self, next: &Self, (): &()) -> Result<(), String> {
        next.header.check_follows(&self.header)?;
        if next.next < self.next {
            Err("the index of a journal cannot go back".to_owned())
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_release_is_recognized_by_its_size() {
        let written_ms = 1_790_000_000_000;
        let release = |streams| Content::Release(vec![StreamHash::from_bytes([7; 20]); streams]);
        for number in [0, 1, 127, 128, 1 << 20] {
            let id = EntryId {
                journal: Incarnation::fresh(),
                number,
            };
            for content in [1, 2, 6, 7, 819, 820, 5_000]
                .map(release)
                .into_iter()
                .chain([Content::End])
            {
                let bytes = Entry::new(id, written_ms, content).encode().len() as u64;
                assert!(
                    Entry::may_be_release(id, written_ms + 86_400_000, bytes),
                    "{number}: {bytes}"
                );
            }
            assert_eq!(
                (1_000..2_000)
                    .filter(|bytes| Entry::may_be_release(id, written_ms, *bytes))
                    .count(),
                50
            );
        }
    }
}
