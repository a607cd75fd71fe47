//! `leat events drop-states`: ends the edition of a stream.

use crate::config::stores::BoxError;
use crate::tools::events::client::Client;
use crate::tools::events::output::note;

pub(crate) async fn drop_all(client: &mut Client<'_>) -> Result<(), BoxError> {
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
