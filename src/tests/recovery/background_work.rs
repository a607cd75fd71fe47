//! Tests which background work each kind of process runs.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use crate::api::Auth;
use crate::library::Leat;
use crate::process::{Process, ProcessKind};
use crate::service::Options;
use crate::storage::format::subscription::{HANDED_OVER, SERVERS};
use crate::store::{SimulatedBucket, list_all};
use crate::tests::recovery::server::{BASIN, ORDERS_RECEIVER, Receiver, SERVER, Server, stores_in};
use crate::tests::simulated_time;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Sweeps,
    Deliveries,
    Heartbeat,
    /// Continues the deliveries of a server that has stopped.
    Takeovers,
    UsageWrites,
}

/// Whether a process can sign and send webhooks. A program that embeds Leat cannot before it has a router.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sending {
    Webhooks,
    Nothing,
}

/// Starts a process on a store with an undelivered event, and returns what it does by itself within an hour.
async fn work_of(kind: ProcessKind, sending: Sending) -> Vec<Work> {
    let bucket = SimulatedBucket::default();
    let writer = Server::open(&bucket, ProcessKind::Function, None, Auth::Open);
    writer.create_streams(1).await;
    let path = format!("basins/{BASIN}/subscriptions/mailer");
    let settings =
        json!({"url": ORDERS_RECEIVER, "stream": "0", "format": "events", "position": 0});
    writer.set_up("PUT", &path, settings).await;

    let network = bucket.over_another_network();
    network.start_recording(None);
    let receiver = Arc::<Receiver>::default();
    let mut options = Options::default();
    if sending == Sending::Webhooks {
        options.deliveries.webhooks = Some(receiver.clone());
    }
    let leat = Leat::new(Process::start(kind, stores_in(&network), options), None);
    // This read gives the process some usage to write.
    let stream = leat.basin(BASIN).unwrap().stream("0").unwrap();
    stream.tail().await.unwrap();
    sleep(MINUTE).await;
    let first_deliveries = receiver.delivered(ORDERS_RECEIVER);

    let record = json!({"records": [{"body": "late"}]});
    writer.set_up("POST", "streams/0/records", record).await;
    let store = bucket.store();
    store.put(HANDED_OVER, "stopped".into()).await.unwrap();
    sleep(MINUTE).await;
    let all_deliveries = receiver.delivered(ORDERS_RECEIVER);

    sleep(65 * MINUTE).await;
    let heartbeats = list_all(&*store, SERVERS.to_owned()).await.unwrap();
    let requests = network.end_recording();
    let has_sent = |kind| requests.iter().any(|request| request.kind == kind);
    let observed = [
        (Work::Sweeps, has_sent("LIST due")),
        (Work::Deliveries, first_deliveries == 1),
        (Work::Heartbeat, !heartbeats.is_empty()),
        (Work::Takeovers, all_deliveries == 2),
        (Work::UsageWrites, has_sent("PUT manifest")),
    ];
    let running = observed.into_iter().filter(|(_, is_running)| *is_running);
    running.map(|(work, _)| work).collect()
}

#[test]
fn each_kind_of_process_runs_its_own_background_work() {
    use Sending::{Nothing, Webhooks};
    use Work::{Deliveries, Heartbeat, Sweeps, Takeovers, UsageWrites};

    let sweeping = ProcessKind::Server {
        sweep_interval: Some(10 * MINUTE),
    };
    let all = [Sweeps, Deliveries, Heartbeat, Takeovers, UsageWrites];
    for (kind, sending, expected) in [
        (sweeping, Webhooks, &all[..]),
        (sweeping, Nothing, &[Sweeps, UsageWrites]),
        (
            SERVER,
            Webhooks,
            &[Deliveries, Heartbeat, Takeovers, UsageWrites],
        ),
        (SERVER, Nothing, &[UsageWrites]),
        (ProcessKind::ReadOnlyServer, Webhooks, &[]),
        (ProcessKind::Function, Webhooks, &[]),
        (ProcessKind::WebFunction, Webhooks, &[UsageWrites]),
        (ProcessKind::Test, Webhooks, &[]),
    ] {
        let work = simulated_time::run(Box::pin(work_of(kind, sending)));
        assert_eq!(work, expected, "{kind:?} with {sending:?}");
    }
}
