//! Erases the content of records and of their copies, for example for a request under the GDPR.
//!
//! The content can lie in a stream, in feeds and among parked events, so an erasure needs many commits, and may outlast
//! its request. This file checks the request, and fixes what it selects: the matching records that have arrived until
//! now. It stores that plan and a due marker before anything changes (I-38). [`Stages`] then does the work.
//!
//! A retry of the request finds the unfinished erasure and continues it. If the client gives up or the process crashes,
//! the sweeper does. An error after the plan may have been stored is therefore reported as indefinite. Repairs and
//! restores apply the stored erasures again. See `docs/design/erasure.md`.

mod stages;
mod versioning;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::try_join_all;
use stages::load_unless_lost;
pub(crate) use stages::{Mode, Stages};

use crate::engine::{Eraser, ManifestVersion, Stream, Task};
use crate::runtime::freeze::Stopwatch;
use crate::service::context::Context;
use crate::service::error::{Cause, Error, Result, stream_error};
use crate::service::feed::Feeds;
use crate::service::lifecycle::protection::Removal;
use crate::service::s2::Streams;
use crate::storage::erasures::StoredErasure;
use crate::storage::format::backup::RestoreMarker;
use crate::storage::format::erasures::erased::{Fingerprints, Form};
use crate::storage::format::erasures::erasure::{Erasure, Origin, Part, shown_as};
use crate::storage::format::erasures::rule::Rule;
use crate::storage::format::identity::Identity;
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::{is_former_feed, parked_name};
use crate::storage::key::{CatalogEntry, StreamKind};
use crate::storage::{self, key};
use crate::types::erasure::{Erase, Erased, Preview, Selector, TermCounts};
use crate::types::error::Invalid;
use crate::types::feed::FeedConfig;
use crate::types::id::Incarnation;
use crate::types::name::{BasinName, ContainerName, StreamName};
use crate::types::query::{Query, QueryItem};
use crate::types::time::Deadline;

/// Time after which the sweeper continues an erasure that its client has left.
const SWEEP_AFTER_MS: u64 = 5 * 60 * 1_000;
/// Longest time for reading the records at the positions of a request.
const READ_TIME_MAX: Duration = Duration::from_secs(20);
/// A reserved event type that matches nothing. It is the query of [`erase_answers`].
const ANSWERS_ONLY: &str = "$leat-answers-of-receivers";

/// Erases records. A call works for a few seconds. If the erasure is not complete then, the same call continues it.
#[derive(Clone, Copy, Debug)]
pub struct Erasures<'a> {
    pub(in crate::service) context: &'a Context,
    pub(in crate::service) feeds: &'a Feeds,
    pub(in crate::service) streams: &'a Streams,
}

