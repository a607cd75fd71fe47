//! Reads the events of a stream, and appends events on a condition.
//!
//! An append first searches a version that this process knows, without the lock of the stream. If that finds nothing, the batch
//! carries a guard, and its commit checks the events since (I-36). A commit never says why it rejects a guard: the batch is
//! searched again. So every refusal rests on committed events.

use std::ops::Range;
use std::sync::Arc;

use futures::future::OptionFuture;

use crate::engine::deadline::in_time;
use crate::engine::error::{Error, Result};
use crate::engine::freshness::Ticket;
use crate::engine::query::{Found, Limit, Search};
use crate::engine::read::records::Records;
use crate::engine::stream::Stream;
use crate::engine::stream::index::StreamIndex;
use crate::engine::versions::ManifestVersion;
use crate::types::event::{Appended, Condition, Declined, Direction};
use crate::types::id::ObjectId;
use crate::types::limits::BATCH_METERED_BYTES_MAX;
use crate::types::query::{Guard, Pattern, Query, Source};
use crate::types::record::{AppendInput, Header, Rejection, SequencedRecord};
use crate::types::time::Deadline;
use crate::types::usage::Counter;

/// Versions that a read tries while the sweeper replaces the objects under it.
const VERSIONS_MAX: usize = 16;

/// Outcome of an append of events that has not failed.
type Outcome = std::result::Result<Appended, Declined>;

/// The events of a stream.
#[derive(Clone, Copy)]
pub(crate) struct Events<'a>(pub(crate) &'a Arc<Stream>);

/// One page of matches.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) records: Vec<SequencedRecord>,
    /// Positions that may have further matches.
    pub(crate) rest: Range<u64>,
    /// First position that the stream keeps.
    pub(crate) oldest: u64,
}

impl Events<'_> {
    /// Finds the first matches in a range of a version. Trimmed and expired records are left out.
    pub(crate) async fn read(
        self,
        version: &Arc<ManifestVersion>,
        (pattern, direction): (Pattern<'_>, Direction),
        range: Range<u64>,
        limit: Limit,
    ) -> Result<Page> {
        let (versions, history) = (&self.0.versions, version.doc.header.history());
        let (end, mut version, mut missing) =
            (range.end.min(version.doc.log.next_seq_num), version.clone(), None);
        for _ in 0..VERSIONS_MAX {
            let read = async {
                let oldest = Records::of(versions).oldest(&version.doc, missing).await?;
                let search =
                    Search { shared: &versions.shared, version: &version, pattern, direction, missing };
                let Found { records, rest, .. } =
                    search.run(range.start.max(oldest).min(end)..end, limit).await?;
                Ok(Page { records, rest, oldest })
            };
            match read.await {
                // The sweeper may have replaced the object.
                Err(Error::Missing(id)) => missing = Some(id),
                Err(error) => return Err(error),
                Ok(page) => {
                    let bytes: u64 = page.records.iter().map(SequencedRecord::metered_bytes).sum();
                    versions.shared.meter.count(&[(Counter::ReadBytes, bytes as i64)]);
                    return Ok(page);
                }
            }
            versions.reload().await?;
            version = Some(versions.known_live()?)
                .filter(|now| now.doc.header.history() == history)
                .ok_or(Error::NoStream)?;
        }
        Err(Error::Overloaded("the stream is being rewritten faster than it can be read"))
    }

    /// Appends a batch unless it is a repeat, or its condition fails. Gives the stream an index if it has none.
    pub(crate) async fn append(
        self,
        input: &AppendInput,
        condition: Option<&Condition>,
        deadline: Deadline,
    ) -> Result<Outcome> {
        let (versions, arrived, mut missing) = (&self.0.versions, Ticket::take(), None);
        while !deadline.has_passed() {
            let is_current = versions.is_known_since(arrived);
            let checked = match versions.known_live() {
                Ok(version) => {
                    in_time(
                        deadline,
                        Check { stream: self.0, version: &version, input, condition, missing }.run(),
                    )
                    .await
                }
                Err(error) => Err(error),
            };
            match checked {
                Ok(Checked::Passed(guard)) => {
                    let guarded = Arc::new(input.with_guard(guard));
                    match self.0.append_until(deadline, guarded, None).await {
                        Ok(ack) => {
                            return Ok(Ok(Appended {
                                first: ack.start.seq_num,
                                last: ack.end.seq_num - 1,
                                is_repeat: false,
                            }));
                        }
                        Err(Error::Rejected(Rejection::SeqNumMismatch { .. })) => {}
                        Err(error) => return Err(error),
                    }
                }
                Ok(Checked::NeedsIndex) => Box::pin(StreamIndex(self.0).start()).await?,
                Err(Error::Missing(id)) if missing != Some(id) => {
                    missing = Some(id);
                    in_time(deadline, versions.reload()).await?;
                }
                Err(error @ Error::Overloaded(_)) => return Err(error),
                // Only a version that is current can refuse the batch (I-7).
                _ if !is_current => drop(in_time(deadline, versions.refresh()).await?),
                Ok(Checked::Decided(outcome)) => return Ok(outcome),
                Err(error) => return Err(error),
            }
        }
        Err(Error::Overloaded("other appends came first until the deadline"))
    }
}

