//! Decides whether a few busy writers commit a stream in turns, and whose turn it is (*pure*).
//!
//! The winner of a race for the manifest knows the next version first, so it would win again and again. The losers would
//! pay for their lost PUTs, and then for the inbox. A few processes do better if each waits for the one before it.
//!
//! Writers sign their ids (`signature.rs`), so all derive the same [`Roster`] from a manifest. They therefore agree on
//! their order, and all change to the inbox together when they become too many. [`Turns`] holds the one thing that a writer
//! decides alone: whether it is busy enough to ask for turns.
//!
//! A turn is no lock. A writer that is late or has crashed is skipped after a short silence, and if two writers both
//! think that it is their turn, the conditional PUT decides as always. See `docs/design/many-writers.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::engine::contention::signature::{Signature, WriterId};
use crate::storage::format::inbox::ClosedEpoch;
use crate::types::id::{CommitId, ObjectId, random};

/// Writers up to which a round of turns is shorter than the way through the inbox.
const WRITERS_MAX: usize = 4;
/// Recent commits whose writers are counted. They span several rounds, so that the count does not fluctuate.
const COUNTED_COMMITS: usize = 32;
/// Time without a commit after which a writer skips the one before it, in durations of a PUT.
const SILENCE_PUTS: f64 = 1.75;
/// Replaces [`SILENCE_PUTS`] for a writer that hardly ever pauses.
const SATURATED_SILENCE_PUTS: f64 = 3.0;
/// Additional silence for each further writer that is skipped, in durations of a PUT.
const STAGGER_PUTS: f64 = 0.75;
/// Turns in a row that a writer may miss before the others stop waiting for it.
const MISSED_TURNS_MAX: u32 = 4;
/// Time for which a writer is awaited after its submission was committed, in durations of a PUT.
const SUBMITTER_AWAITED_PUTS: u32 = 8;
/// Mean pause between two groups up to which a writer is busy, in durations of a PUT.
const BUSY_PAUSE_PUTS: u32 = 8;
/// Longest pause that enters that mean, in durations of a PUT, so that a writer soon recovers from an idle hour.
const PAUSE_PUTS_MAX: u32 = 16;
/// Pause after which a writer assumes that the others have stopped as well, in durations of a PUT.
const IDLE_PUTS: u32 = 64;
/// Groups for which a writer stays busy after it has last competed with another process.
const CONTENDED_GROUPS: u32 = 8;
/// Shortest backoff of a writer that has given up its turn, in groups.
const BACKOFF_GROUPS_MIN: u32 = 8;
/// Longest backoff of a writer that has given up its turn, in groups.
const BACKOFF_GROUPS_MAX: u32 = 2_048;

/// The recent writers of a stream, according to one version of its manifest.
#[derive(Debug, Default)]
pub(super) struct Roster {
    /// All writers that have signed a recent commit or submission.
    writers: BTreeSet<WriterId>,
    /// The writers that get a turn.
    busy: BTreeSet<WriterId>,
    /// The busy writer that has committed last.
    last: Option<WriterId>,
}

impl Roster {
    /// Reads the signatures of recent commits and epochs, both oldest first. `put` is the duration of a PUT.
    ///
    /// Only the last `witnessed` commits earn their writers a turn. Ids carry no time, so earlier ones may be hours old.
    pub(super) fn read(
        commits: &[CommitId],
        witnessed: u64,
        epochs: &[ClosedEpoch],
        now_ms: u64,
        put: Duration,
    ) -> Self {
        let mut roster = Self::default();
        let mut commits_by_writer = BTreeMap::new();
        let mut rounds = 0;
        let newest_first = commits.iter().rev().take(COUNTED_COMMITS);
        for (later_commits, id) in (0..).zip(newest_first) {
            let Some(Signature { writer, is_busy }) = Signature::of(id.as_bytes()) else {
                continue;
            };
            let is_newest = roster.writers.insert(writer);
            if is_newest && is_busy && later_commits < witnessed && rounds <= MISSED_TURNS_MAX {
                roster.busy.insert(writer);
                roster.last.get_or_insert(writer);
            }
            let count = commits_by_writer.entry(writer).or_insert(0);
            *count += 1;
            rounds = rounds.max(*count);
        }
        for epoch in epochs {
            let age = Duration::from_millis(now_ms.abs_diff(epoch.closed_at_ms));
            for Signature { writer, is_busy } in signatures(epoch).flatten() {
                roster.writers.insert(writer);
                if is_busy && age < put * SUBMITTER_AWAITED_PUTS {
                    roster.busy.insert(writer);
                }
            }
        }
        roster
    }

