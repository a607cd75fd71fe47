//! Instances that are replaced at random times.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fastrand::Rng;
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::sleep;

use crate::helpers::deployments::{Instance, NEW, OLD, SECOND, SUSPENSION, TIMINGS, Timing, World};
use crate::helpers::shop::ShopEvent::Closed;
use crate::helpers::shop::paid;
use crate::simulated_time::run_with_seed;

#[apply(simulated_test!)]
async fn instances_that_are_replaced_at_random_times_run_each_event_once_and_in_order() {
    let world = World::new(Timing::Arrival).await;
    let mut random = Rng::with_seed(7);
    let mut running = Vec::new();
    for order in (0..120).step_by(3) {
        let instance = world.start(OLD, None).await;
        instance.faults.interleave(random.u64(1..));
        running.push(instance);
        let writer = &running[random.usize(..running.len())].shop;
        world.append(writer, (order..order + 3).map(paid)).await;
        sleep(SECOND / 4 * random.u32(..5)).await;
        if running.len() > 2 {
            running.remove(random.usize(..3)).leat.close().await;
        }
    }
    assert_eq!(world.begun_after(30).await, Vec::from_iter(0..120));
}

const EVENTS: u64 = 48;
/// The events from this position on are appended after the query has changed.
const WIDENED_AT: u64 = 12;

fn has_new_type(position: u64) -> bool {
    position >= WIDENED_AT && position % 4 == 1
}

/// What the reactions of all instances have seen. A handler catches panics, so they cannot assert it themselves.
#[derive(Default)]
struct Ledger {
    handled: BTreeSet<u64>,
    /// The events before this position were acknowledged or parked.
    settled: u64,
    violations: Vec<String>,
}

struct Rollout {
    world: World,
    random: Rng,
    /// The position of the event that crashes every instance.
    poison: u64,
    ledger: Arc<Mutex<Ledger>>,
    /// The instances, and whether each has crashed.
    running: Vec<(Instance, Arc<AtomicBool>)>,
}

impl Rollout {
    /// Replaces the instances that have ended. Some of the new ones crash once, at a sound event.
    async fn refill(&mut self, types: &'static [&str]) {
        self.running
            .retain(|(_, has_crashed)| !has_crashed.load(Ordering::Relaxed));
        while self.running.len() < 3 {
            let instance = self.world.subscribed(types).await;
            instance.faults.interleave(self.random.u64(1..));
            let fatal = [self.poison, self.random.u64(..EVENTS)];
            let ledger = self.ledger.clone();
            let has_crashed = Arc::new(AtomicBool::new(false));
            let crash = has_crashed.clone();
            let handler = self.world.handler(&instance, move |position| {
                let mut ledger = ledger.lock();
                if position < ledger.settled {
                    ledger.violations.push(format!("{position} came late"));
                }
                if types == OLD && has_new_type(position) {
                    ledger
                        .violations
                        .push(format!("{position} reached an old instance"));
                }
                let is_fatal = fatal.contains(&position);
                if is_fatal {
                    crash.store(true, Ordering::Relaxed);
                } else {
                    ledger.handled.insert(position);
                }
                is_fatal
            });
            handler.start().await.expect("started");
            self.running.push((instance, has_crashed));
        }
    }

    async fn wait(&self, seconds: u32) {
        for _ in 0..seconds {
            sleep(SECOND).await;
            if self.world.status().await.lag.is_zero() {
                let mut ledger = self.ledger.lock();
                ledger.settled = ledger.handled.last().map_or(0, |last| last + 1);
            }
        }
    }

    async fn run(mut self) -> Ledger {
        for first in (0..EVENTS).step_by(3) {
            let types = if first < WIDENED_AT { OLD } else { NEW };
            self.world.subscribed(types).await;
            self.refill(types).await;
            let chosen = self.random.usize(..3);
            match self.random.u8(..4) {
                0 => {
                    let (instance, _) = self.running.remove(chosen);
                    tokio::spawn(async move { instance.leat.close().await });
                }
                1 => self.running[chosen].0.suspend_at_next_commit(),
                _ => {}
            }
            let event = |position| {
                if has_new_type(position) {
                    Closed
                } else {
                    paid(position)
                }
            };
            let writer = &self.world.observer.shop;
            self.world
                .append(writer, (first..first + 3).map(event))
                .await;
            let seconds = self.random.u32(..20);
            self.wait(seconds).await;
        }
        for _ in 0..20 {
            self.running.remove(0).0.leat.close().await;
            self.refill(NEW).await;
            self.wait(10).await;
            if self.world.status().await.lag.is_zero() {
                break;
            }
        }
        sleep(SUSPENSION).await;
        self.world.patch(json!({"discard": [self.poison]})).await;
        assert_eq!(self.world.status().await.parked_events, 0);
        std::mem::take(&mut self.ledger.lock())
    }
}

#[test]
fn changed_queries_crashes_and_suspensions_lose_no_event_and_park_only_the_fatal_one() {
    for (seed, timing) in (0..).zip(TIMINGS) {
        println!("seed {seed}");
        run_with_seed(seed, async {
            let mut random = Rng::with_seed(seed);
            let poison = random.u64(..EVENTS);
            let world = World {
                park_after: 4,
                ..World::new(timing).await
            };
            let rollout = Rollout {
                world,
                random,
                poison,
                ledger: Arc::default(),
                running: Vec::new(),
            };
            let ledger = rollout.run().await;
            assert!(ledger.violations.is_empty(), "{:?}", ledger.violations);
            let sound = (0..EVENTS).filter(|position| *position != poison);
            assert_eq!(ledger.handled, sound.collect());
        });
    }
}
