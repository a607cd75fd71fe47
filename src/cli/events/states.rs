//! `leat events drop-states`: invalidates all saved states (snapshots) of a stream.
//!
//! The server begins a new edition of the stream, so clients fold its events again, for example after a bug in a model
//! was fixed. No event changes, and the command is safe to retry.

use crate::cli::events::client::Client;
use crate::cli::events::output::note;
use crate::process::BoxError;

pub(crate) async fn drop_all(client: &Client<'_>) -> Result<(), BoxError> {
    match client.delete("state").await {
        Ok(()) => {
            note("Dropped the saved states. Running clients drop theirs with their next read.");
            Ok(())
        }
        Err(failure) if failure.is_indefinite => Err(format!(
            "it is unknown whether the states are dropped: {failure}; repeat the command"
        )
        .into()),
        Err(failure) => Err(failure.into()),
    }
}
