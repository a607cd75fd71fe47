//! Models of typed events. They wrap the models without types, which keep all rules.
//!
//! The constructors return no `Result`, so that an application's functions for models stay short. A wrong query or
//! declaration is kept, and fails each call that uses the model.

use std::any::{TypeId, type_name_of_val};
use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::library::event_error::{EventError, EventResult};
use crate::library::model::{Model, fingerprint};
use crate::library::typed::codec::Codec;
use crate::library::typed::event::{DomainEvent, RecordedEvent};
use crate::types::query::{Query, QueryItem};

/// Folds the events of the enum `E` that match a query into a state `S`.
///
/// Leat keeps the state in memory and saves it with the stream as a snapshot, so a command reads only the newest events.
///
/// ```
/// # use leat_events::{Query, typed::{DomainEvent, EventModel}};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # enum BankEvent { Deposited { cents: u64 }, Withdrawn { cents: u64 } }
/// # impl DomainEvent for BankEvent { fn tags(&self) -> Vec<String> { Vec::new() } }
/// fn balance_of(wallet: &str) -> EventModel<u64, BankEvent> {
///     let query = Query::tag(format!("wallet:{wallet}"));
///     EventModel::fold("balance-1", query, 0, |balance, event| {
///         match event.data? {
///             BankEvent::Deposited { cents } => *balance += cents,
///             BankEvent::Withdrawn { cents } => *balance -= cents,
///         }
///         Ok(())
///     })
/// }
///
/// // A list of models is a model, too. Its state has their states in the same order.
/// let balances: EventModel<Vec<u64>, _> = ["savings", "travel"].into_iter().map(balance_of).collect();
/// ```
#[must_use]
pub struct EventModel<S, E>(EventResult<(Model<S>, Arc<Codec<E>>)>);

impl<S, E: DomainEvent> EventModel<S, E> {
    /// A model that begins with `initial`, and passes each event that matches the query to `apply`.
    ///
    /// Models share a state only if they have the same name, query, `initial` and function, and the same
    /// [code version](crate::typed::EventStream::with_code_version). `apply` can get an event more than once, so it should
    /// use nothing but its arguments. A state that does not survive a JSON round trip is refused.
    ///
    /// Leat cannot see what a closure captures, so `apply` must capture nothing. Put a parameter into the query or into
    /// `initial`:
    ///
    /// ```
    /// # use leat_events::{Query, typed::{DomainEvent, EventModel}};
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # enum PageEvent { Visited }
    /// # impl DomainEvent for PageEvent { fn tags(&self) -> Vec<String> { Vec::new() } }
    /// fn visits_since(start: u64) -> EventModel<(u64, u64), PageEvent> {
    ///     EventModel::fold("visits-1", Query::all(), (start, 0), |(start, visits), event| {
    ///         *visits += u64::from(event.timestamp >= *start);
    ///         Ok(())
    ///     })
    /// }
    /// # let _ = visits_since(15);
    /// ```
    ///
    /// A closure that captures a value fails `cargo build`, although `cargo check` accepts it. So does a function pointer.
    ///
    /// ```compile_fail,E0080
    /// # use leat_events::{Query, typed::{DomainEvent, EventModel}};
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # enum PageEvent { Visited }
    /// # impl DomainEvent for PageEvent { fn tags(&self) -> Vec<String> { Vec::new() } }
    /// fn visits_since(start: u64) -> EventModel<u64, PageEvent> {
    ///     EventModel::fold("visits-1", Query::all(), 0, move |visits, event| {
    ///         *visits += u64::from(event.timestamp >= start);
    ///         Ok(())
    ///     })
    /// }
    /// # let _ = visits_since(15);
    /// ```
    #[track_caller]
    pub fn fold<F>(name: impl Into<String>, query: impl Into<Query>, initial: S, apply: F) -> Self
    where
        S: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static,
        F: Fn(&mut S, RecordedEvent<E>) -> Result<(), EventError> + Send + Sync + 'static,
    {
        const {
            assert!(
                size_of::<F>() == 0,
                "the function of a model must not capture values or be a function pointer, because models that differ only in those would share a state: put the values into the query or the initial state"
            );
        }
        let name = name.into();
        let code = fingerprint(&name, &initial, type_name_of_val(&apply));
        Self::build(|codec| {
            let code = code + &codec.fingerprint();
            let query = codec.expand(&query.into())?;
            let apply = move |state: &mut S, stored| apply(state, codec.decode(stored)?);
            let mut model = Model::of_fold(name, &query, code, initial, apply);
            // All closures of one function have the same type name, and a helper can pass them on from one place.
            for part in &mut model.parts {
                part.code += &format!(" {:?}", TypeId::of::<F>());
            }
            Ok(model)
        })
    }

