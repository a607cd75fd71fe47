//! The part of a `leat inspect` report that only Durable Streams have (*pure*).
//!
//! It shows the lifetime, producers, forks and snapshot that one version of the manifest records. Older producers lie
//! in a separate object, which is named but not read. The field names are the JSON output, on which scripts rely.

use std::fmt;

use serde::Serialize;

use crate::cli::inspect::text::{quoted, write_property};
use crate::storage::format::durable_state::{DurableState, Stage, StreamId};
use crate::types::display::{duration, size};
use crate::types::{durable::Lifetime, time::rfc3339};

/// Properties that only Durable Streams have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct DurableReport {
    /// Content type of all messages.
    pub(crate) content_type: String,
    /// `creating` until the initial content is complete, then `ready`. `deleted` if the stream is kept only because it
    /// has forks.
    pub(crate) stage: &'static str,
    /// Whether the stream is closed.
    pub(crate) is_closed: bool,
    /// The stream expires this long after its last use.
    pub(crate) ttl_secs: Option<u64>,
    /// Time at which the stream expires if it is not used again.
    pub(crate) expires_at: Option<String>,
    /// Last value of the header `stream-seq`.
    pub(crate) writer_seq: Option<String>,
    /// Producers that appended recently; the latest is the last.
    pub(crate) producers: Vec<ProducerReport>,
    /// Object with further producers.
    pub(crate) producer_page: Option<ProducerPageReport>,
    /// Source of a fork.
    pub(crate) forked_from: Option<ForkSourceReport>,
    /// Forks of this stream.
    pub(crate) forks: Vec<StreamIdReport>,
    /// Snapshot that replaces the first messages.
    pub(crate) snapshot: Option<SnapshotReport>,
}

/// Producer of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ProducerReport {
    /// Producer id.
    pub(crate) id: String,
    /// Current epoch.
    pub(crate) epoch: u64,
    /// Number of the last append in this epoch.
    pub(crate) seq: u64,
    /// Time of the last append.
    pub(crate) last_append_at: String,
}

/// Object that contains producers which have not appended recently.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ProducerPageReport {
    /// Object id.
    pub(crate) id: String,
    /// Metered size of the object.
    pub(crate) bytes: u64,
    /// Time of the oldest last append of a producer in it.
    pub(crate) oldest_append_at: String,
}

/// Identity of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct StreamIdReport {
    /// Incarnation of the bucket.
    pub(crate) bucket: String,
    /// Stream name.
    pub(crate) stream: String,
    /// Incarnation of the stream.
    pub(crate) incarnation: String,
}

/// Source of a fork.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ForkSourceReport {
    /// Source stream.
    #[serde(flatten)]
    pub(crate) source: StreamIdReport,
    /// Offset of the fork. The fork contains the messages of the source before it.
    pub(crate) at: u64,
    /// Sub-offset: number of bytes or JSON messages that the fork contains beyond `at`.
    pub(crate) sub_offset: u64,
}

/// Snapshot of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct SnapshotReport {
    /// Offset of the snapshot. It replaces the messages before it.
    pub(crate) at: u64,
    /// Content type.
    pub(crate) content_type: String,
    /// Metered size of the snapshot.
    pub(crate) bytes: u64,
    /// Object id.
    pub(crate) id: String,
}

impl DurableReport {
    pub(crate) fn new(durable: &DurableState) -> Self {
        let producers = durable.producers.newest.iter().map(|known| ProducerReport {
            id: known.last.id().to_owned(),
            epoch: known.last.epoch,
            seq: known.last.seq,
            last_append_at: rfc3339(known.at_ms),
        });
        let writer_seq = durable.writer_seq.as_ref();
        Self {
            content_type: durable.content_type.as_str().to_owned(),
            stage: match durable.stage {
                Stage::Creating => "creating",
                Stage::Ready => "ready",
                Stage::DeletedWithForks => "deleted",
            },
            is_closed: durable.is_closed,
            ttl_secs: match durable.lifetime {
                Lifetime::IdleSecs(secs) => Some(secs),
                Lifetime::Unlimited | Lifetime::UntilMs(_) => None,
            },
            expires_at: durable.lifetime.ends_ms(durable.last_used_ms).map(rfc3339),
            writer_seq: writer_seq.map(|seq| String::from_utf8_lossy(seq.as_bytes()).into_owned()),
            producers: producers.collect(),
            producer_page: durable.producers.page.map(|page| ProducerPageReport {
                id: page.object.id.to_string(),
                bytes: page.object.metered_bytes,
                oldest_append_at: rfc3339(page.oldest_ms),
            }),
            forked_from: durable
                .fork_source
                .as_ref()
                .map(|fork_source| ForkSourceReport {
                    source: StreamIdReport::new(&fork_source.stream),
                    at: fork_source.at,
                    sub_offset: fork_source.beyond,
                }),
            forks: durable.forks.iter().map(StreamIdReport::new).collect(),
            snapshot: durable
                .snapshot_ref
                .as_ref()
                .map(|snapshot| SnapshotReport {
                    at: snapshot.at,
                    content_type: snapshot.content_type.as_str().to_owned(),
                    bytes: snapshot.object.metered_bytes,
                    id: snapshot.object.id.to_string(),
                }),
        }
    }

    /// State in the list of streams of a bucket.
    pub(crate) fn state(&self) -> &'static str {
        if self.is_closed && self.stage == "ready" {
            "closed"
        } else {
            self.stage
        }
    }
}

impl StreamIdReport {
    fn new(stream_id: &StreamId) -> Self {
        let StreamId {
            bucket,
            name,
            incarnation,
        } = stream_id;
        Self {
            bucket: bucket.to_string(),
            stream: name.to_string(),
            incarnation: incarnation.to_string(),
        }
    }
}

impl fmt::Display for StreamIdReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} (incarnation {})",
            quoted(&self.stream),
            self.incarnation
        )
    }
}

impl fmt::Display for DurableReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_property(f, "state", self.state())?;
        write_property(f, "content type", &self.content_type)?;
        let expires = match (&self.expires_at, self.ttl_secs) {
            (Some(at), Some(secs)) => format!("{at}, {} after the last use", duration(secs)),
            (Some(at), None) => at.clone(),
            (None, _) => "never".to_owned(),
        };
        write_property(f, "expires", expires)?;
        if let Some(seq) = &self.writer_seq {
            write_property(f, "stream-seq", format_args!("{seq:?}"))?;
        }
        if let Some(snapshot) = &self.snapshot {
            let SnapshotReport { at, bytes, .. } = *snapshot;
            let content = format!("{} of {}", size(bytes), snapshot.content_type);
            write_property(f, "snapshot", format!("at offset {at:016x}, {content}"))?;
        }
        if let Some(fork) = &self.forked_from {
            let place = format!("offset {:016x}, sub-offset {}", fork.at, fork.sub_offset);
            write_property(f, "forked from", format!("{} at {place}", fork.source))?;
        }
        for fork in &self.forks {
            write_property(f, "fork", fork)?;
        }
        for producer in &self.producers {
            let ProducerReport { id, epoch, seq, .. } = producer;
            let time = &producer.last_append_at;
            let state = format!("{id:?}, epoch {epoch}, seq {seq}, last append {time}");
            write_property(f, "producer", state)?;
        }
        if let Some(page) = &self.producer_page {
            let bytes = size(page.bytes);
            let summary = format!("{bytes}, oldest append {}", page.oldest_append_at);
            write_property(f, "more producers", summary)?;
        }
        Ok(())
    }
}
