//! Finds the servers that own streams, and passes hints between the owners and the followers of this process.
//!
//! A server owns the streams in its journal. Others forward appends to it, and ask it for hints that a stream has changed.
//! Neither decides anything, so a wrong answer here only costs time. See `docs/design/many-writers.md`.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream::BoxStream};

use crate::engine::{Engine, HintRequest, Stream};
use crate::service::error::Result;
use crate::service::lifecycle::container::Containers;
use crate::storage::format::{basin::BasinRecord, bucket::BucketRecord};
use crate::types::name::{ContainerName, StreamName};
use crate::types::{access::Operation, id::StreamHash, owner_hint::OwnerHint};

/// How long a request waits to learn which server writes its stream. After that, it is handled as if none did.
const WRITERS_TIMEOUT: Duration = Duration::from_millis(400);

/// Who writes a stream, as far as this process knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Writers {
    /// URL of the server that has the stream in its journal, if it is another server.
    pub(crate) owner: Option<String>,
    /// Whether other servers write the stream, too: one has changed it in the last minute, or this server is busy, so that
    /// others probably get the same requests.
    pub(crate) are_several: bool,
}

/// What this process knows about the owners of streams.
#[derive(Clone, Copy, Debug)]
pub struct Owners<'a> {
    pub(super) engine: &'a Engine,
    pub(super) containers: &'a Containers,
}

impl Owners<'_> {
    /// Waits until this process opens another journal. Yields the URLs of the other servers that are writing one.
    pub async fn discover_servers(self) -> Result<Vec<String>> {
        self.engine.journal_opened().await;
        Ok(self.engine.find_servers().await?)
    }

    /// The requests for hints that the followers of this process need now.
    pub(crate) fn hint_requests(self) -> Vec<HintRequest> {
        self.engine.hint_requests()
    }

    /// Yields hints for another server about those of these streams that this process owns.
    pub(crate) fn watch_owned(self, hashes: &[StreamHash]) -> BoxStream<'static, OwnerHint> {
        self.engine.watch_owned(hashes)
    }

    /// Asks owners in the same program for hints, as a server does through HTTP. This is for the simulation.
    ///
    /// `find_owner` returns the process with an address, unless that is unreachable. The result has a response for each
    /// request, whose items pass one hint each to the followers of this process.
    pub fn ask_for_hints(
        self,
        find_owner: impl Fn(&str) -> Option<Self>,
    ) -> Vec<BoxStream<'static, Box<dyn FnOnce() + Send>>> {
        let mut responses = Vec::new();
        for request in self.hint_requests() {
            let Some(owner) = find_owner(&request.owner) else {
                request.revoke_hints();
                continue;
            };
            let hashes: Vec<_> = request.hashes().copied().collect();
            let request = Arc::new(request);
            let delivery = move |hint: OwnerHint| -> Box<dyn FnOnce() + Send> {
                let request = request.clone();
                Box::new(move || request.accept(hint))
            };
            responses.push(owner.watch_owned(&hashes).map(delivery).boxed());
        }
        responses
    }

    /// Finds out who writes a stream. Loads it only for an append, which needs it anyway.
    pub(crate) async fn writers(
        self,
        operation: Operation,
        container: &ContainerName,
        name: &StreamName,
    ) -> Writers {
        let is_busy = self.engine.is_busy();
        let find = |stream: Arc<Stream>| async move {
            // A busy server picks the target for forwarding by a hash, so it need not look up the journal's owner.
            if operation == Operation::Append && !is_busy {
                stream.refresh_owner().await?;
            }
            Ok(Writers {
                owner: stream.owner_address(),
                are_several: is_busy || !stream.is_alone(),
            })
        };
        let containers = self.containers;
        let find = async {
            match container {
                ContainerName::Basin(basin) => {
                    let found = containers.call_existing::<BasinRecord, _, _>(basin, name, find);
                    found.await.ok()
                }
                ContainerName::Bucket(bucket) => {
                    let found = containers.call_existing::<BucketRecord, _, _>(bucket, name, find);
                    found.await.ok()
                }
            }
        };
        let found = tokio::time::timeout(WRITERS_TIMEOUT, find).await;
        found.ok().flatten().unwrap_or(Writers {
            owner: None,
            are_several: is_busy,
        })
    }
}