/// What a search says about a batch.
enum Checked {
    /// Nothing speaks against it so far. It needs a guard if it has a condition or an id.
    Passed(Option<Guard>),
    NeedsIndex,
    Decided(Outcome),
}

/// The search for one batch in one version.
struct Check<'a> {
    stream: &'a Stream,
    version: &'a Arc<ManifestVersion>,
    input: &'a AppendInput,
    condition: Option<&'a Condition>,
    missing: Option<ObjectId>,
}

impl Check<'_> {
    async fn run(&self) -> Result<Checked> {
        let (manifest, declined) = (&self.version.doc, |why| Ok(Checked::Decided(Err(why))));
        if manifest.is_feed() {
            return Err(Rejection::OtherKind.into());
        }
        if manifest.cipher.is_some() {
            return Err(Rejection::OtherEncryption.into());
        }
        let tail = manifest.log.next_seq_num;
        let id = self.input.records().first().and_then(|first| id_of(&first.headers));
        let from = self.condition.map_or(0, Condition::first_position);
        if self
            .condition
            .and_then(|condition| condition.history)
            .is_some_and(|history| history != manifest.header.history())
        {
            return declined(Declined::OtherHistory);
        }
        if from > tail {
            return declined(Declined::BeyondEnd {
                after: self.condition.and_then(|of| of.after).unwrap_or(0),
                events: tail,
            });
        }
        let Some(index) = manifest.header.event_index() else { return Ok(Checked::NeedsIndex) };
        let query = self.condition.map(|condition| &condition.fail_if_events_match);
        if query.is_none() && id.is_none() {
            return Ok(Checked::Passed(None));
        }
        let oldest = Records::of(&self.stream.versions).oldest(manifest, self.missing).await?;
        let range = from.max(oldest)..tail;
        let repeat = OptionFuture::from(id.map(|id| self.first_match(Pattern::Id(id), range.clone())));
        let matched = OptionFuture::from(
            query
                .filter(|_| from >= oldest)
                .map(|query| self.first_match(Pattern::Query(query), range.clone())),
        );
        let (repeat, matched) = tokio::join!(repeat, matched);
        if let Some(first) = repeat.transpose()?.flatten() {
            return Box::pin(self.compare_repeat(first)).await.map(Checked::Decided);
        }
        match matched.transpose()? {
            None if query.is_some() => declined(Declined::EventsGone { oldest }),
            Some(Some(position)) => declined(Declined::ConditionFailed { position }),
            Some(None) | None => Ok(Checked::Passed(Some(Guard {
                index: index.id,
                searched_from: from,
                searched_to: tail,
                query: query.cloned(),
                id: id.map(str::to_owned),
            }))),
        }
    }

    fn search<'b>(&'b self, pattern: Pattern<'b>) -> Search<'b> {
        let Self { stream, version, missing, .. } = *self;
        Search { shared: &stream.versions.shared, version, pattern, direction: Direction::Forwards, missing }
    }

    async fn first_match(&self, pattern: Pattern<'_>, mut rest: Range<u64>) -> Result<Option<u64>> {
        while !rest.is_empty() {
            let found = Box::pin(self.search(pattern).run(rest, Limit { count: 1, bytes: 0 })).await?;
            if let Some(first) = found.records.first() {
                return Ok(Some(first.seq_num));
            }
            rest = found.rest;
        }
        Ok(None)
    }

    /// Compares the batch with the events from `first` on.
    async fn compare_repeat(&self, first: u64) -> Result<Outcome> {
        let (all, count) = (Query::all(), self.input.records().len());
        let (last, mut sent) = (first + count as u64 - 1, (first..).zip(self.input.records()));
        let mut rest = first..self.version.doc.log.next_seq_num.min(last + 1);
        while !rest.is_empty() {
            let found = self
                .search(Pattern::Query(&all))
                .run(rest, Limit { count, bytes: BATCH_METERED_BYTES_MAX })
                .await?;
            if !found.records.iter().all(|stored| {
                sent.next().is_some_and(|(at, sent)| {
                    at == stored.seq_num && is_same_event(&sent.headers, &stored.headers)
                })
            }) {
                return Ok(Err(Declined::IdInUse { position: first }));
            }
            rest = found.rest;
        }
        Ok(sent.next().map_or(Ok(Appended { first, last, is_repeat: true }), |_| {
            Err(Declined::IdInUse { position: first })
        }))
    }
}

/// Events are the same if their ids are. Without ids, their type and tags decide, which also outlast an erasure.
fn is_same_event(sent: &[Header], stored: &[Header]) -> bool {
    let both = Header::terms(sent, Source::Stream).zip(Header::terms(stored, Source::Stream));
    both.is_some_and(|(a, b)| {
        a.id == b.id && (a.id.is_some() || (a.event_type, a.tags) == (b.event_type, b.tags))
    })
}

fn id_of(headers: &[Header]) -> Option<&str> {
    str::from_utf8(Header::terms(headers, Source::Stream)?.id?).ok()
}
