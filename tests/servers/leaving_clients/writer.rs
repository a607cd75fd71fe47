//! A client that appends to one stream, leaves at random, and retries as the official SDKs do.
//!
//! Events and the requests of producers are idempotent, so they are retried after any failure. S2 batches are retried only if the
//! attempt is known to have no effect, as with the retry policy "no side effects". So no batch may ever be stored twice.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use fastrand::Rng;
use futures::future::join_all;
use h2::Reason;
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::cluster::Balancer;
use super::ledger::{Batch, Ledger, Outcome};
use super::wire::{Departure, Protocol, Request, Seen, Way};
use crate::shared_store::BASIN;
use crate::support::frames::{Frame, TERMINAL, frame_of, input};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Api {
    Append,
    Session,
    Events,
    Producer,
}

/// What kind of load a writer sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// Small batches, which keep the stream in a journal, so that other servers forward its requests.
    Small,
    /// Mostly small batches, and some of almost the largest size.
    Mixed,
    /// Batches that need a chunk, all to the oldest server, so that they share their commits.
    Bulk,
    /// Short bursts of small batches to the newest server, which make the commits of a bulk load lose their races.
    Rival,
}

pub(super) struct Writer {
    pub(super) name: String,
    pub(super) api: Api,
    pub(super) load: Load,
    pub(super) stream: String,
    /// Whether the client has stopped leaving its requests.
    pub(super) stays: bool,
    pub(super) random: Rng,
    pub(super) balancer: Balancer,
    pub(super) ledger: Arc<Ledger>,
}

/// A batch without a final outcome, and its number among the batches of its writer.
struct Pending {
    seq: u64,
    batch: Batch,
}

impl Writer {
    /// Writes until a batch succeeds after `end`, which shows that the stream has recovered from all troubles.
    pub(super) async fn run(mut self, end: CancellationToken) {
        let mut pending = Vec::new();
        let mut seq = 0;
        let mut is_done = false;
        while !is_done {
            self.stays = end.is_cancelled();
            let in_flight = match (self.api, self.load) {
                (Api::Session, Load::Small | Load::Rival) => self.random.usize(1..=12),
                (Api::Session | Api::Producer, _) => self.random.usize(1..=3),
                (Api::Append | Api::Events, _) => 1,
            };
            while pending.len() < in_flight {
                let batch = self.new_batch();
                pending.push(Pending { seq, batch });
                seq += 1;
            }
            let outcomes = match self.api {
                Api::Session => self.send_in_session(&pending).await,
                _ => self.send_singly(&pending).await,
            };
            is_done = self.stays && outcomes.iter().any(Outcome::is_success);
            let is_idempotent = matches!(self.api, Api::Events | Api::Producer);
            for (sent, outcome) in std::mem::take(&mut pending).into_iter().zip(outcomes) {
                self.ledger.note(&sent.batch, &outcome);
                if !outcome.is_success() && (is_idempotent || outcome != Outcome::Unknown) {
                    pending.push(sent);
                }
            }
            let pause_ms_max = if self.load == Load::Rival { 400 } else { 60 };
            sleep(self.time_below(pause_ms_max)).await;
        }
    }

    fn choose_server(&mut self) -> String {
        let addresses = self.balancer.addresses();
        let index = match self.load {
            Load::Bulk => 0,
            Load::Rival => addresses.len() - 1,
            Load::Small | Load::Mixed => self.random.usize(..addresses.len()),
        };
        addresses[index].clone()
    }

    fn time_below(&mut self, milliseconds: u64) -> Duration {
        Duration::from_millis(self.random.u64(..milliseconds))
    }

    fn new_batch(&mut self) -> Batch {
        let count = match (self.api, self.load) {
            (Api::Producer, _) | (_, Load::Bulk) => 1,
            _ => self.random.usize(1..=3),
        };
        let bytes = match (self.load, self.random.u8(..20)) {
            (Load::Mixed, 0) => 900_000,
            (Load::Mixed, 1..4) | (Load::Bulk, _) => 35_000,
            _ => self.random.usize(..500),
        };
        self.ledger.new_batch(&self.stream, count, bytes / count)
    }

    /// Sends a request for each batch, all at once.
    async fn send_singly(&mut self, pending: &[Pending]) -> Vec<Outcome> {
        let mut attempts = Vec::new();
        for one in pending {
            let request = self.single_request(one);
            let address = self.choose_server();
            attempts.push(async move { request.send(&address).await });
        }
        let all_seen = join_all(attempts).await;
        let outcome = |seen| single_outcome(self.api, seen);
        all_seen.iter().map(outcome).collect()
    }

    fn single_request(&mut self, Pending { seq, batch }: &Pending) -> Request {
        let records = batch.records.iter();
        let body = match self.api {
            Api::Producer => format!("{}\n", batch.records[0]),
            Api::Events => {
                let event = |(index, data)| json!({"type": "t", "id": format!("{}-{index}", batch.id), "data": data});
                json!({"events": Vec::from_iter(records.enumerate().map(event))}).to_string()
            }
            Api::Append | Api::Session => {
                let record = |body| json!({"body": body});
                json!({"records": Vec::from_iter(records.map(record))}).to_string()
            }
        };
        let mut request = self.request(vec![body.into()]);
        if self.api == Api::Producer {
            request.headers.extend([
                ("producer-id", self.name.clone()),
                ("producer-epoch", "0".to_owned()),
                ("producer-seq", seq.to_string()),
            ]);
        }
        request
    }

