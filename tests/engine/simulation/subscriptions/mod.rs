//! Subscriptions of all three types, with faults of the store, of processes and of receivers.

mod clients;
mod single;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leat::sweeper::{self, Sweeper};
use parking_lot::Mutex;

use self::clients::{Ledger, Node};
use super::network::{LATE_MS_MAX, Network};
use super::plan::{Plan, Role};
use super::world::{Monotonic, Trace, World};
use super::{MINUTE, SECOND, one_in, pick, seeds};

/// Seeds of a range that run here. Each takes about a second, and the scheduled job names many thousands.
const SEEDS_MAX: usize = 500;

struct Scenario {
    world: World,
    plan: Arc<Plan>,
    /// One for each process.
    nodes: Vec<Arc<Node>>,
    ledger: Arc<Mutex<Ledger>>,
}

impl Scenario {
    fn start(&mut self, role: Role) {
        let index = self.world.start(role, self.plan.options(role));
        self.nodes.push(Node::start(&self.world.processes[index], self.ledger.clone()));
    }

    fn spawn<F: Future<Output: Send> + Send + 'static>(
        &self,
        index: usize,
        call: impl FnOnce(Arc<Node>) -> F,
    ) {
        let node = self.nodes[index].clone();
        let call = call(node.clone());
        self.world.processes[index].runtime.spawn(async move {
            call.await;
            node.deliver_if_function().await;
        });
    }

    fn sweep(&self, index: usize) {
        let sweeper = Sweeper::new(self.world.processes[index].service.clone(), sweeper::Options::default());
        self.spawn(index, |_| async move { Box::pin(sweeper.sweep(None)).await });
    }

    fn incident(&mut self, index: usize) {
        let until_ms = self.world.now_ms + pick(&[SECOND, 5 * SECOND, 40 * SECOND]);
        let process = &mut self.world.processes[index];
        match fastrand::u32(..6) {
            0 => process.freeze(until_ms, pick(&[Monotonic::Runs, Monotonic::Stops])),
            1 => process.host.state.lock().cut_off = (pick(&["", "subscriptions/"]), until_ms),
            2 => process.host.state.lock().skew_ms = fastrand::i64(-20_000..20_000),
            3 => self.sweep(index),
            _ => {
                let role = self.world.processes.remove(index).host.role;
                self.nodes.remove(index);
                self.start(role);
            }
        }
    }

    fn run(seed: u64, trace: Trace) {
        fastrand::seed(seed);
        let mut plan = Plan::random();
        plan.weak_keys = "subscriptions/";
        let plan = Arc::new(plan);
        let world = World::new(Network::new(plan.clone(), trace));
        let mut this = Self { world, plan: plan.clone(), nodes: Vec::new(), ledger: Arc::default() };
        plan.roles.iter().for_each(|role| this.start(*role));
        this.world.complete(0, this.nodes[0].clone().set_up());
        this.world.complete(0, single::set_up(this.nodes[0].clone()));
        // If only receivers fail, nothing may wait for a sweep.
        let has_faults = !seed.is_multiple_of(4);
        this.world.network.has_faults.store(has_faults, Ordering::Relaxed);
        for number in 0..90 {
            let index = fastrand::usize(..this.nodes.len());
            match fastrand::u32(..20) {
                0..3 => this.spawn(index, |node| node.append_record(number)),
                3..7 => this.spawn(index, |node| node.append_message(number)),
                7 => this.spawn(index, Node::delete_stream),
                8 if has_faults => this.incident(index),
                12..17 => this.spawn(index, |node| single::append(node, number)),
                17 => this.spawn(index, |node| single::pause(node, number)),
                18 => this.spawn(index, single::rewind),
                19 => this.spawn(index, single::park_or_resend),
                _ => this.spawn(index, Node::work),
            }
            this.world.run_for(fastrand::u64(..if one_in(10) { 8 * SECOND } else { 400 }));
        }
        this.world.network.has_faults.store(false, Ordering::Relaxed);
        this.ledger.lock().is_calm = true;
        if has_faults {
            this.world.run_for(LATE_MS_MAX + MINUTE);
            this.sweep(0);
        }
        for _ in 0..4 {
            this.world.run_for(MINUTE);
            this.spawn(0, Node::work);
        }
        this.world.complete(0, single::release(this.nodes[0].clone()));
        this.spawn(0, |_| async {});
        this.world.run_for(MINUTE);
        this.world.complete(0, single::check(this.nodes[0].clone()));
        let repeats = this.world.complete(0, this.nodes[0].clone().check());
        assert!(
            has_faults || repeats == 0,
            "{repeats} events were sent again after their receiver had confirmed them"
        );
    }
}

#[test]
fn every_change_reaches_its_subscribers_in_every_seed() {
    let seeds = if std::env::var_os("LEAT_SEEDS").is_some() { seeds() } else { 0..8 };
    let trace = || if seeds.end - seeds.start == 1 { Trace::Printed } else { Trace::Off };
    let fails = |seed: &u64| std::panic::catch_unwind(|| Scenario::run(*seed, trace())).is_err();
    let failed: Vec<_> = seeds.clone().take(SEEDS_MAX).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds failed: {failed:?}; replay one with `just simulate SEED`");
}
