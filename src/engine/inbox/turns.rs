//! Decides whether a few writers commit a stream in turns, and whose turn it is (*pure*).
//!
//! The winner of a race for the manifest knows the next version first, so it would win again and again. The losers would
//! pay for their lost PUTs, and then for the inbox. A few processes do better if each waits for the one before it.
//!
//! Writers sign their ids (`signature.rs`), so all derive the same [`Roster`] from a manifest. They therefore agree on
//! their order, and all change to the inbox together when they become too many. [`Turns`] holds the one thing that a writer
//! decides alone: whether it asks for turns.
//!
//! A turn is no lock. A writer that is late or has crashed is skipped after a short silence, and if two writers both
//! think that it is their turn, the conditional PUT decides as always. See `docs/design/many-writers.md`.

use std::collections::{BTreeMap, BTreeSet};

use crate::engine::inbox::signature::{Signature, WriterId};
use crate::storage::format::inbox::ClosedEpoch;
use crate::types::id::{CommitId, ObjectId, random};

/// Writers up to which a round of turns is shorter than the way through the inbox.
const WRITERS_MAX: usize = 4;
/// Recent commits whose writers are counted. They span several rounds, so that the count does not fluctuate.
const COUNTED_COMMITS: usize = 32;
/// Turns in a row that a writer may miss before the others stop waiting for it.
const MISSED_TURNS_MAX: u32 = 4;
/// Groups for which a writer asks for turns after it has last competed with another process.
const CONTENDED_GROUPS: u32 = 8;
/// Groups for which a writer asks for no turns after it has given one up.
const BACKOFF_GROUPS: u32 = 8;
/// Groups over which their size is averaged.
const MEAN_GROUPS: usize = 8;

/// The recent writers of a stream, according to one version of its manifest.
#[derive(Debug, Default)]
pub(super) struct Roster {
    /// All writers that have signed a recent commit or submission.
    writers: BTreeSet<WriterId>,
    /// The writers that get a turn.
    with_turn: BTreeSet<WriterId>,
    /// Of those, the one that has committed last.
    last: Option<WriterId>,
}

impl Roster {
    /// Reads the signatures of recent commits and epochs, both oldest first.
    ///
    /// Only the last `witnessed` commits earn their writers a turn. Ids carry no time, and earlier ones may be from a fleet that is gone.
    pub(super) fn read(commits: &[CommitId], witnessed: u64, epochs: &[ClosedEpoch]) -> Self {
        let mut roster = Self::default();
        let mut commits_by_writer = BTreeMap::new();
        let mut rounds = 0;
        let newest_first = commits.iter().rev().take(COUNTED_COMMITS);
        for (later_commits, id) in (0..).zip(newest_first) {
            let Some(Signature {
                writer,
                wants_turns,
            }) = Signature::of(id.as_bytes())
            else {
                continue;
            };
            let is_newest = roster.writers.insert(writer);
            if is_newest && wants_turns && later_commits < witnessed && rounds <= MISSED_TURNS_MAX {
                roster.with_turn.insert(writer);
                roster.last.get_or_insert(writer);
            }
            let count = commits_by_writer.entry(writer).or_insert(0);
            *count += 1;
            rounds = rounds.max(*count);
        }
        let submitters = epochs.iter().flat_map(signatures).flatten();
        roster
            .writers
            .extend(submitters.map(|signature| signature.writer));
        roster
    }

    /// Whether all submissions of an epoch came from writers that ask for turns, and so try a direct commit next.
    pub(super) fn covers(&self, epoch: &ClosedEpoch) -> bool {
        let is_covered = |signature: Signature| {
            signature.wants_turns || self.with_turn.contains(&signature.writer)
        };
        signatures(epoch).all(|signature| signature.is_some_and(is_covered))
    }

    /// The number of writers, including `own`.
    pub(super) fn count_with(&self, own: WriterId) -> usize {
        self.writers.len() + usize::from(!self.writers.contains(&own))
    }

