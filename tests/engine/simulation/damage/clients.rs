//! Calls of users: appends that create their stream, trims, deletions and protection.

use std::sync::Arc;

use leat::api::{self, ApiOptions};
use leat::service::durable::{self, Append, Creation, ReadFrom};
use leat::service::{Error, Service};
use leat::types::config::{BasinConfig, RetentionPolicy, StreamConfigLayer};
use leat::types::durable::ContentType;
use leat::types::name::{ContainerName, StreamName};
use leat::types::record::Record;
use parking_lot::Mutex;

use super::ledger::{Ledger, Removal, Serials, body, serials};
use crate::cluster::{basin, batch, from_seq, name, record, target};
use crate::durable::at;
use crate::library::send;
use crate::simulation::world::Host;

/// The basin or bucket of a seed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    S2(RetentionPolicy),
    Durable,
}

impl Kind {
    pub(super) fn container(self) -> ContainerName {
        match self {
            Self::S2(_) => ContainerName::Basin(basin()),
            Self::Durable => ContainerName::Bucket(at("s").bucket),
        }
    }

    /// All records of a stream; `None` if it cannot be read.
    pub(super) async fn read(self, service: &Service, stream: usize) -> Option<Serials> {
        let (stream, mut bodies) = (stream_name(stream), Vec::new());
        if self == Self::Durable {
            let mut reader = match service.read_durable(&at(stream.as_str()), ReadFrom::Start).await {
                Err(durable::Error::StreamNotFound(_) | durable::Error::BucketNotFound(_)) => {
                    return Some(Serials::new());
                }
                reader => reader.ok()?,
            };
            while !reader.is_at_tail() {
                bodies.extend(reader.messages(1 << 20).await.ok()?.into_iter().map(|message| message.body));
            }
        } else {
            let mut next = 0;
            loop {
                let records = match service.read(&target(stream.as_str()), from_seq(next)).await {
                    Err(error) if is_absent(&error) || matches!(error, Error::BeyondTail { .. }) => break,
                    batch => batch.ok()?.records,
                };
                let Some(last) = records.last() else { break };
                next = last.seq_num + 1;
                bodies.extend(records.into_iter().map(|record| record.body));
            }
        }
        Some(serials(&bodies.concat()))
    }
}

pub(super) fn stream_name(stream: usize) -> StreamName {
    name(&format!("s{stream}"))
}

fn is_absent(error: &Error) -> bool {
    matches!(error, Error::StreamNotFound(_) | Error::BasinNotFound(_) | Error::BasinDeletionPending(_))
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Call {
    Append {
        bytes: usize,
    },
    Trim {
        to: u64,
    },
    Delete,
    DeleteContainer,
    /// What an application does when it starts.
    EnsureContainer,
    Protect(bool),
}

pub(super) struct Client {
    pub(super) kind: Kind,
    pub(super) service: Service,
    pub(super) host: Arc<Host>,
    pub(super) ledger: Arc<Mutex<Ledger>>,
}

impl Client {
    /// Returns the outcome, for the trace.
    pub(super) async fn call(&self, stream: usize, call: Call) -> String {
        let (service, name) = (&self.service, stream_name(stream));
        match (call, self.kind) {
            (Call::Append { bytes }, _) => {
                let serial = self.ledger.lock().send(stream, self.host.now_ms());
                let seq_num = self.append(name.as_str(), body(serial, bytes)).await;
                seq_num.iter().for_each(|seq_num| self.ledger.lock().acknowledge(serial, *seq_num));
                format!("record {serial} {seq_num:?}")
            }
            (Call::Trim { to }, Kind::S2(_)) => {
                let trim = Record::new(to.to_be_bytes().to_vec()).with_header("", "trim");
                let trimmed =
                    async { service.append(&target(name.as_str()), batch(vec![trim])).await.map(drop) };
                self.remove(Some(stream), to, trimmed).await
            }
            (Call::Delete, Kind::S2(_)) => {
                self.remove(Some(stream), u64::MAX, service.delete_stream(&basin(), &name)).await
            }
            (Call::Delete, Kind::Durable) => {
                let deleted = async {
                    service.delete_durable(&at(name.as_str())).await.map_err(|error| match error {
                        durable::Error::Other(error) => error,
                        durable::Error::StreamNotFound(name) => Error::StreamNotFound(name),
                        error => Error::Invalid(error.to_string()),
                    })
                };
                self.remove(Some(stream), u64::MAX, deleted).await
            }
            (Call::DeleteContainer, Kind::S2(_)) => {
                self.remove(None, u64::MAX, service.delete_basin(&basin())).await
            }
            (Call::EnsureContainer, Kind::S2(retention)) => {
                let default_stream_config =
                    StreamConfigLayer { retention_policy: Some(retention), ..StreamConfigLayer::default() };
                let config = BasinConfig {
                    default_stream_config,
                    create_stream_on_append: true,
                    ..BasinConfig::default()
                };
                format!("{:?}", service.ensure_basin(&basin(), config).await.map(drop))
            }
            (Call::Protect(is_protected), _) => {
                let container = self.kind.container();
                let path = format!("/v1/{}s/{}/protection", container.kind(), container.as_str());
                let router = api::router(service.clone(), ApiOptions::default());
                let body = format!(r#"{{"protected":{is_protected}}}"#);
                send(&router, http::Request::put(path), &body).await.0.to_string()
            }
            (Call::Trim { .. } | Call::DeleteContainer | Call::EnsureContainer, Kind::Durable) => {
                String::new()
            }
        }
    }

    /// Yields the sequence number of the record, which only trims need.
    async fn append(&self, stream: &str, body: String) -> Result<u64, String> {
        if self.kind != Kind::Durable {
            let ack = self.service.append(&target(stream), batch(vec![record(body.as_bytes())])).await;
            return ack.map(|ack| ack.start.seq_num).map_err(|error| error.to_string());
        }
        let content_type = ContentType::new("application/json").ok();
        let append = Append { content_type: content_type.clone(), body: body.into(), ..Append::default() };
        let mut appended = self.service.append_durable(&at(stream), append.clone()).await;
        if let Err(durable::Error::StreamNotFound(_) | durable::Error::BucketNotFound(_)) = appended {
            drop(
                self.service
                    .create_durable(&at(stream), &Creation { content_type, ..Creation::default() })
                    .await,
            );
            appended = self.service.append_durable(&at(stream), append).await;
        }
        appended.map(|_| 0).map_err(|error| error.to_string())
    }

    /// Notes a removal while it is under way, and for good unless it is refused.
    async fn remove(
        &self,
        stream: Option<usize>,
        below_seq_num: u64,
        request: impl Future<Output = Result<(), Error>>,
    ) -> String {
        let index = {
            let removals = &mut self.ledger.lock().removals;
            // Longer than any call, in case its process crashes.
            removals.push(Removal { stream, below_seq_num, ended_ms: self.host.now_ms() + 60_000 });
            removals.len() - 1
        };
        let outcome = request.await;
        let removal = &mut self.ledger.lock().removals[index];
        match &outcome {
            Err(error) if error.is_protected() || is_absent(error) => removal.below_seq_num = 0,
            Ok(()) if stream.is_some() => removal.ended_ms = self.host.now_ms(),
            // A basin is deleted in the background, and its request may arrive late.
            _ if stream.is_none() => removal.ended_ms = u64::MAX,
            _ => {}
        }
        format!("{outcome:?}")
    }
}
