//! Clients that send requests at a fixed rate, whether or not they get responses (an open-loop load).

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use tokio::task::JoinHandle;

use crate::tests::recovery::server::{LARGE_RECORD_BYTES, Server};
use crate::types::{id::random_below, time::monotonic};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    SmallAppend,
    /// An append that uploads a chunk before its commit.
    LargeAppend,
    /// An append for the subscription.
    Event,
    Read,
    /// An append of an event that no [`Kind::Query`] matches.
    TaggedEvent,
    /// A search for the events with a tag.
    Query,
    FeedTail,
}

impl Kind {
    /// The usual mix of requests.
    pub(super) fn random() -> Self {
        match random_below(100) {
            0..58 => Self::SmallAppend,
            58..66 => Self::LargeAppend,
            66..68 => Self::Event,
            _ => Self::Read,
        }
    }

    async fn send(self, server: Server, stream: u32) -> Response {
        let records = format!("streams/{stream}/records");
        let append = |bytes| format!(r#"{{"records":[{{"body":"{}"}}]}}"#, "x".repeat(bytes));
        let (method, path, body) = match self {
            Self::SmallAppend => ("POST", records, append(100)),
            Self::LargeAppend => ("POST", records, append(LARGE_RECORD_BYTES)),
            Self::Event => {
                let body = r#"{"events":[{"type":"paid"}]}"#;
                ("POST", "streams/orders/events".to_owned(), body.to_owned())
            }
            Self::Read => ("GET", format!("{records}/tail"), String::new()),
            Self::TaggedEvent => {
                let body = r#"{"events":[{"type":"paid","tags":["order:1"]}]}"#;
                ("POST", format!("streams/{stream}/events"), body.to_owned())
            }
            Self::Query => (
                "GET",
                format!("streams/{stream}/events?tag=order:0"),
                String::new(),
            ),
            Self::FeedTail => ("GET", "streams/$all/records/tail".to_owned(), String::new()),
        };
        let sent = monotonic();
        let (status, _) = server.request(method, &path, body).await;
        Response {
            kind: self,
            stream,
            status,
            sent,
            latency: monotonic() - sent,
        }
    }
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) kind: Kind,
    pub(super) stream: u32,
    pub(super) status: u16,
    sent: Instant,
    latency: Duration,
}

pub(super) struct Clients {
    /// Each request goes to a random one.
    pub(super) servers: Vec<Server>,
    /// Chooses the kind of each request.
    pub(super) mix: fn() -> Kind,
    /// Whether a further client reads the tail of the feed once a second.
    pub(super) has_feed_reader: bool,
    pub(super) requests_per_sec: u32,
    /// The streams take turns, so that requests seldom share a commit or a load.
    pub(super) streams: std::iter::Cycle<std::ops::Range<u32>>,
}

impl Clients {
    /// Sends requests for some seconds, and does not wait for their responses.
    pub(super) async fn send_for(&mut self, secs: u32) -> Vec<JoinHandle<Response>> {
        let mut ticks = tokio::time::interval(Duration::from_secs(1) / self.requests_per_sec);
        let mut requests = Vec::new();
        for number in 0..secs * self.requests_per_sec {
            ticks.tick().await;
            let stream = self.streams.next().unwrap();
            let chosen = random_below(self.servers.len() as u64);
            let server = &self.servers[usize::try_from(chosen).unwrap()];
            requests.push(tokio::spawn((self.mix)().send(server.clone(), stream)));
            if self.has_feed_reader && number.is_multiple_of(self.requests_per_sec) {
                requests.push(tokio::spawn(Kind::FeedTail.send(server.clone(), stream)));
            }
        }
        requests
    }
}

/// The responses to the requests of one phase.
pub(super) struct Responses(pub(super) Vec<Response>);

impl Responses {
    pub(super) async fn of(requests: Vec<JoinHandle<Response>>) -> Self {
        Self(try_join_all(requests).await.unwrap())
    }

    pub(super) fn count(&self, status: u16) -> usize {
        self.0
            .iter()
            .filter(|response| response.status == status)
            .count()
    }

    pub(super) fn failures(&self) -> usize {
        self.0.len() - self.count(200)
    }

    /// The share of the requests of a kind that have succeeded.
    pub(super) fn success_share(&self, kind: Kind) -> f64 {
        let all = self.0.iter().filter(|response| response.kind == kind);
        let successes = all.clone().filter(|response| response.status == 200);
        successes.count() as f64 / all.count() as f64
    }

    /// The store requests that the successes within this phase would need, without retries, rolls and a journal.
    pub(super) fn useful_store_requests(&self) -> u32 {
        let end = self.0.last().unwrap().sent;
        let successes = self
            .0
            .iter()
            .filter(|response| response.status == 200 && response.sent + response.latency <= end);
        successes
            .map(|response| {
                if response.kind == Kind::LargeAppend {
                    2
                } else {
                    1
                }
            })
            .sum()
    }

    /// The median latency of the requests of a kind.
    pub(super) fn median(&self, kind: Kind) -> Duration {
        let all = self.0.iter().filter(|response| response.kind == kind);
        let mut latencies: Vec<_> = all.map(|response| response.latency).collect();
        latencies.sort();
        latencies
            .get(latencies.len() / 2)
            .copied()
            .unwrap_or_default()
    }
}

impl fmt::Debug for Responses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut kinds = BTreeMap::<Kind, BTreeMap<u16, u32>>::new();
        for response in &self.0 {
            let statuses = kinds.entry(response.kind).or_default();
            *statuses.entry(response.status).or_default() += 1;
        }
        for (kind, statuses) in kinds {
            write!(f, "{kind:?} {statuses:?} in {:?}; ", self.median(kind))?;
        }
        Ok(())
    }
}
