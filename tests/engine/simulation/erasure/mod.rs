//! Erasures beside appends, rolls, merges, journals, collections and backups.
//!
//! `clients` has the calls, and `ledger` what they have sent and received, with its checks.

mod clients;
mod ledger;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::{FutureExt, future::try_join_all};
use leat::backup::{Backup, Copies, Expired, Mode, Selection};
use leat::service::Service;
use leat::store::{Store, list_all, memory};
use leat::sweeper::{self, Sweeper};
use leat::types::time::{Clock, rfc3339_ms};
use leat::{BasinConfig, FeedConfig, Record};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use self::clients::{Client, Job};
use self::ledger::Ledger;
use super::network::{LATE_MS_MAX, Network};
use super::plan::{Incident, Plan, Role, millis};
use super::world::{Trace, World};
use super::{DAY, HOUR, MINUTE, SECOND, check_seeds, incident, one_in, pick};
use crate::cluster::{basin, batch, target};
use crate::erasure::secrets_in;

struct Scenario {
    world: World,
    plan: Arc<Plan>,
    ledger: Arc<Mutex<Ledger>>,
    /// Duration of long freezes, or 0. A process that wakes after a cleanup leaves its uploads to later visits.
    freeze_ms: u64,
    jobs: Vec<JoinHandle<()>>,
}

fn run(seed: u64, trace: Trace) {
    fastrand::seed(seed);
    let mut plan = Plan::mixed();
    (plan.has_small_manifests, plan.has_many_refs) = (!one_in(10), one_in(3));
    plan.gap_ms_max = pick(&[10, 150, 600]);
    plan.weak_keys = pick(&["data/", "manifest/", "journal/", "erasure", "due/"]);
    plan.record_sizes =
        if plan.has_many_refs { &[20, 1_200, 1_200] } else { pick(&[&[20][..], &[20, 100, 1_200]]) };
    plan.feed = (!one_in(4)).then(FeedConfig::default);
    let (plan, freeze_ms) = (Arc::new(plan), pick(&[0, 0, 0, 2 * DAY]));
    let mut world = World::new(Network::new(plan.clone(), trace));
    plan.roles.iter().for_each(|role| _ = world.start(*role, plan.options(*role)));
    Scenario { world, plan, ledger: Arc::default(), freeze_ms, jobs: Vec::new() }.run();
}

impl Scenario {
    fn run(mut self) {
        let feed = self.plan.feed.clone();
        self.operate(|Client { service, .. }| async move {
            service.ensure_basin(&basin(), BasinConfig::event_store()).await.expect("created");
            // Unchanged rows make it worthwhile for generations to share a pack.
            let idle = || batch(vec![Record::new(vec![b'.'; 900])]);
            let names = ["a", "b", "c", "d", "e", "f"].map(target);
            try_join_all(names.iter().map(|name| service.append(name, idle()))).await.expect("appended");
            if let Some(feed) = feed {
                service.enable_feed(&(&basin()).into(), &feed).await.expect("enabled");
            }
        });
        self.world.network.has_faults.store(true, Ordering::Relaxed);
        let mut kinds =
            [vec![Job::Append; 14], vec![Job::Read; 4], vec![Job::EraseTag, Job::ErasePositions]].concat();
        kinds.extend([Job::Trim, Job::Delete, Job::DeleteAndErase].into_iter().filter(|_| one_in(3)));
        kinds.extend(vec![Job::AppendTwice; if self.freeze_ms == 0 { 4 } else { 0 }]);
        if self.plan.has_many_refs {
            // Enough chunks for a merge, which is due when the calls begin.
            for _ in 0..50 {
                self.step(Job::Append);
                self.world.run_for(SECOND);
            }
            self.world.run_for(DAY + 2 * HOUR);
            self.step(Job::EraseTag);
            self.inject(Incident::Sweep);
        }
        for _ in 0..2 {
            for _ in 0..fastrand::u32(15..40) {
                self.step(pick(&kinds));
                if !self.plan.incidents.is_empty() && one_in(self.plan.calls_per_incident) {
                    self.inject(pick(&self.plan.incidents));
                }
            }
            self.world.run_for(pick(&[SECOND, 20 * MINUTE, 28 * HOUR]));
        }
        self.finish();
    }

    fn client(&self, process: usize) -> Client {
        let process = &self.world.processes[process];
        Client {
            service: process.service.clone(),
            store: process.store.clone(),
            host: process.host.clone(),
            network: self.world.network.clone(),
            ledger: self.ledger.clone(),
        }
    }

