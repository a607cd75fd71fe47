//! The library's handle of a stream: appends, reads, commands and erasures.
//!
//! A handle is a name with options, and passes its calls to its [`Backend`]. An append that ends
//! with [`Error::Indefinite`], or whose future is dropped, may have been stored. It is safe to retry only with a
//! sequence number, an event id or a command id.

use std::sync::Arc;

use crate::client::{Connection, FEED_NAME, RemoteStream};
use crate::library::backend::{Backend, PageReader, RemoteBackend};
use crate::library::command::Command;
use crate::library::command_id::{
    CommandId, check_no_copied_tags, query_without_copied_tags, unmark, without_copied_tags,
};
use crate::library::copies::drop_feed_metadata;
use crate::library::decided::Decided;
use crate::library::error::{Error, Result};
use crate::library::event_error::{EventError, EventResult};
use crate::library::matches::{AtEnd, Matches};
use crate::library::model::Model;
use crate::library::{CommandInput, LocalState, invalid, records::Records};
use crate::types::config::StreamConfigLayer;
use crate::types::encryption::EncryptionKey;
use crate::types::erasure::{Erase, Erased, Selector};
use crate::types::event::{
    Appended, AppendedBatch, Condition, Declined, EventRead, IndexStatus, NewEvent, StoredEvent,
};
use crate::types::name::{BasinName, StreamName};
use crate::types::query::Query;
use crate::types::record::{AppendAck, FencingToken, Record, StreamPosition};
use crate::types::stream_ref::StreamRef;

/// A stream of plain records or untyped events; for an enum of events, use [`EventStream`](crate::typed::EventStream).
///
/// A stream belongs to a basin, and its records have the sequence numbers 0, 1, 2, …
///
/// A [connected](crate::typed::EventStream::connect) stream has only events. Its calls for plain records, and those that
/// configure or delete it, fail with [`Error::Invalid`].
#[derive(Clone, Debug)]
pub struct Stream {
    #[doc(hidden)]
    pub backend: Arc<dyn Backend>,
    pub(super) local: Arc<LocalState>,
    #[doc(hidden)]
    pub target: StreamRef,
    fencing_token: Option<FencingToken>,
    pub(super) code_version: Option<String>,
    /// Whether the handle comes from `for_stream`, so that the stream's name selects one aggregate.
    is_of_aggregate: bool,
}

impl Stream {
    #[doc(hidden)]
    pub fn new(backend: Arc<dyn Backend>, local: Arc<LocalState>, target: StreamRef) -> Self {
        Self {
            backend,
            local,
            target,
            fencing_token: None,
            code_version: None,
            is_of_aggregate: false,
        }
    }

    pub(super) fn connected(connection: Connection, basin: &str, name: &str) -> Result<Self> {
        let basin = BasinName::try_from(basin).map_err(invalid)?;
        let name = StreamName::try_from(name).map_err(invalid)?;
        let remote = RemoteStream::new(connection, basin.clone(), name.clone());
        let backend = Arc::new(RemoteBackend(remote));
        Ok(Self::new(
            backend,
            Arc::default(),
            StreamRef::new(basin, name),
        ))
    }

    /// Another stream of the basin, with the same connections and caches. A key or fencing token belongs to one stream.
    pub(super) fn for_stream(&self, name: &str) -> Result<Self> {
        let name = StreamName::try_from(name).map_err(invalid)?;
        Ok(Self {
            backend: self.backend.clone().for_stream(&name),
            local: self.local.clone(),
            target: StreamRef::new(self.target.basin.clone(), name),
            fencing_token: None,
            code_version: self.code_version.clone(),
            is_of_aggregate: true,
        })
    }

    /// Sets the key of an encrypted stream: 32 bytes in base64. A stream without a cipher refuses appends that have a key.
    pub fn with_key(mut self, key: &str) -> Result<Self> {
        self.target.key = Some(EncryptionKey::new(key).map_err(invalid)?);
        Ok(self)
    }

    /// Makes appends fail unless the stream has this fencing token.
    pub fn with_fencing_token(mut self, token: &str) -> Result<Self> {
        self.fencing_token = Some(FencingToken::new(token.to_owned()).map_err(invalid)?);
        Ok(self)
    }