    /// Whether all submissions of an epoch came from busy writers, which will not need the inbox if they take turns.
    pub(super) fn covers(&self, epoch: &ClosedEpoch) -> bool {
        let is_covered =
            |signature: Signature| signature.is_busy || self.busy.contains(&signature.writer);
        signatures(epoch).all(|signature| signature.is_some_and(is_covered))
    }

    /// The number of writers, including `own`.
    pub(super) fn count_with(&self, own: WriterId) -> usize {
        self.writers.len() + usize::from(!self.writers.contains(&own))
    }

    /// The number of writers whose turns come before that of `own`. It is `None` if the writers are too many for turns, or
    /// if no other one is busy.
    pub(super) fn writers_ahead(&self, own: WriterId) -> Option<usize> {
        if self.count_with(own) > WRITERS_MAX || self.busy.iter().all(|writer| *writer == own) {
            return None;
        }
        let first = self.last.map_or(0, |last| last.wrapping_add(1));
        let is_ahead = |writer: &&WriterId| writer.wrapping_sub(first) < own.wrapping_sub(first);
        Some(self.busy.iter().filter(is_ahead).count())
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
    /// The first version that it has tried to replace since it started, or was last idle for long.
    joined_version: Option<u64>,
    /// Moving average of the pauses between its groups.
    mean_pause: Option<Duration>,
    /// Moving average of the encoded size of its groups.
    mean_group_bytes: usize,
    /// Whether its last group had more than one batch.
    has_several_callers: bool,
    /// Whether its pauses are so short that it would use most of its turns.
    is_frequent: bool,
    /// Groups until it counts as alone again. One client that sends its appends to several processes, one after the other,
    /// makes them all frequent writers, but they never compete and must not wait for each other.
    contended_groups: u32,
    /// Groups until its current backoff ends.
    backoff_left: u32,
    /// Length of its last backoff in groups, less the turns that have succeeded since.
    backoff: u32,
}

impl Turns {
    /// Notes that a group begins, `pause` after the last one was answered.
    pub(super) fn begin(&mut self, pause: Duration, put: Duration) {
        if pause > put * IDLE_PUTS {
            self.joined_version = None;
        }
        let pause = pause.min(put * PAUSE_PUTS_MAX);
        let mean = self.mean_pause.map_or(pause, |mean| (mean * 7 + pause) / 8);
        self.mean_pause = Some(mean);
        self.is_frequent = mean <= put * BUSY_PAUSE_PUTS;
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

    /// Stops asking for turns, with exponential backoff, because this writer does better in the inbox.
    pub(super) fn back_off(&mut self) {
        self.backoff = (self.backoff * 4).clamp(BACKOFF_GROUPS_MIN, BACKOFF_GROUPS_MAX);
        self.backoff_left = self.backoff;
    }

    /// Notes that this writer has committed in its turn, which shortens its next backoff.
    pub(super) fn succeeded(&mut self) {
        self.backoff = self.backoff.saturating_sub(1);
    }

    /// Whether this writer has competed with another process during its last groups.
    pub(crate) fn is_contended(&self) -> bool {
        self.contended_groups > 0
    }

    /// Whether this writer asks for turns.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_frequent && self.is_contended() && self.backoff_left == 0
    }

    /// The time without a commit after which this writer skips the writers ahead of it. A turn usually takes little more than
    /// a PUT. The times are staggered, so that the waiting writers do not all commit at once.
    pub(super) fn silence_max(&self, writers_ahead: usize, put: Duration) -> Duration {
        let Some(further) = writers_ahead.checked_sub(1) else {
            return Duration::ZERO;
        };
        // If this writer always has batches, the others probably do too, and a silent one is late rather than idle.
        let is_saturated = self.mean_pause.is_some_and(|pause| pause < put / 4);
        let puts = if is_saturated {
            SATURATED_SILENCE_PUTS
        } else {
            SILENCE_PUTS
        };
        put.mul_f64(puts + STAGGER_PUTS * further as f64)
    }

    /// Notes the number of batches in a group, and their encoded size.
    pub(crate) fn note_size(&mut self, batches: usize, group_bytes: usize) {
        self.has_several_callers = batches > 1;
        self.mean_group_bytes = (self.mean_group_bytes * 7 + group_bytes) / 8;
    }

