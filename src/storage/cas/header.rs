//! Header of a CAS document: version, incarnation, state and recent commit ids (*pure*).
//!
//! A *CAS document* (a manifest, a basin record, a subscription, …) changes by compare-and-swap only. Its
//! [`DocumentHeader`] solves three problems that an ETag alone does not.
//!
//! **A lost response.** A writer whose PUT has timed out must find out whether the PUT took effect, although other
//! writers may have committed since. So each version has a random commit id, and keeps the ids of recent versions in a
//! *ring*. The writer looks for its id there. If the ring no longer reaches back to the writer's base version, the
//! outcome is indefinite (`docs/design/commits.md`).
//!
//! **A late request.** If a deletion removed the object, a delayed "create if absent" could bring the stream back. So a
//! deletion writes a tombstone, and the header belongs to the key: the version and the ring continue through tombstones
//! and new incarnations (I-1).
//!
//! **Lost versions.** After a repair or a recovery, a position may hold another record than before. The header records
//! such losses, and the stream's [`History`] is derived from it, so that readers notice (`docs/design/positions.md`).

use std::sync::Arc;

use bytes::Bytes;

use crate::storage::cas::features::Features;
use crate::storage::frame::{Damaged, WRITER};
use crate::storage::header_fields::erasure_list::ErasureList;
use crate::storage::header_fields::event_index::{EventIndex, EventIndexProto};
use crate::storage::header_fields::feed_role::{FeedLink, FeedRole, FeedRoleProto, Membership};
use crate::storage::key;
use crate::storage::ranges::check_numbers;
use crate::types::config::Protection;
use crate::types::event::History;
use crate::types::id::{CommitId, Incarnation, Lineage, random};
use crate::types::limits::RING_COMMITS_MAX;

/// Step by which the version number jumps after a loss. It exceeds the number of versions that can have been lost.
const LOST_VERSIONS_MAX: u64 = 1 << 40;

/// A stored document that changes by compare-and-swap only.
pub trait Document: Clone + Send + Sync {
    /// Identifies the document; verified on every load.
    type Id: Sync;
    /// Sizes that a commit is checked against.
    type Limits: Sync;

    /// Key of the document in the store.
    fn key(id: &Self::Id) -> String;

    /// Version, incarnation, state and recent commit ids.
    fn header(&self) -> &DocumentHeader;

    /// Writer version of this process for this document.
    fn writer(&self) -> u8 {
        self.header().writer()
    }

    /// Stored form.
    fn encode(&self) -> Bytes;

    /// Reads the stored form and checks that it belongs to `id`.
    fn decode(bytes: &Bytes, id: &Self::Id) -> Result<Self, Damaged>;

    /// Checks that `self` may be the first version of its key.
    fn check_first(&self) -> Result<(), String> {
        Ok(())
    }

    /// Checks that `next` may replace `self`.
    fn check_next(&self, next: &Self, limits: &Self::Limits) -> Result<(), String>;
}

/// State of the basin, bucket or stream that a document describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum State {
    /// In use.
    Live = 1,
    /// A basin being deleted, a bucket being checked for streams before its deletion, or a deleted stream that its feed still needs.
    Deleting = 2,
    /// Deleted. Only the header still matters.
    Tombstone = 3,
}

impl State {
    fn from_number(number: i32) -> Option<Self> {
        [Self::Live, Self::Deleting, Self::Tombstone]
            .into_iter()
            .find(|state| *state as i32 == number)
    }
}

/// Version, incarnation, state and the ids of recent commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DocumentHeader {
    /// Number of commits of this key; the first version is 1.
    pub version: u64,
    /// Incarnation that the document describes.
    pub incarnation: Incarnation,
    /// State of that incarnation.
    pub state: State,
    /// Oldest writer format that may replace the document.
    pub min_writer: u8,
    /// Ids of recent commits, oldest first; the last one is the id of this version.
    ring: Vec<CommitId>,
    features: Features,
}