    /// Names the version of the code that models run. States of another version are not used.
    ///
    /// The default tells the builds of the executable apart, so each build folds its models once. In a Lambda function, that
    /// takes a hash of the whole executable at each cold start, because deployments do not keep the times of files. Set a version
    /// to spare that, or if several programs should share their states. Change it when a model, or code that it calls, changes.
    ///
    /// The function of [`EventModel::fold`](crate::typed::EventModel::fold) is identified by its type, which another compiler,
    /// profile or set of dependencies can change. Such a build folds those models once, whatever its version is.
    #[must_use]
    pub fn with_code_version(mut self, version: impl Into<String>) -> Self {
        self.code_version = Some(version.into());
        self
    }

    /// Creates the stream, or gives an existing one this configuration over the defaults of its basin.
    pub async fn ensure(&self, config: StreamConfigLayer) -> Result<()> {
        let store = self.backend.store("Stream::ensure")?;
        store.ensure(&self.target, config).await
    }

    /// Creates the basin and the stream or feed with infinite retention, and leaves existing ones as they are.
    pub(super) async fn create_for_events(&self) -> EventResult<()> {
        if self.target.name.as_str() == FEED_NAME {
            return self.backend.set_up_feed(&self.target).await;
        }
        if let Some(seconds) = self.backend.set_up(&self.target).await? {
            tracing::warn!(stream = %self.target.name, seconds, "the stream deletes old events: give it an infinite `retention_policy`");
        }
        Ok(())
    }

    /// Deletes the stream with its records.
    pub async fn delete(&self) -> Result<()> {
        let store = self.backend.store("Stream::delete")?;
        store.delete(&self.target).await
    }

    /// Appends up to 1,000 records and 1 MiB, all or none. They are durable when this returns.
    ///
    /// After [`Error::Indefinite`], or if the future is dropped, they may or may not be in the stream.
    pub async fn append(&self, records: impl IntoIterator<Item = Record>) -> Result<AppendAck> {
        self.append_if(None, records.into_iter().collect()).await
    }

    /// Like [`append`](Self::append), but only if the first record gets this sequence number. A retry never appends twice.
    ///
    /// ```
    /// # use leat::{BasinConfig, Error, Leat, Record};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let basin = Leat::open("memory:").await?.basin("my-orders")?;
    /// # basin.ensure(BasinConfig::event_store()).await?;
    /// let order = basin.stream("order-1")?;
    /// order.append_at(0, [Record::new("placed")]).await?;
    /// let again = order.append_at(0, [Record::new("placed")]).await;
    /// assert!(matches!(again, Err(Error::SeqNumMismatch { next: 1 })));
    /// # Ok(()) }
    /// ```
    pub async fn append_at(
        &self,
        seq_num: u64,
        records: impl IntoIterator<Item = Record>,
    ) -> Result<AppendAck> {
        self.append_if(Some(seq_num), records.into_iter().collect())
            .await
    }

    async fn append_if(&self, seq_num: Option<u64>, records: Vec<Record>) -> Result<AppendAck> {
        let store = self.backend.store("Stream::append")?;
        let token = self.fencing_token.clone();
        store
            .append_records(&self.target, records, seq_num, token)
            .await
    }

    /// The sequence number of the next record, and the timestamp of the last.
    pub async fn tail(&self) -> Result<StreamPosition> {
        self.backend.store("Stream::tail")?.tail(&self.target).await
    }

    /// Reads from a sequence number to the end, which includes all appends that were acknowledged before.
    ///
    /// If records have expired or were trimmed, the first one has a higher number. A number beyond the tail is
    /// [`Error::BeyondTail`].
    pub async fn read(&self, from: u64) -> Result<Records> {
        let store = self.backend.store("Stream::read")?;
        let source = store.read_records(&self.target, from);
        Ok(Records::new(source.await?))
    }

    /// Like [`read`](Self::read), but then waits for new records until the store is closed.
    pub async fn follow(&self, from: u64) -> Result<Records> {
        let store = self.backend.store("Stream::follow")?;
        let source = store.follow_records(&self.target, from);
        Ok(Records::new(source.await?))
    }

