//! What export and import need: reads of one version, and streams that begin at any sequence number.

use std::sync::Arc;

use crate::engine::{ManifestVersion, Reader, Stream};
use crate::service::error::{Error, Result, stream_error};
use crate::service::lifecycle::{container::Container, create::NewStream};
use crate::service::s2::{ReadSession, record_cipher};
use crate::service::{Service, durable};
use crate::storage::cas::backoff::Backoff;
use crate::storage::format::{durable_state::DurableState, manifest::Manifest};
use crate::types::config::StreamConfigLayer;
use crate::types::durable::{AppendConditions, ContentType, Lifetime, StateTag};
use crate::types::encryption::{Cipher, EncryptionKey};
use crate::types::record::{AppendAck, AppendInput, BeyondTail, ReadLimits, ReadRequest, ReadStart, Record};
use crate::types::{error::Invalid, id::Incarnation};

/// A stream without records, like one that was trimmed.
pub(crate) struct EmptyStream {
    pub(crate) next_seq_num: u64,
    pub(crate) config: StreamConfigLayer,
    pub(crate) cipher: Option<Cipher>,
    /// Content type, if it is a Durable Stream.
    pub(crate) content_type: Option<ContentType>,
}

impl Service {
    /// Reads from a sequence number to the end of a version. Does not renew a lifetime.
    pub(crate) fn read_version(
        stream: Arc<Stream>,
        version: Arc<ManifestVersion>,
        from: u64,
        key: Option<&EncryptionKey>,
    ) -> Result<ReadSession> {
        let cipher = record_cipher(&version, key)?;
        let request = ReadRequest {
            start: ReadStart::SeqNum(from),
            beyond_tail: BeyondTail::Clamp,
            limits: ReadLimits::default(),
            wait_secs: Some(0),
        };
        Ok(ReadSession::new(Reader::new(stream, version, from), cipher, request))
    }

    /// The current version of a stream, if it exists.
    pub(crate) async fn live_version(stream: &Stream) -> Result<Option<Arc<ManifestVersion>>> {
        let found = stream.refresh().await.map_err(|error| stream_error(&stream.identity.name, error))?;
        Ok(found.filter(|found| found.doc.header.is_live()))
    }

    /// Creates a stream that was just found to be missing, unless another process comes first. Yields its version.
    pub(crate) async fn create_empty<C: Container>(
        &self,
        container: &C::Id,
        stream: &Stream,
        empty: &EmptyStream,
    ) -> std::result::Result<Arc<ManifestVersion>, C::Error> {
        let fill = |manifest: &mut Manifest| {
            let durable = |of| Box::new(DurableState::new(of, Lifetime::Unlimited, self.now_ms()));
            manifest.config = empty.config.resolve(self.default_storage_class);
            manifest.log.next_seq_num = empty.next_seq_num;
            manifest.log.trim_point = empty.next_seq_num;
            manifest.log.durable = empty.content_type.clone().map(durable);
        };
        let mut backoff = Backoff::new(self.engine.latency().estimate(), self.deadline());
        loop {
            let tombstone = match stream.known() {
                Some(live) if live.doc.header.is_live() => return Ok(live),
                known => known,
            };
            let new = NewStream {
                stream,
                tombstone: tombstone.as_deref(),
                incarnation: Incarnation::fresh(),
                cipher: empty.cipher,
            };
            if self.try_create::<C>(container, new, fill).await?.is_none() {
                if !backoff.may_retry().await {
                    return Err(Error::TransactionConflict(stream.identity.name.to_string()).into());
                }
                Self::live_version(stream).await?;
            }
        }
    }

    /// Appends messages that have passed [`durable::check_message`], if the Durable Stream is in this state.
    pub(crate) async fn append_messages(
        stream: &Arc<Stream>,
        state: StateTag,
        messages: Vec<Record>,
    ) -> durable::Result<AppendAck> {
        let conditions = AppendConditions { expected: Some(vec![state]), ..AppendConditions::default() };
        let input = AppendInput::with_conditions(messages, conditions)
            .map_err(|Invalid(why)| durable::Error::TooLarge(why))?;
        let appended = stream.append(Arc::new(input), None).await;
        appended.map_err(|error| durable::stream_error(&stream.identity.name, error))
    }
}