/// Stored form: field 1 of every document.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DocumentHeaderProto {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(bytes = "bytes", tag = "2")]
    incarnation: Bytes,
    #[prost(int32, tag = "3")]
    state: i32,
    #[prost(bytes = "bytes", tag = "4")]
    ring: Bytes,
    #[prost(bool, tag = "5")]
    is_protected: bool,
    /// Whether protection permits erasures. Earlier releases drop this field, which only protects more.
    #[prost(bool, tag = "11")]
    allows_erasure: bool,
    #[prost(bool, tag = "15")]
    is_followed: bool,
    #[prost(bytes = "bytes", tag = "6")]
    origin: Bytes,
    #[prost(message, optional, tag = "7")]
    feed_role: Option<FeedRoleProto>,
    #[prost(bytes = "bytes", tag = "8")]
    lineage: Bytes,
    #[prost(message, optional, tag = "9")]
    event_index: Option<EventIndexProto>,
    #[prost(uint32, tag = "10")]
    shortenings: u32,
    /// Earlier releases drop this field. The retention then counts as chosen, and responses about events warn of it.
    #[prost(bool, tag = "12")]
    has_default_retention: bool,
    /// Earlier releases drop this field, which only begins another edition.
    #[prost(uint64, tag = "13")]
    orphan_epochs: u64,
    /// Earlier releases drop this field, which only makes earlier marks unknown.
    #[prost(message, optional, tag = "16")]
    erasure_list: Option<ErasureList>,
    /// Earlier releases drop this field. The stream keeps its retention, but counts as a plain one until it has an index.
    #[prost(bool, tag = "17")]
    has_imported_events: bool,
}

impl DocumentHeader {
    /// Header of the first version of a key.
    #[must_use]
    pub fn first(incarnation: Incarnation, state: State) -> Self {
        Self {
            version: 1,
            incarnation,
            state,
            min_writer: WRITER,
            ring: vec![CommitId::fresh()],
            features: Features::default(),
        }
    }

    /// Header of the next version, with a fresh commit id. `Features` says which features continue in it.
    #[must_use]
    pub fn next(&self, incarnation: Incarnation, state: State) -> Self {
        let skip = (self.ring.len() + 1).saturating_sub(RING_COMMITS_MAX);
        let ring = self
            .ring
            .iter()
            .skip(skip)
            .copied()
            .chain([CommitId::fresh()])
            .collect();
        let mut features = self.features.clone();
        if state == State::Tombstone {
            features = features.for_tombstone();
        }
        if incarnation != self.incarnation {
            features = features.for_new_incarnation();
        }
        Self {
            version: self.version + 1,
            incarnation,
            state,
            min_writer: features.writer(),
            ring,
            features,
        }
    }