    /// Appends up to 1,000 events and 1 MiB, all or none, unless an event matches the condition. Gives the stream its index.
    ///
    /// If the first event has an id, the same call can be repeated after [`Error::Indefinite`]. It then returns the positions of
    /// the earlier append, if that was stored, or [`Declined::IdOfErasedEvent`] if its data was erased since. A handle with a fencing token cannot append events.
    ///
    /// ```
    /// # use leat::{AppendError, BasinConfig, Condition, Declined, Leat, NewEvent, Query};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let basin = Leat::open("memory:").await?.basin("my-school")?;
    /// # basin.ensure(BasinConfig::event_store()).await?;
    /// let school = basin.stream("events")?;
    /// let registered = |request_id: &str| NewEvent::new("registered", "{}").with_tag("name:ada").with_id(request_id);
    /// let is_free = Condition::no_match(Query::tag("name:ada"));
    /// school.append_events([registered("request-1")], is_free.clone()).await?;
    ///
    /// let retry = school.append_events([registered("request-1")], is_free.clone()).await?;
    /// assert!(retry.is_repeat);
    /// let rival = school.append_events([registered("request-2")], is_free).await;
    /// assert!(matches!(rival, Err(AppendError::Declined(Declined::ConditionFailed { position: 0 }))));
    /// # Ok(()) }
    /// ```
    pub async fn append_events(
        &self,
        events: impl IntoIterator<Item = NewEvent>,
        condition: impl Into<Option<Condition>>,
    ) -> std::result::Result<Appended, AppendError> {
        let mut condition: Option<Condition> = condition.into();
        // The events keep the tags of the condition as it was given, because a read with that query must find them.
        let mut given = Query::all();
        if let Some(condition) = &mut condition {
            given = condition.fail_if_events_match.clone();
            condition.fail_if_events_match = query_without_copied_tags(&given);
        }
        let events = events
            .into_iter()
            .map(|event| without_copied_tags(event, given.items()))
            .collect();
        let appended = self.append_as_given(events, condition).await;
        self.announce_appends().await;
        appended.map_err(AppendError::of)
    }

    /// Appends the events whose id neither the stream nor an earlier event of the batch has, all or none of them. Each
    /// event needs an id. Use it for a source that delivers at least once, and forms other batches each time.
    ///
    /// The call is always safe to retry. If an id belongs to an event with another type, tags or data, the call fails
    /// with [`Declined::IdInUseInBatch`]. Events that were trimmed or have expired no longer count.
    ///
    /// ```
    /// # use leat::{BasinConfig, Leat, NewEvent};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let basin = Leat::open("memory:").await?.basin("my-meters")?;
    /// # basin.ensure(BasinConfig::event_store()).await?;
    /// let readings = basin.stream("readings")?;
    /// let reading = |id: &str| NewEvent::new("read", "{}").with_id(id);
    /// readings.append_skipping_stored(["a", "b"].map(reading)).await?;
    ///
    /// let batch = readings.append_skipping_stored(["c", "b"].map(reading)).await?;
    /// assert_eq!(batch.positions, [2, 1]);
    /// assert_eq!(batch.skipped, [1]);
    /// # Ok(()) }
    /// ```
    pub async fn append_skipping_stored(
        &self,
        events: impl IntoIterator<Item = NewEvent>,
    ) -> std::result::Result<AppendedBatch, AppendError> {
        let events = events
            .into_iter()
            .map(|event| without_copied_tags(event, &[]))
            .collect();
        let batch = self.append_new_as_given(events).await;
        batch.map_err(AppendError::of)
    }

    /// Like [`Self::append_skipping_stored`], without removing the tags of commands.
    pub(super) async fn append_new_as_given(
        &self,
        mut events: Vec<NewEvent>,
    ) -> EventResult<AppendedBatch> {
        self.check_no_fencing_token()?;
        events.iter_mut().for_each(drop_feed_metadata);
        let batch = self
            .backend
            .append_skipping_stored(&self.target, events)
            .await;
        self.announce_appends().await;
        batch
    }

