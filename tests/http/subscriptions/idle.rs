//! Idle subscriptions cost few requests in sweeps and functions, and still miss no event.

use std::sync::Arc;
use std::time::Duration;

use leat::runtime::memory::Budget;
use leat::service::{Options, Service};
use leat::store::Operation;
use leat::sweeper::{self, Sweeper};
use leat::types::time::{Clock, Deadline};
use serde_json::{Value, json};

use super::timers::{DAY, Timers};
use super::{Setup, wait};
use crate::fake_store::{Fault, Faulty};

const DOCUMENTS: &str = "subscriptions/documents/";
const CHANGED: &str = "subscriptions/changed/";
const REVISED: &str = "subscriptions/revised/";
const TENANTS: usize = 12;

/// A process that delivers nothing by itself, with the stream `a`.
async fn without_deliveries() -> Timers {
    let timers = Timers::new().await;
    timers.append("first", &[0]).await;
    timers.leat.stop.send_replace(true);
    wait(5).await;
    timers
}

/// Starts another server, whose requests are also counted separately.
async fn other_server(leat: &Setup) -> Setup {
    let server = Setup::on(Faulty::over(leat.store.clone()));
    wait(1).await;
    server
}

/// Subscribes to the events of `a` whose type is the name of the subscription.
async fn subscribe(leat: &Setup, name: &str, mut settings: Value) {
    settings["url"] = json!("ok");
    settings["stream"] = json!("a");
    settings["query"] = json!([{"types": [name]}]);
    leat.of_basin("PUT", name, settings).await.is(201);
}

/// A warm delivery function for the subscriptions `t0`, `t1` and so on.
struct Function {
    timers: Timers,
    service: Service,
    faults: Faulty,
}

impl Function {
    async fn new(memory: Budget) -> Self {
        let timers = without_deliveries().await;
        for tenant in 0..TENANTS {
            subscribe(&timers.leat, &format!("t{tenant}"), json!({})).await;
        }
        let faults = Faulty::over(timers.leat.store.clone());
        let mut options = Options::default();
        options.engine.memory = memory;
        let service = Service::new(Arc::new(faults.clone()), Clock::system(), options);
        service
            .subscriptions()
            .set_webhooks(timers.leat.receivers.clone());
        let function = Self {
            timers,
            service,
            faults,
        };
        function.invoke().await;
        function
    }

    /// Returns the positions of the delivered batches.
    async fn invoke(&self) -> Value {
        let basin = "test-basin".try_into().unwrap();
        let deadline = Deadline::after(Duration::from_secs(20));
        self.service
            .subscriptions()
            .deliver(&basin, deadline)
            .await
            .unwrap();
        self.timers.leat.positions("ok").await
    }

    async fn deliver(&self, event_type: &str) -> Value {
        self.timers.append(event_type, &[0]).await;
        self.invoke().await
    }

    async fn loads_for_an_unwanted_event(&self) -> usize {
        let earlier = self.faults.count(Operation::Get, DOCUMENTS);
        assert_eq!(self.deliver("unwanted").await, json!([]));
        self.faults.count(Operation::Get, DOCUMENTS) - earlier
    }

    async fn change(&self, name: &str, change: Value) {
        self.timers
            .leat
            .of_basin("PATCH", name, change)
            .await
            .is(200);
    }
}

#[apply(simulated_test!)]
async fn a_warm_function_loads_no_subscription_that_is_idle_paused_or_waiting() {
    let function = Function::new(Budget::default()).await;
    let timers = &function.timers;
    subscribe(&timers.leat, "timer", json!({"when": "due"})).await;
    subscribe(&timers.leat, "delayed", json!({"delay_ms": 200_000})).await;
    function.change("t0", json!({"paused": true})).await;
    timers.append("timer", &[100]).await;
    timers.append("delayed", &[0]).await;
    timers.append("t0", &[0]).await;
    assert_eq!(function.deliver("t1").await, json!([[4]]));
    assert_eq!(function.loads_for_an_unwanted_event().await, 0);
    for position in [1, 2] {
        wait(100).await;
        assert_eq!(function.invoke().await, json!([[position]]));
    }
    function.change("t0", json!({"paused": false})).await;
    assert_eq!(function.invoke().await, json!([[3]]));
}