impl<'a> Erasures<'a> {
    pub(crate) fn stages(self, mode: Mode) -> Stages<'a> {
        Stages {
            context: self.context,
            feeds: self.feeds,
            mode,
        }
    }

    /// Erases records of an S2 stream or of a feed, and their copies. A query also reaches the copies of a deleted stream.
    /// After [`Error::Indefinite`], the erasure may have begun.
    pub async fn erase_records(
        self,
        container: &ContainerName,
        name: &StreamName,
        request: &Erase,
    ) -> Result<Erased> {
        if request.is_dry_run {
            let preview = self.preview(container, name, request).boxed().await?;
            return Ok(preview.erased);
        }
        request
            .check()
            .map_err(|Invalid(why)| Error::Invalid(why))?;
        self.check_no_restore(container).await?;
        let erasure = self.plan_request(container, name, request).await?;
        let erased = self.run_and_check(erasure).await?;
        self.confirm(erased).await
    }

    /// Passes on the result of an erasure, unless it is complete although the bucket keeps old versions.
    async fn confirm(self, erased: Erased) -> Result<Erased> {
        if erased.is_complete {
            versioning::check_versioning(self.context).boxed().await?;
        }
        Ok(erased)
    }

    /// Counts what the request of a dry run would erase.
    pub(crate) async fn preview(
        self,
        container: &ContainerName,
        name: &StreamName,
        request: &Erase,
    ) -> Result<Preview> {
        request
            .check()
            .map_err(|Invalid(why)| Error::Invalid(why))?;
        let mut erasure = self.plan_request(container, name, request).await?;
        self.add_fingerprints(&mut erasure).await?;
        let deadline = self.context.deadline();
        let mut terms = TermCounts::new(erasure.query().as_ref());
        let mut own = erasure.own().clone();
        self.read(&erasure, Task::CountTerms(&mut terms), &mut own, deadline)
            .await?;
        let has_searched_stream = own.next >= own.end;
        erasure.parts = vec![own];
        if has_searched_stream {
            let stages = self.stages(Mode::Count);
            stages.note_end_of_feed(&mut erasure).boxed().await?;
            stages.advance(&mut erasure, deadline).await?;
        }
        Ok(Preview {
            erased: erasure.progress(),
            terms,
        })
    }

    /// Checks a request against the current version of its stream, and plans its erasure.
    async fn plan_request(
        self,
        container: &ContainerName,
        name: &StreamName,
        request: &Erase,
    ) -> Result<Erasure> {
        let (stream, version) = self.open(container, name, request).await?;
        // A name without a manifest is an error, or an erasure with a typo would succeed.
        let version = version.filter(|found| {
            found.doc.header.is_live()
                || self.feeds.view().check(&found.doc).is_ok()
                    && can_find_copies(&request.selector, &stream.identity, &found.doc)
        });
        let version = version.ok_or_else(|| Error::StreamNotFound(name.to_string()))?;
        self.feeds.view().check(&version.doc)?;
        let version = self.feeds.caught_up(version).boxed().await?;
        let history = version.doc.header.history();
        if request.history.is_some_and(|given| given != history) {
            return Err(Error::OtherHistory);
        }
        check_selector(&request.selector, name, &version.doc)?;
        check_reach(request, name, &version.doc)?;
        Ok(plan(
            self.context,
            container,
            &stream,
            &version.doc,
            &request.selector,
        ))
    }

    /// Deletes a stream unless it is deleted already, and erases the copies of its records.
    pub async fn erase_stream(self, basin: &BasinName, name: &StreamName) -> Result<Erased> {
        let container = basin.into();
        self.check_no_restore(&container).await?;
        let deleted = self.streams.delete_stream(basin, name).boxed().await;
        let refusal = match deleted {
            Ok(()) => {
                let erased = self.erase_deleted(&container, name, None).await;
                return self.confirm(erased.map_err(interrupted)?).await;
            }
            // If a live stream turns up after this, it may be the same one, hidden by a lost pointer to the express
            // store. So the client must retry.
            Err(Error::StreamNotFound(_)) => Error::TransactionConflict(name.to_string()),
            Err(error) if error.is_protected() => error,
            Err(error) => return Err(error),
        };
        let erased = self.erase_deleted(&container, name, Some(refusal)).await?;
        self.confirm(erased).await
    }

    /// Erases the copies of the records of a deleted stream. `refusal` says why this request did not delete the stream
    /// itself, and is returned only if the stream is still live.
    async fn erase_deleted(
        self,
        container: &ContainerName,
        name: &StreamName,
        refusal: Option<Error>,
    ) -> Result<Erased> {
        let request = Erase::everything();
        let (stream, version) = self.open(container, name, &request).await?;
        let manifest = match version {
            Some(version) => version.doc.clone(),
            None => self.stand_in(&stream.identity),
        };
        let is_live = manifest.header.is_live();
        if is_live && let Some(refusal) = refusal {
            return Err(refusal);
        }
        if is_live && key::is_from_backup(manifest.header.incarnation) {
            // A restore has undone the deletion.
            return Err(Error::TransactionConflict(name.to_string()));
        }

        let mut erasure = plan(
            self.context,
            container,
            &stream,
            &manifest,
            &request.selector,
        );
        if is_live {
            // A stream that was created since the deletion keeps its records.
            erasure.origin.tail = 0;
            erasure.origin.last_timestamp = 0;
        }
        self.run_and_check(erasure).await
    }

    /// Runs an erasure, and fails if a repair or a restore has brought back a stream of its name meanwhile.
    async fn run_and_check(self, erasure: Erasure) -> Result<Erased> {
        let erased = self.run(erasure.clone()).boxed().await?;
        if erased.is_complete {
            let checked = self.check_not_revived(&erasure).boxed().await;
            checked.map_err(interrupted)?;
        }
        Ok(erased)
    }

    /// Fails if a repair or a restore has brought back another stream of the name since an erasure was planned, or is
    /// about to. That command may have looked for erasures before this one was stored.
    async fn check_not_revived(self, erasure: &Erasure) -> Result<()> {
        let stream = self.context.engine.stream(&erasure.own().identity());
        let name = &stream.identity.name;
        let current = stream.reload().await;
        let current = current.map_err(|error| stream_error(name, error))?;
        let is_missed = match current.filter(|current| current.doc.header.is_live()) {
            Some(live) => {
                erasure.origin.is_deleted() && erasure.misses_revived(&live.doc)
                    || Rule::misses_restored(erasure, &live.doc)
            }
            // The restore would report this erasure at its end, but it may be interrupted before that.
            None => self.has_restore_marker(&erasure.container()).await?,
        };
        if is_missed {
            return Err(Error::TransactionConflict(name.to_string()));
        }
        Ok(())
    }

    async fn has_restore_marker(self, container: &ContainerName) -> Result<bool> {
        let store = self.context.store();
        let keys = RestoreMarker::keys_concerning(container);
        let markers = try_join_all(keys.iter().map(|key| store.get(key))).await?;
        Ok(markers.iter().flatten().any(|object| {
            RestoreMarker::decode(&object.bytes, object.last_modified_ms)
                .is_recent(self.context.now_ms())
        }))
    }

    /// Fails during a restore, which applies only the erasures that the store had when it began.
    async fn check_no_restore(self, container: &ContainerName) -> Result<()> {
        if !self.has_restore_marker(container).await? {
            return Ok(());
        }
        let message = format!(
            "nothing was erased, because a restore of {container} could bring it back: repeat the request when `leat restore` \
             or `leat repair --from` has run to its end, or a day after it was interrupted"
        );
        Err(Error::Unfinished(message))
    }

    /// A tombstone for a name without a manifest. A restored store has no trace of deleted streams,
    /// apart from the copies of their records.
    fn stand_in(self, identity: &Identity) -> Manifest {
        let mut entry = CatalogEntry::unknown(
            identity.name.clone(),
            Incarnation::from_bytes([0; Incarnation::BYTES]),
        );
        entry.created_at_ms = self.context.now_ms();
        Manifest::tombstone_of_creation(identity, None, &entry, String::new())
    }

    /// Checks the protection, and loads the manifest of a name. It may be a tombstone.
    async fn open(
        self,
        container: &ContainerName,
        name: &StreamName,
        request: &Erase,
    ) -> Result<(Arc<Stream>, Option<Arc<ManifestVersion>>)> {
        let header = self
            .feeds
            .load_header(container)
            .await?
            .filter(|header| header.is_live());
        let header = header.ok_or_else(|| Error::BasinNotFound(container.as_str().to_owned()))?;
        if !header.protection().allows_erasure && !request.is_dry_run {
            Removal::Erasure.check_header(&header, container)?;
        }
        let identity = Identity {
            kind: container.into(),
            container: header.incarnation,
            name: name.clone(),
        };
        let stream = self.context.engine.stream(&identity);
        let version = load_unless_lost(self.context, &identity).await?;
        Ok((stream, version))
    }

    /// Continues the unfinished erasure of the same request, or else begins this one.
    async fn run(self, mut erasure: Erasure) -> Result<Erased> {
        let store = self.context.store();
        let deadline = Deadline::after(self.context.deadline().remaining() / 2);
        let stages = self.stages(Mode::Erase);
        let earlier = StoredErasure::list(store, erasure.key_prefix()).await?;
        let unfinished = earlier
            .erasures
            .into_iter()
            .find(|earlier| earlier.doc.finished_ms.is_none());
        if let Some(mut earlier) = unfinished {
            stages
                .advance_stored(&mut earlier, deadline)
                .await
                .map_err(interrupted)?;
            let progress = earlier.doc.progress();
            if !progress.is_complete {
                return Ok(progress);
            }
            let selects_more = self.selects_more(&erasure, &earlier.doc).await;
            if !selects_more.map_err(interrupted)? {
                return Ok(progress);
            }
        }

        self.add_fingerprints(&mut erasure).await?;
        stages.note_end_of_feed(&mut erasure).boxed().await?;
        begin(stages, erasure, deadline).await
    }

    /// Whether a retried request may select records that were appended after its `first` erasure had begun.
    async fn selects_more(self, repeated: &Erasure, first: &Erasure) -> Result<bool> {
        // A repair may have renumbered the records, so the two tails cannot be compared.
        if first.repaired.is_some() {
            return Ok(true);
        }
        if repeated.origin.tail <= first.origin.tail {
            return Ok(false);
        }
        let mut newer = repeated.own().clone();
        newer.next = first.origin.tail;
        newer.end = repeated.origin.tail;
        let deadline = Deadline::after(READ_TIME_MAX);
        self.read(repeated, Task::CountSelected, &mut newer, deadline)
            .await?;
        Ok(newer.erased > 0 || newer.next < newer.end)
    }

    /// Fingerprints the records at the positions of an erasure, to recognise them and their copies later. Fails if one
    /// is a trim or fence command.
    async fn add_fingerprints(self, erasure: &mut Erasure) -> Result<()> {
        if erasure.positions.is_empty() {
            return Ok(());
        }
        let mut own = erasure.own().clone();
        let mut found = Fingerprints::default();
        let deadline = Deadline::after(READ_TIME_MAX);
        self.read(erasure, Task::Fingerprint(&mut found), &mut own, deadline)
            .await?;
        erasure.positions.extend(found.by_position);
        erasure.placeholders = found.placeholders;
        if let Some(position) = found.command {
            return Err(Error::Invalid(format!(
                "the record at position {position} is a command, which cannot be erased: leave it out"
            )));
        }
        if own.next < own.end {
            return Err(Error::contended(
                "reading these records takes too long: send fewer positions".to_owned(),
            ));
        }
        Ok(())
    }

    /// Runs a task that changes nothing on the stream of an erasure.
    async fn read(
        self,
        erasure: &Erasure,
        task: Task<'_>,
        own: &mut Part,
        deadline: Deadline,
    ) -> Result<()> {
        let stream = self.context.engine.stream(&own.identity());
        let rule = Rule::new(erasure, None);
        let done = Eraser::new(&stream, &rule, task, own)
            .run(deadline)
            .boxed()
            .await;
        done.map_err(|error| stream_error(&stream.identity.name, error))
    }
}

