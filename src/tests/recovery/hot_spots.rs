//! Tests that a stream or journal which all clients use at once comes back after an outage.
//!
//! An outage leaves a queue of requests that have little time left. If each of them begins a load and then cancels it,
//! that queue never drains. It takes about ten client requests within the time of one GET, so the short tests have
//! slow GETs, which need less CPU time than a high rate.

use crate::api::Auth;
use crate::engine::JournalOptions;
use crate::store::{Outage, SimulatedBucket};
use crate::tests::recovery::clients::{Clients, Kind, Responses};
use crate::tests::recovery::scenario::assert_truthful;
use crate::tests::recovery::server::{SERVER, Server};
use crate::tests::simulated_time;
use crate::types::id::random_below;

const HEALTHY_SECS: u32 = 3;
const OUTAGE_SECS: u32 = 10;
const RECOVERY_SECS: u32 = 15;
const JOURNAL_STREAMS: u32 = 8;

#[derive(Clone, Copy, Debug)]
struct HotSpot {
    seed: u64,
    requests_per_sec: u32,
    /// The shortest latency of a GET.
    get_ms: u64,
    fault: Outage,
}

const SHORT: HotSpot = HotSpot {
    seed: 1,
    requests_per_sec: 40,
    get_ms: 270,
    fault: Outage::RefusesPercent(100),
};

/// A read of another process's journal needs several GETs in a row.
const SHORT_JOURNAL: HotSpot = HotSpot {
    get_ms: 100,
    ..SHORT
};

impl HotSpot {
    /// One process reads and appends the events of one stream.
    fn run_stream(self) {
        let test = Box::pin(async {
            let bucket = SimulatedBucket::default();
            let server = Server::open(&bucket, SERVER, None, Auth::Open);
            Box::pin(server.create_streams(1)).await;
            let (status, _) = server
                .request("PUT", "streams/0/index", String::new())
                .await;
            assert_eq!(status, 200);
            bucket.set_latencies(70, self.get_ms);
            let clients = self.clients(&server, 1, || match random_below(10) {
                0 => Kind::TaggedEvent,
                _ => Kind::Query,
            });
            let phases = run_outage(&bucket, clients, self.fault).await;
            println!("{self:?}\n{phases:#?}");
            phases.assert_recovery(&server).await;
        });
        simulated_time::run_with_seed(self.seed, test);
    }

    /// One process appends through its journal, and a second one reads those streams. If the writer has no fault,
    /// its journal survives, and the reader must catch up with it.
    fn run_journal(self, writer_fault: Outage) {
        let test = Box::pin(async {
            let bucket = SimulatedBucket::default();
            let writer = Server::open(&bucket, SERVER, Some(JournalOptions::default()), Auth::Open);
            Box::pin(writer.create_streams(JOURNAL_STREAMS)).await;
            bucket.set_latencies(2 * self.get_ms, self.get_ms);
            let reader_bucket = bucket.over_another_network();
            let reader = Server::open(&reader_bucket, SERVER, None, Auth::Open);
            let mut appends = self.clients(&writer, JOURNAL_STREAMS, || Kind::SmallAppend);
            appends.requests_per_sec /= 2;
            let reads = self.clients(&reader, JOURNAL_STREAMS, || Kind::Read);
            reader_bucket.start_recording(None);
            let (appends, reads) = tokio::join!(
                run_outage(&bucket, appends, writer_fault),
                run_outage(&reader_bucket, reads, self.fault),
            );
            println!("{self:?}\nwriter with {writer_fault:?}: {appends:#?}\nreader: {reads:#?}");
            let requests = reader_bucket.end_recording();
            assert!(requests.iter().any(|request| request.kind == "GET journal"));
            reads.assert_recovery(&reader).await;
            appends.assert_recovery(&reader).await;
        });
        simulated_time::run_with_seed(self.seed, test);
    }

    fn clients(self, server: &Server, streams: u32, mix: fn() -> Kind) -> Clients {
        Clients {
            servers: vec![server.clone()],
            mix,
            has_feed_reader: false,
            requests_per_sec: self.requests_per_sec,
            streams: (0..streams).cycle(),
        }
    }
}

#[derive(Debug)]
struct Phases {
    before: Responses,
    /// Includes the last seconds before the outage, whose requests it can still hit.
    during: Responses,
    recovering: Responses,
    after: Responses,
}

async fn run_outage(bucket: &SimulatedBucket, mut clients: Clients, fault: Outage) -> Phases {
    let before = clients.send_for(2 * HEALTHY_SECS).await;
    let mut during = clients.send_for(HEALTHY_SECS).await;
    bucket.set_outage(fault);
    during.extend(clients.send_for(OUTAGE_SECS).await);
    bucket.set_outage(Outage::None);
    let recovering = clients.send_for(RECOVERY_SECS).await;
    let after = clients.send_for(HEALTHY_SECS).await;
    Phases {
        before: Responses::of(before).await,
        during: Responses::of(during).await,
        recovering: Responses::of(recovering).await,
        after: Responses::of(after).await,
    }
}

impl Phases {
    async fn assert_recovery(&self, reader: &Server) {
        assert_eq!(self.before.failures(), 0, "requests fail before the outage");
        assert_eq!(self.after.failures(), 0, "requests fail after the recovery");
        let phases = [&self.before, &self.during, &self.recovering, &self.after];
        let responses = phases.into_iter().flat_map(|phase| &phase.0);
        assert_truthful(reader, responses.collect()).await;
    }
}

#[test]
fn a_hot_stream_comes_back_after_an_outage() {
    SHORT.run_stream();
}

#[test]
fn a_hot_journal_and_its_reader_come_back_after_an_outage() {
    SHORT_JOURNAL.run_journal(SHORT.fault);
}

#[test]
fn the_reader_of_a_hot_journal_catches_up_after_its_own_outage() {
    SHORT_JOURNAL.run_journal(Outage::None);
}

/// Shows that a failure of the other tests comes from the outage, and not from their load.
#[test]
#[ignore = "only checks the other tests"]
fn the_loads_are_served_without_an_outage() {
    let healthy = |hot_spot| HotSpot {
        fault: Outage::None,
        ..hot_spot
    };
    healthy(SHORT).run_stream();
    healthy(SHORT_JOURNAL).run_journal(Outage::None);
}

/// Each kind of outage with a new seed, at the latency of S3.
fn at_full_size() -> [HotSpot; 3] {
    [Outage::RefusesPercent(100), Outage::DOWN, Outage::STALLS].map(|fault| HotSpot {
        seed: fastrand::u64(..),
        requests_per_sec: 640,
        get_ms: 17,
        fault,
    })
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_a_hot_stream_comes_back_after_outages() {
    for hot_spot in at_full_size() {
        hot_spot.run_stream();
    }
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_a_hot_journal_comes_back_after_outages() {
    for hot_spot in at_full_size() {
        hot_spot.run_journal(hot_spot.fault);
        hot_spot.run_journal(Outage::None);
    }
}
