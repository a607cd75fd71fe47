//! Reads by query and appends on a condition, compared with a plain scan of the stream.
//!
//! | file | content |
//! |---|---|
//! | `clients` | the calls, and what they have sent and received |
//! | `observer` | scans the stream between calls, and harms it |
//! | `check` | the checks |

mod check;
mod clients;
mod observer;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use leat::sweeper::{self, Sweeper};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use self::clients::{Client, Job, Ledger};
use self::observer::{Harm, Observer};
use super::network::{LATE_MS_MAX, Network};
use super::plan::{Incident, Plan, Role, millis};
use super::world::{Trace, World};
use super::{DAY, HOUR, MINUTE, SECOND, bucket, check_seeds, check_traces, incident, one_in, pick};

struct Scenario {
    world: World,
    plan: Arc<Plan>,
    ledger: Arc<Mutex<Ledger>>,
    observer: Observer,
    /// What the seed enables.
    kinds: Vec<Job>,
    harms: Vec<Harm>,
    jobs: Vec<JoinHandle<()>>,
}

fn run(seed: u64, trace: Trace) {
    fastrand::seed(seed);
    let mut plan = Plan::mixed();
    (plan.has_small_manifests, plan.gap_ms_max) = (!one_in(10), pick(&[10, 30, 150]));
    plan.weak_keys = pick(&["events/", "events/", "data/", "manifest/", "journal/", "inbox/"]);
    plan.incidents.retain(|incident| *incident != Incident::Backup);
    let (plan, subset) = (Arc::new(plan), |_: &_| one_in(2));
    let rare = [Job::Trim, Job::ChangeRetention, Job::Index].into_iter().filter(subset);
    let mut kinds =
        [Job::Decide, Job::Decide, Job::Decide, Job::Guess, Job::Repeat, Job::Plain, Job::Read].repeat(3);
    kinds.extend([Job::NextPage; 5]);
    kinds.extend(one_in(5).then_some(Job::Large));
    let harms = Harm::ALL.into_iter().filter(|_| one_in(2)).collect();
    let mut world = World::new(Network::new(plan.clone(), trace));
    plan.roles.iter().for_each(|role| _ = world.start(*role, plan.options(*role)));
    let observer = Observer::new(&world);
    let kinds = kinds.into_iter().chain(rare).collect();
    Scenario { world, plan, ledger: Arc::default(), observer, kinds, harms, jobs: Vec::new() }.run();
}

impl Scenario {
    fn run(mut self) {
        self.observer.create_basin(&self.world);
        self.world.network.has_faults.store(true, Ordering::Relaxed);
        if one_in(3) {
            // The index begins in a stream with records.
            (0..fastrand::u32(..20)).for_each(|_| self.step(Job::Plain));
        }
        for round in 0..fastrand::u32(2..4) {
            for _ in 0..fastrand::u32(15..50) {
                self.step(pick(&self.kinds));
                self.disturb();
            }
            self.observer.return_chunks(&self.world);
            match round == 0 && one_in(3) {
                // Records expire, and stay in the store.
                true => self.pass(fastrand::u64(30 * HOUR..40 * HOUR)),
                false => self.pause(fastrand::u64(..pick(&[20 * SECOND, 5 * MINUTE, 5 * HOUR, 3 * DAY]))),
            }
        }
        self.end_faults();
        check::check(&self.plan, &self.observer, &self.ledger.lock());
        self.world.processes.clear();
        for days in [1, 2, 400, 2, 400, 2] {
            self.pass(days * DAY);
            assert_eq!(self.sweep(), 0, "a sweep has failed");
        }
        check::check_segments(&self.observer, &self.world);
    }

    fn client(&self, process: usize) -> Client {
        let process = &self.world.processes[process];
        Client {
            service: process.service.clone(),
            host: process.host.clone(),
            network: self.world.network.clone(),
            ledger: self.ledger.clone(),
        }
    }

    fn any_process(&self) -> usize {
        fastrand::usize(..self.plan.roles.len())
    }

    fn pass(&mut self, ms: u64) {
        self.world.run_for(ms);
        self.observer.scan(&self.world);
    }

