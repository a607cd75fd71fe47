//! The course of a seed: calls, damage, commands and pauses in random order, and the checks between them.

use std::collections::BTreeSet;
use std::sync::{Arc, atomic::Ordering};

use futures::FutureExt;
use leat::backup::Copies;
use leat::types::config::RetentionPolicy;
use parking_lot::Mutex;
use send_wrapper::SendWrapper;
use tokio::task::JoinHandle;

use super::audit::Audit;
use super::clients::{Call, Client, Kind, stream_name};
use super::harm::Harm;
use super::ledger::{Ledger, Serials};
use super::operator::{Command, Operator, Report};
use crate::mount::Mount;
use crate::simulation::network::{LATE_MS_MAX, Network};
use crate::simulation::plan::{Plan, Role};
use crate::simulation::world::{Trace, World};
use crate::simulation::{DAY, HOUR, MINUTE, SECOND, one_in, pick};

/// A command whose process exists.
struct Running {
    command: Command,
    report: JoinHandle<Report>,
    /// Number of the harms so far, and what the backup had then.
    harms: usize,
    saved: Serials,
}

pub(super) struct Scenario {
    plan: Arc<Plan>,
    kind: Kind,
    streams: usize,
    /// Its first processes are those of the plan. Each of the others runs one of the `running` commands.
    world: World,
    running: Vec<Running>,
    ledger: Arc<Mutex<Ledger>>,
    audit: Audit,
    express: Mount,
    backup: Mount,
    /// Keys of the objects that were harmed.
    harmed: Vec<String>,
    /// Whether the store has lost an object.
    has_removals: bool,
    /// Whether a running server may still append to a stream whose manifest, basin or bucket was lost.
    has_stale_servers: bool,
    /// Time until which a request of a pruning may arrive.
    prunes_until_ms: u64,
}

impl Scenario {
    pub(super) fn new(trace: Trace) -> Self {
        let mut plan = Plan::random();
        if one_in(2) {
            plan.faults.clear();
        }
        plan.requests_per_fault = plan.requests_per_fault.max(100);
        let (plan, streams) = (Arc::new(plan), pick(&[1, 2, 3]));
        let retention = if one_in(5) { RetentionPolicy::Age(20 * 86_400) } else { RetentionPolicy::Infinite };
        let kind = if one_in(4) { Kind::Durable } else { Kind::S2(retention) };
        trace.line(0, format_args!("{plan:?}, {streams} streams of {kind:?}"));
        let mut world = World::new(Network::new(plan.clone(), trace));
        plan.roles.iter().for_each(|role| _ = world.start(*role, plan.options(*role)));
        let mut ledger = Ledger::default();
        if let Kind::S2(RetentionPolicy::Age(secs)) = kind {
            ledger.retention_ms = Some(secs * SECOND - MINUTE);
        }
        (0..streams).for_each(|stream| ledger.trust(stream, 0));
        let audit = Audit::new(&world.network.store, plan.options(Role::Function));
        let (ledger, (running, express, backup, harmed)) = (Arc::new(Mutex::new(ledger)), Default::default());
        let (has_stale_servers, prunes_until_ms) = (false, 0);
        Self {
            plan,
            kind,
            streams,
            world,
            running,
            ledger,
            audit,
            express,
            backup,
            harmed,
            has_removals: false,
            has_stale_servers,
            prunes_until_ms,
        }
    }

    pub(super) fn run(mut self) {
        self.call(0, 0, Call::EnsureContainer);
        self.advance(SECOND);
        self.burst();
        self.world.network.has_faults.store(true, Ordering::Relaxed);
        self.complete(backup());
        for _ in 0..fastrand::u32(8..24) {
            self.step();
        }
        self.recover();
    }

    fn step(&mut self) {
        if one_in(3) {
            self.mount_all();
        }
        let stream = fastrand::usize(..self.streams);
        match fastrand::u32(..24) {
            0..4 => self.burst(),
            4..7 => self.harm_store(),
            7 => self.harm_backup(),
            8..11 => self.command(backup()),
            11..14 => self.command(Command::Prune { keep_ms: pick(&[0, 0, 0, 3 * DAY]) }),
            14 | 15 => self.command(Command::Repair),
            16 => self.command(pick(&[Command::Verify, Command::Sweep])),
            17 | 18 => self.restore(stream),
            19 | 20 => self.pause(fastrand::u64(..pick(&[2 * HOUR, 3 * DAY, 20 * DAY]))),
            21 => self.unmount(),
            22 => self.restart(fastrand::usize(..self.plan.roles.len())),
            _ => {
                let (trim, protect) = (Call::Trim { to: fastrand::u64(..12) }, Call::Protect(one_in(2)));
                let calls = [Call::Delete, Call::Delete, trim, protect, protect, Call::EnsureContainer];
                let call = if one_in(20) { Call::DeleteContainer } else { pick(&calls) };
                self.call(fastrand::usize(..self.plan.roles.len()), stream, call);
                self.advance(fastrand::u64(..SECOND));
            }
        }
    }

