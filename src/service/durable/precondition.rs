//! The condition that a request puts on a Durable Stream: its incarnation, or its exact state.
//!
//! It protects a client from a stream that was recreated or has changed since the client saw it. A write must check it
//! against the version that its commit replaces, because an earlier check alone would race with other writers.

use crate::service::error::durable::{Error, Result};
use crate::types::{durable::StateTag, id::Incarnation};

/// Condition of a request. The default holds for every stream.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Precondition {
    /// The incarnation from which the client has its offsets.
    pub(crate) incarnation: Option<Incarnation>,
    /// The stream must be in one of these states.
    pub(crate) states: Option<Vec<StateTag>>,
}

impl Precondition {
    /// The condition that holds for every stream.
    pub const NONE: &Self = &Self {
        incarnation: None,
        states: None,
    };

    /// Fails unless the condition holds for a stream in this state.
    pub(crate) fn check(&self, state: &StateTag) -> Result<()> {
        let holds = self
            .incarnation
            .is_none_or(|incarnation| incarnation == state.incarnation)
            && self
                .states
                .as_ref()
                .is_none_or(|states| states.contains(state));
        if holds {
            Ok(())
        } else {
            Err(Error::StateMismatch)
        }
    }
}