/// Removes the stored responses of webhook receivers, which may quote erased events, from a basin's subscriptions and
/// this version of its parked events.
///
/// This is an erasure whose query selects no event, so that the cleanup and the backups treat the answers as erased content.
pub(in crate::service) async fn erase_answers(
    context: &Context,
    feeds: &Feeds,
    container: &ContainerName,
    parked: &Stream,
    version: &Manifest,
) -> Result<()> {
    let nothing = QueryItem::of_type(ANSWERS_ONLY);
    let selector = Selector::Query([nothing].into_iter().collect());
    let erasure = plan(context, container, parked, version, &selector);
    // The sweeper continues an unfinished erasure, and reports what stops it.
    let earlier = StoredErasure::list(context.store(), erasure.key_prefix()).await?;
    let is_unfinished = |earlier: &StoredErasure| earlier.doc.finished_ms.is_none();
    if earlier.erasures.iter().any(is_unfinished) {
        return Ok(());
    }
    let stages = Stages {
        context,
        feeds,
        mode: Mode::Erase,
    };
    let deadline = Deadline::after(context.deadline().remaining() / 2);
    begin(stages, erasure, deadline).boxed().await.map(drop)
}

/// Plans the erasure of the selected records of a manifest. The plan has no fingerprints yet.
fn plan(
    context: &Context,
    container: &ContainerName,
    stream: &Stream,
    version: &Manifest,
    selector: &Selector,
) -> Erasure {
    // All records of a deleted stream are older than the request, and its tombstone does not say where they ended.
    let (tail, last_timestamp) = if version.header.is_live() {
        (version.log.next_seq_num, version.log.last_timestamp)
    } else {
        (u64::MAX, u64::MAX)
    };
    let origin = Origin {
        created_at_ms: version.created_at_ms,
        shown_as: shown_as(version),
        tail,
        last_timestamp,
        has_copies: Form::of(version).has_copies(),
        is_feed: version.is_feed(),
        history: Some(version.header.history().0),
    };
    let query = if let Selector::Query(query) = selector {
        Some(query)
    } else {
        None
    };
    let own = Part::new(&stream.identity, version);
    let mut erasure = Erasure::new(container, origin, own, query);
    if let Selector::Positions(positions) = selector {
        erasure.positions = positions.iter().map(|position| (*position, 0)).collect();
    }
    // A writer with a fast clock may have stored arrival times in the future, and the erasure must cover those records.
    erasure.started_ms = context.now_ms().max(version.log.last_arrival_ms);
    erasure
}