    /// Appends events without removing the tags of commands. The caller announces the append.
    pub(super) async fn append_as_given(
        &self,
        mut events: Vec<NewEvent>,
        condition: Option<Condition>,
    ) -> EventResult<Appended> {
        self.check_no_fencing_token()?;
        events.iter_mut().for_each(drop_feed_metadata);
        self.backend.append(&self.target, events, condition).await
    }

    pub(super) async fn announce_appends(&self) {
        self.backend.announce_appends(&self.target).await;
    }

    fn check_no_fencing_token(&self) -> Result<()> {
        if self.fencing_token.is_some() {
            let why = "appends of events cannot check a fencing token: use a handle without one, and a condition";
            return Err(Error::Invalid(why.to_owned()));
        }
        Ok(())
    }

    /// Reads the events that match a query, including all that were acknowledged before. A stream that the first append would
    /// create counts as empty.
    ///
    /// ```
    /// # use leat::{BasinConfig, EventRead, Leat, NewEvent, Query};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let basin = Leat::open("memory:").await?.basin("my-orders")?;
    /// # basin.ensure(BasinConfig::event_store()).await?;
    /// let shop = basin.stream("events")?;
    /// let events = [("placed", "order:1"), ("paid", "order:1"), ("placed", "order:2")];
    /// shop.append_events(events.map(|(name, tag)| NewEvent::new(name, "{}").with_tag(tag)), None).await?;
    ///
    /// let mut order = shop.read_events(Query::tag("order:1")).await?;
    /// assert_eq!((order.collect().await?.len(), order.head()), (2, Some(2)));
    ///
    /// let mut newest_first = shop.read_events(EventRead::from(Query::tag("order:1")).backwards()).await?;
    /// assert_eq!(newest_first.next().await?.map(|event| event.position), Some(1));
    /// # Ok(()) }
    /// ```
    pub async fn read_events(&self, read: impl Into<EventRead>) -> Result<Matches> {
        self.matches(read.into(), AtEnd::Stop).await
    }

    async fn matches(&self, read: EventRead, at_end: AtEnd) -> Result<Matches> {
        let opened = Matches::open(self, read, at_end).await;
        opened.map_err(EventError::into_untyped)
    }

    pub(super) async fn pages(&self, read: EventRead) -> EventResult<PageReader> {
        self.backend.open_reader(&self.target, read).await
    }

    /// The last event that matches a query, if there is one.
    pub async fn last_event(&self, query: impl Into<Query>) -> Result<Option<StoredEvent>> {
        let read = EventRead::from(query).backwards();
        self.read_events(read).await?.next().await
    }

    /// The state of a model, with all events that were appended before this call.
    ///
    /// Fails if events were trimmed or have expired, unless the model [allows that](Model::beginning_at_oldest), and at the
    /// placeholder of a lost event until that is [erased](Self::erase).
    pub async fn state<S>(&self, model: &Model<S>) -> Result<S> {
        let command = Command::new(self, model, None).map_err(EventError::into_untyped)?;
        command.state(None).await.map_err(EventError::into_untyped)
    }

    /// Passes the state of a model to `decide`, and appends the events that it returns, unless other events have made the decision
    /// wrong meanwhile. Then it decides again, for up to 30 seconds. Yields the stored events, or `None` if the
    /// decision has none.
    ///
    /// `decide` can run several times, so it should change nothing else. After [`Error::Indefinite`], the events may be stored.
    ///
    /// The model gets the events on trial first. Nothing is stored if it panics, or if its state would be refused afterwards.
    pub async fn decide<S, E: From<AppendError>>(
        &self,
        model: &Model<S>,
        decide: impl FnMut(&S) -> std::result::Result<Vec<NewEvent>, E>,
    ) -> std::result::Result<Option<Decided>, E> {
        let command = Command::new(self, model, None).map_err(AppendError::of)?;
        run(command, decide).await
    }