    /// The number of writers whose turns come before that of `own`. It is `None` if the writers are too many for turns, or
    /// if no other one asks for them.
    pub(super) fn writers_ahead(&self, own: WriterId) -> Option<usize> {
        if self.count_with(own) > WRITERS_MAX || self.with_turn.iter().all(|writer| *writer == own)
        {
            return None;
        }
        let first = self.last.map_or(0, |last| last.wrapping_add(1));
        let is_ahead = |writer: &&WriterId| writer.wrapping_sub(first) < own.wrapping_sub(first);
        Some(self.with_turn.iter().filter(is_ahead).count())
    }
}

fn signatures(epoch: &ClosedEpoch) -> impl Iterator<Item = Option<Signature>> {
    epoch
        .submissions
        .iter()
        .map(|(id, _)| Signature::of(id.as_bytes()))
}

/// Decides whether the writer of this process asks for turns, and signs its ids accordingly.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    /// Drawn when this writer first competes with another process.
    writer: Option<WriterId>,
    /// The first version that it has tried to replace.
    joined_version: Option<u64>,
    /// Moving average of the encoded size of its groups.
    mean_group_bytes: usize,
    /// Whether its last group had more than one batch.
    had_several_batches: bool,
    /// Groups until it counts as alone again. One client that sends its appends to several processes, one after the other,
    /// makes them all recent writers, but they never compete and must not wait for each other.
    contended_groups: u32,
    /// Groups until its current backoff ends.
    backoff_left: u32,
}

impl Turns {
    /// Notes that a group begins.
    pub(super) fn begin(&mut self) {
        self.contended_groups = self.contended_groups.saturating_sub(1);
        self.backoff_left = self.backoff_left.saturating_sub(1);
    }

    /// Notes that this process and another one had batches for the stream at the same time.
    pub(crate) fn competed(&mut self) {
        self.writer
            .get_or_insert_with(|| WriterId::from_be_bytes(random()));
        self.contended_groups = CONTENDED_GROUPS;
    }

    /// Asks for no turn with the current group.
    pub(crate) fn abstain(&mut self) {
        self.backoff_left = self.backoff_left.max(1);
    }

    /// Asks for no turns for a while, because this writer does better in the inbox.
    pub(super) fn back_off(&mut self) {
        self.backoff_left = BACKOFF_GROUPS;
    }

    /// Whether this writer has competed with another process during its last groups.
    pub(crate) fn is_contended(&self) -> bool {
        self.contended_groups > 0
    }

    /// Whether this writer asks for turns.
    pub(crate) fn wants_turns(&self) -> bool {
        self.is_contended() && self.backoff_left == 0
    }

    /// Notes the number of batches in a group, and their encoded size.
    pub(super) fn note_size(&mut self, batches: usize, group_bytes: usize) {
        self.had_several_batches = batches > 1;
        self.mean_group_bytes =
            (self.mean_group_bytes * (MEAN_GROUPS - 1) + group_bytes) / MEAN_GROUPS;
    }

    /// Whether a round of writers like this one would fill the inline tail faster than it is uploaded. They
    /// would then wait for each other's chunks, whereas submissions are uploaded in parallel.
    pub(super) fn overflows_tail(&self, writers: usize, inline_bytes_max: usize) -> bool {
        // Two callers have too little to share for the inbox to pay off.
        let is_pair = writers <= 2 && !self.had_several_batches;
        !is_pair && writers * self.mean_group_bytes > inline_bytes_max / 2
    }

    /// Notes the version that this writer is about to replace.
    pub(crate) fn note_base(&mut self, version: u64) {
        self.joined_version.get_or_insert(version);
    }

    /// The number of commits up to `version` that were made since this writer started.
    pub(super) fn witnessed_commits(&self, version: u64) -> u64 {
        self.joined_version
            .map_or(0, |joined| version.saturating_sub(joined))
    }

    pub(super) fn signature(&self) -> Option<Signature> {
        Some(Signature {
            writer: self.writer?,
            wants_turns: self.wants_turns(),
        })
    }

    /// A fresh, signed commit id, or `None` if this writer has always been alone.
    pub(super) fn commit_id(&self) -> Option<CommitId> {
        Some(CommitId::from_bytes(self.signature()?.sign(random())))
    }

