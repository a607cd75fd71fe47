//! Tests of one command in the form "given, when, then".
//!
//! The command runs on a real stream, so the test also covers its queries, its tags and the JSON of its events.

use std::fmt::Debug;

use futures::{FutureExt, TryStreamExt};
use leat_events::library::event_error::EventResult;
use leat_events::typed::{CommandError, DomainEvent, EventDraft, EventStream};

use crate::library::Leat;
use crate::library::testing::clock::TestClock;
use crate::service::s2::StreamRef;
use crate::types::{event::EventRead, stream::ListRequest};

/// Begins the test of a command on a new stream in memory, which has these events.
///
/// ```
/// # use leat::typed::{CommandError, DomainEvent, EventStream, EventModel};
/// # #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// # enum SeatEvent { Booked }
/// # impl DomainEvent for SeatEvent { fn tags(&self) -> Vec<String> { Vec::new() } }
/// # async fn book(seats: &EventStream<SeatEvent>) -> Result<(), CommandError<&'static str>> {
/// #     let free = EventModel::capacity(leat::QueryItem::of_type("Booked"), 1);
/// #     seats.decide(&free, |free| if *free > 0 { Ok(vec![SeatEvent::Booked]) } else { Err("sold out") }).await?;
/// #     Ok(())
/// # }
/// use leat::testing::given;
///
/// # #[tokio::main] async fn main() {
/// given([]).when(async |seats| book(seats).await).await.then([SeatEvent::Booked]);
/// given([SeatEvent::Booked]).when(book).await.then_refused("sold out");
/// # }
/// ```
pub fn given<E: DomainEvent>(events: impl IntoIterator<Item = E>) -> Scenario<E> {
    Scenario {
        events: events.into_iter().map(EventDraft::new).collect(),
        stream: "events".to_owned(),
        clock: TestClock::new(),
    }
}

/// The events before the command of a test. See [`given`].
#[derive(Debug)]
#[must_use = "the test needs `when` and `then`"]
pub struct Scenario<E> {
    events: Vec<EventDraft<E>>,
    stream: String,
    clock: TestClock,
}

impl<E: DomainEvent> Scenario<E> {
    /// Adds an event, which may be an [`EventDraft`] with further tags.
    pub fn and(mut self, event: impl Into<EventDraft<E>>) -> Self {
        self.events.push(event.into());
        self
    }

    /// Names the stream of the given and the expected events, for a command that opens it with [`EventStream::for_stream`].
    pub fn in_stream(mut self, name: impl Into<String>) -> Self {
        self.stream = name.into();
        self
    }

    /// Sets the time that [`EventStream::now_ms`] returns, in milliseconds since 1970.
    pub fn at(mut self, now_ms: u64) -> Self {
        self.clock = TestClock::at(now_ms);
        self
    }

    /// Appends the given events, and runs the command.
    ///
    /// # Panics
    ///
    /// If the given events cannot be appended, if the new ones cannot be read, or if the command appends to
    /// [another stream](Self::in_stream).
    pub async fn when<T, X>(
        self,
        command: impl AsyncFnOnce(&EventStream<E>) -> Result<T, X>,
    ) -> CommandOutcome<E, T, X> {
        let builder = Leat::builder("memory:").test_clock(&self.clock);
        let leat = builder.open().await.expect("a store in memory opens");
        let outcome = self.run(&leat, command).await;
        leat.close().await;
        outcome.unwrap_or_else(|error| panic!("the test cannot use its stream: {error}"))
    }

    async fn run<T, X>(
        self,
        leat: &Leat,
        command: impl AsyncFnOnce(&EventStream<E>) -> Result<T, X>,
    ) -> EventResult<CommandOutcome<E, T, X>> {
        let stream = EventStream::new(leat, "test-basin", &self.stream)?;
        stream.set_up().await?;
        let mut last_given = None;
        for event in self.events {
            last_given = Some(stream.append([event]).await?.last);
        }
        let result = command(&stream).await;
        assert_is_only_stream(leat, &stream.untyped().target).await?;
        let mut reader = stream.read(EventRead::default().after(last_given)).await?;
        let mut events = Vec::new();
        while let Some(event) = reader.try_next().await? {
            events.push(event.data?);
        }
        Ok(CommandOutcome { result, events })
    }
}

/// A test that expects no events would otherwise pass, whatever the command has appended elsewhere.
async fn assert_is_only_stream(leat: &Leat, own: &StreamRef) -> EventResult<()> {
    let streams = leat.service().streams();
    let listed = streams.list_streams(&own.basin, ListRequest::after(None));
    for stream in listed.boxed().await?.items {
        assert!(
            stream.name == own.name,
            "the command has appended to the stream `{}`, but the test watches `{}`: name the stream with `in_stream`, or test several streams with a `TestClock`",
            stream.name,
            own.name
        );
    }
    Ok(())
}

/// What the command of a test has returned and appended.
#[derive(Debug)]
#[must_use = "the test asserts nothing without `then`"]
#[non_exhaustive]
pub struct CommandOutcome<E, T, X> {
    /// The result of the command.
    pub result: Result<T, X>,
    /// The events that the command has appended.
    pub events: Vec<E>,
}

impl<E: Debug + PartialEq, T, X: Debug> CommandOutcome<E, T, X> {
    /// Asserts that the command has succeeded and appended exactly these events. Returns its result.
    #[track_caller]
    pub fn then(self, expected: impl IntoIterator<Item = E>) -> T {
        let output = self.result.expect("the command should succeed");
        let expected = Vec::from_iter(expected);
        assert_eq!(
            self.events, expected,
            "the command has appended other events (left) than expected (right)"
        );
        output
    }

    /// Asserts that the command has failed and appended nothing. Returns its error.
    #[track_caller]
    pub fn then_error(self) -> X {
        assert_eq!(
            self.events,
            [],
            "the command should fail, and append nothing"
        );
        self.result
            .err()
            .expect("the command should fail, but has succeeded without events")
    }
}

impl<E: Debug + PartialEq, T, R: Debug> CommandOutcome<E, T, CommandError<R>> {
    /// Asserts that the decision has refused the command for this reason, and that nothing was appended.
    #[track_caller]
    #[allow(
        clippy::needless_pass_by_value,
        reason = "tests write the reason in place"
    )]
    pub fn then_refused(self, expected: R)
    where
        R: PartialEq,
    {
        match self.then_error() {
            CommandError::Refused(reason) => {
                assert_eq!(
                    reason, expected,
                    "the command was refused for another reason (left) than expected (right)"
                );
            }
            CommandError::Failed(error) => {
                panic!("the command should be refused, but has failed: {error}")
            }
            other => panic!("the command should be refused, but has failed: {other:?}"),
        }
    }
}
