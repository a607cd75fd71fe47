//! Followers that are disturbed while they pause, in simulated time. The seed decides everything.

use std::time::Duration;

use fastrand::Rng;
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::fake_store::Fault;
use crate::followers::fleet::{CHUNK_BYTES, Fleet, HOSTS, Host, Node, TIME_LIMIT};
use crate::followers::follower::{Follower, Kind, Start, Step};

const KINDS: [Kind; 6] = [
    Kind::Session,
    Kind::Fetch,
    Kind::RecordsPage,
    Kind::EventsPage,
    Kind::DurableClient,
    Kind::DurablePage,
];
/// The sweeper merges this many small chunks.
const MERGED_CHUNKS: usize = 34;
const WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Disturbance {
    /// The sweeper merges the chunks that the follower has yet to read.
    Merge,
    /// The retention gets longer, so the sweeper copies those chunks.
    Copy,
    /// The response reaches its time limit.
    TimeLimit,
    /// The follower's process loses the store for longer than the follower's wait.
    Outage(Fault),
    /// The follower's process shuts down, and another one takes over.
    Drain,
}

/// One follower, and the stream that it reads.
struct Scenario {
    random: Rng,
    fleet: Fleet,
    kind: Kind,
    node: Node,
    follower: Follower,
    appended: Vec<String>,
}

/// Runs each kind of follower on each kind of host. Each kind starts once at 0, in the middle and at the tail.
pub(super) async fn run(mut random: Rng) {
    for kind in KINDS {
        let mut hosts = HOSTS;
        random.shuffle(&mut hosts);
        let stored = random.u64(..3) * 2;
        let tail = if kind == Kind::EventsPage {
            Start::At(stored)
        } else {
            Start::Tail
        };
        for (host, start) in hosts
            .into_iter()
            .zip([Start::At(0), Start::At(stored / 2), tail])
        {
            let fleet = Fleet::start().await;
            let config = json!({"retention_policy": {"age": 7 * 86_400}});
            fleet.writer.stream_with("s", config).await;
            let mut scenario = Scenario {
                random: random.fork(),
                node: fleet.node(host),
                fleet,
                kind,
                follower: Follower::new(kind, "s", start),
                appended: Vec::new(),
            };
            scenario.append(stored as usize).await;
            Box::pin(scenario.run(host)).await;
        }
    }
}

impl Scenario {
    async fn run(mut self, host: Host) {
        let outage = self
            .random
            .choice([Fault::Unavailable, Fault::Hang])
            .unwrap();
        let mut disturbances = vec![
            Disturbance::Merge,
            Disturbance::TimeLimit,
            Disturbance::Outage(outage),
            Disturbance::Drain,
        ];
        if !self.is_durable() {
            disturbances.push(Disturbance::Copy);
            self.follower.wait = self.random.bool().then_some(WAIT.as_secs());
        }
        self.random.shuffle(&mut disturbances);
        self.catch_up().await;
        for disturbance in disturbances {
            let backlog = match disturbance {
                Disturbance::Merge => MERGED_CHUNKS,
                Disturbance::Copy => 2,
                _ => self.random.usize(..2),
            };
            self.append(backlog).await;
            if disturbance == Disturbance::Merge {
                self.fleet.skip_a_day();
                self.read_and_pause().await;
                // A new chunk would keep the sweeper from merging for a minute.
                self.append_one(1).await;
            } else {
                self.read_and_pause().await;
                self.append(1).await;
            }
            self.disturb(disturbance, host).await;
            self.catch_up().await;
        }
        self.follower.check(&self.appended);
    }

    fn is_durable(&self) -> bool {
        matches!(self.kind, Kind::DurableClient | Kind::DurablePage)
    }

    /// Appends records that each fill a chunk.
    async fn append(&mut self, count: usize) {
        for _ in 0..count {
            self.append_one(CHUNK_BYTES).await;
        }
    }

    async fn append_one(&mut self, bytes: usize) {
        let text = format!("{:bytes$}", self.appended.len()).replace(' ', "x");
        if self.is_durable() {
            self.fleet.append_message(&text).await;
        } else if self.kind == Kind::EventsPage {
            self.fleet.append_event(&text).await;
        } else {
            self.fleet.writer.append_bodies("s", &[&text]).await;
        }
        self.appended.push(text);
    }

    /// Lets the follower reconnect, so that its response rests on the current version, and perhaps read one event.
    async fn read_and_pause(&mut self) {
        self.follower.disconnect();
        for _ in 0..self.random.usize(1..=2) {
            self.step().await;
        }
    }

    async fn disturb(&mut self, disturbance: Disturbance, host: Host) {
        match disturbance {
            Disturbance::Merge => {
                // After a short pause, the follower learns of the merge only from a missing chunk.
                if self.random.bool() {
                    self.fleet.skip_a_day();
                }
                assert!(self.fleet.sweep().await.chunks_merged > 0);
            }
            Disturbance::Copy => {
                let config = json!({"retention_policy": {"infinite": {}}});
                self.fleet
                    .writer
                    .patch("/streams/s")
                    .json(&config)
                    .send()
                    .await
                    .is(200);
                self.fleet.skip_a_day();
                assert!(self.fleet.sweep().await.chunks_copied > 0);
            }
            Disturbance::TimeLimit => sleep(TIME_LIMIT * 3).await,
            Disturbance::Outage(fault) => {
                self.node.lose_store(fault);
                self.read_for(WAIT * 3).await;
                self.node.store.heal();
            }
            Disturbance::Drain => {
                self.node.drain();
                self.node = self.fleet.node(host);
            }
        }
    }

    async fn step(&mut self) {
        if self.follower.step(&self.node.client).await == Step::Done {
            let is_complete = self.follower.wait.is_some() && self.is_at_tail();
            assert!(
                is_complete,
                "{:?} takes an incomplete read for complete",
                self.kind
            );
        }
    }

    fn is_at_tail(&self) -> bool {
        self.follower.next == Some(self.appended.len() as u64)
    }

    async fn read_for(&mut self, time: Duration) {
        let read = async {
            loop {
                self.step().await;
            }
        };
        let _: Result<(), _> = timeout(time, read).await;
    }

    /// Reads all records, and the heartbeat after them.
    async fn catch_up(&mut self) {
        for _ in 0..30 {
            self.read_for(Duration::from_secs(2)).await;
            if self.is_at_tail() {
                return;
            }
        }
        panic!("{:?} does not catch up", self.kind);
    }
}
