//! Verifies journals: their entries, their index, their due markers, and the manifests of their streams.
//!
//! A lost entry can hold acknowledged records of many streams, and a journal without a due marker keeps deleted records
//! for ever. Servers and sweepers change journals during the check, so whatever a listing lacks is looked for a second
//! time before it is reported.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::cli::inspect::verify::Keys;
use crate::cli::inspect::verify::finding::{Damage, Verification};
use crate::service::walk::STREAMS_AT_ONCE;
use crate::storage::damage::journal_survey::{self, READS_AT_ONCE, Survey};
use crate::storage::{Error, format::manifest::Attachment, key};
use crate::store::Store;
use crate::types::{error::describe, id::Incarnation};

/// Caches the check of each journal, so that all streams attached to it share one check.
#[derive(Default)]
pub(super) struct Journals(Mutex<HashMap<Incarnation, Arc<OnceCell<JournalBounds>>>>);

/// The numbers of a journal's first lost entry and of the entry that ended it, if there are any.
struct JournalBounds {
    first_lost: Option<u64>,
    end: Option<u64>,
}

/// Verifies all journals and, if the keys of all manifests are known, that each of their streams has one.
pub(super) async fn check_all(
    store: &dyn Store,
    manifests: Option<&Keys>,
) -> Result<Verification, Error> {
    let read = move |id| async move { (id, survey(store, id).await) };
    let mut surveys = stream::iter(journal_survey::ids(store).await?)
        .map(read)
        .buffered(READS_AT_ONCE)
        .boxed();
    let mut done = Verification::default();
    let mut unknown = BTreeSet::new();
    let mut with_streams = Vec::new();
    while let Some((id, survey)) = surveys.next().await {
        match survey {
            Ok(survey) => {
                done.report((None, None), Damage::Journal(id), problems(id, &survey));
                let is_unknown =
                    |hash: &_| manifests.is_some_and(|all| !all.contains(&key::manifest(hash)));
                with_streams.extend(survey.newest.values().max().map(|last| (id, *last)));
                unknown.extend(survey.newest.into_keys().filter(is_unknown));
            }
            Err(error) => done.report((None, None), Damage::Unchecked, [describe(&error)]),
        }
    }
    // Load the manifests that the listing lacked, because their streams may have been created since.
    let load = move |hash| async move { (hash, store.get(&key::manifest(&hash)).await) };
    let mut loads = stream::iter(unknown)
        .map(load)
        .buffered(STREAMS_AT_ONCE)
        .boxed();
    while let Some((hash, found)) = loads.next().await {
        if found.map_err(Error::Store)?.is_none() {
            let message = format!(
                "manifest `{}` is missing, although a journal names it",
                key::manifest(&hash)
            );
            done.report((None, None), Damage::StrayManifest(hash), [message]);
        }
    }
    done.add(check_markers(store, with_streams).await?);
    Ok(done)
}

/// Verifies that the sweeper will remove the records of journals. Each is given with the number of its last entry with records.
async fn check_markers(
    store: &dyn Store,
    mut journals: Vec<(Incarnation, u64)>,
) -> Result<Verification, Error> {
    let mut checked = Verification::default();
    // List twice, because one listing can miss a marker that a sweep is just replacing.
    for _ in 0..2 {
        if journals.is_empty() {
            return Ok(checked);
        }
        let scheduled = BTreeSet::from_iter(journal_survey::scheduled(store, u64::MAX).await?);
        journals.retain(|(id, _)| !scheduled.contains(id));
    }
    let read =
        move |(id, last)| async move { (id, journal_survey::has_records(store, id, last).await) };
    let mut reads = stream::iter(journals)
        .map(read)
        .buffered(READS_AT_ONCE)
        .boxed();
    while let Some((id, has_records)) = reads.next().await {
        if has_records? {
            let message = format!(
                "journal `{}` has no due marker, so deleted and erased records stay in it",
                key::journal(id)
            );
            checked.report((None, None), Damage::JournalMarker(id), [message]);
        }
    }
    Ok(checked)
}

impl Journals {
    /// Describes the lost journal entry because of which an attached stream may lack records. Ordinary reads look for
    /// such gaps only occasionally.
    pub(super) async fn loss(
        &self,
        store: &dyn Store,
        at: Attachment,
    ) -> Result<Option<String>, Error> {
        let cell = self.0.lock().entry(at.journal).or_default().clone();
        let check = move || async move {
            survey(store, at.journal).await.map(|survey| JournalBounds {
                first_lost: survey.lost.first().map(|lost| lost.start),
                end: survey.end,
            })
        };
        let JournalBounds { first_lost, end } = cell.get_or_try_init(check).await?;
        Ok(first_lost
            .or(end.map(|end| end + 1).filter(|after| at.from > *after))
            .map(|number| lost(at.journal, number)))
    }
}

async fn survey(store: &dyn Store, id: Incarnation) -> Result<Survey, Error> {
    let mut survey = Survey::of(store, id).await?;
    if !survey.lost.is_empty() {
        // Confirm the loss with a second survey, because a listing may miss entries that are written or removed
        // meanwhile.
        let reach = survey.reach;
        survey = Survey::of(store, id).await?;
        survey.lost.retain(|lost| lost.start < reach);
    }
    Ok(survey)
}

fn problems(id: Incarnation, survey: &Survey) -> Vec<String> {
    let flipped = survey
        .damaged
        .iter()
        .filter(|number| !survey.lost.iter().any(|lost| lost.contains(number)));
    let flipped = flipped.map(|number| {
        format!(
            "journal entry `{}` has a flipped bit",
            key::journal_entry(id, *number)
        )
    });
    let index = (!survey.has_index).then(|| {
        format!(
            "journal index `{}` is damaged or missing",
            key::journal_index(id)
        )
    });
    let loss = survey.lost.first().map(|first| lost(id, first.start));
    loss.into_iter().chain(flipped).chain(index).collect()
}

fn lost(id: Incarnation, number: u64) -> String {
    format!(
        "journal entry `{}` is damaged or missing",
        key::journal_entry(id, number)
    )
}
