//! The trait of a read model, and the steps that it commits.

use crate::library::event_error::EventError;
use crate::library::typed::event::{DomainEvent, RecordedEvent};
use crate::types::query::Query;

/// Tables in your own database that follow a stream (a projection), for searches, joins and sorted lists.
///
/// Beside the tables, you store a *checkpoint*: an opaque text of up to 200 ASCII characters that says how far they are.
/// Leat reads the [`Step`] that follows it, and you [commit](Self::commit) that step together with the next checkpoint.
/// So each event is applied exactly once, although processes crash or share the tables.
///
/// Pass the read model to [`select`](crate::typed::EventStream::select), [`catch_up`](crate::typed::EventStream::catch_up)
/// or [`keep_current`](crate::typed::EventStream::keep_current). `docs/events/read-models.md` has a complete program, and
/// `examples/members-rust` uses sqlx.
pub trait ReadModel {
    /// The enum of the stream's events.
    type Event: DomainEvent;
    /// The error of your database or of Leat, such as `anyhow::Error`.
    type Error: From<EventError>;

    /// The events that the tables need. The checkpoint of another query is refused with [`EventError::BadCheckpoint`].
    fn query(&self) -> Query;

    /// Loads the checkpoint that was committed last, by any process. Do not use a cache or a replica for that.
    ///
    /// New tables have the empty text. Store that again to order a rebuild.
    fn checkpoint(&self) -> impl Future<Output = Result<String, Self::Error>> + Send;

    /// Replaces the checkpoint `from` by `to` and applies the step, in one transaction.
    ///
    /// **If the stored checkpoint is not `from`, change nothing and return `Ok`,** because another process was faster.
    /// In SQL, begin with this statement, and go on only if it has changed a row:
    ///
    /// ```sql
    /// UPDATE progress SET checkpoint = :to WHERE checkpoint = :from
    /// ```
    ///
    /// A check by `SELECT` is not enough, because two transactions can both pass it.
    fn commit(
        &self,
        step: Step<Self::Event>,
        from: &str,
        to: &str,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// The next change to the tables of a [`ReadModel`]. The enum is exhaustive, so a `match` cannot forget a case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<E> {
    /// Apply the next events, in this order. The list is empty if only the checkpoint moves.
    ///
    /// An event that was erased before the tables got it is among them, with an `Err` as its `data`.
    Events(Vec<RecordedEvent<E>>),
    /// Remove the data of these events of earlier steps, which were erased. They keep their positions, types and tags.
    ///
    /// An erasure can be reported again, so the removal must be idempotent, as a `DELETE` by position is. If the tables
    /// cannot undo an event, as in a sum, store the empty checkpoint instead of `to`. The list is never empty.
    Erased(Vec<RecordedEvent<E>>),
    /// Empty the tables. The next steps begin with the first event.
    ///
    /// This follows the empty checkpoint, and comes when the stream was restored, repaired, deleted or trimmed.
    Rebuild,
}
