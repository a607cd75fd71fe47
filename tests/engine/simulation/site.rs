//! The processes of a seed with their clients, the passing of time, and what can happen to a process.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt;
use leat::storage::key;
use leat::sweeper::{self, Report, Sweeper};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::client::Client;
use super::coverage::Coverage;
use super::events::{self, Observer};
use super::hints::HintNetwork;
use super::history::History;
use super::ledger::{Ledger, Marks, Soundness};
use super::network::Network;
use super::plan::{Incident, Plan, Role, SHARED_SKEW_MS_MAX, SKEW_MS_MAX};
use super::remains::Remains;
use super::subscriptions::Node;
use super::workload::Workload;
use super::world::{Monotonic, Trace, World, time};
use super::{HOUR, MINUTE, SECOND, bucket, feed, linearize, pick, reads};

pub(super) struct Site {
    pub(super) plan: Arc<Plan>,
    /// Its first processes are those of the plan. The others get no calls.
    pub(super) world: World,
    pub(super) history: Arc<Mutex<History>>,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    /// Scans the stream of events, as long as scans can explain the answers.
    pub(super) observer: Option<Observer>,
    pub(super) jobs: Vec<JoinHandle<()>>,
    /// Whether a process may have been frozen for hours in the middle of its work.
    pub(super) has_late_work: bool,
    pub(super) remains: Remains,
    hints: Option<HintNetwork>,
}

impl Site {
    pub(super) fn new(plan: Plan, trace: Trace) -> Self {
        let plan = Arc::new(plan);
        trace.line(0, format_args!("{plan:?}"));
        let world = World::new(Network::new(plan.clone(), trace));
        let mut site = Self {
            observer: plan.has_events().then(|| Observer::new(&world)),
            ledger: Arc::new(Mutex::new(Ledger::new(&plan))),
            history: Arc::default(),
            jobs: Vec::new(),
            has_late_work: false,
            remains: Remains::default(),
            hints: plan.has_hints.then(HintNetwork::default),
            plan,
            world,
        };
        site.start_all();
        site
    }

    pub(super) fn trace(&self, text: std::fmt::Arguments<'_>) {
        self.world.network.trace.line(self.world.now_ms, text);
    }

    pub(super) fn set_faults(&self, has_faults: bool) {
        self.world
            .network
            .has_faults
            .store(has_faults, Ordering::Relaxed);
    }

    /// Starts a process, and returns its index.
    pub(super) fn start(&mut self, role: Role) -> usize {
        let index = self.world.start(role);
        if self.plan.has_subscriptions() {
            let node = Node::start(self.client(index), &self.world.processes[index].runtime);
            self.world.processes[index].node = Some(node);
        }
        index
    }

    /// Replaces all processes by new ones.
    pub(super) fn start_all(&mut self) {
        self.trace(format_args!("! all processes start"));
        self.world.processes.clear();
        for role in self.plan.roles.clone() {
            self.start(role);
        }
    }

    pub(super) fn any_process(&self) -> usize {
        fastrand::usize(..self.plan.roles.len())
    }

    pub(super) fn client(&self, process: usize) -> Client {
        let process = &self.world.processes[process];
        Client {
            service: process.service.clone(),
            host: process.host.clone(),
            network: self.world.network.clone(),
            plan: self.plan.clone(),
            history: self.history.clone(),
            ledger: self.ledger.clone(),
            reads_copy: false,
        }
    }

    pub(super) fn workload<T>(
        &self,
        stream: usize,
        choose: impl FnOnce(&mut Workload<'_>) -> T,
    ) -> T {
        let observer = self.observer.as_ref().filter(|_| stream == events::STREAM);
        choose(&mut Workload {
            plan: &self.plan,
            history: &self.history.lock(),
            ledger: &mut self.ledger.lock(),
            stream,
            now_ms: self.world.now_ms,
            scanned: observer.map(Observer::tail),
        })
    }

    /// Those records that no user and no retention may have removed by now.
    pub(super) fn left(&self, marks: &Marks) -> Marks {
        self.ledger
            .lock()
            .left(&self.plan, &self.history.lock(), marks, self.world.now_ms)
    }

    /// Starts a job, which must have ended soon after the faults. A function then delivers what the job has appended.
    pub(super) fn spawn(&mut self, process: usize, job: impl Future<Output = ()> + Send + 'static) {
        let process = &self.world.processes[process];
        self.jobs.push(process.runtime.spawn(job.boxed().then({
            let node = process.node.clone();
            async move |()| {
                if let Some(node) = node {
                    node.deliver_if_function().await;
                }
            }
        })));
    }

    pub(super) fn advance(&mut self, ms: u64) {
        match &mut self.hints {
            Some(hints) => hints.run_for(&mut self.world, ms),
            None => self.world.run_for(ms),
        }
        self.scan();
    }

    /// Runs until a task with a client of this process is complete.
    pub(super) fn complete<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        process: usize,
        task: impl FnOnce(Client) -> F,
    ) -> T {
        let task = task(self.client(process)).boxed();
        let output = self.world.complete(process, task);
        self.scan();
        output
    }

