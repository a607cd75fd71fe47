//! Repairs journals, and moves what is left of their records into manifests.
//!
//! One lost entry can hold acknowledged records of many streams. The repair has three stages:
//!
//! 1. The journal is ended, so that its server adds nothing.
//! 2. Each attached stream gets a manifest that needs no journal. Gaps between surviving records become placeholders.
//!    If the newest records may be lost, the stream begins a new history, because their positions will be used again.
//! 3. The journal's index moves beyond the lost entries.
//!
//! The last stage hides the gap from readers, so it runs only once no stream is attached any more. After a crash before
//! it, the next verification finds the damage again. A stream that changes concurrently fails its conditional write,
//! and is left to the next plan.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};
use tokio::sync::OnceCell;

use crate::cli::inspect::Damage;
use crate::cli::repair::work::{Error, Result, Work};
use crate::cli::repair::writer::{Writer, push_commit};
use crate::cli::repair::{piece::Piece, saved::append_newer};
use crate::storage::cas::commit::{Commit, Outcome, check_writer};
use crate::storage::cas::document::load;
use crate::storage::damage::damaged::salvage;
use crate::storage::damage::journal_survey::{self, READS_AT_ONCE, Survey};
use crate::storage::damage::stream_notes::note_history;
use crate::storage::feed_marking::{mark_repaired, mark_shortened};
use crate::storage::format::due_marker::DueMarker;
use crate::storage::format::journal::{Content, Entry, EntryId, Index, Portion};
use crate::storage::format::manifest::{Attachment, LogState, Manifest};
use crate::storage::format::{identity::Identity, salvage::SalvageOutcome, tail::InlineCommit};
use crate::storage::key;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::{display::count, time::Deadline};

type ByStream = HashMap<StreamHash, JournalRecords>;

/// Reads each journal once for all steps of a plan.
#[derive(Default)]
pub(super) struct Journals {
    damaged: HashMap<Incarnation, DamagedJournal>,
    /// The streams without a usable manifest, whose records are searched for in all journals.
    searched: HashSet<StreamHash>,
    found: OnceCell<ByStream>,
}

#[derive(Default)]
struct DamagedJournal {
    /// The streams that are attached to the journal, each with the number of its first entry.
    streams: HashMap<StreamHash, u64>,
    read: OnceCell<(Survey, ByStream)>,
}

/// What a journal still has of a stream.
#[derive(Default)]
pub(super) struct JournalRecords {
    /// The commits, by their first sequence number.
    commits: BTreeMap<u64, InlineCommit>,
    /// State of the stream after the last commit.
    pub(super) log: LogState,
    /// The number of the newest entry with records of the stream.
    newest: Option<u64>,
    /// Number of the first entry whose records no longer belong to this attachment of the stream.
    left_at: Option<u64>,
}

impl JournalRecords {
    fn add(&mut self, number: u64, portion: &Portion) {
        if portion.log.next_seq_num <= self.log.next_seq_num {
            // The sequence numbers did not advance, so the stream was deleted and created again.
            self.left_at.get_or_insert(number);
        }
        if self.left_at.is_some() {
            return;
        }
        let mut commits = portion.commits.clone();
        commits.detach();
        let mut seq_num = portion.log.next_seq_num.saturating_sub(commits.count());
        for commit in commits.0 {
            let commit = self.commits.entry(seq_num).or_insert(commit);
            seq_num += commit.count;
        }
        self.log = portion.log.clone();
        self.newest = Some(number);
    }

    /// The runs of consecutive records.
    pub(super) fn pieces(&self) -> Vec<Piece> {
        let commits: Vec<_> = self.commits.iter().collect();
        let runs = commits.chunk_by(|(first, commit), (next, _)| **first + commit.count == **next);
        runs.filter_map(|run| {
            let commits: Vec<_> = run.iter().map(|(_, commit)| (*commit).clone()).collect();
            Piece::of_commits(*run.first()?.0, &commits)
        })
        .collect()
    }

    /// Adds the commits of one of those runs to the inline tail.
    pub(super) fn push_commits(&self, seq_nums: Range<u64>, next: &mut Manifest) {
        for (_, commit) in self.commits.range(seq_nums) {
            push_commit(next, commit.clone());
        }
    }