    /// Like [`decide`](Self::decide), but of all commands with this id only one appends, also among those of other clients. Its
    /// events get `command:{command_id}` as their last tag.
    ///
    /// If the id was used before, `decide` gets the state from before that command. It must then return the same types, tags and
    /// data, or the call fails with [`Declined::IdInUse`].
    ///
    /// ```
    /// # use leat::{AppendError, BasinConfig, Leat, Model, NewEvent, QueryItem};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let basin = Leat::open("memory:").await?.basin("my-cinema")?;
    /// # basin.ensure(BasinConfig::event_store()).await?;
    /// let cinema = basin.stream("events")?;
    /// let seats = Model::capacity(QueryItem::of_type("booked"), 1);
    /// let book = |free: &u64| Ok::<_, AppendError>(Vec::from_iter((*free >= 1).then(|| NewEvent::new("booked", "{}"))));
    /// cinema.decide_once("order-7", &seats, book).await?;
    ///
    /// let again = cinema.decide_once("order-7", &seats, book).await?;
    /// assert!(again.is_some_and(|appended| appended.is_repeat));
    /// # Ok(()) }
    /// ```
    pub async fn decide_once<S, E: From<AppendError>>(
        &self,
        command_id: &str,
        model: &Model<S>,
        decide: impl FnMut(&S) -> std::result::Result<Vec<NewEvent>, E>,
    ) -> std::result::Result<Option<Decided>, E> {
        let id = CommandId::new(command_id, None).map_err(AppendError::from)?;
        let command = Command::new(self, model, Some(id)).map_err(AppendError::of)?;
        run(command, decide).await
    }

    /// Like [`decide_once`](Self::decide_once), but a call with the same id and input is a retry, and gets the first result without
    /// a fold or a decision. So the input must have all that the caller has chosen, and the caller, unless the id is unique to them.
    ///
    /// One exception protects another entity. If the model reads `account:bob`, and the stored events have only other `account:`
    /// tags, `decide` runs. Unless it yields exactly those tags, the call fails with [`Declined::IdInUse`].
    ///
    /// ```
    /// # use leat::{AppendError, BasinConfig, CommandInput, Leat, Model, NewEvent, QueryItem};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let basin = Leat::open("memory:").await?.basin("my-cinema")?;
    /// # basin.ensure(BasinConfig::event_store()).await?;
    /// let cinema = basin.stream("events")?;
    /// let seats = Model::capacity(QueryItem::of_type("booked"), 1);
    /// let book = |free: &u64| Ok::<_, AppendError>(Vec::from_iter((*free >= 1).then(|| NewEvent::new("booked", "7"))));
    /// let input = CommandInput::new("book", serde_json::json!({"customer": 7}))?;
    /// cinema.decide_with_input("order-7", &input, &seats, book).await?;
    ///
    /// let again = cinema.decide_with_input("order-7", &input, &seats, book).await?;
    /// assert!(again.is_some_and(|appended| appended.is_repeat));
    /// # Ok(()) }
    /// ```
    pub async fn decide_with_input<S, E: From<AppendError>>(
        &self,
        command_id: &str,
        input: &CommandInput,
        model: &Model<S>,
        decide: impl FnMut(&S) -> std::result::Result<Vec<NewEvent>, E>,
    ) -> std::result::Result<Option<Decided>, E> {
        let id = CommandId::new(command_id, Some(input)).map_err(AppendError::from)?;
        let command = Command::new(self, model, Some(id)).map_err(AppendError::of)?;
        run(command, decide).await
    }

    /// Drops the saved states of the stream. Each process then folds its models again, beginning with its next read.
    pub async fn drop_states(&self) -> Result<()> {
        let dropped = self.backend.drop_states(&self.target).await;
        dropped.map_err(EventError::into_untyped)
    }

    /// Like [`read_events`](Self::read_events), but then waits for new events until the store is closed. A read that goes
    /// backwards, or has reached its `before`, ends.
    ///
    /// A follower never learns that an event which it has received was erased. A [`ReadModel`](crate::typed::ReadModel) does.
    pub async fn follow_events(&self, read: impl Into<EventRead>) -> Result<Matches> {
        self.matches(read.into(), AtEnd::Wait).await
    }

