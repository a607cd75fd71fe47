//! Clients that append, erase and read.

use std::sync::Arc;

use futures::FutureExt;
use leat::service::{Error, Service};
use leat::store::Store;
use leat::types::record::AppendInput;
use leat::{Erase, NewEvent, Query, Record};
use parking_lot::Mutex;

use super::super::network::Network;
use super::super::world::Host;
use super::super::{one_in, pick};
use super::ledger::{Appended, FEED, KEPT, Ledger, Read, Request, Wanted};
use crate::cluster::{basin, batch, from_seq, name, target};
use crate::erasure::secret;

/// This stream can be deleted, and is created again by the next append.
const OTHER: &str = "other";

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Job {
    Append,
    /// Also sends the records with a condition that fails, beside another append.
    AppendTwice,
    Read,
    ReadEverything,
    EraseTag,
    ErasePositions,
    Trim,
    Delete,
    DeleteAndErase,
}

pub(super) struct Client {
    pub(super) service: Service,
    pub(super) store: Arc<dyn Store>,
    pub(super) host: Arc<Host>,
    pub(super) network: Arc<Network>,
    pub(super) ledger: Arc<Mutex<Ledger>>,
}

fn any_tag() -> String {
    format!("person:{}", fastrand::u8(..5))
}

impl Client {
    pub(super) async fn run(self, job: Job) {
        let stream = pick(&[KEPT, KEPT, KEPT, OTHER]);
        match job {
            Job::Append => drop(self.append(stream).boxed().await),
            Job::AppendTwice => {
                let again =
                    AppendInput::new(self.append(stream).boxed().await, Some(u64::MAX), None).expect("valid");
                let target = target(stream);
                drop(tokio::join!(self.service.append(&target, again).boxed(), self.append(stream).boxed()));
            }
            Job::Read => self.read(pick(&[stream, FEED])).await,
            Job::ReadEverything => {
                for stream in [KEPT, OTHER, FEED] {
                    self.read(stream).await;
                }
            }
            Job::EraseTag => self.erase(stream, Wanted::Tag(any_tag())).await,
            Job::ErasePositions => self.erase(KEPT, Wanted::Positions(self.some_positions())).await,
            Job::DeleteAndErase => self.erase(OTHER, Wanted::Everything).await,
            Job::Delete => drop(self.service.delete_stream(&basin(), &name(OTHER)).boxed().await),
            Job::Trim => {
                let to =
                    self.some_positions().into_iter().min().unwrap_or(0).max(self.ledger.lock().trimmed_to);
                self.ledger.lock().trimmed_to = to;
                let trim = Record::new(to.to_be_bytes().to_vec()).with_header("", "trim");
                drop(self.service.append(&target(KEPT), batch(vec![trim])).boxed().await);
            }
        }
    }

    fn trace(&self, text: std::fmt::Arguments<'_>) -> u64 {
        self.network.trace.line(self.host.now_ms(), format_args!("{} {text}", self.host.name));
        self.host.now_ms()
    }

    /// The newest position that was acknowledged, and perhaps others.
    fn some_positions(&self) -> Vec<u64> {
        let ledger = self.ledger.lock();
        let stored =
            ledger.records.iter().rev().filter(|of| of.stream == KEPT).filter_map(|of| Some(of.stored?.1));
        stored
            .enumerate()
            .filter(|(index, _)| *index == 0 || one_in(12))
            .map(|(_, position)| position)
            .collect()
    }

    /// Appends new events. Those of `KEPT` give it an index sooner or later.
    async fn append(&self, stream: &'static str) -> Vec<Record> {
        let first = self.ledger.lock().records.len();
        let (sent_ms, mut events, mut records) =
            (self.trace(format_args!("> append {first} to {stream}")), Vec::new(), Vec::new());
        for number in first..=first + fastrand::usize(..2) {
            let (tag, size) = (any_tag(), pick(self.network.plan.record_sizes) as usize);
            let event = NewEvent::new("noted", format!("{:size$}", secret(number))).with_tag(&tag);
            let event = event.with_id(number.to_string()).with_metadata("by", secret(number));
            let record = Record::try_from(event.clone()).expect("valid");
            events.push(event);
            records.push(record.clone());
            self.ledger.lock().records.push(Appended { stream, tag, record, sent_ms, stored: None });
        }
        let target = target(stream);
        let position = match stream == KEPT && one_in(30) {
            true => self
                .service
                .events()
                .append(&target, events, None)
                .boxed()
                .await
                .map(|of| of.expect("new").first),
            false => self.service.append(&target, batch(records.clone())).await.map(|ack| ack.start.seq_num),
        };
        let now_ms = self.trace(format_args!("< append {first}: {position:?}"));
        for (offset, appended) in (0..).zip(&mut self.ledger.lock().records[first..first + records.len()]) {
            appended.stored = position.as_ref().ok().map(|position| (now_ms, position + offset));
        }
        records
    }

    /// Repeats a request until the erasure is complete, or leaves it to the sweeper.
    async fn erase(&self, stream: &'static str, wanted: Wanted) {
        let (erasures, container, name) = (self.service.erasures(), (&basin()).into(), name(stream));
        for _ in 0..pick(&[1, 6, 6]) {
            let (sent_ms, index) = (
                self.trace(format_args!("> erase {wanted:?} in {stream}")),
                self.ledger.lock().requests.len(),
            );
            let request = Request {
                stream,
                wanted: wanted.clone(),
                sent_ms,
                answered_ms: None,
                is_complete: false,
                is_refused: false,
            };
            self.ledger.lock().requests.push(request);
            let erased = match wanted.clone() {
                Wanted::Tag(tag) => {
                    erasures.erase(&container, &name, &Erase::matching(Query::tag(tag))).boxed().await
                }
                Wanted::Positions(at) => {
                    erasures.erase(&container, &name, &Erase::positions(at)).boxed().await
                }
                Wanted::Everything => erasures.delete_and_erase(&basin(), &name).boxed().await,
            };
            let is_complete = erased.as_ref().is_ok_and(|erased| erased.is_complete);
            assert!(!format!("{erased:?}").contains("Storage { message"), "damage is reported: {erased:?}");
            {
                let request = &mut self.ledger.lock().requests[index];
                request.answered_ms = Some(self.trace(format_args!("< erase {wanted:?}: {erased:?}")));
                (request.is_complete, request.is_refused) =
                    (is_complete, erased.is_err_and(|of| !of.is_indefinite()));
            }
            if is_complete {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
                return self.read(pick(&[stream, FEED])).await;
            }
        }
    }

    async fn read(&self, stream: &'static str) {
        let mut read =
            Read { stream, sent_ms: self.trace(format_args!("> read {stream}")), records: Vec::new() };
        loop {
            let from = read.records.last().map_or(0, |last| last.seq_num + 1);
            match self.service.read(&target(stream), from_seq(from)).boxed().await {
                Ok(batch) if !batch.records.is_empty() => read.records.extend(batch.records),
                Ok(_) | Err(Error::BeyondTail { .. }) => break,
                Err(Error::StreamNotFound(_)) => return,
                Err(error) => {
                    let has_faults = self.ledger.lock().settled_ms.is_none();
                    assert!(has_faults && !matches!(error, Error::Storage { .. }), "{error:?}");
                    break;
                }
            }
        }
        self.ledger.lock().reads.push(read);
    }
}
