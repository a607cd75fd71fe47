//! One pass of a restore over the rows of a generation.
//!
//! Rows arrive in key order, so a basin or bucket comes before its streams, which are restored concurrently. What
//! depends on other rows waits until [`Pass::finish`]: forks need their sources, feeds need all streams, and
//! subscriptions need what they follow.
//!
//! A stream that is damaged or whose name is taken goes into the report, and the pass continues. Any other error ends
//! the pass, which can safely run again.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};

use crate::backup::erasures::{Erasures, begun_since};
use crate::backup::feed::{SavedFeed, shown_by_feed};
use crate::backup::job::{Job, Outcome};
use crate::backup::restorer::Restorer;
use crate::backup::subscriptions::SavedSubscriptions;
use crate::backup::table::{container_in, manifest_in};
use crate::backup::{Error, Mode, Restored, Result};
use crate::runtime::task::spawned;
use crate::service::walk::Container;
use crate::storage::cas::header::State;
use crate::storage::feed_role::FeedCoverage;
use crate::storage::format::backup::{Generation, Row, Subject};
use crate::storage::format::durable_state::{Stage, StreamId};
use crate::storage::format::erased::Form;
use crate::storage::format::identity::Identity;
use crate::types::{error::describe, id::Incarnation, name::ContainerName};

/// Streams that are restored at the same time.
const STREAMS_AT_ONCE: usize = 64;

/// Restores the rows that it is given, and at the end what depends on other rows.
pub(super) struct Pass {
    restorer: Arc<Restorer>,
    report: Restored,
    /// Basin or bucket of the last row, and its record in the store. A dry run has no record of one that it would create.
    container: Option<(ContainerName, Option<Container>)>,
    /// The erasures of the current basin or bucket.
    erasures: Erasures,
    /// For each basin or bucket so far, the keys of the erasures that this pass applies.
    known_erasures: Vec<(ContainerName, BTreeSet<String>)>,
    /// Whether this pass has created the basin or bucket of the last row.
    is_new_container: bool,
    /// The incarnation of the record or tombstone that the current basin's or bucket's name had before this pass.
    found_container: Option<Incarnation>,
    /// Whether readers of the current basin's or bucket's feed may have seen the saved records.
    shown: Option<FeedCoverage>,
    running: FuturesUnordered<BoxFuture<'static, (Job, Result<Outcome>)>>,
    /// Forks, which wait for their sources, each with the saved incarnation of its source.
    forks: Vec<(Incarnation, Job)>,
    /// Maps the saved incarnation of each stream that has forks to its id in the target store.
    sources: HashMap<Incarnation, StreamId>,
    /// Deleted streams that are kept for their forks, with the keys of their rows.
    deleted: Vec<(String, Identity)>,
    /// Feeds, which wait for all streams, so that they get the records in the order of their arrival.
    feeds: Vec<SavedFeed>,
    /// Subscriptions that wait for the streams which they follow.
    subscriptions: Vec<SavedSubscriptions>,
    has_one_stream: bool,
}

impl Pass {
    pub(super) fn new(restorer: Restorer, report: Restored) -> Self {
        Self {
            restorer: Arc::new(restorer),
            report,
            container: None,
            erasures: Erasures::default(),
            known_erasures: Vec::new(),
            is_new_container: false,
            found_container: None,
            shown: None,
            running: FuturesUnordered::new(),
            forks: Vec::new(),
            sources: HashMap::new(),
            deleted: Vec::new(),
            feeds: Vec::new(),
            subscriptions: Vec::new(),
            has_one_stream: false,
        }
    }

    pub(super) fn problem(&mut self, key: &str, why: &str) {
        self.report
            .problems
            .add(format!("{}: {why}", Subject::describe(key)));
    }