    async fn send_in_session(&mut self, pending: &[Pending]) -> Vec<Outcome> {
        let frame = |Pending { batch, .. }: &Pending| {
            let mut all = input("");
            let singles = batch.records.iter().map(|body| input(body.clone()));
            all.records = singles.flat_map(|single| single.records).collect();
            frame_of(&all)
        };
        let request = self.request(pending.iter().map(frame).collect());
        let address = self.choose_server();
        let mut outcomes = session_outcomes(&request.send(&address).await);
        outcomes.resize(pending.len(), Outcome::Incomplete);
        outcomes
    }

    fn request(&mut self, parts: Vec<Bytes>) -> Request {
        let stream = &self.stream;
        let (path, content_type) = match self.api {
            Api::Append => (format!("/v1/streams/{stream}/records"), "application/json"),
            Api::Session => (format!("/v1/streams/{stream}/records"), "s2s/proto"),
            Api::Events => (format!("/v1/streams/{stream}/events"), "application/json"),
            Api::Producer => (format!("/v1/stream/{stream}"), "text/plain"),
        };
        let mut headers = vec![("content-type", content_type.to_owned())];
        if self.api != Api::Producer {
            headers.push(("s2-basin", BASIN.to_owned()));
        }
        if matches!(self.load, Load::Bulk | Load::Rival) {
            // No server forwards this request, as if the servers could not reach each other.
            headers.push(("leat-forwarded", "1".to_owned()));
        }
        let is_session = self.api == Api::Session;
        let length = parts.iter().map(Bytes::len).sum::<usize>();
        let announces_length = !is_session && self.random.bool();
        if announces_length {
            headers.push(("content-length", length.to_string()));
        }
        let mut protocol = Protocol::Http1;
        let mut ways = vec![Way::Close, Way::HalfClose, Way::ResetConnection];
        if is_session || self.random.bool() {
            protocol = Protocol::Http2;
            ways.push(Way::GoAway);
            ways.extend(
                [Reason::NO_ERROR, Reason::CANCEL, Reason::INTERNAL_ERROR].map(Way::ResetStream),
            );
            ways.extend((is_session || announces_length).then_some(Way::EndStream));
        }
        // A bulk load is about clients that leave during a commit.
        let is_cut = self.load != Load::Bulk && self.random.bool();
        let departure = Departure {
            way: self.random.choice(ways).unwrap(),
            cut: is_cut.then(|| self.random.usize(..length)),
            after: self.time_below(250),
        };
        let leaving_percent = match (self.api, self.load) {
            _ if self.stays => 0,
            (Api::Session, Load::Bulk) => 90,
            (_, Load::Rival) => 0,
            (Api::Producer, _) => 50,
            _ => 25,
        };
        Request {
            protocol,
            path,
            headers,
            parts,
            pause: self.time_below(40),
            departure: (self.random.u8(..100) < leaving_percent).then_some(departure),
        }
    }
}

fn json_of(seen: &Seen) -> Value {
    serde_json::from_slice(&seen.body).unwrap_or_default()
}

fn single_outcome(api: Api, seen: &Seen) -> Outcome {
    if seen.sent_parts == 0 {
        let is_success = matches!(seen.status, Some(200..300));
        assert!(!is_success, "a part of a body was acknowledged: {api:?}");
        return Outcome::Incomplete;
    }
    let body = json_of(seen);
    let position = match (seen.status, api) {
        (None, _) => None,
        (Some(204), Api::Producer) => return Outcome::Duplicate(None),
        (Some(200), Api::Events) if seen.headers.contains_key("leat-repeat") => {
            return Outcome::Duplicate(body["first"].as_u64());
        }
        (Some(200), Api::Producer) => {
            let next = seen.headers["stream-next-offset"].to_str().unwrap();
            Some(u64::from_str_radix(next, 16).unwrap() - 1)
        }
        (Some(200), Api::Events) => body["first"].as_u64(),
        (Some(200), _) => body["start"]["seq_num"].as_u64(),
        (Some(status), _) => return failure(status, &body),
    };
    position.map_or(Outcome::Unknown, Outcome::Acknowledged)
}

/// The outcomes of the inputs that were sent completely. The end of a session applies to all that have no acknowledgement.
fn session_outcomes(seen: &Seen) -> Vec<Outcome> {
    if let Some(status @ 300..) = seen.status {
        return vec![failure(status, &json_of(seen)); seen.sent_parts];
    }
    let mut outcomes = Vec::new();
    let mut of_rest = Outcome::Unknown;
    let mut body = seen.body.as_slice();
    while let Ok(length) = body.try_get_uint(3)
        && body.len() >= length as usize
    {
        let frame = Frame {
            flag: body.get_u8(),
            payload: body.copy_to_bytes(length as usize - 1),
        };
        if frame.flag == TERMINAL {
            let (status, error) = frame.terminal();
            of_rest = failure(status, &error);
            assert!(body.is_empty(), "a session goes on after {error}");
        } else {
            outcomes.push(Outcome::Acknowledged(frame.acked().start));
        }
    }
    assert!(
        outcomes.len() <= seen.sent_parts,
        "a part of an input was acknowledged"
    );
    outcomes.resize(seen.sent_parts, of_rest);
    outcomes
}

fn failure(status: u16, error: &Value) -> Outcome {
    let code = error["code"].as_str().unwrap_or_default();
    match (status, code) {
        (400..500, _) | (503, "server_draining" | "unavailable") => {
            Outcome::Refused(format!("{status} {code}"))
        }
        _ => Outcome::Unknown,
    }
}
