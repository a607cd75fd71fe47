//! The handle of a stream with typed events. Its calls convert events and queries, and pass them to a [`Stream`].

use std::fmt;
use std::sync::Arc;

use futures::{FutureExt, TryStreamExt};

use crate::library::backend::{OpenStore, connection_to};
use crate::library::command::Command;
use crate::library::command_id::{CommandId, with_clear_last_tag};
use crate::library::decided::Decided;
use crate::library::event_error::{CommandError, EventError, EventResult};
use crate::library::matches::{AtEnd, Matches};
use crate::library::model::Beginning;
use crate::library::subscription::{Subscriber, Subscription};
use crate::library::subscription_status::SubscriptionStatus;
use crate::library::typed::codec::Codec;
use crate::library::typed::event::{DomainEvent, EventDraft, RecordedEvent};
use crate::library::typed::model::EventModel;
use crate::library::typed::read_model::{QuerySource, ReadModel, Updater};
use crate::library::typed::reader::EventReader;
use crate::library::{CommandInput, Stream};
use crate::types::erasure::{Erase, Erased, Selector};
use crate::types::event::{Appended, AppendedBatch, Condition, EventRead, NewEvent};

/// A stream whose events are the variants of the enum `E`. Clones are cheap, and share caches and commits.
///
/// Queries name types as serde names the variants. A name that `E` lacks fails with [`EventError::BadQuery`], unless
/// the enum has [`DomainEvent::UNDECLARED`].
pub struct EventStream<E> {
    stream: Stream,
    /// The first event that a read needs.
    beginning: Beginning,
    pub(in crate::library) codec: Arc<Codec<E>>,
}

impl<E: DomainEvent> EventStream<E> {
    /// The handle of a stream in a store that this program has opened with `leat::Leat::open`. It sends no request, and
    /// fails only if a name or a declaration is wrong.
    ///
    /// A basin is a group of streams. Its name has 8 to 48 lowercase letters, digits and hyphens.
    pub fn new(leat: &impl OpenStore, basin: &str, stream: &str) -> Result<Self, EventError> {
        Self::of_stream(leat.open_stream(basin, stream)?)
    }

    /// The handle of a stream on a server or function, such as `http://127.0.0.1:4437`, with its access token. It sends no
    /// request. Create it once, because only its clones and the handles from [`for_stream`](Self::for_stream) share
    /// connections and cached states. The client uses
    /// HTTP/1.1, so each running request and each waiting follower holds a connection.
    ///
    /// Events, models, commands, read models and webhooks work as with [`new`](Self::new). Plain records and
    /// [started handlers](crate::reactions::Handler::start) need the store itself, and return an error. No store can be
    /// closed, so a follower ends when it is dropped.
    ///
    /// A request is retried for 30 seconds after its first failure. That is no limit for a call: each attempt may take
    /// 15 seconds, so a request to a stalled server fails after 45 to about 60 seconds.
    ///
    /// An append is still stored only once, because its first event gets a random id unless it has one. If the outcome
    /// stays unknown, the error [is indefinite](EventError::is_indefinite).
    pub fn connect(
        url: &str,
        token: Option<&str>,
        basin: &str,
        stream: &str,
    ) -> Result<Self, EventError> {
        Self::of_stream(Stream::connected(
            connection_to(url, token)?,
            basin,
            stream,
        )?)
    }

    /// Like [`connect`](Self::connect), but passes the requests to a router. For tests in simulated time.
    #[cfg(feature = "axum")]
    #[doc(hidden)]
    pub fn over_router(
        router: axum::Router,
        basin: &str,
        stream: &str,
    ) -> Result<Self, EventError> {
        Self::of_stream(Stream::connected(
            crate::client::Connection::to_router(router),
            basin,
            stream,
        )?)
    }

    fn of_stream(stream: Stream) -> EventResult<Self> {
        Ok(Self {
            stream,
            beginning: Beginning::Start,
            codec: Arc::new(Codec::new()?),
        })
    }

    /// The handle of another stream in the same basin, such as that of one aggregate. It sends no request, and fails only
    /// if the name is invalid.
    ///
    /// It shares the connections, cached states and settings of this handle, so make one whenever you need it.
    pub fn for_stream(&self, name: &str) -> Result<Self, EventError> {
        Ok(Self {
            stream: self.stream.for_stream(name)?,
            beginning: self.beginning,
            codec: self.codec.clone(),
        })
    }

    /// Names the version of the code that models run, such as your git commit. See [`Stream::with_code_version`].
    #[must_use]
    pub fn with_code_version(mut self, version: impl Into<String>) -> Self {
        self.stream = self.stream.with_code_version(version);
        self
    }