    fn scan(&mut self) {
        if self.plan.checks_remains {
            self.remains.observe(&self.world.network, self.world.now_ms);
        }
        if let Some(observer) = &mut self.observer {
            observer.scan(&self.world, &mut self.history.lock());
            if observer.is_blind {
                self.stop_observing();
            }
        }
    }

    /// Adds what this seed has reached.
    pub(super) fn add_to(&self, coverage: &mut Coverage) {
        let commits = self.world.network.commits.lock();
        commits.add_to(coverage, &self.ledger.lock().erasures);
        coverage.inbox += *self.world.network.inbox.lock();
        coverage.hints += self.hints.as_ref().map_or(0, |hints| hints.delivered);
    }

    /// Checks all answers so far against their exact models.
    pub(super) fn check_history(&self) {
        let history = self.history.lock();
        linearize::check(&self.plan, &history);
        reads::check(&self.plan, &history);
        feed::check(&self.plan, &history, self.world.network.clock_spread_ms());
    }

    /// Compares the answers about events with the scans, and ends these.
    pub(super) fn stop_observing(&mut self) -> Option<Observer> {
        let mut observer = self.observer.take()?;
        observer.return_chunks(&self.world);
        // An erased placeholder no longer matches every query, and no scan shows since when.
        if !observer.has_placeholder_at(&self.ledger.lock().positions_to_erase(events::STREAM)) {
            events::check(&self.plan, &observer, &self.history.lock());
        }
        Some(observer)
    }

    /// Comes before a harm or a restore, and runs the checks that are not possible afterwards.
    pub(super) fn suffer(&mut self, soundness: Soundness) {
        let former = self.ledger.lock().soundness;
        if former == Soundness::Intact {
            self.check_history();
            self.history.lock().is_rewritten = true;
        }
        if soundness == Soundness::Damaged {
            self.stop_observing();
        }
        if soundness > former {
            self.ledger.lock().soundness = soundness;
        }
    }

    /// Lets an incident happen to a process. A freeze may last through the following pause.
    pub(super) fn disturb(&mut self, index: usize, incident: Incident, pause_ms: u64) {
        let Client {
            service,
            host,
            network,
            ..
        } = self.client(index);
        let usual_ms = 0..pick(&[SECOND, 4 * SECOND, 15 * SECOND]);
        let until_ms =
            self.world.now_ms + fastrand::u64(self.plan.incident_ms.clone().unwrap_or(usual_ms));
        match incident {
            Incident::Crash | Incident::Restart => {
                self.world.processes[index]
                    .runtime
                    .spawn(async move { service.close_journal().await });
                let new = self.start(host.role);
                self.world.processes.swap(index, new);
                if incident == Incident::Crash {
                    self.world.processes.pop();
                }
            }
            Incident::Freeze => {
                let longer_ms = pick(&[0, pause_ms]);
                self.has_late_work |= longer_ms > HOUR;
                self.freeze(index, until_ms + longer_ms);
            }
            Incident::CutOff => {
                host.state.lock().cut_off = (pick(&["", "", key::EXPRESS]), until_ms);
            }
            Incident::PartlyCutOff => host.state.lock().cut_off = (self.plan.weak_keys, until_ms),
            Incident::HeldResponses => host.state.lock().held_ms = until_ms,
            Incident::RefusedWrites => host.state.lock().refused_ms = until_ms,
            Incident::Congestion => host.state.lock().congested_ms = until_ms,
            Incident::ClockStep => {
                let max_ms = pick(&[300, 3 * SECOND, SKEW_MS_MAX - SHARED_SKEW_MS_MAX]) as i64;
                network.set_skew(&host, self.plan.skew_ms + fastrand::i64(-max_ms..max_ms));
            }
            Incident::Sweep => self.spawn(index, sweep(service, self.sweep_options()).map(drop)),
            _ => panic!("{incident:?} is no incident of a process"),
        }
    }

