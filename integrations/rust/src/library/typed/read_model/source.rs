//! Reads the steps that follow the checkpoint of a read model.
//!
//! The page after a checkpoint has the next events, and the ranges in which events were erased since the checkpoint's
//! mark. Those ranges are read again, and their erased events become a step before the page's events. The next
//! checkpoint gets the mark with which the page began, so an erasure that commits meanwhile is reported later.
//!
//! A [`QuerySource`] has no state. Its steps are valid for any tables that still have the checkpoint.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;

use crate::library::Stream;
use crate::library::backend::{Backend, PageReader};
use crate::library::command_id::warn_of_copied_tags;
use crate::library::error::Error;
use crate::library::event_error::{EventError, EventResult};
use crate::library::model::Beginning;
use crate::library::typed::codec::Codec;
use crate::library::typed::event::{DomainEvent, RecordedEvent};
use crate::library::typed::read_model::checkpoint::{
    Checkpoint, PartialErasure, Progress, source_id,
};
use crate::library::typed::read_model::contract::Step;
use crate::types::event::{Declined, EventPage, EventRead};
use crate::types::feed::INCOMPLETE_FEED;
use crate::types::limits::BATCH_RECORDS_MAX;
use crate::types::mark::{Mark, Positions};
use crate::types::query::Query;

/// The `max_age` of a read that only needs the version of the stream which this process has just seen.
pub(super) const RECENT: Duration = Duration::from_secs(5);
/// Pages that are searched for erased events before the progress is committed. Ranges can be wide, and a call that is
/// cancelled by a timeout would otherwise begin again each time.
const SEARCHED_PAGES_MAX: usize = 64;

/// The events of one query in one stream.
pub(in crate::library::typed) struct QuerySource<E> {
    pub(super) id: u64,
    stream: Stream,
    codec: Arc<Codec<E>>,
    query: Query,
    beginning: Beginning,
}

/// The steps that result from one page.
pub(super) struct Batch<E> {
    /// Each step with the checkpoint after it. There is none if the tables are current.
    pub(super) steps: Vec<(Step<E>, Checkpoint)>,
    /// The end of the stream at which the catch-up aims, if it is known.
    pub(super) end: Option<Progress>,
}

impl<E: DomainEvent> QuerySource<E> {
    pub(in crate::library::typed) fn new(
        stream: Stream,
        codec: Arc<Codec<E>>,
        query: &Query,
        beginning: Beginning,
    ) -> EventResult<Self> {
        warn_of_copied_tags(query);
        let query = codec.expand(query)?;
        Ok(Self {
            id: source_id(&stream.target, &query),
            stream,
            codec,
            query,
            beginning,
        })
    }

    pub(super) fn backend(&self) -> &dyn Backend {
        &*self.stream.backend
    }

    /// The next steps. If the stream does not continue the tables, the only step empties them. `goal` is the end that
    /// an earlier batch of this catch-up has reported.
    pub(super) async fn batch_after(
        &self,
        from: Checkpoint,
        goal: Option<Progress>,
        max_age: Duration,
    ) -> EventResult<Batch<E>> {
        match self.continuation(from, goal, max_age).boxed().await {
            Err(error) if from.progress.is_some() && is_outdated(&error) => {
                tracing::warn!(stream = %self.stream.target.name, cause = %error, "a read model must be rebuilt");
                Ok(Batch {
                    steps: vec![(Step::Rebuild, Checkpoint::of_new_build(self.id))],
                    end: None,
                })
            }
            batch => batch,
        }
    }

    async fn continuation(
        &self,
        from: Checkpoint,
        goal: Option<Progress>,
        max_age: Duration,
    ) -> EventResult<Batch<E>> {
        let (mut reader, page) = self.page_after(from, max_age, BATCH_RECORDS_MAX).await?;
        let mut steps = Vec::new();
        let Some(mut to) = progress_after(&page)? else {
            return Ok(Batch { steps, end: None });
        };
        let end = match goal {
            // After a restore, the former goal cannot be reached.
            Some(goal) if goal.mark.index == to.mark.index => Some(goal),
            _ if page.has_more => {
                let last = reader.last_position().await?;
                last.map(|position| Progress::new(position, to.mark))
            }
            _ => Some(to),
        };

        let mut reached = from.progress;
        if let (Some(progress), Some(ranges)) = (from.progress, &page.erased) {
            if ranges.iter().any(|range| *range.start() < page.oldest) {
                tracing::warn!(
                    stream = %self.stream.target.name,
                    "erased events were trimmed or have expired before a read model could remove them: empty its checkpoint to rebuild it without them"
                );
            }
            let (erased, cleaned) = self.erased(&mut reader, progress, ranges, to.mark).await?;
            let is_complete = cleaned.mark == to.mark;
            if !erased.is_empty() {
                steps.push((Step::Erased(erased), from.advanced_to(cleaned)));
                reached = Some(cleaned);
            } else if !is_complete {
                steps.push((Step::Events(Vec::new()), from.advanced_to(cleaned)));
            }
            if !is_complete {
                return Ok(Batch { steps, end });
            }
        }

        // An event that cannot be decoded fails only the batch that has nothing before it.
        let mut events = Vec::with_capacity(page.events.len());
        for stored in page.events {
            match (self.codec.decode(stored), events.last()) {
                (Ok(event), _) => events.push(event),
                (Err(error), None) if steps.is_empty() => return Err(error),
                (Err(_), None) => return Ok(Batch { steps, end }),
                (Err(_), Some(RecordedEvent { position, .. })) => {
                    to.position = *position;
                    break;
                }
            }
        }
        if reached != Some(to) {
            steps.push((Step::Events(events), from.advanced_to(to)));
        }
        Ok(Batch { steps, end })
    }