    /// Lets the reads of this handle leave out events that were trimmed or have expired. A model has
    /// [its own setting](EventModel::beginning_at_oldest).
    #[must_use]
    pub fn reading_from_oldest(mut self) -> Self {
        self.beginning = Beginning::Oldest;
        self
    }

    /// The underlying [`Stream`], which configures the stream, and reads and appends events in their stored form.
    #[must_use]
    pub fn untyped(&self) -> &Stream {
        &self.stream
    }

    /// The time by which timers become due, in milliseconds since 1970. It follows the clock of the object store or server, or
    /// the `leat::testing::TestClock` in a test.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.stream.backend.now_ms()
    }

    /// Creates the basin and the stream if they are missing, so that events never expire. Call it once for each
    /// deployment. It changes nothing that exists, and logs a warning if the stream deletes events.
    ///
    /// On `$all`, it enables the feed of the basin instead, with history and an index, and the first append to any other
    /// stream creates that stream. It warns about each existing setting that differs. If `$all` is an ordinary stream, or
    /// the feed has another name, it fails and creates nothing. In a large basin, the call can fail as
    /// [unavailable](EventError::is_unavailable) before it is done, and the next one continues.
    pub async fn set_up(&self) -> Result<(), EventError> {
        self.stream.create_for_events().boxed().await
    }

    /// Runs a command: passes the state of a model to `decide`, and appends the events that it returns.
    ///
    /// If other events have made the decision wrong meanwhile, it decides again, for up to 30 seconds. That is optimistic
    /// concurrency control. So `decide` can run several times, and should change nothing else. It returns events of `E`,
    /// or [`EventDraft`]s. The result has the stored events, and is `None` if the decision has none.
    ///
    /// The model gets the events on trial first, so nothing is stored that would make it fail afterwards.
    pub async fn decide<S, D: Into<EventDraft<E>>, R>(
        &self,
        model: &EventModel<S, E>,
        decide: impl FnMut(&S) -> Result<Vec<D>, R>,
    ) -> Result<Option<Decided<RecordedEvent<E>>>, CommandError<R>> {
        self.run(None, model, decide).await
    }

    /// Like [`decide`](Self::decide), but idempotent: of all commands with this id only one appends, also among those of
    /// other programs. A retry returns the events of the first call, with [`Appended::is_repeat`].
    ///
    /// In a retry, `decide` gets the state from before the stored command. It must then return the same events, or the
    /// call fails with [`EventError::CommandIdInUse`].
    pub async fn decide_once<S, D: Into<EventDraft<E>>, R>(
        &self,
        command_id: &str,
        model: &EventModel<S, E>,
        decide: impl FnMut(&S) -> Result<Vec<D>, R>,
    ) -> Result<Option<Decided<RecordedEvent<E>>>, CommandError<R>> {
        let id = CommandId::new(command_id, None)?;
        self.run(Some(id), model, decide).await
    }

    /// Like [`decide_once`](Self::decide_once), but recognises a retry by its input, so the events may contain the
    /// time. [`Stream::decide_with_input`] says what the input must have.
    ///
    /// ```
    /// # use leat_events::typed::{CommandError, DomainEvent, EventModel, EventStream};
    /// # use leat_events::{CommandInput, QueryItem};
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # enum SeatEvent { Booked { guest: u32, at: u64 } }
    /// # impl DomainEvent for SeatEvent { fn tags(&self) -> Vec<String> { Vec::new() } }
    /// async fn book(hall: &EventStream<SeatEvent>, request_id: &str, guest: u32) -> Result<(), CommandError<&'static str>> {
    ///     let input = CommandInput::new("book", serde_json::json!({"guest": guest}))?;
    ///     let seats = EventModel::capacity(QueryItem::of_type("Booked"), 100);
    ///     let decide = |free: &u64| match free {
    ///         0 => Err("sold out"),
    ///         _ => Ok(vec![SeatEvent::Booked { guest, at: hall.now_ms() }]),
    ///     };
    ///     hall.decide_with_input(request_id, &input, &seats, decide).await?;
    ///     Ok(())
    /// }
    /// ```
    pub async fn decide_with_input<S, D: Into<EventDraft<E>>, R>(
        &self,
        command_id: &str,
        input: &CommandInput,
        model: &EventModel<S, E>,
        decide: impl FnMut(&S) -> Result<Vec<D>, R>,
    ) -> Result<Option<Decided<RecordedEvent<E>>>, CommandError<R>> {
        let id = CommandId::new(command_id, Some(input))?;
        self.run(Some(id), model, decide).await
    }

    async fn run<S, D: Into<EventDraft<E>>, R>(
        &self,
        id: Option<CommandId>,
        model: &EventModel<S, E>,
        mut decide: impl FnMut(&S) -> Result<Vec<D>, R>,
    ) -> Result<Option<Decided<RecordedEvent<E>>>, CommandError<R>> {
        let command = Command::new(&self.stream, model.untyped()?, id)?.with_types(&*self.codec);
        let decide_and_encode = |state: &S| {
            let events = decide(state).map_err(CommandError::Refused)?;
            self.encode(events).map_err(CommandError::Failed)
        };
        let decided = Box::pin(command.decide(decide_and_encode)).await??;
        Ok(decided.map(|decided| decided.decode(|event| self.codec.decode(event))))
    }

    fn encode(
        &self,
        events: impl IntoIterator<Item = impl Into<EventDraft<E>>>,
    ) -> EventResult<Vec<NewEvent>> {
        let drafts = events.into_iter().map(Into::into);
        drafts.map(|draft| self.codec.encode(draft)).collect()
    }

    /// The state of a model, with all events that were appended before this call.
    pub async fn state<S>(&self, model: &EventModel<S, E>) -> Result<S, EventError> {
        let command = Command::new(&self.stream, model.untyped()?, None)?;
        Box::pin(command.state(None)).await
    }

    /// The state that a model had after the event at this position. Erased events stay erased.
    pub async fn state_at<S>(
        &self,
        model: &EventModel<S, E>,
        position: u64,
    ) -> Result<S, EventError> {
        let command = Command::new(&self.stream, model.untyped()?, None)?;
        Box::pin(command.state(Some(position))).await
    }

    /// Appends up to 1,000 events and 1 MiB, all or none. They are durable when this returns.
    ///
    /// The append is safe to retry if its first event [has an id](EventDraft::with_id).
    pub async fn append(
        &self,
        events: impl IntoIterator<Item = impl Into<EventDraft<E>>>,
    ) -> Result<Appended, EventError> {
        let events = self.encode(events)?;
        self.append_encoded(events, None).await
    }

    /// Like [`append`](Self::append), but fails with [`Declined::ConditionFailed`](crate::Declined::ConditionFailed) if
    /// an event matches the condition, which usually comes from [`EventReader::condition`].
    pub async fn append_if(
        &self,
        mut condition: Condition,
        events: impl IntoIterator<Item = impl Into<EventDraft<E>>>,
    ) -> Result<Appended, EventError> {
        condition.fail_if_events_match = self.codec.expand(&condition.fail_if_events_match)?;
        let events = self.encode(events)?;
        self.append_encoded(events, Some(condition)).await
    }

    /// Appends the events whose [id](EventDraft::with_id) neither the stream nor an earlier event of the batch has. Each
    /// event needs an id. [`Stream::append_skipping_stored`] has the rules.
    pub async fn append_skipping_stored(
        &self,
        events: impl IntoIterator<Item = EventDraft<E>>,
    ) -> Result<AppendedBatch, EventError> {
        let events = self.encode(events)?;
        let events = events.into_iter().map(with_clear_last_tag).collect();
        self.stream.append_new_as_given(events).await
    }

    async fn append_encoded(
        &self,
        events: Vec<NewEvent>,
        condition: Option<Condition>,
    ) -> EventResult<Appended> {
        let events = events.into_iter().map(with_clear_last_tag).collect();
        let appended = self.stream.append_as_given(events, condition).await;
        self.stream.announce_appends().await;
        appended
    }

    /// Reads the events that match a query, including all that were acknowledged before.
    ///
    /// If events were trimmed or have expired, the read fails with [`Declined::EventsGone`](crate::Declined::EventsGone),
    /// unless it begins [`after`](EventRead::after) them or the handle is [`reading_from_oldest`](Self::reading_from_oldest).
    pub async fn read(&self, read: impl Into<EventRead>) -> Result<EventReader<E>, EventError> {
        self.reader(read.into(), AtEnd::Stop).await
    }

    /// Like [`read`](Self::read), but then waits for new events until the store is closed.
    ///
    /// **A follower never learns that an event which it has received was erased.** To keep the data of events in tables,
    /// use a [`ReadModel`] with [`keep_current`](Self::keep_current).
    pub async fn follow(&self, read: impl Into<EventRead>) -> Result<EventReader<E>, EventError> {
        self.reader(read.into(), AtEnd::Wait).await
    }

    /// The last event that matches a query, if there is one.
    pub async fn last(
        &self,
        read: impl Into<EventRead>,
    ) -> Result<Option<RecordedEvent<E>>, EventError> {
        self.read(read.into().backwards()).await?.try_next().await
    }

    async fn reader(&self, mut read: EventRead, at_end: AtEnd) -> EventResult<EventReader<E>> {
        read.query = self.codec.expand(&read.query)?;
        let open = Matches::open(&self.stream, read.clone(), at_end);
        let matches = open.boxed().await?;
        EventReader::new(self.codec.clone(), matches, &read, self.beginning)
    }

    /// [Catches up](Self::catch_up), and then runs `read`, which queries the tables of the read model. So the result
    /// reflects all appends and erasures that were acknowledged before this call (read-your-writes consistency).
    ///
    /// If another call or process empties the tables meanwhile, `read` runs again after their rebuild.
    pub async fn select<M: ReadModel<Event = E>, T, F: Future<Output = Result<T, M::Error>>>(
        &self,
        model: &M,
        read: impl FnMut() -> F,
    ) -> Result<T, M::Error> {
        self.updater(model)?.select(read).await
    }

    /// Lets a read model commit steps until it has all appends and erasures that were acknowledged before this call.
    /// If the call fails or is dropped, the next one continues after the last committed step.
    ///
    /// If events were trimmed or have expired, the tables are emptied, and the call fails with
    /// [`Declined::EventsGone`](crate::Declined::EventsGone), unless the handle is [`reading_from_oldest`](Self::reading_from_oldest).
    pub async fn catch_up<M: ReadModel<Event = E>>(&self, model: &M) -> Result<(), M::Error> {
        self.updater(model)?.catch_up().await
    }

    /// [Catches up](Self::catch_up) whenever the stream changes, and returns `Ok` when the store is closed.
    ///
    /// Any error ends the call, also an outage. Log the error, and call again after a pause.
    pub async fn keep_current<M: ReadModel<Event = E>>(&self, model: &M) -> Result<(), M::Error> {
        self.updater(model)?.keep_current().await
    }

    fn updater<'a, M: ReadModel<Event = E>>(&self, model: &'a M) -> EventResult<Updater<'a, M>> {
        let codec = self.codec.clone();
        let source = QuerySource::new(self.stream.clone(), codec, &model.query(), self.beginning)?;
        Ok(Updater::new(model, source))
    }

    /// Erases the data of events for good, under all stored names of their types. See [`Stream::erase`].
    ///
    /// A handle from [`for_stream`](Self::for_stream) needs no [`Erase::confirm_all`] for an item that has only types.
    pub async fn erase(&self, mut request: Erase) -> Result<Erased, EventError> {
        if let Selector::Query(query) = &mut request.selector {
            *query = self.codec.expand(query)?;
        }
        Ok(self.stream.erase(request).await?)
    }

    /// Creates a subscription, which sends events to a [`Handler`](crate::reactions::Handler). Call it at each
    /// deployment: an existing subscription keeps its position and its parked events, and gets the given settings.
    ///
    /// All streams of a basin share the names of subscriptions. A subscription of the feed gets the events of all
    /// streams, and cannot have a [delay](Subscription::delay).
    pub async fn subscribe(
        &self,
        name: &str,
        subscription: Subscription,
    ) -> Result<(), EventError> {
        let subscriber = Subscriber::new(&self.stream, name)?;
        let expand = |query: &_| self.codec.expand(query);
        subscriber.subscribe(subscription, expand).boxed().await
    }

    /// Loads the lag and the failures of a subscription of this stream, as a health check needs them. Fails if the
    /// subscription does not exist.
    pub async fn subscription_status(&self, name: &str) -> Result<SubscriptionStatus, EventError> {
        let subscriber = Subscriber::new(&self.stream, name)?;
        subscriber.status().boxed().await
    }

    /// Deletes a subscription with its parked events, if it exists.
    pub async fn unsubscribe(&self, name: &str) -> Result<(), EventError> {
        let subscriber = Subscriber::new(&self.stream, name)?;
        self.stream.backend.unsubscribe(&subscriber).await
    }
}

impl<E> Clone for EventStream<E> {
    fn clone(&self) -> Self {
        Self {
            stream: self.stream.clone(),
            beginning: self.beginning,
            codec: self.codec.clone(),
        }
    }
}

impl<E> fmt::Debug for EventStream<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventStream")
            .field("basin", &self.stream.target.basin)
            .field("stream", &self.stream.target.name)
            .finish()
    }
}
