//! Lists the journals of a store.
//!
//! This is a read-only report for operators. It includes ended journals, and takes a few requests for each. A damaged
//! journal is shown up to the damage, with a warning, so that it does not hide the others.

use crate::engine::error::Result;
use crate::engine::journal::Journals;
use crate::storage::damage::journal_survey;
use crate::store::Store;
use crate::types::error::describe;
use crate::types::id::Incarnation;

/// State of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalSummary {
    /// Id of the journal.
    pub id: Incarnation,
    /// Number of entries that were written.
    pub(crate) entries: u64,
    /// Time of the last entry.
    pub(crate) written_ms: u64,
    /// Whether the journal has ended.
    pub has_ended: bool,
    /// URL of the owning server, if others can reach it.
    pub(crate) address: Option<String>,
}

/// The journals of all processes: a few requests for each.
pub(crate) async fn list_journals(
    journals: &Journals,
    store: &dyn Store,
) -> Result<Vec<JournalSummary>> {
    let mut summaries = Vec::new();
    for id in journal_survey::ids(store).await? {
        let log = journals.new_log(id);
        match log.catch_up().await {
            Err(error) if error.is_damaged() => {
                tracing::warn!(error = describe(&error), "a journal is shown in part only");
            }
            read => read?,
        }
        summaries.push(JournalSummary {
            id,
            entries: log.next(),
            written_ms: log.written_ms(),
            has_ended: log.has_ended(),
            address: log.address(),
        });
    }
    Ok(summaries)
}
