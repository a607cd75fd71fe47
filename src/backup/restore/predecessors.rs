//! Finds the earlier streams that a backup has under the names of the streams to restore.
//!
//! An application that creates its stream at each start hides a deletion: the name gets a new, empty stream, which the
//! next backup saves. A restore then finds nothing to do. So it looks at the last generations before the creation of each
//! stream, and tells the operator if one of them has another stream of that name.

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::archive::selection::Selection;
use crate::backup::archive::table::Rows;
use crate::backup::records::saved_rows::SavedRows;
use crate::storage::format::backup::{self, Subject};
use crate::types::time::rfc3339;

/// Generations that are searched for one stream, and for all streams of a basin or bucket, whose rows are far larger.
const GENERATIONS_MAX_FOR_STREAM: usize = 64;
const GENERATIONS_MAX_FOR_CONTAINER: usize = 4;

/// Describes each stream among the `rows` whose name an earlier stream has in one of the generations with these sorted keys.
pub(super) async fn find(
    archive: &Archive,
    earlier_keys: &[String],
    selection: &Selection,
    rows: &Rows,
) -> Result<Vec<String>> {
    let mut generations_left = match selection {
        Selection::Stream(..) => GENERATIONS_MAX_FOR_STREAM,
        Selection::Container(_) => GENERATIONS_MAX_FOR_CONTAINER,
        Selection::Store => return Ok(Vec::new()),
    };
    // The row key and the time of creation of each stream without a known predecessor.
    let mut pending = Vec::new();
    for (key, row) in rows {
        if let Ok(Subject::Stream(..)) = Subject::parse(key)
            && let Ok(saved) = row.manifest()
            && !saved.is_feed()
        {
            pending.push((key, saved.created_at_ms));
        }
    }
    let mut found = Vec::new();
    for key in earlier_keys.iter().rev() {
        let started_ms = backup::started_ms(key).unwrap_or_default();
        let is_newer = |created_at_ms: u64| created_at_ms > started_ms;
        if generations_left == 0 || !pending.iter().any(|(_, at_ms)| is_newer(*at_ms)) {
            continue;
        }
        let loaded = archive.load_readable(key).await?;
        let Some(generation) = loaded.filter(|found| selection.may_be_in(&found.doc)) else {
            continue;
        };
        generations_left -= 1;
        let name = rfc3339(generation.doc.began_ms());
        let earlier = SavedRows::new(archive, generation.doc);
        for (row_key, created_at_ms) in std::mem::take(&mut pending) {
            let row = match is_newer(created_at_ms) {
                true => earlier.row(row_key).await?,
                false => None,
            };
            match row.and_then(|row| row.manifest().ok()) {
                Some(other) if other.created_at_ms < created_at_ms => found.push(format!(
                    "{}: created again at {}; --at {name} selects the earlier stream",
                    Subject::describe(row_key),
                    rfc3339(created_at_ms)
                )),
                _ => pending.push((row_key, created_at_ms)),
            }
        }
    }
    Ok(found)
}