    /// Adds the records to a manifest, with placeholders for those between them.
    pub(super) async fn append_to(
        &self,
        next: &mut Manifest,
        writer: &mut Writer<'_, '_>,
    ) -> Result<()> {
        let start = next.log.next_seq_num;
        for (seq_num, commit) in self.commits.range(start..) {
            if commit.arrival_ms >= next.log.last_arrival_ms && *seq_num >= next.log.next_seq_num {
                writer
                    .append_lost(next, *seq_num, commit.arrival_ms)
                    .await?;
                push_commit(next, commit.clone());
            }
        }
        if next.log.next_seq_num > start {
            next.log = LogState {
                next_seq_num: next.log.next_seq_num,
                trim_point: self.log.trim_point.max(next.log.trim_point),
                ..self.log.clone()
            };
        }
        Ok(())
    }
}

impl Journals {
    pub(super) fn new<'a>(all: impl Iterator<Item = &'a Damage>) -> Self {
        let mut journals = Self::default();
        for damage in all {
            if let Damage::Attached(identity, at) = damage {
                let journal = journals.damaged.entry(at.journal).or_default();
                journal.streams.insert(identity.hash(), at.from);
            } else if let Damage::Manifest(identity) | Damage::LostManifest(identity, _) = damage {
                journals.searched.insert(identity.hash());
            }
        }
        journals
    }

    /// The newest records of a stream without a manifest. Ends all journals, unless the step is being planned.
    pub(super) async fn search(
        &self,
        work: &Work<'_>,
        hash: &StreamHash,
    ) -> Result<Option<&JournalRecords>> {
        let search_all = || self.search_all(work);
        let found = self.found.get_or_try_init(search_all).await?;
        Ok(found.get(hash))
    }

    async fn search_all(&self, work: &Work<'_>) -> Result<ByStream> {
        let store = work.store();
        let mut found = ByStream::new();
        if work.accepted.is_some() {
            journal_survey::end_all(store, work.now_ms()).await?;
        }
        let search = |id| async move {
            let mut found = Vec::new();
            let survey = Survey::of(store, id).await?;
            for (hash, newest) in survey.newest {
                if !self.searched.contains(&hash) {
                    continue;
                }
                let portion = async |number| {
                    journal_survey::entry(store, id, number)
                        .await
                        .map(|entry| entry?.portion(&hash).cloned())
                };
                let Some(last) = portion(newest).await? else {
                    continue;
                };
                let mut pending = JournalRecords::default();
                for number in &last.earlier {
                    if let Some(earlier) = portion(*number).await? {
                        pending.add(*number, &earlier);
                    }
                }
                pending.add(newest, &last);
                found.push((hash, pending));
            }
            Ok::<_, Error>(found)
        };
        let mut searches = stream::iter(journal_survey::ids(store).await?)
            .map(search)
            .buffered(READS_AT_ONCE);
        let end =
            |pending: &JournalRecords| (pending.log.last_arrival_ms, pending.log.next_seq_num);
        while let Some(mut more) = searches.try_next().await? {
            more.retain(|(hash, pending)| {
                found
                    .get(hash)
                    .is_none_or(|known| end(known) < end(pending))
            });
            found.extend(more);
        }
        Ok(found)
    }
}

impl DamagedJournal {
    async fn read(&self, work: &Work<'_>, id: Incarnation) -> Result<(Survey, ByStream)> {
        if work.accepted.is_some() {
            journal_survey::end(work.store(), id, work.now_ms()).await?;
        }
        let mut found: ByStream = self
            .streams
            .keys()
            .map(|hash| (*hash, JournalRecords::default()))
            .collect();
        let streams = &self.streams;
        let each = |entry: &Entry| {
            let Entry {
                number, content, ..
            } = entry;
            let counts = |hash: &StreamHash| streams.get(hash).is_some_and(|from| from <= number);
            match content {
                Content::Append(portions) => {
                    for portion in portions.iter().filter(|portion| counts(&portion.hash)) {
                        found.entry(portion.hash).or_default().add(*number, portion);
                    }
                }
                Content::Release(hashes) => {
                    for hash in hashes.iter().filter(|hash| counts(hash)) {
                        let pending = found.entry(*hash).or_default();
                        pending.left_at.get_or_insert(*number);
                    }
                }
                Content::End => {}
            }
        };
        let from = streams.values().min().copied().unwrap_or_default();
        let survey = Survey::with_entries(work.store(), id, from, each).await?;
        for number in &survey.damaged {
            work.set_aside(&key::journal_entry(id, *number)).await?;
        }
        Ok((survey, found))
    }
}