/// Stores a new erasure, and advances it until the deadline.
async fn begin(stages: Stages<'_>, erasure: Erasure, deadline: Deadline) -> Result<Erased> {
    let context = stages.context;
    let store = context.store();
    let mut stored = StoredErasure::new(erasure);

    // The due marker and the stored erasure come before any change of a stream (I-38).
    let step = Stopwatch::start(context.engine.clock());
    let due_ms = key::visit_not_before(context.now_ms() + SWEEP_AFTER_MS);
    stored.schedule(store, due_ms).await?;
    if step.is_overdue() {
        return Err(storage::Error::Expired { key: stored.key }.into());
    }
    stored
        .save(store)
        .await
        .map_err(|error| interrupted(error.into()))?;
    stages
        .advance_stored(&mut stored, deadline)
        .await
        .map_err(interrupted)?;
    Ok(stored.doc.progress())
}

/// Whether a selector can find the copies of a deleted stream. Only a query can, and only those of a basin's plain events.
fn can_find_copies(selector: &Selector, stream: &Identity, deleted: &Manifest) -> bool {
    // A tombstone has no role, so only its name shows that the stream was a feed or held other copies.
    let name = &stream.name;
    let had_copies =
        *name == FeedConfig::default().name || is_former_feed(name) || *name == parked_name();
    matches!(selector, Selector::Query(_))
        && stream.kind == StreamKind::S2
        && Form::of(deleted) == Form::Plain
        && !had_copies
}