    /// Erases the content of records for good, also their copies in the feed. Returns when no read can get it any more. After an
    /// error, the same call continues. A dry run counts for a few seconds, so its result may not be complete.
    ///
    /// On a feed, it fails unless the request has `copies_only`, because the streams would keep the data. It also fails if an
    /// item has a tag that begins with `command:` beside other tags, because that item would miss the events of other commands.
    ///
    /// ```
    /// # use leat::{BasinConfig, Erase, Leat, NewEvent, Query};
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let basin = Leat::open("memory:").await?.basin("my-orders")?;
    /// # basin.ensure(BasinConfig::event_store()).await?;
    /// let shop = basin.stream("events")?;
    /// shop.append_events([NewEvent::new("moved", "1 Main Street").with_tag("customer:7")], None).await?;
    ///
    /// assert_eq!(shop.erase(Erase::matching(Query::tag("customer:7"))).await?.records, 1);
    /// let left = shop.read_events(Query::tag("customer:7")).await?.collect().await?;
    /// assert!(left[0].is_erased && left[0].data.is_empty());
    /// # Ok(()) }
    /// ```
    pub async fn erase(&self, mut request: Erase) -> Result<Erased> {
        if let Selector::Query(query) = &request.selector {
            check_no_copied_tags(query).map_err(invalid)?;
            // The stream of an aggregate narrows an item as a tag does. A feed has the copies of all aggregates.
            request.confirms_all |=
                self.is_of_aggregate && !request.is_copies_only && !query.is_unrestricted();
        }
        loop {
            let erased = self.backend.erase(&self.target, &request).await;
            let erased = erased.map_err(EventError::into_untyped);
            let erased = erased.inspect_err(warn_of_copies_of_missing_stream)?;
            if request.is_dry_run || erased.is_complete {
                return Ok(erased);
            }
        }
    }

    /// Deletes the stream unless it is deleted already, and erases the copies of its records in the feed.
    pub async fn delete_and_erase(&self) -> Result<Erased> {
        let store = self.backend.store("Stream::delete_and_erase")?;
        loop {
            let erased = store.delete_and_erase(&self.target).await?;
            if erased.is_complete {
                return Ok(erased);
            }
        }
    }

    /// Gives the stream an event index, and builds it for a few seconds. Another call continues, and so do sweeps.
    ///
    /// Without an index, a query reads all records. Releases without events cannot change a stream that has one.
    pub async fn build_index(&self) -> Result<IndexStatus> {
        let built = self.backend.build_index(&self.target).await;
        built.map_err(EventError::into_untyped)
    }
}

/// Runs a command, and gives its events the form that an untyped read returns.
async fn run<S, E: From<AppendError>>(
    command: Command<'_, S>,
    decide: impl FnMut(&S) -> std::result::Result<Vec<NewEvent>, E>,
) -> std::result::Result<Option<Decided>, E> {
    let outcome = Box::pin(command.decide(decide)).await;
    let mut decided = outcome.map_err(AppendError::of)??;
    if let Some(Decided {
        events: Ok(events), ..
    }) = &mut decided
    {
        events.iter_mut().for_each(unmark);
    }
    Ok(decided)
}

/// A plain `StreamNotFound` has no room for this advice, and would suggest that there is nothing to erase.
fn warn_of_copies_of_missing_stream(error: &Error) {
    if let Error::StreamNotFound(stream) = error
        && stream != FEED_NAME
    {
        tracing::warn!(
            "if `{stream}` was deleted, the feed may still have copies of its events: create the stream again and erase by a query, or call `delete_and_erase`"
        );
    }
}

/// Why an untyped append or command has not succeeded; typed calls return [`EventError`] or
/// [`CommandError`](crate::typed::CommandError).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The append condition has failed, or an id is in use. Nothing was stored.
    #[error(transparent)]
    Declined(#[from] Declined),
    /// An error that any append can have.
    #[error(transparent)]
    Error(#[from] Error),
}

impl AppendError {
    fn of(error: EventError) -> Self {
        match error {
            EventError::Declined(declined) => Self::Declined(declined),
            EventError::CommandIdInUse { position, .. } => Declined::IdInUse { position }.into(),
            error => Self::Error(error.into_untyped()),
        }
    }
}
