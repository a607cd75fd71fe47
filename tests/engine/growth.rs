//! No background job grows faster than the number of basins, tokens and subscriptions that it works on.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use leat::api::{ApiOptions, router};
use leat::backup::Copies;
use leat::store::Operation;
use leat::sweeper;
use leat::types::access::AccessToken;
use leat::types::access::StoredToken;
use leat::types::name::{BasinName, ContainerName, NamePart as _, TokenId, TokenIdPart};
use leat::types::secret::SigningKey;
use leat::types::stream::ListRequest;
use leat::types::time::{Deadline, monotonic};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::helpers::backups::{DAY, for_good};
use crate::helpers::cluster::{Cluster, Process, ROUND_TRIP, distant};
use crate::helpers::requests::{NoCalls, send};

const FEW: u64 = 8;
const MANY: u64 = 10 * FEW;
const HOUR_MS: u64 = DAY / 24;

/// What each tenant has of its own, beside a token, a timer and a subscription.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Layout {
    Tag,
    Stream,
    Basin,
    BasinWithFeed,
}

#[derive(Debug)]
struct Cost {
    job: &'static str,
    requests: u64,
    bytes: u64,
    round_trips: u64,
}

/// Runs a job, and waits until the work that it has started sends no more requests.
async fn measure(job: &'static str, process: &Process, work: impl Future<Output = ()>) -> Cost {
    let requests = || process.faults.log().len() as u64;
    let earlier_requests = requests();
    let earlier_bytes = process.faults.transferred_bytes();
    let began = monotonic();
    work.await;
    loop {
        let took = monotonic() - began;
        let sent = requests();
        sleep(3 * ROUND_TRIP).await;
        if requests() == sent {
            return Cost {
                job,
                requests: sent - earlier_requests,
                bytes: process.faults.transferred_bytes() - earlier_bytes,
                round_trips: (took.as_millis() / ROUND_TRIP.as_millis()) as u64,
            };
        }
    }
}

async fn call(api: &Router, basin: &BasinName, method: &str, path: &str, body: &Value) {
    let request = http::Request::builder()
        .method(method)
        .uri(format!("/v1/{path}"))
        .header("host", "localhost")
        .header("s2-basin", basin.as_str());
    let (status, text) = send(api, request, &body.to_string()).await;
    assert!(status < 300, "{path}: {text}");
}

fn basin_of(tenant: u64) -> BasinName {
    BasinName::try_from(&*format!("tenant-{tenant:04}")).expect("valid")
}

/// Creates tenants whose timers are due in a month. Returns their basins.
async fn create_tenants(cluster: &Cluster, layout: Layout, count: u64) -> Vec<BasinName> {
    let service = cluster.process().service;
    service.subscriptions().set_webhooks(Arc::new(NoCalls));
    let api = router(service.clone(), ApiOptions::default());
    let mut basins = Vec::new();
    for tenant in 0..count {
        let name = format!("t{tenant:04}");
        let (basin, stream) = match layout {
            Layout::Tag => (basin_of(0), "shop"),
            Layout::Stream => (basin_of(0), &*name),
            Layout::Basin | Layout::BasinWithFeed => (basin_of(tenant), "shop"),
        };
        service
            .basins()
            .ensure_basin(&basin, for_good(None))
            .await
            .expect("created");
        let mut settings = json!({"url": "receiver", "stream": stream, "when": "due", "query": [{"tags": [name]}]});
        if layout == Layout::BasinWithFeed {
            call(
                &api,
                &basin,
                "PUT",
                &format!("basins/{basin}/feed"),
                &json!({}),
            )
            .await;
            settings = json!({"url": "receiver", "prefix": "other"});
        }
        let due_at = cluster.clock.now_ms() + 30 * DAY;
        let events = json!({"events": [{"type": "renewal", "tags": [name], "due_at": due_at}]});
        call(
            &api,
            &basin,
            "POST",
            &format!("streams/{stream}/events"),
            &events,
        )
        .await;
        let path = format!("basins/{basin}/subscriptions/{name}");
        call(&api, &basin, "PUT", &path, &settings).await;
        basins.push(basin);
    }
    service.wait_until_idle().await;
    basins.dedup();
    basins
}

async fn issue_expired_tokens(cluster: &Cluster, count: u64) {
    let service = cluster.process().service;
    let key = SigningKey::of_token(b"secret");
    for number in 0..count {
        let token = AccessToken {
            id: TokenId::try_from(&*format!("login-{number:04}")).expect("valid"),
            expires_at_ns: Some((cluster.clock.now_ms() - DAY) * 1_000_000),
            auto_prefix_streams: false,
            scope: Default::default(),
        };
        service
            .tokens()
            .issue_access_token(&StoredToken::new(token, key.public_key()))
            .await
            .expect("issued");
    }
}

async fn sweep_after(process: &Process, pause_ms: u64) {
    process.clock.advance_ms(pause_ms);
    let report = process.sweep_as(sweeper::Options::default()).await;
    assert_eq!(report.expect("swept").failures, 0);
}

async fn deliver(function: &Process, basins: &[BasinName]) {
    let deliveries = basins
        .iter()
        .map(ContainerName::from)
        .map(|basin| async move {
            let deadline = Deadline::after(Duration::from_secs(20));
            function
                .service
                .subscriptions()
                .deliver(&basin, deadline)
                .await
                .expect("delivered");
        });
    futures::future::join_all(deliveries).await;
}