    /// Runs a task in a new process without faults.
    fn operate<F: Future<Output = ()> + Send + 'static>(&mut self, task: impl FnOnce(Client) -> F) {
        let process = self.world.start(Role::Sweeper, self.plan.options(Role::Sweeper));
        let task = task(self.client(process)).boxed();
        self.world.complete(process, task);
        self.world.processes.pop();
    }

    /// Starts a job, and lets a little time pass.
    fn step(&mut self, job: Job) {
        let stays = matches!(job, Job::Append | Job::AppendTwice) && !one_in(self.plan.appends_per_stray);
        let process = if stays { 0 } else { fastrand::usize(..self.plan.roles.len()) };
        if self.world.frozen_ms(process) == 0 {
            let longest =
                millis(if self.plan.cancels && one_in(4) { fastrand::u64(..900) } else { 1_000 * DAY });
            let job = self.client(process).run(job).boxed();
            let job = async move { drop(tokio::time::timeout(longest, job).await) };
            self.jobs.push(self.world.processes[process].runtime.spawn(job));
        }
        self.world.run_for(fastrand::u64(..self.plan.gap_ms_max));
    }

    fn inject(&mut self, incident: Incident) {
        let index = fastrand::usize(..self.plan.roles.len());
        incident::inject(&mut self.world, index, incident, self.freeze_ms);
        let (client, runtime) = (self.client(index), &self.world.processes[index].runtime);
        match incident {
            Incident::Sweep => self.jobs.push(runtime.spawn(sweep(client).map(drop).boxed())),
            Incident::Backup => self.jobs.push(runtime.spawn(save(client).map(drop).boxed())),
            _ => {}
        }
    }

    fn sweep_after(&mut self, pauses_ms: &[u64]) {
        for ms in pauses_ms {
            self.world.run_for(*ms);
            self.operate(|client| sweep(client).map(|report| assert_eq!(report.expect("swept").failures, 0)));
        }
    }

    /// Ends the faults, lets sweeps finish all erasures, and looks for their bytes.
    fn finish(mut self) {
        self.world.network.has_faults.store(false, Ordering::Relaxed);
        let frozen_ms = (0..self.plan.roles.len()).map(|process| self.world.frozen_ms(process)).max();
        self.sweep_after(&[5 * MINUTE, LATE_MS_MAX.max(frozen_ms.unwrap_or(0)) + HOUR]);
        assert!(self.jobs.iter().all(JoinHandle::is_finished), "a call or a sweep hangs");
        self.ledger.lock().settled_ms = Some(self.world.now_ms);
        for process in 0..self.plan.roles.len() {
            let job = self.client(process).run(Job::ReadEverything).boxed();
            self.world.complete(process, job);
        }
        self.world.processes.clear();
        self.sweep_after(&[27 * HOUR, 27 * HOUR, 2 * HOUR, 2 * HOUR]);
        if self.freeze_ms > 0 {
            self.sweep_after(&[400 * DAY, 2 * DAY]);
        }
        self.operate(|client| client.run(Job::ReadEverything));
        let erased = self.ledger.lock().check();
        self.operate(|client| check_bytes(client, erased));
    }
}

async fn sweep(client: Client) -> sweeper::Result<sweeper::Report> {
    Sweeper::new(client.service, sweeper::Options::default()).sweep(None).await
}

/// Makes a generation, which must not take an erasure for a loss.
async fn save(client: Client) -> leat::backup::Result<()> {
    let saved = Backup::new(client.store).save(&client.service, None, Copies::Changes).await?;
    assert_eq!(saved.generation.damage.count, 0, "{saved}");
    Ok(())
}

/// No restore of the oldest generation has erased content, and after pruning no object of the store or the backup has.
async fn check_bytes(client: Client, erased: BTreeSet<usize>) {
    let (store, copy) = (client.network.store.clone(), memory());
    let due = list_all(&*store, "due/".to_owned()).await.expect("in memory");
    assert_eq!(
        due.iter().map(|of| &of.key).find(|key| key.contains("erasure")),
        None,
        "a cleanup has not ended"
    );
    let target = Service::new(copy.clone(), Clock::system(), client.network.plan.options(Role::Function));
    save(client).boxed().await.expect("saved");
    let backup = Backup::new(store.clone());
    let mut generations = backup.list().await.expect("in memory").generations.into_iter();
    let oldest = generations.find(|of| of.finished_at.is_some()).and_then(|of| rfc3339_ms(&of.started_at));
    let restore = backup.restore(&target, Selection::Store, oldest).await.expect("found");
    let restored = restore.run(Expired::Keep, Mode::Apply).boxed().await.expect("in memory");
    assert_eq!(restored.problems.count, 0, "{restored}");
    assert_lacks(&*copy, &erased, "a restored store").await;
    backup.prune(u64::MAX, Mode::Apply).await.expect("in memory");
    assert_lacks(&*store, &erased, "the store").await;
}

async fn assert_lacks(store: &dyn Store, erased: &BTreeSet<usize>, what: &str) {
    let mut left = secrets_in(store).await;
    left.retain(|number, _| erased.contains(number));
    assert!(left.is_empty(), "{what} has erased bytes: {left:?}");
}

#[test]
fn every_seed_leaves_no_erased_byte() {
    check_seeds(run, "just simulate-erasure");
}