    fn trace(&self, text: &str) {
        self.world.network.trace.line(self.world.now_ms, format_args!("{text}"));
    }

    fn call(&mut self, process: usize, stream: usize, call: Call) {
        let (process, network) = (&self.world.processes[process], self.world.network.clone());
        let (service, host) = (process.service.clone(), process.host.clone());
        let client = Client { kind: self.kind, service, host, ledger: self.ledger.clone() };
        process.runtime.spawn(async move {
            let outcome = Box::pin(client.call(stream, call)).await;
            let (at_ms, name) = (client.host.now_ms(), &client.host.name);
            network.trace.line(at_ms, format_args!("{name} < s{stream} {call:?}: {outcome}"));
        });
    }

    /// Appends, most of them through the first process, so that it uses its journal.
    fn burst(&mut self) {
        let sizes = pick(&[&[0][..], &[0, 0, 300], &[0, 1_100]]);
        for _ in 0..fastrand::u32(3..12) {
            let process = if one_in(10) { fastrand::usize(..self.plan.roles.len()) } else { 0 };
            self.call(process, fastrand::usize(..self.streams), Call::Append { bytes: pick(sizes) });
            self.advance(fastrand::u64(..400));
        }
    }

    /// The operator cannot reach the express store or the backup for some steps, and may not know it.
    fn unmount(&mut self) {
        let is_express = self.plan.options(Role::Function).engine.has_express_store && !one_in(4);
        let (mount, name) =
            if is_express { (&self.express, "express store") } else { (&self.backup, "backup") };
        mount.set(false);
        self.trace(&format!("! the {name} is unmounted"));
        if is_express && one_in(2) {
            self.command(Command::Repair);
        }
    }

    fn mount_all(&mut self) {
        for mount in [&self.express, &self.backup].into_iter().filter(|mount| !mount.is_mounted()) {
            mount.set(true);
            self.trace("! it is mounted again");
        }
    }

    /// A crash, and a new process.
    fn restart(&mut self, index: usize) {
        let role = self.plan.roles[index];
        self.trace(&format!("{} ! crash", self.world.processes[index].host.name));
        self.world.start(role, self.plan.options(role));
        self.world.processes.swap_remove(index);
    }

    fn restart_all(&mut self) {
        (0..self.plan.roles.len()).for_each(|index| self.restart(index));
        self.has_stale_servers = false;
    }

    fn pause(&mut self, ms: u64) {
        self.wait();
        for _ in 0..pick(&[1, 1, 3]) {
            self.advance(ms / 2);
            self.complete(Command::Sweep);
        }
    }

    /// Starts a command. It may go on beside the next steps, or be interrupted.
    fn command(&mut self, command: Command) {
        self.start(command);
        match fastrand::u32(..8) {
            0 => {
                self.advance(fastrand::u64(..1_500));
                if self.running.pop().is_some() {
                    self.trace("! the last command is interrupted");
                    self.world.processes.pop();
                }
            }
            1 | 2 => self.advance(fastrand::u64(1..300)),
            3 => self.burst(),
            _ => self.wait(),
        }
    }

    /// Restores, perhaps after the deletion that the manual advises, and lets clients go on.
    fn restore(&mut self, stream: usize) {
        if one_in(4) {
            self.call(fastrand::usize(..self.plan.roles.len()), stream, Call::Delete);
            self.advance(2 * SECOND);
        }
        let generations: Vec<_> = self.audit.generations().into_keys().collect();
        let generation = (!generations.is_empty() && one_in(3)).then(|| pick(&generations));
        self.command(Command::Restore { stream: Some(stream).filter(|_| !one_in(4)), generation });
        self.burst();
    }

    fn start(&mut self, command: Command) {
        // The name of a generation is its start.
        self.advance(1);
        let saved = self.check_backup();
        let options = self.plan.options(Role::Function);
        let process = self.world.start(Role::Function, options.clone());
        let process = &self.world.processes[process];
        self.trace(&format!("{} > {command:?}", process.host.name));
        let (express, backup) = (self.express.clone(), self.backup.clone());
        let operator = Operator { kind: self.kind, store: process.store.clone(), options, express, backup };
        // A repair is not `Send`, and all processes share this thread.
        let report = process.runtime.spawn(SendWrapper::new(operator.run(command.clone())));
        self.running.push(Running { command, report, harms: self.harmed.len(), saved });
    }