    /// Reads the page after a checkpoint. It ends at the checkpoint's position only if the stream does.
    async fn page_after(
        &self,
        from: Checkpoint,
        max_age: Duration,
        limit: usize,
    ) -> EventResult<(PageReader, EventPage)> {
        let mut read = EventRead::from(self.query.clone());
        if let Some(progress) = from.progress {
            read.after = Some(progress.position);
            read.since = Some(progress.mark);
            // `since` rules out a cached version that lacks erasures which another process has already applied. It
            // cannot do that for the later mark of a partial erasure, or for empty tables.
            if progress.partial_erasure.is_none() {
                read.max_age = max_age;
            }
        }
        let after = read.after;
        let mut reader = self.stream.pages(read).await?;
        loop {
            let page = reader.next_page(limit).await??;
            if page.oldest > 0 && self.beginning == Beginning::Start {
                return Err(if page.is_incomplete_feed && after.is_none() {
                    Error::Invalid(INCOMPLETE_FEED.to_owned()).into()
                } else {
                    let oldest = page.oldest;
                    Declined::EventsGone { oldest }.into()
                });
            }
            if page.next != after || !page.has_more {
                return Ok((reader, page));
            }
        }
    }

    /// Reads about one page of the erased events that tables have applied, and returns the progress after their removal.
    /// The ranges cover the erasures between the mark of the tables and `page_mark`.
    async fn erased(
        &self,
        reader: &mut PageReader,
        mut progress: Progress,
        ranges: &[Positions],
        page_mark: Mark,
    ) -> EventResult<(Vec<RecordedEvent<E>>, Progress)> {
        // A partial erasure keeps its mark, because later erasures can concern the positions that it has passed.
        let (mut next, mark) = match progress.partial_erasure {
            Some(PartialErasure { next, mark }) => (next, mark),
            None => (0, page_mark),
        };
        let mut erased = Vec::new();
        let mut pages = 0;
        for range in ranges {
            let end = progress.position.min(*range.end()) + 1;
            next = next.max(*range.start());
            while next < end {
                if erased.len() >= BATCH_RECORDS_MAX || pages == SEARCHED_PAGES_MAX {
                    progress.partial_erasure = Some(PartialErasure { next, mark });
                    return Ok((erased, progress));
                }
                pages += 1;
                reader.move_to(next..end);
                next = match reader.next_page(BATCH_RECORDS_MAX).await? {
                    Ok(page) => {
                        for stored in page.events.into_iter().filter(|event| event.is_erased) {
                            erased.push(self.codec.decode(stored)?);
                        }
                        page.next.map_or(next, |position| position + 1)
                    }
                    Err(Declined::EventsGone { oldest }) if self.beginning == Beginning::Oldest => {
                        oldest
                    }
                    Err(declined) => return Err(declined.into()),
                };
            }
        }
        Ok((erased, Progress::new(progress.position, mark)))
    }

    /// Waits until a step may follow the checkpoint. The wait has a timeout, after which the caller notices if the
    /// application has emptied the checkpoint.
    ///
    /// `follower` keeps the stream's poller alive between waits. A new poller would send a request at once, and then
    /// use its shortest interval.
    pub(super) async fn wait_after(
        &self,
        from: Checkpoint,
        follower: &mut Option<PageReader>,
    ) -> EventResult<()> {
        let wait = async {
            let (mut reader, page) = self.page_after(from, RECENT, 1).await?;
            let reached = progress_after(&page)?;
            let mark = from.progress.map(|progress| progress.mark);
            let has_news = !page.events.is_empty() || page.has_more || page.mark != mark;
            // Without a cache, each read of a busy stream has a later head, so the caller would never wait.
            if reached == from.progress || !(has_news || self.backend().has_cached_reads()) {
                reader.wait().await?;
                *follower = Some(reader);
            }
            Ok(())
        };
        match wait.boxed().await {
            Err(error) if is_outdated(&error) => Ok(()),
            waited => waited,
        }
    }
}

/// The progress of tables that have the erasures and events of a page; `None` if the stream is empty.
fn progress_after(page: &EventPage) -> EventResult<Option<Progress>> {
    match (page.next, page.mark) {
        (None, _) => Ok(None),
        (Some(position), Some(mark)) => Ok(Some(Progress::new(position, mark))),
        (Some(_), None) => {
            let why = "a read model needs an index of its stream to learn of erasures: start one with `Stream::build_index`, or on `$all` with `set_up`";
            Err(Error::Invalid(why.to_owned()).into())
        }
    }
}

/// Whether this error of a read means that tables may have something which the stream has not.
fn is_outdated(error: &EventError) -> bool {
    matches!(
        error,
        EventError::Declined(
            Declined::OtherHistory
                | Declined::UnknownMark
                | Declined::BeyondEnd { .. }
                | Declined::EventsGone { .. }
        ) | EventError::Store(
            Error::StreamNotFound(_) | Error::BasinNotFound(_) | Error::BasinDeletionPending(_)
        )
    )
}