    /// Restores a row, or notes it for [`Self::finish`].
    pub(super) async fn row(&mut self, generation: &Generation, row: Row) -> Result<()> {
        let subject = Subject::parse(&row.key).map_err(|why| Error::damaged(&row.key, why))?;
        let (container, name) = match subject {
            Subject::Container(name) => return self.open(&name, Some(row)).await,
            Subject::Token(_) => return Ok(()),
            Subject::Stream(container, name) => (container, name),
        };
        if self
            .container
            .as_ref()
            .is_none_or(|(open, _)| *open != container)
        {
            self.open(&container, None).await?;
        }
        if self.has_one_stream {
            for saved in &mut self.subscriptions {
                saved.keep_only(name.as_str());
            }
        }
        let saved = manifest_in(&row)?;
        let durable = saved.log.durable.as_deref();
        let source =
            durable.and_then(|durable| Some(durable.fork_source.as_ref()?.stream.incarnation));
        let record = self
            .container
            .as_ref()
            .and_then(|(_, record)| record.as_ref());
        let former = saved.identity.clone().filter(|former| {
            self.restorer.is_saved_store && Some(former.container) != self.found_container
        });
        let job = Job {
            identity: record.map(|record| record.identity(&name)),
            container,
            is_in_new_container: self.is_new_container,
            has_damage: generation.may_have_damage(&row.key),
            former,
            chunks: row.chunk_keys(&saved),
            erasures: self.erasures.rules(generation, &row, &saved),
            form: Form::of(&saved),
            shown: self.shown,
            key: row.key,
            saved,
        };
        match source {
            Some(source) => self.forks.push((source, job)),
            None if job.saved.is_feed() => {
                if let Some(job) = self
                    .feeds
                    .last_mut()
                    .and_then(|feed| feed.keep_events(job, generation))
                {
                    self.start(job).await?;
                }
            }
            None => self.start(job).await?,
        }
        Ok(())
    }

    /// Opens the basin or bucket for the restore of a single stream. If it exists, a feed that was removed from it does not come back.
    pub(super) async fn open_for_one_stream(
        &mut self,
        name: &ContainerName,
        saved: Option<Row>,
    ) -> Result<()> {
        self.open(name, saved).await?;
        self.has_one_stream = true;
        for feed in &mut self.feeds {
            feed.is_wanted = self.is_new_container;
        }
        Ok(())
    }

    /// Finds a basin or bucket in the store, or creates it.
    async fn open(&mut self, name: &ContainerName, row: Option<Row>) -> Result<()> {
        self.load_erasures(name, row.as_ref()).await?;
        let Restorer {
            target, takeover, ..
        } = &*self.restorer;
        let saved = row
            .as_ref()
            .map(|row| container_in(row, name))
            .transpose()?;
        let current = Container::load(&**target.engine().store(), name).await?;
        if let Some(saved) = &saved {
            takeover
                .check_container(target.engine(), saved, current.as_ref())
                .await?;
        }
        self.found_container = current.as_ref().map(|found| found.header().incarnation);
        self.is_new_container = !current.as_ref().is_some_and(Container::is_open);
        self.shown = shown_by_feed(saved.as_ref(), current.as_ref());
        let record = match (current, saved) {
            (Some(found), _) if found.is_open() => Some(found),
            (Some(found), _) if found.header().state == State::Deleting => {
                return Err(Error::Refused(format!(
                    "{name} is still being deleted: run `leat sweep` first"
                )));
            }
            (_, None) => {
                return Err(Error::Refused(format!(
                    "the backup has lost the configuration of {name}: create it first, or use --at for an earlier generation"
                )));
            }
            (_, Some(saved)) => {
                self.report.containers += 1;
                self.restorer.restore_container(saved).await?
            }
        };
        if let Some(row) = &row {
            self.feeds
                .extend(SavedFeed::of(name, row, record.as_ref())?);
            self.subscriptions
                .push(SavedSubscriptions::of_streams(name, row));
        }
        self.container = Some((name.clone(), record));
        Ok(())
    }

    /// Finds the erasures of a basin or bucket in the backup and in the store.
    async fn load_erasures(&mut self, name: &ContainerName, row: Option<&Row>) -> Result<()> {
        let Restorer {
            archive,
            generation,
            target,
            mode,
            ..
        } = &*self.restorer;
        let store = &**target.engine().store();
        let saved = Erasures::new(row)
            .with_later(archive, name, generation)
            .await?;
        self.erasures = saved.with_stored(store, name).await?;
        for key in &self.erasures.damaged {
            self.report.problems.add(format!(
                "{name}: the erasure `{key}` is damaged, so its records may be back"
            ));
        }
        if self.erasures.has_later_of_feed() {
            self.report.erased_in_feeds.add(name.to_string());
        }
        if *mode == Mode::DryRun {
            return Ok(());
        }
        self.known_erasures
            .push((name.clone(), self.erasures.keys()));
        self.erasures.restore(store).await
    }