    fn complete(&mut self, command: Command) {
        self.start(command);
        self.wait();
    }

    /// Waits for all commands.
    fn wait(&mut self) {
        for ms in [[SECOND; 30], [MINUTE; 30]].concat() {
            if self.running.is_empty() {
                return;
            }
            self.advance(ms);
        }
        panic!("a command hangs: {:?}", self.running[0].command);
    }

    /// Lets time pass, and checks the commands that have ended.
    fn advance(&mut self, ms: u64) {
        self.world.run_for(ms);
        if self.running.iter().any(|running| matches!(running.command, Command::Prune { .. })) {
            self.prunes_until_ms =
                self.world.now_ms + if self.plan.faults.is_empty() { MINUTE } else { LATE_MS_MAX };
        }
        while let Some(index) = self.running.iter().position(|running| running.report.is_finished()) {
            let mut running = self.running.remove(index);
            let process = self.world.processes.remove(self.plan.roles.len() + index);
            let report = (&mut running.report).now_or_never().expect("finished").expect("no panic");
            self.trace(&format!(
                "{} < {:?}: {} {}",
                process.host.name, running.command, report.is_success, report.text
            ));
            self.check_report(&running, &report);
        }
    }

    fn harm_store(&mut self) {
        let store = self.world.network.store.clone();
        let Some(harm) = Harm::choose(&*store, false, &self.harmed) else { return };
        let before = self.check_store();
        let leaves_no_trace = harm.shortens_journal(&*store);
        self.apply(&harm);
        if matches!(harm, Harm::Removed(_)) {
            self.ledger.lock().distrust_all();
        }
        self.has_stale_servers |= ["manifest/", "basins/", "buckets/"].iter().any(|part| harm.removes(part));
        if leaves_no_trace || harm.keys().len() > 1 {
            // Nobody can find out at which entry the server of the journal is.
            self.restart_all();
        }
        let after = self.audit.streams(self.kind, self.streams, self.world.now_ms);
        let records =
            |streams: Vec<Option<Serials>>| streams.into_iter().flatten().flatten().collect::<Serials>();
        let lost = &records(before) - &records(after);
        // An earlier removal may have taken the traces of this one.
        if !lost.is_empty() && !leaves_no_trace && !self.has_removals {
            let problems = self.audit.problems();
            let is_found = |serial: &u32| {
                let stream = stream_name(self.ledger.lock().stream_of(*serial)).to_string();
                problems.contains(&Some(stream)) || !problems.is_empty() && !harm.removes("journal/")
            };
            assert!(lost.iter().all(is_found), "a verification misses the loss of {lost:?}");
        }
        self.has_removals |= matches!(harm, Harm::Removed(_));
        if one_in(3) && harm.removes("manifest/") {
            self.restore(fastrand::usize(..self.streams));
        }
    }

    fn harm_backup(&mut self) {
        // A pruning cannot know of damage that comes after its check.
        let is_pruning = |running: &Running| matches!(running.command, Command::Prune { .. });
        if self.world.now_ms < self.prunes_until_ms || self.running.iter().any(is_pruning) {
            return;
        }
        if one_in(2) {
            // Then there are two copies of each record.
            self.complete(Command::Backup { copies: Copies::Everything, pack_bytes: 100_000 });
        }
        let Some(harm) = Harm::choose(&*self.world.network.store, true, &self.harmed) else { return };
        self.check_backup();
        self.apply(&harm);
        if matches!(harm, Harm::Removed(_)) {
            let left: Serials = self.audit.generations().into_values().flatten().collect();
            self.ledger.lock().saved.retain(|serial| left.contains(serial));
        }
        if one_in(2) {
            self.command(Command::Prune { keep_ms: 0 });
        }
    }

    fn apply(&mut self, harm: &Harm) {
        self.trace(&format!("! {harm:?}"));
        harm.apply(&*self.world.network.store);
        harm.keys().iter().for_each(|key| self.audit.forget(key));
        self.harmed.extend_from_slice(harm.keys());
    }

