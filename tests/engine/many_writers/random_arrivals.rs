//! Commands that reach functions at random times: their cost and latency on a simulated S3.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use leat::store::Operation;
use leat::types::time::monotonic;
use leat::{Condition, NewEvent, Query};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::helpers::cluster::{Process, target};
use crate::helpers::fake_store::latencies::{OF_COSTS, STANDARD};
use crate::helpers::simulated_loads::{FiveSeeds, simulate, simulate_with_seed};

/// Prices of a function of 512 MB.
const DOLLARS_PER_CALL: f64 = 0.2e-6;
const DOLLARS_PER_SECOND: f64 = 8.33e-6;

/// Functions that serve one call at a time.
struct Functions {
    idle: Mutex<VecDeque<Process>>,
    turns: Semaphore,
    dollars: Mutex<f64>,
}

#[derive(Debug)]
struct Measured {
    dollars_per_million: f64,
    p50_ms: u128,
}

impl Functions {
    /// Calls the function that has been idle longest. Its answer waits for its background work.
    async fn call<T>(&self, work: impl AsyncFnOnce(&Process) -> T) -> T {
        let _turn = self.turns.acquire().await.expect("open");
        let process = self.idle.lock().pop_front().expect("one for each turn");
        let began = monotonic();
        let answer = work(&process).await;
        process.service.wait_until_idle().await;
        let secs = (monotonic() - began).as_secs_f64();
        *self.dollars.lock() += DOLLARS_PER_CALL + DOLLARS_PER_SECOND * secs;
        self.idle.lock().push_back(process);
        answer
    }

    /// Reads an entity, and appends to it on a condition. Returns the milliseconds that this takes.
    async fn command(&self, number: usize) -> u128 {
        let began = monotonic();
        let head = self.call(async |process| read(process, number).await).await;
        self.call(async |process| append(process, number, head).await)
            .await;
        (monotonic() - began).as_millis()
    }
}

async fn read(process: &Process, number: usize) -> Option<u64> {
    let query = Query::tag(number.to_string());
    let reader = process
        .service
        .events()
        .open_reader(&target("s"), query.into())
        .await;
    let page = reader.expect("opened").read_page(10).await;
    page.expect("read").head
}

async fn append(process: &Process, number: usize, head: Option<u64>) {
    let event = NewEvent::new("ordered", "x".repeat(350)).with_tag(number.to_string());
    let condition = Condition::no_match(Query::tag(number.to_string())).after(head);
    let events = process.service.events();
    let appended = events
        .append_events(&target("s"), vec![event], Some(condition))
        .await;
    appended.expect("answered").expect("stored");
}

fn measure(count: usize, per_sec: f64, commands: usize, seed: u64) -> Measured {
    simulate_with_seed(seed, OF_COSTS, async |cluster| {
        let first = cluster.process_with_basin().await;
        append(&first, commands, None).await;
        let functions = Arc::new(Functions {
            idle: Mutex::new((0..count).map(|_| cluster.process()).collect()),
            turns: Semaphore::new(count),
            dollars: Mutex::new(0.0),
        });
        let mut random = fastrand::Rng::with_seed(1);
        let mut arrival = Duration::ZERO;
        let run = |number| {
            arrival += Duration::from_secs_f64(-(1.0 - random.f64()).ln() / per_sec);
            let functions = functions.clone();
            async move {
                tokio::time::sleep(arrival).await;
                Box::pin(functions.command(number)).await
            }
        };
        let mut latencies = futures::future::join_all((0..commands).map(run)).await;
        latencies.sort_unstable();
        assert_eq!(first.tail("s").await.expect("read"), commands as u64 + 1);
        let mut dollars = *functions.dollars.lock();
        for process in functions.idle.lock().iter() {
            let counts = process.meter.counts();
            dollars += OF_COSTS.dollars(counts);
        }
        Measured {
            dollars_per_million: dollars / commands as f64 * 1e6,
            p50_ms: latencies[commands / 2],
        }
    })
}

/// At this rate they mostly use the inbox, which buys a short tail latency with requests and a longer median.
#[test]
fn the_inbox_costs_occasional_writers_a_bounded_price_and_median() {
    let runs = FiveSeeds::measure(|seed| measure(8, 5.0, 400, seed));
    assert!(
        runs.median(|m| m.dollars_per_million) < 27.0 && runs.median(|m| m.p50_ms) < 260,
        "{runs:?}"
    );
}

#[test]
fn the_answer_of_a_busy_function_does_not_wait_for_a_yield_request() {
    simulate(STANDARD.with_get_ms(6.0), async |cluster| {
        let process = cluster.process_with_basin().await;
        process.append("s", &["first"]).await.expect("created");
        process.service.wait_until_idle().await;
        for _ in 0..30 {
            process.append("s", &["x"]).await.expect("appended");
            let committed = monotonic();
            process.service.wait_until_idle().await;
            assert_eq!(monotonic(), committed);
        }
        assert!(process.faults.count(Operation::Get, "inbox/") >= 3);
    });
}
