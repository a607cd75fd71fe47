//! The marker that names the generation of an unfinished restore.
//!
//! ```text
//! marker := key of the generation  "\n"  time in milliseconds             earlier releases wrote only the key
//! ```

use crate::engine::Engine;
use crate::service::Service;
use crate::storage::{format::backup::Generation, key};
use crate::tools::backup::{Result, Selection};

/// Age from which on the store may have been used since the interruption.
const AGE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// Age at which a long restore writes its marker again.
const RENEWED_MS: u64 = AGE_MS_MAX / 24;

/// The marker of a selection. A single stream needs none.
pub(super) struct Marker<'a> {
    target: &'a Engine,
    key: Option<String>,
    written_ms: Option<u64>,
}

/// An unfinished restore.
pub(super) struct Begun {
    /// Key of its generation.
    pub(super) generation: String,
    /// Whether the same command may continue it.
    pub(super) is_recent: bool,
}

impl<'a> Marker<'a> {
    pub(super) fn of(target: &'a Service, selection: &Selection) -> Self {
        let key = match selection {
            Selection::Store => Some(key::RESTORE.to_owned()),
            Selection::Container(name) => Some(format!("{}-{}-{}", key::RESTORE, name.kind(), name.as_str())),
            Selection::Stream(..) => None,
        };
        Self { target: target.engine(), key, written_ms: None }
    }

    pub(super) async fn load(&self) -> Result<Option<Begun>> {
        let Some(key) = &self.key else { return Ok(None) };
        Ok(self.target.store().get(key).await?.map(|object| {
            let text = String::from_utf8_lossy(&object.bytes);
            let (generation, time) = text.split_once('\n').unwrap_or((&text, ""));
            // A copy of the store has new times of its objects.
            let written_ms = time.parse().unwrap_or(object.last_modified_ms);
            let is_recent = self.target.clock().now_ms().abs_diff(written_ms) < AGE_MS_MAX;
            Begun { generation: generation.to_owned(), is_recent }
        }))
    }

    /// Writes the marker, unless this restore has done so a short time ago.
    pub(super) async fn renew(&mut self, generation: &Generation) -> Result<()> {
        let now_ms = self.target.clock().now_ms();
        if let Some(key) = &self.key
            && self.written_ms.is_none_or(|written_ms| now_ms.abs_diff(written_ms) >= RENEWED_MS)
        {
            self.target.store().put(key, format!("{}\n{now_ms}", generation.key()).into()).await?;
            self.written_ms = Some(now_ms);
        }
        Ok(())
    }

    pub(super) async fn remove(&self) -> Result<()> {
        if let Some(key) = &self.key {
            self.target.store().delete(key).await?;
        }
        Ok(())
    }
}