    fn build(make: impl FnOnce(Arc<Codec<E>>) -> EventResult<Model<S>>) -> Self {
        let codec = Codec::new().map(Arc::new);
        Self(codec.and_then(|codec| Ok((make(codec.clone())?, codec))))
    }

    fn map<T>(
        self,
        change: impl FnOnce(Model<S>, &Codec<E>) -> EventResult<Model<T>>,
    ) -> EventModel<T, E> {
        let changed = |(model, codec): (_, Arc<_>)| Ok((change(model, &codec)?, codec));
        EventModel(self.0.and_then(changed))
    }

    pub(super) fn untyped(&self) -> EventResult<&Model<S>> {
        let (model, _) = self.0.as_ref().map_err(Clone::clone)?;
        Ok(model)
    }
}

impl<E: DomainEvent> EventModel<u64, E> {
    /// A resource with a fixed number of units, such as the seats of a show. Each event that matches `uses` takes one,
    /// also if it is erased. The state is the number of units that are left, and the rules of
    /// [`counting`](Self::counting) apply.
    pub fn capacity(uses: QueryItem, units: u64) -> Self {
        Self::build(|codec| Ok(Model::capacity(codec.expand_item(uses)?, units)))
    }
}

impl<S: 'static, E: DomainEvent> EventModel<S, E> {
    /// Combines two models for one decision, which gets a pair of their states. Each keeps its own saved state.
    pub fn and<T: 'static>(self, other: EventModel<T, E>) -> EventModel<(S, T), E> {
        self.map(|model, _| Ok(model.and(other.0?.0)))
    }

    /// Declares that each event that matches `uses` takes one unit of a resource, of which a state has `left`. Commands
    /// that take units then do not conflict with each other as long as there are enough.
    ///
    /// `uses` must be an item of the query, and the only one that matches these events. A decision may only ask whether
    /// enough is left, and its events must not contain anything that was derived from the count.
    pub fn counting(
        self,
        uses: QueryItem,
        left: impl Fn(&S) -> u64 + Send + Sync + 'static,
    ) -> Self {
        self.map(|model, codec| Ok(model.counting(codec.expand_item(uses)?, left)))
    }

    /// Lets only the events that match this query conflict with a decision, and those that use up a
    /// [counted](Self::counting) resource. A withdrawal need not be decided again because of a deposit.
    pub fn conflicting_with(self, query: impl Into<Query>) -> Self {
        self.map(|model, codec| Ok(model.conflicting_with(codec.expand(&query.into())?)))
    }

    /// Keeps the state only in memory. That suits an entity with few events, such as one order: its first command in a
    /// process then spares the request that looks for a saved state.
    pub fn without_saved_state(self) -> Self {
        self.map(|model, _| Ok(model.without_saved_state()))
    }

    /// Lets the model do without events that were trimmed or have expired. Otherwise it fails with
    /// [`EventError::Trimmed`].
    pub fn beginning_at_oldest(self) -> Self {
        self.map(|model, _| Ok(model.beginning_at_oldest()))
    }
}

/// Combines a list of models for one decision, such as the stock of each product in a cart. The decision gets their states
/// in the same order, and each model keeps its own saved state. An empty list matches no event.
impl<S: 'static, E: DomainEvent> FromIterator<EventModel<S, E>> for EventModel<Vec<S>, E> {
    fn from_iter<I: IntoIterator<Item = EventModel<S, E>>>(models: I) -> Self {
        Self::build(|_| models.into_iter().map(|model| Ok(model.0?.0)).collect())
    }
}

impl<S: Clone, E> Clone for EventModel<S, E> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S, E> fmt::Debug for EventModel<S, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Ok((model, _)) => model.fmt(f),
            Err(error) => error.fmt(f),
        }
    }
}
