//! Gives `Admission` a group of batches and what it must know.
//!
//! Direct, combined and creating commits all decide by [`admit`]. A new condition that needs more than the manifest loads it in
//! [`Facts::load`].

use crate::engine::Shared;
use crate::engine::append::admission::{Admission, Admitted};
use crate::engine::append::group::BatchGroup;
use crate::engine::append::producers::log_with_producers;
use crate::engine::error::{Error, Result};
use crate::engine::versions::Versions;
use crate::storage::format::manifest::{LogState, Manifest};
use crate::types::record::{AppendAck, Rejection};
use crate::types::time::UNCERTAIN_MS_MAX;

/// What the conditions of a group are checked against. Some of it may lie in other objects than the manifest.
pub(super) struct Facts {
    log: LogState,
}

impl Facts {
    pub(super) async fn load(versions: &Versions, base: &Manifest, group: &BatchGroup) -> Result<Self> {
        Ok(Self { log: log_with_producers(versions, base, group.conditions()).await? })
    }

    /// The facts of a stream that is being created. It has no other objects.
    pub(super) fn of_new_stream(first: &Manifest) -> Self {
        Self { log: first.log.clone() }
    }
}

/// Decides which batches this version of the stream accepts.
pub(super) fn admit(shared: &Shared, base: &Manifest, facts: Facts, group: &BatchGroup) -> Admission {
    let incarnation = base.header.incarnation;
    let mut admission = Admission::new(facts.log, incarnation, base.config.timestamping, group.arrival_ms)
        .with_cipher(base.cipher)
        .with_lifetimes_until(shared.clock.now_ms() + UNCERTAIN_MS_MAX);
    for batch in &group.batches {
        match batch.input.is_for_feed() == base.is_feed() {
            true => admission.admit(&batch.input, batch.session(incarnation)),
            false => admission.outcomes.push(Err(Rejection::OtherKind)),
        }
    }
    admission
}

/// Outcomes for the callers. `committed` is the manifest that contains the accepted batches.
pub(super) fn outcomes(admission: Admission, committed: Option<&Manifest>) -> Vec<Result<AppendAck>> {
    let outcome = |outcome| match (outcome, committed) {
        (Ok(Admitted { start, end, .. }), Some(manifest)) => {
            let (tail, incarnation) = (manifest.tail_position(), manifest.header.incarnation);
            Ok(AppendAck { start, end, tail, incarnation })
        }
        (Ok(_), None) => Err(Error::Indefinite { why: "accepted, but not committed", source: None }),
        (Err(rejection), _) => Err(Error::Rejected(rejection)),
    };
    admission.outcomes.into_iter().map(outcome).collect()
}