/// Commits what a damaged journal has of a stream to its manifest.
pub(super) async fn detach(
    work: &mut Work<'_>,
    journals: &Journals,
    identity: &Identity,
    at: Attachment,
) -> Result<()> {
    let journal = journals.damaged.get(&at.journal).ok_or(Error::Changed)?;
    let (survey, found) = journal
        .read
        .get_or_try_init(|| journal.read(work, at.journal))
        .await?;
    let base = load::<Manifest>(work.store(), identity).await?;
    let base = base.ok_or(Error::Changed)?;
    let attachment = Attachment {
        included: at.from,
        ..at
    };
    if base.doc.journal != Some(attachment) {
        return Err(Error::Changed);
    }
    check_writer(&base.doc, identity)?;
    let pending = found.get(&base.doc.hash).ok_or(Error::Changed)?;
    let mut next = base.doc.next();
    work.load_saved(&base.doc, Some(base.doc.header.history()))
        .await?;
    let mut writer = Writer::new(work, &base.doc);
    append_newer(&mut writer, &mut next).await?;
    pending.append_to(&mut next, &mut writer).await?;
    writer.shrink(&mut next).await?;
    let lost = writer.finish().await?.lost;
    let saved = next.log.next_seq_num - base.doc.log.next_seq_num - lost;
    work.does_with_records(format!(
        "take the stream out of the journal, with {} from there",
        count(saved, "record")
    ));
    // Entries that may have had later records.
    let later =
        pending.newest.map_or(at.from, |newest| newest + 1)..pending.left_at.unwrap_or(u64::MAX);
    let is_cut_off = survey.is_empty() || at.from > survey.end.unwrap_or(survey.reach);
    let may_be_shorter = is_cut_off
        || survey
            .newest
            .get(&next.hash)
            .is_some_and(|newest| *newest >= later.start)
        || survey
            .lost
            .iter()
            .any(|lost| lost.start < later.end && lost.end > later.start);
    if may_be_shorter {
        work.loses_from(next.log.next_seq_num);
    }
    if is_cut_off {
        work.loses("the end of the journal: its other streams may lack their newest records, too");
    }
    if !work.may_commit()? {
        return Ok(());
    }
    let has_index = next.header.event_index().is_some();
    if has_index
        || next.levels != base.doc.levels
        || next.log.last_trim() > base.doc.log.last_trim()
    {
        // The sweeper has new work (I-13).
        next.due_marker = work
            .engine
            .stream(identity)
            .schedule_visit_of(&next, work.now_ms())
            .await?;
    }
    if may_be_shorter {
        next.header.begin_history();
        mark_shortened(work.store(), &mut next).await?;
    } else {
        // Records may have become placeholders, which the existing segments do not list.
        next.header.renew_event_index();
        mark_repaired(work.store(), &mut next).await?;
    }
    let options = work.engine.options();
    let limits = &options.manifest_limits;
    let deadline = Deadline::after(options.write_timeout);
    let commit = Commit {
        id: identity,
        base: Some(&base),
        next: &next,
        limits,
        deadline,
    };
    if let Outcome::Conflict(_) = commit.send(work.store(), work.engine.latency()).await? {
        return Err(Error::Changed);
    }
    if may_be_shorter {
        note_history(work.store(), &next).await;
    }
    Ok(())
}

/// Asks the sweeper to visit a journal.
pub(super) async fn add_marker(work: &mut Work<'_>, id: Incarnation) -> Result<()> {
    work.does("write the due marker again");
    let marker = DueMarker::Journal { id };
    work.put(&marker.key(work.now_ms()), marker.encode()).await
}

/// Corrects the entries of a journal, and writes an index that leads readers past the lost ones.
pub(super) async fn repair(work: &mut Work<'_>, id: Incarnation) -> Result<()> {
    let store = work.store();
    let mut survey = Survey::of(store, id).await?;
    if !survey.lost.is_empty() && work.accepted.is_some() {
        journal_survey::end(store, id, work.now_ms()).await?;
        survey = Survey::of(store, id).await?;
    }
    for number in survey.damaged {
        let key = key::journal_entry(id, number);
        let entry = EntryId {
            journal: id,
            number,
        };
        match salvage::<Entry>(store, &entry).await? {
            Some((SalvageOutcome::Corrected(_, original), object)) => {
                work.correct(&key, original, &object).await?;
            }
            _ => work.set_aside(&key).await?,
        }
    }
    let lost_entries: u64 = survey.lost.iter().map(|lost| lost.end - lost.start).sum();
    match lost_entries {
        0 if survey.has_index => return Ok(()),
        0 => work.does("rebuild the index from the entries"),
        lost => {
            work.does("end the journal, and skip what it has lost");
            work.loses(format!(
                "{lost} of its entries; each stream that may need them is named in a repair of its own"
            ));
        }
    }
    if work.may_commit()? {
        let index = Index {
            next: survey.reach,
            newest: survey.newest.into_iter().collect(),
            ..Index::first(id, work.now_ms(), None)
        };
        journal_survey::replace_index(store, index).await?;
    }
    Ok(())
}
