//! Reads and ends journals whose objects may be damaged or missing.
//!
//! The engine reads the entries of a journal by number, and stops at the first that it cannot read. A lost entry would
//! thus hide all later records. A [`Survey`] instead lists the journal, reads the entries that its index does not cover
//! yet, and reports the gaps among them. Verifications and repairs rely on it.
//!
//! The owner of a journal appends without looking at manifests, so it must be fenced off before a manifest is replaced.
//! [`end`] does that by creating an end entry under the next free number. A busy owner could win each such race, so a
//! further end is written some distance ahead. An interrupted call can be retried. See `docs/design/journals.md`.

use std::collections::BTreeMap;
use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};

use crate::storage::cas::header::{Document, State};
use crate::storage::damage::damaged::{overwrite, salvage, set_aside};
use crate::storage::format::journal::{Content, Entry, EntryId, Index};
use crate::storage::format::salvage::SalvageOutcome;
use crate::storage::{Error, key};
use crate::store::{self, ListQuery, Pages, Store};
use crate::types::id::{Incarnation, StreamHash};
use crate::types::limits::LIST_PAGE_NAMES_MAX;

/// Entries, or journals, that are read at the same time.
pub(crate) const READS_AT_ONCE: usize = 16;
/// Keys in one listing. A directory bucket lists the whole journal for each.
const LISTED_MAX: usize = 100_000;
/// Distance at which an end is written before a busy owner gets there.
const END_AHEAD: u64 = 64;
/// Entries that may be added while a journal is being ended.
const END_ATTEMPTS_MAX: usize = 4_096;

type Result<T> = std::result::Result<T, Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IndexState {
    Intact,
    /// The index is damaged or missing, so the entries must be read instead.
    Unusable,
    /// Neither the index nor any records are left. An index exists before a stream names its journal, and is never
    /// removed. So either the journal was never opened, or its streams may have lost records.
    Vanished,
}

/// What a journal has, and what it lacks, from its index on.
#[derive(Debug)]
pub(crate) struct Survey {
    /// Whether the stored index is intact.
    pub(crate) has_index: bool,
    has_vanished: bool,
    /// Number of the first entry that the index does not cover.
    indexed: u64,
    /// Number after the last entry that may have records.
    pub(crate) reach: u64,
    /// Number of the entry that ends the journal.
    pub(crate) end: Option<u64>,
    /// Entries before `reach` that are missing or destroyed.
    pub(crate) lost: Vec<Range<u64>>,
    /// Entries that exist, but are not intact.
    pub(crate) damaged: Vec<u64>,
    /// Entry with the newest records of each stream, as far as known.
    pub(crate) newest: BTreeMap<StreamHash, u64>,
    /// Number after the last entry that was read, and the numbers that are missing since `reach`.
    next: u64,
    gaps: Vec<Range<u64>>,
}

impl Survey {
    /// Reads a journal from its index on.
    pub(crate) async fn of(store: &dyn Store, id: Incarnation) -> Result<Self> {
        Self::with_entries(store, id, u64::MAX, |_| ()).await
    }

    /// Surveys a journal, and starts no later than at entry `from`. Passes the readable entries to `each`, in order.
    pub(crate) async fn with_entries(
        store: &dyn Store,
        id: Incarnation,
        from: u64,
        mut each: impl FnMut(&Entry) + Send,
    ) -> Result<Self> {
        let (
            Index {
                next,
                newest,
                header,
                ..
            },
            state,
        ) = read_index(store, id, 0).await?;
        let has_index = state == IndexState::Intact || header.state == State::Tombstone;
        let mut survey = Self {
            has_index,
            has_vanished: state == IndexState::Vanished,
            indexed: next,
            reach: next,
            end: None,
            lost: Vec::new(),
            damaged: Vec::new(),
            newest: newest.into_iter().collect(),
            next,
            gaps: Vec::new(),
        };
        let read = move |number| async move {
            Ok::<_, Error>((
                number,
                salvage::<Entry>(
                    store,
                    &EntryId {
                        journal: id,
                        number,
                    },
                )
                .await?,
            ))
        };
        let numbers = stream::iter(all_numbers(store, id, from.min(next)).await?);
        let mut entries = numbers.map(read).buffered(READS_AT_ONCE).boxed();
        while let Some((number, found)) = entries.try_next().await? {
            let Some((entry, _)) = found else { continue };
            if !matches!(entry, SalvageOutcome::Intact(_)) {
                survey.damaged.push(number);
            }
            let entry = entry.into_doc();
            entry.iter().for_each(&mut each);
            if number >= survey.indexed {
                survey.add(number, entry.map(|entry| entry.content));
            }
        }
        Ok(survey)
    }

