//! A client of one process, which notes its calls in the history and the ledger.

use std::fmt;
use std::sync::Arc;

use leat::service::Service;
use leat::types::id::Incarnation;
use leat::types::record::SequencedRecord;
use parking_lot::Mutex;

use super::history::{Call, History, Mark, Request, Response, Status, mark};
use super::ledger::{Ack, Ledger, Sighting};
use super::network::Network;
use super::plan::Plan;
use super::world::Host;

#[derive(Clone)]
pub(super) struct Client {
    pub(super) service: Service,
    pub(super) host: Arc<Host>,
    pub(super) network: Arc<Network>,
    pub(super) plan: Arc<Plan>,
    pub(super) history: Arc<Mutex<History>>,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    /// Whether it reads a restored copy of the store, in which later erasures have not happened.
    pub(super) reads_copy: bool,
}

impl Client {
    pub(super) fn trace(&self, text: fmt::Arguments<'_>) {
        self.network.trace.line(
            self.host.now_ms(),
            format_args!("{} {text}", self.host.name),
        );
    }

    pub(super) fn is_intact(&self) -> bool {
        self.ledger.lock().is_intact()
    }

    /// Notes the start of a call, and returns its index.
    pub(super) fn begin(&self, stream: usize, request: Request) -> usize {
        let response = Response::Unknown("no response yet".to_owned());
        let call = Call {
            stream,
            request,
            response,
            began_ms: self.host.now_ms(),
            ended_ms: u64::MAX,
        };
        self.trace(format_args!("> {call}"));
        let calls = &mut self.history.lock().calls;
        calls.push(call);
        calls.len() - 1
    }

    /// Fails for an error that no fault of this seed explains.
    pub(super) fn judge(&self, response: Response) -> Response {
        let Response::Damage(error) = response else {
            return response;
        };
        assert!(!self.is_intact(), "no fault explains this error: {error}");
        Response::Unknown(error)
    }

    /// Notes the response to a call.
    pub(super) fn end(&self, call: usize, response: Response) {
        let now_ms = self.host.now_ms();
        let mut history = self.history.lock();
        let call = &mut history.calls[call];
        call.response = self.judge(response);
        call.ended_ms = if call.is_unknown() { u64::MAX } else { now_ms };
        self.trace(format_args!("< {call}"));
        let Response::Done(Status {
            incarnation,
            tail: Some(tail),
            ..
        }) = call.response
        else {
            return;
        };
        let Some(batch) = call.batch().cloned() else {
            return;
        };
        for (position, mark) in (tail - batch.records.len() as u64..).zip(batch.records) {
            if let Some(incarnation) = incarnation {
                history.note_record((incarnation, position), mark);
            }
            if let Some(sent) = self.ledger.lock().sent.get_mut(&mark) {
                sent.ack = Some(Ack {
                    at_ms: now_ms,
                    position,
                });
            }
        }
    }

    /// Notes something else that has happened between the start of a call and now.
    pub(super) fn imply(&self, call: usize, stream: usize, request: Request, response: Response) {
        let implied = {
            let calls = &mut self.history.lock().calls;
            calls.push(Call {
                stream,
                request,
                ..calls[call].clone()
            });
            calls.len() - 1
        };
        self.end(implied, response);
    }

    /// Checks a record against the ledger. Returns its mark, unless it is erased or lost.
    pub(super) fn see(&self, sighting: &Sighting<'_>) -> Option<Mark> {
        if self.reads_copy {
            mark(sighting.record)
        } else {
            self.ledger.lock().see(&self.plan, sighting)
        }
    }

    /// Notes the records in a response to a call. They must begin at `first` and have no gap.
    pub(super) fn note_read(
        &self,
        call: usize,
        incarnation: Incarnation,
        first: u64,
        records: &[SequencedRecord],
    ) {
        let mut history = self.history.lock();
        let Call {
            stream, began_ms, ..
        } = history.calls[call];
        for (position, record) in (first..).zip(records) {
            assert_eq!(record.seq_num, position, "a gap in a read of {incarnation}");
            if let Some(mark) = self.see(&Sighting {
                stream,
                position,
                record,
                began_ms,
            }) {
                history.note_record((incarnation, position), mark);
            }
            history.note_timestamp((incarnation, position), record.timestamp);
        }
    }
}