    /// Whether a round of writers like this one would fill the inline tail faster than it is uploaded. They
    /// would then wait for each other's chunks, whereas submissions are uploaded in parallel.
    pub(super) fn overflows_tail(&self, writers: usize, inline_bytes_max: usize) -> bool {
        // Two callers have too little to share for the inbox to pay off.
        let is_pair = writers <= 2 && !self.has_several_callers;
        !is_pair && writers * self.mean_group_bytes > inline_bytes_max / 2
    }

    /// Notes the version that this writer is about to replace.
    pub(crate) fn note_base(&mut self, version: u64) {
        self.joined_version.get_or_insert(version);
    }

    /// The number of commits up to `version` that were made since this writer started, or was last idle for long.
    pub(super) fn witnessed_commits(&self, version: u64) -> u64 {
        self.joined_version
            .map_or(0, |joined| version.saturating_sub(joined))
    }

    pub(super) fn signature(&self) -> Option<Signature> {
        Some(Signature {
            writer: self.writer?,
            is_busy: self.is_busy(),
        })
    }

    /// A fresh, signed commit id, or `None` if this writer has always been alone.
    pub(crate) fn commit_id(&self) -> Option<CommitId> {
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

    const PUT: Duration = Duration::from_millis(40);
    const NOW: u64 = 1_000_000;

    /// The id of a writer that is named by a letter, which is a capital if it is busy. A dot gives an unsigned id.
    fn id<const BYTES: usize>(letter: u8) -> [u8; BYTES] {
        let signature = Signature {
            writer: letter.to_ascii_uppercase().into(),
            is_busy: letter.is_ascii_uppercase(),
        };
        if letter == b'.' {
            [0; BYTES]
        } else {
            signature.sign([0; BYTES])
        }
    }

    fn epoch(submitters: &str, age_ms: u64) -> ClosedEpoch {
        let submission = |letter| (ObjectId::from_bytes(id(letter)), Vec::new());
        ClosedEpoch {
            epoch: 0,
            closed_at_ms: NOW - age_ms,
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
        Roster::read(&commits, 8, epochs, NOW, PUT)
    }

    /// The writers ahead of A, B and C.
    fn ahead(committers: &str, epochs: &[ClosedEpoch]) -> [Option<usize>; 3] {
        b"ABC".map(|own| roster(committers, epochs).writers_ahead(own.into()))
    }

    #[test]
    fn the_turn_passes_from_the_last_busy_committer_to_the_next_number() {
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
        assert_eq!(ahead("AA", &[epoch("B", 0)])[0], Some(1));
        assert_eq!(ahead("AA", &[epoch("B", 1_000)])[0], None);
    }

    #[test]
    fn a_fifth_writer_ends_the_turns_of_all() {
        assert_eq!(ahead("ABCD", &[]), [0, 1, 2].map(Some));
        assert_eq!(ahead("eABCD", &[]), [None; 3]);
        assert_eq!(ahead("ABC", &[epoch("DE", 1_000)]), [None; 3]);
    }

    #[test]
    fn turns_do_not_serve_submitters_that_ask_for_none() {
        let covers = |submitters| roster("AB", &[]).covers(&epoch(submitters, 0));
        assert!(covers("bC"));
        assert!(!covers("Bc"));
        assert!(!covers("B."));
    }

    #[test]
    fn a_writer_is_busy_while_it_competes_and_its_pauses_are_short() {
        let mut turns = Turns::default();
        turns.begin(PUT, PUT);
        assert_eq!(turns.commit_id(), None);
        turns.competed();
        assert_ne!(turns.commit_id(), turns.commit_id());
        for _ in 0..CONTENDED_GROUPS {
            assert!(turns.is_busy());
            turns.begin(PUT, PUT);
        }
        assert!(!turns.is_busy());

        let mut occasional = Turns::default();
        occasional.begin(PUT * 10, PUT);
        occasional.competed();
        assert!(!occasional.is_busy());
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
    fn the_backoff_grows_while_turns_fail() {
        let mut turns = Turns::default();
        for expected in [8, 32, 128, 512, 2_048, 2_048] {
            turns.back_off();
            for _ in 0..expected {
                assert!(!turns.is_busy());
                turns.begin(PUT, PUT);
                turns.competed();
            }
            assert!(turns.is_busy());
        }
    }
}
