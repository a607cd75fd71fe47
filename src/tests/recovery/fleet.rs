//! Tests that many quiet processes do not multiply the load of a bucket that throttles.
//!
//! Like an instance of a function, each process sends far fewer requests than the lowest limit of its limiter.

use crate::api::Auth;
use crate::process::ProcessKind;
use crate::store::{Outage, SimulatedBucket};
use crate::tests::recovery::clients::{Clients, Kind, Responses};
use crate::tests::recovery::{scenario::assert_truthful, server::Server};
use crate::tests::simulated_time;

/// Percentage of the usual store requests that the bucket allows.
const ALLOWED_PERCENT: u32 = 70;

#[derive(Clone, Copy, Debug)]
struct Fleet {
    seed: u64,
    processes: u32,
    /// The rate of all processes together.
    appends_per_sec: u32,
}

/// A time with one state of the bucket. Only its second half is measured.
struct Phase {
    first_half: Responses,
    second_half: Responses,
    store_requests_per_sec: u32,
}

impl Phase {
    async fn run(bucket: &SimulatedBucket, clients: &mut Clients, secs: u32) -> Self {
        let first_half = clients.send_for(secs / 2).await;
        bucket.take_traffic();
        let second_half = clients.send_for(secs / 2).await;
        let store_requests_per_sec = bucket.take_traffic().requests / (secs / 2);
        Self {
            first_half: Responses::of(first_half).await,
            second_half: Responses::of(second_half).await,
            store_requests_per_sec,
        }
    }

    fn percent(&self, status: u16) -> usize {
        self.second_half.count(status) * 100 / self.second_half.0.len()
    }
}

impl Fleet {
    fn run(self) {
        simulated_time::run_with_seed(self.seed, Box::pin(self.run_phases()));
    }

    async fn run_phases(self) {
        let bucket = SimulatedBucket::default();
        let start = || Server::open(&bucket, ProcessKind::Function, None, Auth::Open);
        let streams = 4 * self.appends_per_sec;
        Box::pin(start().create_streams(streams)).await;
        let mut clients = Clients {
            servers: (0..self.processes).map(|_| start()).collect(),
            mix: || Kind::SmallAppend,
            has_feed_reader: false,
            requests_per_sec: self.appends_per_sec,
            streams: (0..streams).cycle(),
        };
        let before = Phase::run(&bucket, &mut clients, 20).await;
        let usual_rate = before.store_requests_per_sec;
        bucket.set_outage(Outage::AllowsRate(usual_rate * ALLOWED_PERCENT / 100));
        let during = Phase::run(&bucket, &mut clients, 40).await;
        bucket.set_outage(Outage::None);
        let after = Phase::run(&bucket, &mut clients, 10).await;

        let multiple = f64::from(during.store_requests_per_sec) / f64::from(usual_rate);
        println!(
            "{self:?}: {} % of the appends succeeded, {} % were refused, and {} % are unknown, \
             at {multiple:.1} times the usual {usual_rate} store requests a second",
            during.percent(200),
            during.percent(503) + during.percent(429),
            during.percent(500),
        );
        let phases = [&before, &during, &after].into_iter();
        let appends =
            phases.flat_map(|phase| phase.first_half.0.iter().chain(&phase.second_half.0));
        assert_truthful(&start(), appends.collect()).await;
        assert_eq!(before.second_half.failures(), 0, "the load is too high");
        assert_eq!(
            after.second_half.failures(),
            0,
            "the fleet does not recover"
        );
        assert!(multiple <= 3.0, "the fleet multiplies its load");
        assert!(during.percent(200) >= 25, "too few appends succeed");
    }
}

#[test]
fn quiet_processes_do_not_multiply_a_throttled_load() {
    Fleet {
        seed: 1,
        processes: 48,
        appends_per_sec: 24,
    }
    .run();
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_fleets_do_not_multiply_a_throttled_load() {
    for processes in [48, 8] {
        Fleet {
            seed: fastrand::u64(..),
            processes,
            appends_per_sec: 3 * processes,
        }
        .run();
    }
}