    /// Checks that all that was saved can be restored, unless a user has removed it. Returns those records.
    fn check_backup(&mut self) -> Serials {
        let restorable: Serials = self.audit.generations().into_values().flatten().collect();
        let mut ledger = self.ledger.lock();
        ledger.saved.extend(&restorable);
        let saved = ledger.left(ledger.saved.iter().copied(), self.world.now_ms);
        assert_eq!(&saved - &restorable, Serials::new(), "saved records cannot be restored any more");
        saved
    }

    /// Checks that no stream lacks a record which it must have. Returns the records of the streams that can be read.
    fn check_store(&self) -> Vec<Option<Serials>> {
        let streams = self.audit.streams(self.kind, self.streams, self.world.now_ms);
        let ledger = self.ledger.lock();
        let mut lost = ledger.safe(self.world.now_ms);
        lost.retain(|serial| {
            streams[ledger.stream_of(*serial)].as_ref().is_some_and(|of| !of.contains(serial))
        });
        assert_eq!(lost, Serials::new(), "acknowledged records have disappeared");
        streams
    }

    /// Checks that a command has done what it reports.
    fn check_report(&mut self, running: &Running, report: &Report) {
        let now_ms = self.world.now_ms;
        if matches!(running.command, Command::Repair) && report.text.contains("restart the servers") {
            self.restart_all();
            self.ledger.lock().distrust_all();
        }
        if running.harms != self.harmed.len() {
            return;
        }
        let generation = report.generation.as_ref().and_then(|name| self.audit.generations().remove(name));
        match (&running.command, generation) {
            (Command::Backup { .. }, Some(generation)) if report.is_success && !self.is_backup_harmed() => {
                let dropped = self.ledger.lock().left(&running.saved - &generation, now_ms);
                assert_eq!(dropped, Serials::new(), "a backup succeeds without saved records");
            }
            (Command::Restore { stream: Some(stream), .. }, Some(generation))
                if report.restored_streams == 1 =>
            {
                self.ledger.lock().trust(*stream, now_ms);
                if let (true, Some(found)) = (report.is_success, &self.check_store()[*stream]) {
                    let ledger = self.ledger.lock();
                    let mut lacking = ledger.left(&generation - found, now_ms);
                    lacking.retain(|serial| ledger.stream_of(*serial) == *stream);
                    assert_eq!(lacking, Serials::new(), "a restore succeeds without saved records");
                }
            }
            (Command::Verify | Command::Repair, _) if report.is_success => {
                assert!(
                    self.check_store().iter().all(Option::is_some),
                    "a stream is damaged after {report:?}"
                );
                let rebuilt = rebuilt_streams(&report.text);
                for stream in 0..self.streams {
                    if !self.has_stale_servers || rebuilt.contains(stream_name(stream).as_str()) {
                        self.ledger.lock().trust(stream, now_ms);
                    }
                }
            }
            _ => {}
        }
    }

    fn is_backup_harmed(&self) -> bool {
        self.harmed.iter().any(|key| super::audit::BACKUP.iter().any(|prefix| key.starts_with(prefix)))
    }

    /// Ends the faults. Then a repair succeeds, and the store and the backup keep what they must.
    fn recover(&mut self) {
        self.world.network.has_faults.store(false, Ordering::Relaxed);
        self.mount_all();
        self.wait();
        self.advance(MINUTE + if self.plan.faults.is_empty() { 0 } else { LATE_MS_MAX });
        self.complete(Command::Repair);
        self.burst();
        // These appends may have committed a chunk that was damaged after its upload.
        self.advance(MINUTE);
        self.complete(Command::Repair);
        self.pause(pick(&[HOUR, 9 * DAY]));
        self.complete(backup());
        self.complete(Command::Prune { keep_ms: 0 });
        self.check_backup();
        assert!(self.check_store().iter().all(Option::is_some), "a stream is damaged after its repair");
    }
}

fn backup() -> Command {
    let copies = if one_in(4) { Copies::Everything } else { Copies::Changes };
    Command::Backup { copies, pack_bytes: pick(&[200, 100_000]) }
}

/// Names of the streams for which a repair has written a new manifest.
fn rebuilt_streams(plans: &str) -> BTreeSet<&str> {
    let (mut stream, mut planned, mut rebuilt) = (None, Vec::new(), BTreeSet::new());
    for line in plans.lines() {
        if line.starts_with("  repair: write a new manifest") {
            planned.extend(stream);
        } else if line.starts_with('[') {
            // The steps that have failed.
            rebuilt.extend(planned.drain(..).filter(|_| line == "[]"));
        } else if !line.starts_with(' ') {
            stream = line.split_once(", stream ").and_then(|(_, rest)| Some(rest.split_once(':')?.0));
        }
    }
    rebuilt
}