    /// Starts a job, and lets a little time pass.
    fn step(&mut self, job: Job) {
        let is_read = matches!(job, Job::Read | Job::NextPage);
        let process = if is_read || one_in(self.plan.appends_per_stray) { self.any_process() } else { 0 };
        if self.world.frozen_ms(process) == 0 {
            let job = self.client(process).run(job, self.observer.tail());
            let longest =
                millis(if self.plan.cancels && one_in(8) { fastrand::u64(..200) } else { 1_000 * DAY });
            let job = async move { drop(tokio::time::timeout(longest, job).await) };
            self.jobs.push(self.world.processes[process].runtime.spawn(job));
        }
        self.pass(fastrand::u64(..self.plan.gap_ms_max));
    }

    /// Perhaps lets something happen to a process or to the store.
    fn disturb(&mut self) {
        if !self.plan.incidents.is_empty() && one_in(self.plan.calls_per_incident) {
            self.inject(self.any_process(), pick(&self.plan.incidents));
        }
        if self.harms.is_empty() {
            return;
        }
        let harm = pick(&self.harms);
        if one_in(harm.rarity()) && self.observer.harm(&self.world, harm) && harm == Harm::LoseExpressStore {
            // The manual demands that after a recovery.
            (0..self.plan.roles.len()).for_each(|process| self.inject(process, Incident::Crash));
        }
    }

    fn inject(&mut self, index: usize, incident: Incident) {
        incident::inject(&mut self.world, index, incident, 2 * DAY);
        if incident == Incident::Sweep {
            let service = self.client(index).service;
            self.jobs.push(self.world.processes[index].runtime.spawn(async { drop(sweep(service).await) }));
        }
    }

    /// Lets time pass, with sweeps.
    fn pause(&mut self, mut ms: u64) {
        while ms > 0 {
            let part_ms = ms.min(fastrand::u64(HOUR..16 * HOUR));
            self.pass(part_ms);
            ms -= part_ms;
            if part_ms > 10 * MINUTE {
                assert_eq!(self.sweep(), 0, "a sweep has failed");
            }
        }
    }

    /// Sweeps in a new process without faults. Returns the number of failures.
    fn sweep(&mut self) -> u64 {
        bucket::expire_submissions(&self.world.network.store, self.world.now_ms);
        let sweeper = self.world.start(Role::Sweeper, self.plan.options(Role::Sweeper));
        let report = self.world.complete(sweeper, sweep(self.client(sweeper).service)).expect("swept");
        self.world.processes.pop();
        self.observer.scan(&self.world);
        report.failures
    }

    /// Ends the faults. Then no call hangs, and every process can read and append.
    fn end_faults(&mut self) {
        self.world.network.has_faults.store(false, Ordering::Relaxed);
        let frozen_ms = (0..self.plan.roles.len()).map(|process| self.world.frozen_ms(process)).max();
        let late_ms = self.world.network.next_arrival_ms().map(|_| LATE_MS_MAX);
        self.pause(frozen_ms.max(late_ms).unwrap_or(0));
        self.pass(5 * MINUTE);
        assert!(self.jobs.iter().all(JoinHandle::is_finished), "a call or a sweep hangs");
        self.ledger.lock().must_succeed = true;
        for process in 0..self.plan.roles.len() {
            for job in [Job::KeepForEver, Job::Decide, Job::Read, Job::Read, Job::ReadEverything] {
                let job = self.client(process).run(job, self.observer.tail());
                self.world.complete(process, job);
                self.observer.scan(&self.world);
            }
        }
    }
}

async fn sweep(service: leat::service::Service) -> sweeper::Result<sweeper::Report> {
    Sweeper::new(service, sweeper::Options { collect_every_ms: 0, ..sweeper::Options::default() })
        .sweep(None)
        .await
}

#[test]
fn every_seed_agrees_with_a_plain_scan() {
    check_seeds(run, "just simulate-events");
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "tokio can only be seeded with `--cfg tokio_unstable`")]
fn a_seed_gives_the_same_trace_twice() {
    check_traces(run);
}