    /// Whether the basin or bucket refuses requests that remove records.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        self.features.protection.protected
    }

    pub(crate) fn protection(&self) -> Protection {
        self.features.protection
    }

    /// This header, protected if and only if `other` is.
    #[must_use]
    pub fn with_protection_of(self, other: &Self) -> Self {
        self.with_protection(other.features.protection)
    }

    /// Sets the protection, and the writer version that keeps earlier releases from dropping it.
    pub(crate) fn with_protection(mut self, protection: Protection) -> Self {
        self.features.protection = protection;
        self.min_writer = self.writer();
        self
    }

    /// Writer version of this process for a document with this header.
    pub(crate) fn writer(&self) -> u8 {
        self.features.writer()
    }

    /// Header of a new incarnation, over nothing or over the tombstone of an earlier one.
    #[must_use]
    pub fn of_new_incarnation(
        tombstone: Option<&Self>,
        incarnation: Incarnation,
        state: State,
    ) -> Self {
        tombstone.map_or_else(
            || Self::first(incarnation, state),
            |tombstone| tombstone.next(incarnation, state),
        )
    }

    /// Header for an earlier version that takes the place of newer, lost ones.
    ///
    /// The new version number is above all lost ones, and the ring of commit ids starts afresh, so a writer with a commit
    /// in flight gets an indefinite outcome.
    /// Positions may get other records, so the event index gets a new id (I-34).
    #[must_use]
    pub fn restored(&self) -> Self {
        let features = Features {
            event_index: self.features.event_index.map(EventIndex::renewed),
            ..self.features.clone()
        };
        Self {
            version: self.version + LOST_VERSIONS_MAX,
            ring: vec![CommitId::fresh()],
            features,
            ..*self
        }
    }

    /// The history of the stream, within which a position always names the same record. It changes with the
    /// incarnation, and whenever versions were lost.
    pub(crate) fn history(&self) -> History {
        let lineage = self
            .features
            .lineage
            .as_ref()
            .map_or(&[][..], Lineage::as_bytes);
        let losses = (self.version / LOST_VERSIONS_MAX).to_le_bytes();
        History(key::short_hash(&[
            self.incarnation.as_bytes(),
            lineage,
            &losses,
            &self.features.shortenings.to_le_bytes(),
        ]))
    }

    /// Whether no version of this key is known to be lost. The incarnation alone then says what the positions mean.
    pub(crate) fn is_without_losses(&self) -> bool {
        self.version < LOST_VERSIONS_MAX && self.features.shortenings == 0
    }

    /// How often the collection epoch was raised only to remove orphans. Editions and marks ignore those steps (I-43).
    pub(crate) fn orphan_epochs(&self) -> u64 {
        self.features.orphan_epochs
    }

    /// Notes that this version raises the collection epoch only to remove orphans, so that saved states stay valid.
    pub(crate) fn count_orphan_epoch(&mut self) {
        if self.features.event_index.is_some() {
            self.features.orphan_epochs = self.features.orphan_epochs.wrapping_add(1);
        }
    }

    /// The stored list of erased positions. It may be outdated, which `Marks::erasure_list` checks.
    pub(crate) fn erasure_list(&self) -> Option<&ErasureList> {
        self.features.erasure_list.as_deref()
    }

    pub(crate) fn set_erasure_list(&mut self, list: ErasureList) {
        self.features.erasure_list = Some(Arc::new(list));
    }

    pub(crate) fn event_index(&self) -> Option<EventIndex> {
        self.features.event_index
    }

    /// Gives a stream its event index. Earlier releases cannot change it afterwards (I-37).
    pub(crate) fn set_event_index(&mut self, index: Option<EventIndex>) {
        self.features.event_index = index;
        self.min_writer = self.writer();
    }

    /// Begins another history, because the newest records may be lost, and their positions will be used again (I-34).
    pub(crate) fn begin_history(&mut self) {
        // The step is random, because the lost versions may have begun a history, too.
        let step = u32::from_le_bytes(random()).max(1);
        self.features.shortenings = self.features.shortenings.wrapping_add(step).max(1);
        self.renew_event_index();
    }

    /// Gives the event index a new id, because records were replaced and the existing segments no longer apply (I-34).
    pub(crate) fn renew_event_index(&mut self) {
        self.features.event_index = self.features.event_index.map(EventIndex::renewed);
    }

    /// Whether nobody has chosen the retention of the stream. Its first event then makes the retention infinite.
    pub(crate) fn has_default_retention(&self) -> bool {
        self.features.has_default_retention
    }

    pub(crate) fn set_has_default_retention(&mut self, has_default_retention: bool) {
        self.features.has_default_retention = has_default_retention;
    }

    /// Whether this is a stream of events, whose built-in retention is infinite.
    pub(crate) fn has_events(&self) -> bool {
        self.features.event_index.is_some() || self.features.has_imported_events
    }

    /// Makes this a stream of events without an index, which would cost an import two more requests for each stream.
    pub(crate) fn note_imported_events(&mut self) {
        self.features.has_imported_events = true;
    }

    pub(crate) fn is_followed(&self) -> bool {
        self.features.is_followed
    }

    /// Switches whether appends must be announced to subscriptions. Earlier releases would not announce theirs, so the
    /// writer version keeps them from changing a followed stream.
    pub(crate) fn toggle_followed(&mut self) {
        self.features.is_followed = !self.features.is_followed;
        self.min_writer = self.writer();
    }

    /// Incarnation from which the key of an encrypted stream is derived: its own, unless it comes from a backup.
    pub(crate) fn origin(&self) -> Incarnation {
        self.features.origin.unwrap_or(self.incarnation)
    }

    pub(crate) fn set_origin(&mut self, origin: Incarnation) {
        self.features.origin = Some(origin);
    }

    pub(crate) fn with_lineage(mut self, lineage: Option<Lineage>) -> Self {
        self.features.lineage = lineage;
        self
    }

    pub(crate) fn has_lineage_of(&self, other: &Self) -> bool {
        self.features.lineage == other.features.lineage
    }

    /// Whether the manifest is known to have been lost since this earlier version of it (I-28).
    pub(crate) fn was_lost_since(&self, earlier: &Self) -> bool {
        self.features.lineage.is_some() && !self.has_lineage_of(earlier)
    }

    pub(crate) fn feed_role(&self) -> Option<&FeedRole> {
        self.features.feed_role.as_deref()
    }

    pub(crate) fn set_feed_role(&mut self, role: Option<FeedRole>) {
        self.features.feed_role = role.map(Arc::new);
    }

    /// The feed of a basin or bucket.
    pub(crate) fn feed_link(&self) -> Option<&FeedLink> {
        if let FeedRole::Container(link) = self.feed_role()? {
            Some(link)
        } else {
            None
        }
    }

    /// The state of a stream in its feed.
    pub(crate) fn membership(&self) -> Option<&Membership> {
        if let FeedRole::Member(member) = self.feed_role()? {
            Some(member)
        } else {
            None
        }
    }

    /// Format of a document with this header, if its content needs the format `of_content`.
    pub(crate) fn format(&self, of_content: u8) -> u8 {
        if self.features.feed_role.is_some() {
            of_content.max(6)
        } else {
            of_content
        }
    }

    /// This header as a backup stores it: without the version, the commit ids and other fields that change while the
    /// content stays the same.
    pub(crate) fn without_history(&self) -> Self {
        let mut features = self.features.clone();
        if let Some(index) = &mut features.event_index {
            index.is_incomplete = false;
        }
        features.erasure_list = None;
        Self {
            version: 1,
            ring: vec![CommitId::from_bytes([0; CommitId::BYTES])],
            features,
            ..*self
        }
    }

    /// Commit id of this version.
    #[must_use]
    pub fn commit_id(&self) -> CommitId {
        *self
            .ring
            .last()
            .expect("the ring holds at least the id of its own version")
    }

    /// Whether `id` is among the recent commits.
    #[must_use]
    pub fn contains(&self, id: CommitId) -> bool {
        self.ring.contains(&id)
    }

    /// The ids of the recent commits, oldest first.
    pub(crate) fn recent_commits(&self) -> &[CommitId] {
        &self.ring
    }

    /// Replaces the commit id of a version that has not been sent to the store yet. `id` must be fresh.
    pub(crate) fn set_commit_id(&mut self, id: CommitId) {
        self.ring.pop();
        self.ring.push(id);
    }

    /// Whether the ring holds every commit after `version`.
    #[must_use]
    pub fn covers_since(&self, version: u64) -> bool {
        self.version.saturating_sub(self.ring.len() as u64) <= version
    }

    /// Whether the incarnation is in use.
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.state == State::Live
    }

    /// Checks that `self` may replace `old` (I-1).
    pub fn check_follows(&self, old: &Self) -> Result<(), String> {
        if self.version != old.version + 1 {
            return Err(format!(
                "version {} cannot follow version {}",
                self.version, old.version
            ));
        }
        if !self.contains(old.commit_id()) || old.contains(self.commit_id()) {
            return Err("the ring of commit ids is not continued".to_owned());
        }
        if self.incarnation != old.incarnation && old.state != State::Tombstone {
            return Err("a new incarnation needs a tombstone before it".to_owned());
        }
        if self.incarnation == old.incarnation && old.state == State::Tombstone {
            return Err("an incarnation cannot continue after its tombstone".to_owned());
        }
        if old.is_protected() && old.is_live() && !self.is_live() {
            return Err("a protected basin or bucket cannot be deleted".to_owned());
        }
        Ok(())
    }

    /// Stored form.
    #[must_use]
    pub fn to_proto(&self) -> DocumentHeaderProto {
        DocumentHeaderProto {
            version: self.version,
            incarnation: Bytes::copy_from_slice(self.incarnation.as_bytes()),
            state: self.state as i32,
            ring: self
                .ring
                .iter()
                .flat_map(|id| id.as_bytes().iter().copied())
                .collect(),
            is_protected: self.features.protection.protected,
            allows_erasure: self.features.protection.allows_erasure,
            is_followed: self.features.is_followed,
            feed_role: self.feed_role().map(FeedRole::to_proto),
            origin: self
                .features
                .origin
                .map(|origin| Bytes::copy_from_slice(origin.as_bytes()))
                .unwrap_or_default(),
            event_index: self.features.event_index.map(EventIndex::to_proto),
            shortenings: self.features.shortenings,
            has_default_retention: self.features.has_default_retention,
            has_imported_events: self.features.has_imported_events,
            orphan_epochs: self.features.orphan_epochs,
            erasure_list: self.erasure_list().cloned(),
            lineage: self
                .features
                .lineage
                .map(|id| Bytes::copy_from_slice(id.as_bytes()))
                .unwrap_or_default(),
        }
    }

    /// Reads the stored form.
    pub fn from_proto(
        proto: Option<&DocumentHeaderProto>,
        min_writer: u8,
    ) -> Result<Self, Damaged> {
        let damaged = |why: &str| Damaged::new("document header", why);
        let DocumentHeaderProto {
            version,
            incarnation,
            state,
            ring,
            is_protected,
            allows_erasure,
            is_followed,
            origin,
            feed_role,
            lineage,
            event_index,
            shortenings,
            has_default_retention,
            has_imported_events,
            orphan_epochs,
            erasure_list,
        } = proto.ok_or_else(|| damaged("missing"))?;
        check_numbers(&[("the version", *version)]).map_err(|why| damaged(&why))?;
        let ring: Option<Vec<_>> = ring
            .chunks(CommitId::BYTES)
            .map(CommitId::from_slice)
            .collect();
        let ring = ring
            .filter(|ring| !ring.is_empty())
            .ok_or_else(|| damaged("invalid commit ids"))?;
        let event_index = event_index
            .as_ref()
            .map(|index| {
                EventIndex::from_proto(index).ok_or_else(|| damaged("invalid event index"))
            })
            .transpose()?;
        let incarnation =
            Incarnation::from_slice(incarnation).ok_or_else(|| damaged("invalid incarnation"))?;
        let state = State::from_number(*state).ok_or_else(|| damaged("unknown state"))?;
        let feed_role = feed_role
            .as_ref()
            .map(|role| FeedRole::from_proto(role).ok_or_else(|| damaged("invalid feed")))
            .transpose()?;
        if let Some(role) = &feed_role {
            role.check_ranges().map_err(|why| damaged(&why))?;
        }
        let features = Features {
            lineage: Lineage::from_slice(lineage),
            shortenings: *shortenings,
            protection: Protection {
                protected: *is_protected,
                allows_erasure: *allows_erasure,
            },
            is_followed: *is_followed,
            origin: Incarnation::from_slice(origin),
            feed_role: feed_role.map(Arc::new),
            event_index,
            has_default_retention: *has_default_retention,
            has_imported_events: *has_imported_events,
            orphan_epochs: *orphan_epochs,
            erasure_list: erasure_list.clone().map(Arc::new),
        };
        Ok(Self {
            version: *version,
            incarnation,
            state,
            min_writer,
            ring,
            features,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::frame::{INDEXED_WRITER, PROTECTED_WRITER};
    use crate::storage::header_fields::feed_role::FeedRef;
    use crate::types::name::ContainerName;

    #[test]
    fn the_ring_holds_the_last_128_commit_ids() {
        let incarnation = Incarnation::fresh();
        let mut header = DocumentHeader::first(incarnation, State::Live);
        let first = header.commit_id();
        for _ in 0..127 {
            let next = header.next(incarnation, State::Live);
            next.check_follows(&header).expect("valid");
            header = next;
        }
        assert!(header.contains(first) && header.covers_since(0));
        header = header.next(incarnation, State::Live);
        assert!(!header.contains(first) && !header.covers_since(0) && header.covers_since(1));
        assert_eq!(
            DocumentHeader::from_proto(Some(&header.to_proto()), WRITER),
            Ok(header)
        );
    }

    #[test]
    fn each_feature_lasts_as_long_as_its_key_its_incarnation_or_its_content() {
        let feed = FeedRef {
            id: Incarnation::fresh(),
            container: ContainerName::Basin("some-basin".try_into().expect("valid")),
            since_version: 1,
        };
        let of_key = Features {
            lineage: Some(Lineage::fresh()),
            shortenings: 2,
            ..Features::default()
        };
        let of_incarnation = Features {
            protection: Protection {
                protected: true,
                allows_erasure: true,
            },
            ..of_key.clone()
        };
        let all = Features {
            is_followed: true,
            origin: Some(Incarnation::fresh()),
            feed_role: Some(Arc::new(FeedRole::Events {
                feed,
                kept_from: 0,
                first_seq_num: 0,
                completeness: crate::storage::header_fields::feed_role::Completeness::Unstated,
            })),
            event_index: Some(EventIndex::new(0)),
            has_default_retention: true,
            has_imported_events: true,
            orphan_epochs: 3,
            erasure_list: Some(Arc::default()),
            ..of_incarnation
        };
        let mut live = DocumentHeader::first(Incarnation::fresh(), State::Live);
        live.features = all.clone();
        assert_eq!(live.without_history().erasure_list(), None);

        for state in [State::Live, State::Deleting] {
            let next = live.next(live.incarnation, state);
            assert_eq!(next.features, all);
            assert_eq!(next.min_writer, INDEXED_WRITER);
        }

        let tombstone = live.next(live.incarnation, State::Tombstone);
        assert_eq!(tombstone.features, of_incarnation);
        assert_eq!(tombstone.min_writer, PROTECTED_WRITER);

        let created_again = tombstone.next(Incarnation::fresh(), State::Live);
        assert_eq!(created_again.features, of_key);
        assert_eq!(created_again.min_writer, WRITER);
    }

    #[test]
    fn a_new_incarnation_needs_a_tombstone_before_it() {
        let live = DocumentHeader::first(Incarnation::fresh(), State::Live);
        assert!(
            live.next(Incarnation::fresh(), State::Live)
                .check_follows(&live)
                .is_err()
        );
        let dead = live.next(live.incarnation, State::Tombstone);
        dead.check_follows(&live).expect("an incarnation may end");
        assert!(
            dead.next(dead.incarnation, State::Live)
                .check_follows(&dead)
                .is_err()
        );
        dead.next(Incarnation::fresh(), State::Live)
            .check_follows(&dead)
            .expect("a name may be used again");
    }
}