    /// A fresh submission id, which is signed unless this writer has always been alone.
    pub(super) fn submission_id(&self) -> ObjectId {
        match self.signature() {
            Some(signature) => ObjectId::from_bytes(signature.sign(random())),
            None => ObjectId::fresh(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The id of a writer that is named by a letter, which is a capital if it asks for turns. A dot gives an unsigned id.
    fn id<const BYTES: usize>(letter: u8) -> [u8; BYTES] {
        let signature = Signature {
            writer: letter.to_ascii_uppercase().into(),
            wants_turns: letter.is_ascii_uppercase(),
        };
        if letter == b'.' {
            [0; BYTES]
        } else {
            signature.sign([0; BYTES])
        }
    }

    fn epoch(submitters: &str) -> ClosedEpoch {
        let submission = |letter| (ObjectId::from_bytes(id(letter)), Vec::new());
        ClosedEpoch {
            epoch: 0,
            closed_at_ms: 0,
            continues: false,
            writers: submitters.len() as u64,
            submissions: submitters.bytes().map(submission).collect(),
        }
    }

    fn roster(committers: &str, epochs: &[ClosedEpoch]) -> Roster {
        let commits: Vec<_> = committers
            .bytes()
            .map(id)
            .map(CommitId::from_bytes)
            .collect();
        Roster::read(&commits, 8, epochs)
    }

    /// The writers ahead of A, B and C.
    fn ahead(committers: &str, epochs: &[ClosedEpoch]) -> [Option<usize>; 3] {
        b"ABC".map(|own| roster(committers, epochs).writers_ahead(own.into()))
    }

    #[test]
    fn the_turn_passes_from_the_last_committer_to_the_next_number() {
        assert_eq!(ahead("ABC", &[]), [0, 1, 2].map(Some));
        assert_eq!(ahead("ABCB", &[]), [1, 2, 0].map(Some));
        assert_eq!(ahead("ABCB.d", &[]), [1, 2, 0].map(Some));
    }

    #[test]
    fn a_writer_is_awaited_until_it_withdraws_or_keeps_missing_its_turn() {
        assert_eq!(ahead("BAAAA", &[])[0], Some(1));
        assert_eq!(ahead("BAAAAA", &[])[0], None);
        assert_eq!(ahead("B.......A", &[])[0], None, "B was not witnessed");
        assert_eq!(ahead("BAbA", &[])[0], None);
        assert_eq!(ahead("AA", &[epoch("B")])[0], None, "B has not committed");
    }

    #[test]
    fn a_fifth_writer_ends_the_turns_of_all() {
        assert_eq!(ahead("ABCD", &[]), [0, 1, 2].map(Some));
        assert_eq!(ahead("eABCD", &[]), [None; 3]);
        assert_eq!(ahead("ABC", &[epoch("DE")]), [None; 3]);
    }

    #[test]
    fn turns_do_not_serve_submitters_that_ask_for_none() {
        let covers = |submitters| roster("AB", &[]).covers(&epoch(submitters));
        assert!(covers("bC"));
        assert!(!covers("Bc"));
        assert!(!covers("B."));
    }

    #[test]
    fn a_writer_asks_for_turns_while_it_competes() {
        let mut turns = Turns::default();
        turns.begin();
        assert_eq!(turns.commit_id(), None);
        turns.competed();
        assert_ne!(turns.commit_id(), turns.commit_id());
        for _ in 0..CONTENDED_GROUPS {
            assert!(turns.wants_turns());
            turns.begin();
        }
        assert!(!turns.wants_turns());
    }

    #[test]
    fn only_lasting_large_groups_of_more_than_two_callers_overflow_the_tail() {
        let mut turns = Turns::default();
        turns.note_size(1, 20_000);
        assert!(!turns.overflows_tail(4, 32_768));
        for _ in 0..8 {
            turns.note_size(1, 20_000);
        }
        assert!(turns.overflows_tail(3, 32_768));
        assert!(!turns.overflows_tail(2, 32_768));
        turns.note_size(2, 20_000);
        assert!(turns.overflows_tail(2, 32_768));
    }

    #[test]
    fn a_writer_that_gives_up_its_turn_asks_for_none_for_a_while() {
        let mut turns = Turns::default();
        turns.back_off();
        for _ in 0..BACKOFF_GROUPS {
            assert!(!turns.wants_turns());
            turns.begin();
            turns.competed();
        }
        assert!(turns.wants_turns());
    }
}