    fn add(&mut self, number: u64, content: Option<Content>) {
        self.gaps
            .extend(Some(self.next..number).filter(|gap| !gap.is_empty()));
        self.next = number.saturating_add(1);
        match content {
            Some(Content::End) if self.gaps.is_empty() => {
                return self.end = self.end.or(Some(number));
            }
            // End and release entries may be written ahead, so they do not prove that the entries before them were
            // lost.
            Some(Content::End | Content::Release(_)) => return,
            Some(Content::Append(portions)) => {
                self.newest
                    .extend(portions.iter().map(|portion| (portion.hash, number)));
            }
            None => self.gaps.push(number..self.next),
        }
        // An end entry that records follow was written in the place of a lost entry.
        self.lost.extend(self.end.take().map(|end| end..end + 1));
        self.lost.append(&mut self.gaps);
        self.reach = self.next;
    }

    /// Whether nothing is left of the journal.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_index && self.next == 0 || self.has_vanished && self.reach == 0
    }
}

/// Ends a journal after its last records, so that its owner adds none. Takes no number of a lost entry before them.
pub(crate) async fn end(store: &dyn Store, id: Incarnation, now_ms: u64) -> Result<()> {
    let survey = Survey::of(store, id).await?;
    if survey.end.is_some() || survey.is_empty() {
        return Ok(());
    }
    let write = move |number| async move {
        let at = EntryId {
            journal: id,
            number,
        };
        match store
            .create(
                &Entry::key(&at),
                Entry::new(at, now_ms, Content::End).encode(),
            )
            .await
        {
            Ok(_) => Ok(Some(Content::End)),
            Err(error @ store::Error::Conflict { .. }) => match salvage::<Entry>(store, &at).await?
            {
                Some((found, _)) => Ok(found.into_doc().map(|entry| entry.content)),
                None => Err(Error::Store(error)),
            },
            Err(error) => Err(Error::Store(error)),
        }
    };
    let mut distance = Some(END_AHEAD);
    for number in (survey.reach..u64::MAX).take(END_ATTEMPTS_MAX) {
        match (write(number).await?, distance) {
            (Some(Content::End), _) => return Ok(()),
            (Some(Content::Append(_)), Some(ahead)) => {
                distance =
                    (write(number + ahead).await? != Some(Content::End)).then_some(ahead * 2);
            }
            _ => {}
        }
    }
    Err(Error::Expired {
        key: key::journal(id),
    })
}

/// Ends all journals. Without its manifest, nobody knows in which of them a server still appends to a stream.
pub(crate) async fn end_all(store: &dyn Store, now_ms: u64) -> Result<()> {
    let ids = stream::iter(ids(store).await?).map(Ok);
    ids.try_for_each_concurrent(READS_AT_ONCE, move |id| end(store, id, now_ms))
        .await
}

/// The index of a journal for a reader that is at entry `next`, and the state of the stored one.
///
/// An index only saves requests, until the sweeper removes entries. Then the last entry of the owner has no records (I-22), and
/// the manifests have everything before it.
pub(crate) async fn read_index(
    store: &dyn Store,
    id: Incarnation,
    next: u64,
) -> Result<(Index, IndexState)> {
    let stored = salvage::<Index>(store, &id).await?;
    if let Some((SalvageOutcome::Intact(index), _)) = stored {
        let state = if index.header.is_live() {
            IndexState::Intact
        } else {
            IndexState::Vanished
        };
        return Ok((index, state));
    }
    let mut index = Index::first(id, 0, None);
    let first = numbers(store, id, next, LIST_PAGE_NAMES_MAX).await?;
    let mut has_vanished = stored.is_none() && next == 0 && first.first() != Some(&0);
    if !first
        .into_iter()
        .zip(next..)
        .all(|(number, expected)| number == expected)
    {
        for number in all_numbers(store, id, next).await?.into_iter().rev() {
            if let Some(Entry {
                content: Content::Append(portions),
                written_ms,
                ..
            }) = entry(store, id, number).await?
            {
                if portions.is_empty() {
                    index.next = number + 1;
                    index.written_ms = written_ms;
                }
                has_vanished = false;
                break;
            }
        }
    }
    Ok((
        index,
        if has_vanished {
            IndexState::Vanished
        } else {
            IndexState::Unusable
        },
    ))
}

/// Writes a tombstone in the place of a missing index. It keeps a slow server from opening the journal. And once the journal has an
/// end, it still tells the streams of a vanished one that they may have lost records.
pub(crate) async fn mark_vanished(store: &dyn Store, id: Incarnation, now_ms: u64) -> Result<()> {
    let mut tombstone = Index::first(id, now_ms, None);
    tombstone.header.state = State::Tombstone;
    match store::write_despite_throttling(store, &Index::key(&id), tombstone.encode(), None).await {
        Err(store::Error::Conflict { .. } | store::Error::Indefinite { .. })
            if store
                .get(&Index::key(&id))
                .await
                .is_ok_and(|index| index.is_some()) =>
        {
            Ok(())
        }
        written => written.map(drop).map_err(Error::Store),
    }
}

