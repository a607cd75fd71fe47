//! Tests that a process works at once after the store has closed its idle connections.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use serde_json::json;
use tokio::time::sleep;

use crate::api::Auth;
use crate::process::ProcessKind;
use crate::store::{Error, SimulatedBucket, Store};
use crate::tests::recovery::server::Server;
use crate::tests::simulated_time;
use crate::types::time::monotonic;

const SECOND: Duration = Duration::from_secs(1);
/// Idle time after which S3 closes a connection.
const S3_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTIONS: u32 = 30;

/// What the monotonic clock does while a process is frozen.
#[derive(Clone, Copy, Debug)]
enum Freeze {
    ClockStops,
    ClockRuns,
}

impl Freeze {
    const BOTH: [Self; 2] = [Self::ClockStops, Self::ClockRuns];

    async fn last(self, time: Duration) {
        match self {
            Self::ClockStops => simulated_time::freeze(time),
            Self::ClockRuns => sleep(time).await,
        }
    }
}

fn bucket_that_closes_after(idle: Duration) -> SimulatedBucket {
    let bucket = SimulatedBucket::default();
    bucket.close_idle_connections(idle);
    bucket
}

/// Leaves [`CONNECTIONS`] idle connections in the pool of a store.
async fn burst(store: &dyn Store) {
    for response in join_all((0..CONNECTIONS).map(|_| store.get("key"))).await {
        response.unwrap();
    }
}

/// Appends to the stream `0` after a burst of reads and a freeze. Returns the number of resets.
fn resets_of_append_after(freeze: Freeze, frozen: Duration, closed_after: Duration) -> u32 {
    simulated_time::run(Box::pin(async {
        let bucket = bucket_that_closes_after(closed_after);
        let function = Server::open(&bucket, ProcessKind::Function, None, Auth::Open);
        function.create_streams(CONNECTIONS).await;
        let streams: Vec<_> = (0..CONNECTIONS).map(|number| number.to_string()).collect();
        join_all(streams.iter().map(|stream| function.length(stream))).await;
        freeze.last(frozen).await;

        let began = monotonic();
        let batch = json!({"records": [{"body": "x"}]}).to_string();
        let (status, body) = function.request("POST", "streams/0/records", batch).await;
        let took = monotonic() - began;
        assert_eq!(status, 200, "{freeze:?} for {frozen:?}: {body:?}");
        assert!(took < SECOND, "{freeze:?} for {frozen:?}: {took:?}");
        assert_eq!(function.length("0").await, 2);
        bucket.take_traffic().resets
    }))
}

#[test]
fn an_append_after_a_freeze_meets_no_closed_connection() {
    for freeze in Freeze::BOTH {
        for secs in [3, 5, 8, 19, 60] {
            let resets = resets_of_append_after(freeze, SECOND * secs, S3_IDLE_TIMEOUT);
            assert_eq!(resets, 0, "{freeze:?} for {secs} s");
        }
    }
}

#[test]
fn an_append_to_a_store_that_closes_connections_sooner_is_stored_once() {
    for freeze in Freeze::BOTH {
        let resets = resets_of_append_after(freeze, SECOND * 3, SECOND * 2);
        // Concurrent requests can each meet a closed connection before the first reset arrives.
        assert!((1..=2).contains(&resets), "{freeze:?}: {resets}");
    }
}

#[test]
fn a_connection_that_stays_in_use_does_not_hide_that_the_others_have_died() {
    for freeze in Freeze::BOTH {
        simulated_time::run(async {
            let bucket = bucket_that_closes_after(S3_IDLE_TIMEOUT);
            let store = bucket.store();
            burst(&*store).await;
            for _ in 0..8 {
                freeze.last(SECOND).await;
                store.get("key").await.unwrap();
            }
            burst(&*store).await;
            assert_eq!(bucket.take_traffic().resets, 0, "{freeze:?}");
        });
    }
}

#[test]
fn a_conditional_write_that_is_reset_stays_unknown_and_discards_a_quiet_pool() {
    simulated_time::run(async {
        let bucket = bucket_that_closes_after(S3_IDLE_TIMEOUT);
        let store = bucket.store();
        burst(&*store).await;
        // Neither time reaches its limit, but their sum exceeds that of S3.
        for freeze in Freeze::BOTH {
            freeze.last(SECOND * 3).await;
        }
        bucket.take_traffic();

        let error = store.create("key", Bytes::new()).await.unwrap_err();
        assert!(matches!(error, Error::Indefinite { .. }), "{error}");
        let traffic = bucket.take_traffic();
        assert_eq!((traffic.resets, traffic.requests), (1, 0));

        burst(&*store).await;
        let traffic = bucket.take_traffic();
        assert_eq!((traffic.resets, traffic.connection_pools), (0, 1));
    });
}

#[test]
fn a_busy_server_keeps_its_pool_after_a_reset() {
    simulated_time::run(async {
        let bucket = bucket_that_closes_after(SECOND * 2);
        let store = bucket.store();
        burst(&*store).await;
        for _ in 0..5 {
            sleep(SECOND / 2).await;
            store.get("key").await.unwrap();
        }
        burst(&*store).await;
        let traffic = bucket.take_traffic();
        assert_eq!(
            (traffic.resets, traffic.connection_pools),
            (CONNECTIONS - 1, 1)
        );
    });
}
