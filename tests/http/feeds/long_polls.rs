//! Long polls that reach the time limit of a function.

use leat::api::GatewayLimits;
use leat::service::{Options, Service};
use leat::store::{Operation, Retrying};
use leat::types::time::{Clock, Deadline};

use super::*;
use crate::fake_store::Fault;

const OF_FEEDS: [&str; 3] = [
    "/v1/streams/$all/events?type=rare&wait=60",
    "/v1/streams/$all/records?tail_offset=0&prefix=rare&wait=60",
    "/ds/test-basin/$all?offset=now&prefix=rare&live=long-poll",
];
const OF_STREAMS: [&str; 4] = [
    "/v1/streams/quiet/events?type=rare&wait=60",
    "/v1/streams/missing/events?wait=60",
    "/v1/streams/quiet/records?seq_num=1&wait=60",
    "/ds/test-basin/quiet?offset=now&live=long-poll",
];

/// Sends a request to a new function, and returns the status, which must arrive in time.
async fn poll(store: &Faulty, path: &str, wait_ms: u64) -> u16 {
    let gateway = GatewayLimits {
        wait_deadline: Deadline::after(Duration::from_millis(wait_ms)),
        response_deadline: Deadline::after(Duration::from_millis(wait_ms + 300)),
        buffered_bytes_max: None,
        keeps_running: false,
    };
    let store = Arc::new(Retrying::new(Arc::new(store.clone())));
    let service = Service::new(store, Clock::system(), Options::default());
    let router = leat::api::router(service, ApiOptions::default());
    let function = Client::of_router(router.layer(axum::Extension(gateway)), "test-basin");
    let call = function.root("GET", path).header("s2-basin", "test-basin");
    let status = call.open().await.unwrap().status().as_u16();
    assert!(gateway.wait_deadline.has_passed(), "{path}: {status}");
    assert!(!gateway.response_deadline.has_passed(), "{path}");
    status
}

fn delayed(store: &Faulty, operation: Operation, delay_ms: u64) -> Faulty {
    let slow = Faulty::over(Arc::new(store.clone()));
    slow.inject(
        operation,
        "",
        usize::MAX,
        Fault::Delay(Duration::from_millis(delay_ms)),
    );
    slow
}

#[apply(simulated_test!)]
async fn a_long_poll_ends_empty_while_other_processes_collect_its_feed() {
    // The second limit interrupts the check at the regular end of a Durable Stream's long poll.
    let regular_ms = ApiOptions::default().long_poll.as_millis() as u64;
    let limits = OF_FEEDS.map(|path| (path, 9_000));
    for (path, wait_ms) in limits.into_iter().chain([(OF_FEEDS[2], regular_ms + 200)]) {
        let (store, [server, _]) = with_feeds(json!({})).await;
        let slow = Faulty::over(Arc::new(store));
        let collect = async {
            sleep(Duration::from_secs(2)).await;
            // The function skips most of its own collections, and the others must not decide the test.
            slow.hold(Operation::List, "");
            loop {
                write(&server, "busy", &["x"]).await;
                server.tail("$all").await;
                read_durable(&server, "offset=now").await;
                sleep(Duration::from_millis(1_500)).await;
            }
        };
        tokio::select! {
            status = poll(&slow, path, wait_ms) => assert!(status < 300, "{path}: {status}"),
            () = collect => {}
        }
    }
}

#[apply(simulated_test!)]
async fn a_long_poll_ends_empty_on_a_slow_store() {
    let (store, [server, _]) = with_feeds(json!({})).await;
    write(&server, "quiet", &["x"]).await;
    server.tail("$all").await;
    read_durable(&server, "offset=now").await;
    let slow = delayed(&delayed(&store, Operation::Get, 600), Operation::List, 900);
    for path in OF_STREAMS.into_iter().chain(OF_FEEDS) {
        for wait_ms in (15_000..18_000).step_by(400) {
            let status = poll(&slow, path, wait_ms).await;
            assert!(status < 300, "{path}, {wait_ms}: {status}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_long_poll_fails_if_its_polls_or_its_collections_do() {
    let (store, [server, _]) = with_feeds(json!({})).await;
    write(&server, "quiet", &["x"]).await;
    for (operation, paths) in [
        (Operation::Get, &OF_STREAMS[..]),
        (Operation::Get, &OF_FEEDS),
        (Operation::List, &OF_FEEDS),
    ] {
        for path in paths {
            for fault in [Fault::Unavailable, Fault::Hang] {
                let failing = Faulty::over(Arc::new(store.clone()));
                let (status, ()) = tokio::join!(poll(&failing, path, 9_000), async {
                    sleep(Duration::from_secs(4)).await;
                    failing.inject(operation, "", usize::MAX, fault);
                });
                assert_eq!(status, 503, "{path}, {operation:?}, {fault:?}");
            }
        }
    }
}