/// Writes an index over a damaged, missing or earlier one.
pub(crate) async fn replace_index(store: &dyn Store, index: Index) -> Result<()> {
    let key = Index::key(&index.header.incarnation);
    let found = salvage::<Index>(store, &index.header.incarnation).await?;
    let next = match &found {
        Some((SalvageOutcome::Intact(stored), _)) if stored.next >= index.next => return Ok(()),
        Some((SalvageOutcome::Intact(stored), _)) => {
            stored.next(index.next, index.written_ms, index.newest)
        }
        Some((_, object)) => set_aside(store, &key, object.bytes.clone())
            .await
            .map(|()| index)?,
        None => index,
    };
    overwrite(
        store,
        &key,
        next.encode(),
        found.as_ref().map(|(_, object)| &object.etag),
    )
    .await
}

/// An entry, unless it is missing or destroyed.
pub(crate) async fn entry(
    store: &dyn Store,
    journal: Incarnation,
    number: u64,
) -> Result<Option<Entry>> {
    Ok(salvage(store, &EntryId { journal, number })
        .await?
        .and_then(|(entry, _)| entry.into_doc()))
}

/// Numbers of the first entries that exist from `first` on.
pub(crate) async fn numbers(
    store: &dyn Store,
    id: Incarnation,
    first: u64,
    limit: usize,
) -> Result<Vec<u64>> {
    let page = entry_pages(id, first, limit)
        .next(store)
        .await
        .map_err(Error::Store)?;
    Ok(page
        .iter()
        .flatten()
        .filter_map(|listed| key::journal_entry_number(&listed.key))
        .collect())
}

async fn all_numbers(store: &dyn Store, id: Incarnation, first: u64) -> Result<Vec<u64>> {
    let mut pages = entry_pages(id, first, LISTED_MAX);
    let mut all = Vec::new();
    while let Some(page) = pages.next(store).await.map_err(Error::Store)? {
        all.extend(
            page.iter()
                .filter_map(|listed| key::journal_entry_number(&listed.key)),
        );
        // The key of the journal index sorts after all entries, so the listing is complete.
        if page
            .last()
            .is_some_and(|last| last.key == key::journal_index(id))
        {
            break;
        }
    }
    Ok(all)
}

/// The listing of a journal from entry `first` on.
fn entry_pages(id: Incarnation, first: u64, limit: usize) -> Pages {
    let start_after = first
        .checked_sub(1)
        .map(|number| key::journal_entry(id, number));
    Pages::new(ListQuery {
        prefix: key::journal(id),
        start_after,
        limit,
    })
}

/// Whether the sweeper has yet to remove records of a journal. It empties the `last` entry that had any (I-22).
pub(crate) async fn has_records(store: &dyn Store, id: Incarnation, last: u64) -> Result<bool> {
    let is_filled =
        |entry: &Entry| matches!(&entry.content, Content::Append(portions) if !portions.is_empty());
    if let Some(last) = entry(store, id, last).await? {
        return Ok(is_filled(&last));
    }
    let mut has_records = false;
    Survey::with_entries(store, id, 0, |entry| has_records |= is_filled(entry)).await?;
    Ok(has_records)
}

/// Ids of the journals with a due marker, at least of those that are due until some time.
pub(crate) async fn scheduled(store: &dyn Store, until_ms: u64) -> Result<Vec<Incarnation>> {
    let mut pages = Pages::new(ListQuery {
        prefix: key::DUE.to_owned(),
        start_after: None,
        limit: LIST_PAGE_NAMES_MAX,
    });
    let end = key::due_journals(until_ms);
    let mut ids = Vec::new();
    while let Some(page) = pages.next(store).await.map_err(Error::Store)? {
        ids.extend(
            page.iter()
                .filter_map(|listed| key::due_journal_id(&listed.key)),
        );
        if page.last().is_none_or(|last| last.key > end) {
            break;
        }
    }
    Ok(ids)
}

/// Ids of all journals: at most one LIST for each.
pub(crate) async fn ids(store: &dyn Store) -> Result<Vec<Incarnation>> {
    let mut ids = Vec::new();
    for prefix in [key::JOURNALS, key::EXPRESS_JOURNALS] {
        let mut pages = Pages::new(ListQuery {
            prefix: prefix.to_owned(),
            start_after: None,
            limit: LIST_PAGE_NAMES_MAX,
        });
        while let Some(mut page) = pages.next(store).await.map_err(Error::Store)? {
            ids.extend(
                page.iter()
                    .filter_map(|listed| key::journal_id(&listed.key)),
            );
            ids.dedup();
            if let Some(last) = page.pop()
                && let Some(id) = key::journal_id(&last.key)
            {
                pages.skip_past(key::journal_index(id).max(last.key));
            }
        }
    }
    Ok(ids)
}