    fn freeze(&mut self, process: usize, until_ms: u64) {
        let monotonic = pick(&[Monotonic::Runs, Monotonic::Stops]);
        let name = &self.world.processes[process].host.name;
        self.trace(format_args!(
            "{name} ! frozen until {}, monotonic clock {monotonic:?}",
            time(until_ms)
        ));
        self.world.processes[process].freeze(until_ms, monotonic);
    }

    /// Lets time pass without calls. Servers are idle, and functions are frozen.
    pub(super) fn pause(&mut self, ms: u64) {
        let until_ms = self.world.now_ms + ms;
        self.advance(ms.min(30 * SECOND));
        self.world.processes.truncate(self.plan.roles.len());
        self.has_late_work |= ms > HOUR && !self.jobs.iter().all(JoinHandle::is_finished);
        for process in 0..self.plan.roles.len() {
            if self.plan.roles[process] == Role::Function {
                self.freeze(process, until_ms);
            }
        }
        // The markers of damaged streams stay due, so that each sweep has work.
        let is_damaged = self.ledger.lock().soundness == Soundness::Damaged;
        let delay_ms_max = if is_damaged {
            30 * HOUR
        } else {
            pick(&[3 * HOUR, 16 * HOUR])
        };
        self.sweep_until(until_ms, delay_ms_max);
    }

    /// Lets time pass. What is due waits at most `delay_ms_max` for a sweep.
    fn sweep_until(&mut self, until_ms: u64, delay_ms_max: u64) {
        loop {
            let World {
                network, now_ms, ..
            } = &self.world;
            // A late request, or a process that continues, can make something due.
            let frozen =
                (0..self.world.processes.len()).map(|process| self.world.frozen_ms(process));
            let events = frozen
                .filter(|ms| *ms > 0)
                .map(|ms| now_ms + ms)
                .chain(network.next_arrival_ms());
            let due_ms = events
                .chain(bucket::next_due_ms(&network.store))
                .fold(until_ms, u64::min);
            let at_ms = due_ms.max(*now_ms) + fastrand::u64(delay_ms_max / 4..delay_ms_max);
            let at_ms = at_ms
                .min(due_ms + delay_ms_max)
                .min(self.remains.next_deadline_ms())
                .max(now_ms + 10 * MINUTE);
            self.advance(at_ms.min(until_ms).saturating_sub(*now_ms));
            if at_ms >= until_ms {
                return;
            }
            self.sweep();
        }
    }

    /// Sweeps in a new process, which has no faults and so must not fail unless the store is damaged.
    pub(super) fn sweep(&mut self) {
        bucket::expire_submissions(&self.world.network.store, self.world.now_ms);
        let sweeper = self.start(Role::Sweeper);
        let began_ms = self.world.now_ms;
        let options = self.sweep_options();
        let report = self
            .complete(sweeper, |client| sweep(client.service, options))
            .expect("swept");
        let is_complete = report.failures == 0 && !report.more_is_due;
        assert!(
            is_complete || self.ledger.lock().soundness == Soundness::Damaged,
            "a sweep has failed: {report}"
        );
        self.remains.check(began_ms);
        self.world.processes.pop();
    }

    fn sweep_options(&self) -> sweeper::Options {
        if self.plan.checks_remains {
            sweeper::Options::default()
        } else {
            always_searching()
        }
    }
}

/// Options with which every visit searches for orphans, so that searches often meet uploads.
pub(super) fn always_searching() -> sweeper::Options {
    sweeper::Options {
        collect_every_ms: 0,
        ..sweeper::Options::default()
    }
}

pub(super) async fn sweep(
    service: leat::service::Service,
    options: sweeper::Options,
) -> sweeper::Result<Report> {
    Box::pin(Sweeper::new(service, options).sweep(None)).await
}