async fn delete(process: &Process, basins: &[BasinName]) {
    let deletion = process.service.basin_deletion();
    let deletions = basins.iter().map(|basin| deletion.delete_basin(basin));
    futures::future::try_join_all(deletions)
        .await
        .expect("accepted");
}

async fn list_one_token(process: &Process) {
    let empty = || TokenIdPart::parse("", "prefix").expect("valid");
    let request = ListRequest {
        prefix: empty(),
        start_after: empty(),
        limit: 1,
    };
    process
        .service
        .tokens()
        .list_access_tokens(request, None)
        .await
        .expect("listed");
}

async fn back_up(process: &Process) {
    let backup = process.backup().with_pack_bytes(1 << 20);
    backup
        .save(&process.service, None, Copies::Changes)
        .await
        .expect("saved");
}

async fn run_jobs(layout: Layout, tenants: u64) -> Vec<Cost> {
    let cluster = Cluster::timed();
    let basins = Box::pin(create_tenants(&cluster, layout, tenants)).await;
    let mut costs = Vec::new();

    let function = &distant(&cluster);
    issue_expired_tokens(&cluster, tenants).await;
    costs.push(measure("backup", function, Box::pin(back_up(function))).await);
    costs.push(measure("list tokens", function, Box::pin(list_one_token(function))).await);
    issue_expired_tokens(&cluster, tenants).await;
    for job in ["daily sweep", "idle sweep"] {
        costs.push(measure(job, function, Box::pin(sweep_after(function, HOUR_MS))).await);
    }
    for job in ["cold delivery", "warm delivery"] {
        costs.push(measure(job, function, Box::pin(deliver(function, &basins))).await);
    }

    let server = &distant(&cluster);
    server
        .service
        .subscriptions()
        .set_webhooks(Arc::new(NoCalls));
    let (stop, stopped) = watch::channel(false);
    let deliveries = tokio::spawn(
        server
            .service
            .subscriptions()
            .clone()
            .run_deliveries(stopped),
    );
    costs.push(measure("start of a server", server, async {}).await);
    let minute = sleep(Duration::from_secs(60));
    costs.push(measure("checks of a server", server, minute).await);
    let sweep = Box::pin(sweep_after(server, 29 * DAY));
    costs.push(measure("sweep before the timers", server, sweep).await);
    drop(stop);
    deliveries.await.expect("stopped");

    costs.push(
        measure(
            "delete basins",
            function,
            Box::pin(delete(function, &basins)),
        )
        .await,
    );
    let sweep = Box::pin(sweep_after(function, HOUR_MS));
    costs.push(measure("sweep after the deletion", function, sweep).await);
    costs
}

#[apply(simulated_test!)]
async fn no_job_grows_faster_than_its_tenants() {
    let mut too_steep = Vec::new();
    for layout in [
        Layout::Tag,
        Layout::Stream,
        Layout::Basin,
        Layout::BasinWithFeed,
    ] {
        let of_few = Box::pin(run_jobs(layout, FEW)).await;
        let of_many = Box::pin(run_jobs(layout, MANY)).await;
        for (few, many) in of_few.iter().zip(&of_many) {
            println!("{layout:?}: {few:?}, {many:?}");
            // A job that took its tenants one by one would need at least one more round trip for each. A sweep
            // collects only four feeds at a time, because each needs much memory.
            let round_trips_max = if layout == Layout::BasinWithFeed && few.job.contains("sweep") {
                10 * few.round_trips
            } else {
                few.round_trips + (MANY - FEW) * 3 / 4
            };
            // A long sweep lists a page of due markers again every ten seconds, which a short one never does.
            let is_long_sweep = few.job.contains("sweep") && many.round_trips > 100;
            let bytes_factor = if is_long_sweep { 12 } else { 11 };
            // The margin above ten is for larger numbers in objects, and for requests that concurrent tasks may share.
            if many.requests > 11 * few.requests
                || many.bytes > bytes_factor * few.bytes
                || many.round_trips > round_trips_max
            {
                too_steep.push((layout, few.job));
            }
        }
    }
    assert_eq!(too_steep, []);
}

#[apply(simulated_test!)]
async fn a_basin_deletes_128_streams_at_a_time_and_a_process_twice_as_many() {
    let cluster = Cluster::timed();
    let writer = cluster.process().service;
    let api = router(writer.clone(), ApiOptions::default());
    let process = cluster.process();
    process.faults.hold(Operation::Delete, "catalog/");
    for (tenant, running) in [(0, 128), (1, 256), (2, 256)] {
        let basin = basin_of(tenant);
        writer
            .basins()
            .ensure_basin(&basin, for_good(None))
            .await
            .expect("created");
        for stream in 0..130 {
            call(
                &api,
                &basin,
                "PUT",
                &format!("streams/s{stream}"),
                &json!({}),
            )
            .await;
        }
        process
            .service
            .basin_deletion()
            .delete_basin(&basin)
            .await
            .expect("accepted");
        sleep(Duration::from_secs(10)).await;
        assert_eq!(process.faults.held(), running);
    }
    process.faults.release();
    process.service.wait_until_idle().await;
    assert_eq!(process.service_list("catalog/").await, []);
}