/// Fails unless a request can be applied to this stream.
fn check_selector(selector: &Selector, name: &StreamName, version: &Manifest) -> Result<()> {
    let form = Form::of(version);
    if matches!(form, Form::Plain) && version.log.durable.is_some() {
        return Err(Error::Invalid(format!(
            "`{name}` is a Durable Stream, whose messages may be cached for good: delete it, and erase its copies in the feed"
        )));
    }
    match selector {
        Selector::Positions(positions) => {
            let tail = version.log.next_seq_num;
            match positions.range(tail..).next() {
                Some(position) => Err(Error::Invalid(format!(
                    "stream `{name}` has no position {position}: its next record gets {tail}"
                ))),
                None => Ok(()),
            }
        }
        Selector::Query(query) => check_query(query, name, form),
    }
}

/// Fails unless a request says whether it erases originals or only copies. The feed of a bucket is exempt, because the
/// originals in a bucket cannot be erased.
fn check_reach(request: &Erase, name: &StreamName, version: &Manifest) -> Result<()> {
    let why = match (Form::of(version), request.is_copies_only) {
        (Form::Copies, false) => format!(
            "`{name}` holds only copies, so the streams would keep the data: erase in the streams, which reaches their copies, too, \
             or set `copies_only` to leave the originals"
        ),
        (Form::Plain | Form::Encrypted, true) if version.header.is_live() => format!(
            "stream `{name}` holds the originals: leave out `copies_only` to erase them, or erase only their copies in the feed"
        ),
        _ => return Ok(()),
    };
    Err(Error::Invalid(why))
}

/// Fails unless a query can select records of this form.
fn check_query(query: &Query, name: &StreamName, form: Form) -> Result<()> {
    let why = match form {
        Form::Encrypted => format!(
            "stream `{name}` is encrypted, which hides its types and tags from a query: erase by `positions`"
        ),
        Form::Plain if query.names_stream() => {
            "only a query for a feed can name a `stream`: leave it out".to_owned()
        }
        Form::Messages if query.names_type_or_tag() => {
            "the events of a bucket have no types and tags: select them by `stream`".to_owned()
        }
        _ => return Ok(()),
    };
    Err(Error::Invalid(why))
}

/// An error after the first change, which must not promise that nothing was written.
fn interrupted(error: Error) -> Error {
    let cause = match &error {
        Error::Indefinite { .. } => "the outcome of a change is unknown".to_owned(),
        Error::Storage {
            source: Cause::LostStream(_),
            ..
        } => "a stream with copies has lost its manifest; run `leat repair` first".to_owned(),
        Error::Storage { message, .. } => format!("{message}; run `leat repair` first"),
        other => other.to_string(),
    };
    let message =
        format!("the erasure may have begun, but is not complete ({cause}): repeat the request");
    Error::Indefinite {
        message,
        source: Arc::new(error),
    }
}