    /// Reports the erasures that began in spite of the restore marker: just before it was written, or in an earlier
    /// release of Leat, which ignores it. This pass has not applied them.
    async fn report_missed_erasures(&mut self) -> Result<()> {
        let store = &**self.restorer.target.engine().store();
        for (name, known) in &self.known_erasures {
            for erasure in begun_since(store, name, known).await? {
                let stream = Subject::Stream(name.clone(), erasure.own().identity().name);
                self.report.problems.add(format!(
                    "{stream}: an erasure has begun during the restore, so its records may be back: send its request again"
                ));
            }
        }
        Ok(())
    }

    async fn start(&mut self, job: Job) -> Result<()> {
        let restorer = self.restorer.clone();
        let task = spawned(async move {
            let outcome = restorer.restore(&job).await;
            restorer.progress.add(1);
            (job, outcome)
        });
        self.running.push(task.boxed());
        self.wait_until_fewer_than(STREAMS_AT_ONCE).await
    }

    async fn wait_until_fewer_than(&mut self, running: usize) -> Result<()> {
        while self.running.len() >= running
            && let Some((job, outcome)) = self.running.next().await
        {
            if let Some(stream) = self.report_outcome(&job, outcome)? {
                self.note_for_forks(job, stream);
            }
        }
        Ok(())
    }

    /// Adds the outcome of a job to the report. Returns the id of the stream, if the store has the stream now.
    fn report_outcome(&mut self, job: &Job, outcome: Result<Outcome>) -> Result<Option<StreamId>> {
        let key = &job.key;
        match outcome {
            Ok(Outcome::Restored {
                id,
                expired,
                losses,
                has_remains,
            }) => {
                self.report.streams += 1;
                self.report.bytes += job.saved.metered_bytes();
                if let Some(what) = expired {
                    self.report
                        .expired
                        .add(format!("{}: {what}", Subject::describe(key)));
                }
                for loss in &losses {
                    self.problem(key, loss);
                }
                if !job.erasures.is_empty() {
                    self.report.erased.add(Subject::describe(key));
                }
                if has_remains {
                    self.report.remains.add(Subject::describe(key));
                }
                Ok(id)
            }
            Ok(Outcome::Exists(id)) => {
                self.report.existing += 1;
                Ok(Some(id))
            }
            Ok(Outcome::Blocked(why)) => {
                self.problem(key, &format!("not restored, because {why}"));
                Ok(None)
            }
            Err(error) if error.is_damage() => {
                self.problem(key, &format!("not restored: {}", describe(&error)));
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
    /// Remembers what the restore of its forks needs to know about a stream.
    fn note_for_forks(&mut self, job: Job, stream: StreamId) {
        let Some(durable) = job.saved.log.durable else {
            return;
        };
        if durable.stage == Stage::DeletedWithForks
            && let Some(identity) = job.identity
        {
            self.deleted.push((job.key, identity));
        }
        if !durable.forks.is_empty() {
            self.sources.insert(job.saved.header.incarnation, stream);
        }
    }

    /// Restores the forks, and then the feeds and subscriptions.
    pub(super) async fn finish(mut self) -> Result<Restored> {
        self.restore_forks().await?;
        for (key, identity) in &self.deleted {
            self.restorer.check_is_kept(key, identity).await?;
        }
        for feed in &self.feeds {
            feed.restore(&self.restorer, &mut self.report).await?;
        }
        for saved in &self.subscriptions {
            saved
                .restore(&self.restorer, None, None, &mut self.report)
                .await?;
        }
        self.report_missed_erasures().await?;
        Ok(self.report)
    }

    /// Restores each fork after its source, and waits for the end of all jobs.
    async fn restore_forks(&mut self) -> Result<()> {
        loop {
            self.wait_until_fewer_than(1).await?;
            let waiting: BTreeSet<_> = self
                .forks
                .iter()
                .map(|(_, job)| job.saved.header.incarnation)
                .collect();
            let ready: Vec<_> = self
                .forks
                .extract_if(.., |(source, _)| !waiting.contains(source))
                .collect();
            if ready.is_empty() {
                return Ok(());
            }
            for (source, mut job) in ready {
                if let Some(durable) = &mut job.saved.log.durable
                    && let Some(fork) = &mut durable.fork_source
                    && let Some(restored) = self.sources.get(&source)
                {
                    fork.stream = restored.clone();
                }
                self.start(job).await?;
            }
        }
    }
}
