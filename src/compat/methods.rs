//! Methods that Leat itself no longer calls.
//!
//! They were public in a release, so they must keep their signatures and results. `just public-api` checks the signatures.

use crate::config::{Config, Invocation, UsageError};
use crate::runtime::progress::Progress;
use crate::storage::format::{journal::Portion, manifest::Manifest};
use crate::tools::inspect::{Inspector, Listing, Report, Result, Verification};
use crate::types::name::{ContainerName, StreamName};

impl Config {
    /// Reads the flags and environment variables of this process. Fails for a command that is no [`Role`](crate::config::Role).
    pub fn from_process() -> std::result::Result<Self, UsageError> {
        Invocation::from_process()?.try_into()
    }
}

impl Manifest {
    /// Whether `next` differs from this version only by one commit in the inline tail.
    #[must_use]
    pub fn adds_commit_only(&self, next: &Self) -> bool {
        next.tail.0.len() == self.tail.0.len() + 1
            && next.levels == self.levels
            && next.inbox == self.inbox
            && next.due == self.due
            && next.header.feed_role() == self.header.feed_role()
            && next.config == self.config
            && next.maintenance == self.maintenance
            && next.collection_epoch == self.collection_epoch
            && next.classes_used == self.classes_used
            && Portion::can_have(&self.log, &next.log)
    }
}

impl Inspector {
    /// Reports on a stream, on a container if `stream` is `None`, or on the store if both are `None`.
    pub async fn inspect(
        &self,
        container: Option<&ContainerName>,
        stream: Option<&StreamName>,
    ) -> Result<Report> {
        let overview = self.overview(container, stream, Listing::All, Progress::default());
        Ok(overview.await?.report)
    }

    /// Reads all records of a stream, of a container if `stream` is `None`, or of the store if both are `None`.
    pub async fn verify(
        &self,
        container: Option<&ContainerName>,
        stream: Option<&StreamName>,
    ) -> Result<Verification> {
        self.verify_with_progress(container, stream, Progress::default())
            .await
    }
}