#[apply(simulated_test!)]
async fn a_warm_function_notices_changes_and_other_incarnations() {
    let function = Function::new(Budget::default()).await;
    let leat = &function.timers.leat;
    assert_eq!(function.deliver("t0").await, json!([[1]]));
    function.change("t0", json!({"position": 0})).await;
    assert_eq!(function.invoke().await, json!([[1]]));

    leat.of_basin("DELETE", "t0", Value::Null).await.is(204);
    subscribe(leat, "t0", json!({"position": 0})).await;
    assert_eq!(function.invoke().await, json!([[1]]));

    leat.client.delete("/streams/a").send().await;
    leat.client.stream_with("a", json!({})).await;
    assert_eq!(function.deliver("t0").await, json!([]));
    subscribe(leat, "t0", json!({"position": 0})).await;
    assert_eq!(function.invoke().await, json!([[0]]));
}

#[apply(simulated_test!)]
async fn kept_scans_take_at_most_a_quarter_of_the_memory_budget() {
    let budget = Budget::new(64 * 1024);
    let function = Function::new(budget).await;
    let loads = function.loads_for_an_unwanted_event().await;
    assert!((1..TENANTS).contains(&loads), "{loads}");
    assert_eq!(function.deliver("t0").await, json!([[2]]));
}

#[apply(simulated_test!)]
async fn a_sweep_repairs_a_lost_announcement_before_an_event_needs_it() {
    // A second refusal hits the sweep's own announcement.
    for (lost, refusals) in [(CHANGED, 1), (REVISED, 1), (CHANGED, 2), (REVISED, 2)] {
        let function = Function::new(Budget::default()).await;
        let leat = &function.timers.leat;
        leat.sweep().await;
        function.invoke().await;
        leat.faults
            .inject(Operation::Put, lost, refusals, Fault::Refused);
        function
            .change("t0", json!({"query": [{"types": ["new"]}]}))
            .await;
        leat.sweep().await;
        assert_eq!(function.deliver("new").await, json!([[1]]), "{lost}");
    }
}

#[apply(simulated_test!)]
async fn a_sweep_announces_a_basin_once_and_only_if_its_work_is_near() {
    let timers = without_deliveries().await;
    let leat = &timers.leat;
    for stream in ["b", "c", "d", "e"] {
        leat.client.stream_with(stream, json!({})).await;
        let events = json!({"events": [{"type": "t", "due_at": timers.ms(30 * DAY)}]});
        let path = format!("/streams/{stream}/events");
        leat.client.post(&path).json(&events).send().await.is(200);
        let mut settings = json!({"url": "ok", "stream": stream, "position": 0});
        match stream {
            "b" => settings["delay_ms"] = json!(30 * DAY * 1_000),
            _ => settings["when"] = json!("due"),
        }
        leat.of_basin("PUT", stream, settings).await.is(201);
    }
    // The first sweep stores the positions, and the second one announces those commits.
    for (days, puts) in [(1, 2), (1, 2), (1, 0), (24, 0), (2, 2)] {
        wait(days * DAY.unsigned_abs()).await;
        let count = |operation| leat.faults.count(operation, "subscriptions/");
        let expected = [count(Operation::Put) + puts, count(Operation::List) + 1];
        assert_eq!(leat.sweep().await, 0);
        assert_eq!([Operation::Put, Operation::List].map(count), expected);
    }
}

#[apply(simulated_test!)]
async fn a_server_asks_for_a_delivery_within_two_of_its_sweeps() {
    let timers = Timers::subscribed("ok").await;
    timers.append("t", &[1_000]).await;
    let sweeper = Sweeper::new(timers.leat.service.clone(), sweeper::Options::default());
    tokio::spawn(async move { sweeper.run(Duration::from_secs(100)).await });
    let announcements = || timers.leat.faults.count(Operation::Put, REVISED);
    wait(310).await;
    let earlier = announcements();
    wait(380).await;
    assert_eq!(announcements(), earlier);
    wait(309).await;
    assert!(announcements() >= earlier + 2);
}

#[apply(simulated_test!)]
async fn after_its_sweep_a_server_watches_a_stream_with_a_distant_timer() {
    let timers = without_deliveries().await;
    let server = other_server(&timers.leat).await;
    timers
        .leat
        .faults
        .inject(Operation::Put, CHANGED, 1, Fault::Refused);
    timers.subscribe("s", json!({"url": "ok"})).await;
    timers.append("t", &[30 * DAY]).await;
    server.sweep().await;
    wait(1).await;
    timers.append("t", &[100]).await;
    wait(100).await;
    assert_eq!(server.positions("ok").await, json!([[2]]));
}
