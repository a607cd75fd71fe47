//! Repeats erasures after a repair, which may have taken records from older objects.

use crate::service::{self, Service, erasure::Mode};
use crate::storage::{erasures::StoredErasure, format::erasure::Stage, key};
use crate::types::{error::describe, time::Deadline};

/// Repeats every erasure whose bytes may still be in the store (I-38). If one fails, or the repair is interrupted, the sweeper
/// continues it.
pub(super) async fn repeat_all(service: &Service) -> service::Result<()> {
    let erasures = StoredErasure::list(&**service.engine().store(), key::ERASURES.to_owned()).await?.erasures;
    for mut stored in erasures.into_iter().filter(|stored| stored.doc.stage() != Stage::Clean) {
        // Damage that a later plan repairs may be in its way.
        if let Err(error) = Box::pin(repeat(service, &mut stored)).await {
            tracing::warn!(error = describe(&error), key = stored.key, "an erasure cannot be repeated yet");
        }
    }
    Ok(())
}

async fn repeat(service: &Service, stored: &mut StoredErasure) -> service::Result<()> {
    let engine = service.engine();
    stored.doc.is_cleaning = false;
    stored.doc.restart();
    stored.schedule(&**engine.store(), engine.clock().now_ms()).await?;
    while matches!(stored.doc.stage(), Stage::Records | Stage::Feeds | Stage::Parked) {
        let deadline = Deadline::after(engine.options().write_timeout);
        service.erasures().stages(Mode::Erase).advance_stored(stored, deadline).await?;
    }
    Ok(())
}
