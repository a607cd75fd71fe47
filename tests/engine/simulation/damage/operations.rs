//! Starts harms and commands, and checks that the store and the backup keep what the ledger demands.

use std::collections::BTreeSet;

use futures::FutureExt;
use leat::backup::{Copies, FeedUse};
use leat::types::time::rfc3339_ms;
use send_wrapper::SendWrapper;
use tokio::task::JoinHandle;

use super::audit::Audit;
use super::harm::Harm;
use super::operator::{Command, Operator, Report};
use super::{BACKUP, is_in_backup, returns};
use crate::helpers::fake_store::mount::Mount;
use crate::simulation::bucket::{delete, get, keys, put};
use crate::simulation::history::Request;
use crate::simulation::ledger::{Marks, Soundness};
use crate::simulation::network::LATE_MS_MAX;
use crate::simulation::plan::{Action, SKEW_MS_MAX};
use crate::simulation::site::Site;
use crate::simulation::workload::Job;
use crate::simulation::world::START_MS;
use crate::simulation::{DAY, HOUR, MINUTE, SECOND, erasure, one_in, pick};

/// A command whose end has not been checked yet.
struct Running {
    command: Command,
    report: JoinHandle<Report>,
    /// Number of the harms before its start, and what the backup had then.
    harms: usize,
    saved: Marks,
    /// The records whose erasures were cleaned up before its start.
    cleaned: Marks,
    began_ms: u64,
    /// It is a verification, and a harmed object was in no stream's way at its start. A commit may still name that object.
    has_dormant_harm: bool,
}

pub(in crate::simulation) struct Operations {
    running: Vec<Running>,
    audit: Audit,
    express: Mount,
    backup: Mount,
    /// Keys of the objects that were harmed.
    harmed: Vec<String>,
    /// Keys of the objects that the store has lost.
    removed: Vec<String>,
    /// Whether a running server may still append to a stream whose manifest, basin or bucket was lost.
    has_stale_servers: bool,
    /// Whether a command has ended without its report, and so without its warnings.
    has_interrupted_command: bool,
    /// Time until which a request of a pruning may arrive.
    prunes_until_ms: u64,
    /// Whether a repair or a restore has said that it may bring erased records back.
    pub(in crate::simulation) has_warned_of_erasures: bool,
}

impl Operations {
    pub(in crate::simulation) fn new(site: &Site) -> Self {
        Self {
            running: Vec::new(),
            audit: Audit::new(&site.world.network),
            express: Mount::default(),
            backup: Mount::default(),
            harmed: Vec::new(),
            removed: Vec::new(),
            has_stale_servers: false,
            has_interrupted_command: false,
            prunes_until_ms: 0,
            has_warned_of_erasures: false,
        }
    }

    pub(in crate::simulation) fn is_busy(&self) -> bool {
        !self.running.is_empty()
    }

    /// Whether a stream may have lost both its manifest and its basin, so that no repair finds it.
    pub(in crate::simulation) fn may_hide_a_stream(&self) -> bool {
        let has_lost = |prefix| self.removed.iter().any(|key| key.starts_with(prefix));
        has_lost("basins/") && has_lost("manifest/")
    }

    pub(in crate::simulation) fn unmount(&mut self, site: &mut Site) {
        site.suffer(Soundness::Damaged);
        let is_express = site.plan.has_express_store && !one_in(4);
        site.trace(format_args!(
            "! the {} is unmounted",
            if is_express {
                "express store"
            } else {
                "backup"
            }
        ));
        if is_express {
            &self.express
        } else {
            &self.backup
        }
        .set(false);
        if is_express && one_in(2) {
            self.start(site, site.any_process(), Command::Repair);
            self.wait(site);
        }
    }

    pub(in crate::simulation) fn mount_all(&mut self) {
        self.express.set(true);
        self.backup.set(true);
    }

    /// Starts a command. It may go on beside the next calls, or be interrupted.
    pub(in crate::simulation) fn command(
        &mut self,
        site: &mut Site,
        process: usize,
        command: Command,
    ) {
        if one_in(3) {
            self.mount_all();
        }
        self.start(site, process, command);
        match fastrand::u32(..8) {
            _ if !site.plan.has_damage() => {}
            0 => {
                site.advance(fastrand::u64(..1_500));
                site.trace(format_args!("! the last command is interrupted"));
                self.running.last().expect("it has started").report.abort();
            }
            1..4 => {}
            _ => self.wait(site),
        }
    }

    /// Restores, perhaps after the deletion that the manual advises.
    pub(in crate::simulation) fn restore(&mut self, site: &mut Site, process: usize) {
        site.suffer(Soundness::Damaged);
        let stream = fastrand::usize(site.plan.busy_streams());
        if one_in(4) && site.world.frozen_ms(process) == 0 {
            let client = site.client(process);
            site.spawn(process, async move {
                Job::Call(Request::Delete).run(&client, stream).await;
            });
            site.advance(2 * SECOND);
        }
        let generations: Vec<_> = self.audit.generations().into_keys().collect();
        let generation = (!generations.is_empty() && one_in(3)).then(|| pick(&generations));
        self.command(
            site,
            process,
            Command::Restore {
                stream,
                with_container: one_in(4),
                generation,
                feed_use: pick(&[
                    FeedUse::Complete,
                    FeedUse::AcceptDifference,
                    FeedUse::Ignore,
                ]),
            },
        );
    }

    fn start(&mut self, site: &mut Site, process: usize, command: Command) {
        if matches!(command, Command::Repair) && !site.ledger.lock().is_intact() {
            site.suffer(Soundness::Damaged);
        }
        // The name of a generation is its start.
        site.advance(1);
        let saved = if site.plan.has_damage() {
            self.check_backup(site)
        } else {
            Marks::new()
        };
        let has_dormant_harm = matches!(command, Command::Verify) && self.has_dormant_harm(site);
        let client = site.client(process);
        let process = &site.world.processes[process];
        site.trace(format_args!("{} > {command:?}", process.host.name));
        let operator = Operator {
            client,
            store: process.store.clone(),
            clock: process.clock.clone(),
            express: self.express.clone(),
            backup: self.backup.clone(),
        };
        // A repair is not `Send`, and all processes share this thread.
        let report = process
            .runtime
            .spawn(SendWrapper::new(operator.run(command.clone())));
        self.running.push(Running {
            command,
            report,
            harms: self.harmed.len(),
            saved,
            cleaned: erasure::cleaned(site),
            began_ms: site.world.now_ms,
            has_dormant_harm,
        });
    }

    /// Whether all streams can be read although a chunk or page is harmed, as one that a writer has uploaded ahead.
    fn has_dormant_harm(&self, site: &Site) -> bool {
        let is_upload = |key: &String| key.starts_with("data/") || key.starts_with("index/");
        if !self.harmed.iter().any(is_upload) {
            return false;
        }
        // This look must not change the course of the seed.
        let seed = fastrand::get_seed();
        let streams = self.audit.streams(site.world.now_ms);
        fastrand::seed(seed);
        streams.iter().all(Option::is_some)
    }

    pub(in crate::simulation) fn complete(&mut self, site: &mut Site, command: Command) {
        self.start(site, 0, command);
        self.wait(site);
    }

    /// Waits for all commands, unless their processes are frozen for long.
    pub(in crate::simulation) fn wait(&mut self, site: &mut Site) {
        for ms in [vec![SECOND; 30], vec![MINUTE; 5]].concat() {
            if !self.is_busy() {
                return;
            }
            site.advance(ms);
            self.check_finished(site);
        }
    }

    pub(in crate::simulation) fn check_finished(&mut self, site: &mut Site) {
        if self.is_pruning() {
            let late_ms = if site.plan.faults.is_empty() {
                MINUTE
            } else {
                LATE_MS_MAX
            };
            self.prunes_until_ms = site.world.now_ms + late_ms;
        }
        while let Some(index) = self
            .running
            .iter()
            .position(|running| running.report.is_finished())
        {
            let mut running = self.running.remove(index);
            // Otherwise the command was interrupted, or its process has crashed.
            if let Ok(report) = (&mut running.report).now_or_never().expect("finished") {
                site.trace(format_args!(
                    "< {:?}: {} {}",
                    running.command, report.is_success, report.text
                ));
                self.has_interrupted_command |= report.has_failed;
                self.check_report(site, &running, &report);
                continue;
            }
            self.has_interrupted_command = true;
            if matches!(running.command, Command::Repair) && !self.removed.is_empty() {
                // The operator has read its plan, which may ask for a restart.
                self.restart_all(site);
            }
        }
    }

    fn is_pruning(&self) -> bool {
        self.running
            .iter()
            .any(|running| matches!(running.command, Command::Prune { .. }))
    }

    fn restart_all(&mut self, site: &mut Site) {
        site.start_all();
        self.has_stale_servers = false;
    }

    pub(in crate::simulation) fn harm_store(&mut self, site: &mut Site) {
        let Some(harm) = Harm::choose(&site.world.network.store, false, &self.harmed) else {
            return;
        };
        self.inflict(site, &harm);
        if one_in(3) && harm.removes("manifest/") {
            self.restore(site, site.any_process());
        }
    }

    pub(in crate::simulation) fn lose_manifest(&mut self, site: &mut Site) {
        if let Some(harm) = Harm::lost_manifest(&site.world.network.store) {
            self.inflict(site, &harm);
        }
    }

    /// Harms the store, and checks that a verification finds the loss.
    fn inflict(&mut self, site: &mut Site, harm: &Harm) {
        let store = site.world.network.store.clone();
        site.suffer(Soundness::Damaged);
        let before = self.check_store(site);
        let leaves_no_trace = harm.shortens_journal(&store);
        self.apply(site, harm);
        if matches!(harm, Harm::Removed(_)) {
            site.ledger.lock().distrust_all();
        }
        self.has_stale_servers |= ["manifest/", "basins/", "buckets/"]
            .iter()
            .any(|part| harm.removes(part));
        if leaves_no_trace || harm.keys().len() > 1 {
            // Nobody can find out at which entry the server of the journal is.
            self.restart_all(site);
        }
        let records = |streams: Vec<Option<Marks>>| {
            streams.into_iter().flatten().flatten().collect::<Marks>()
        };
        let lost = &records(before) - &records(self.audit.streams(site.world.now_ms));
        // An earlier removal may have taken the traces of this one.
        if !lost.is_empty() && !leaves_no_trace && self.removed.is_empty() {
            let problems = self.audit.problems();
            let is_found = |mark: &u32| {
                let stream = format!("s{}", site.ledger.lock().sent[mark].stream);
                problems.contains(&Some(stream))
                    || !problems.is_empty() && !harm.removes("journal/")
            };
            assert!(
                lost.iter().all(is_found),
                "a verification misses the loss of {lost:?}"
            );
        }
        if let Harm::Removed(keys) = harm {
            self.removed.extend_from_slice(keys);
        }
    }

    pub(in crate::simulation) fn harm_backup(&mut self, site: &mut Site) {
        // A pruning cannot know of damage that comes after its check.
        if site.world.now_ms < self.prunes_until_ms || self.is_pruning() {
            return;
        }
        if !self.is_busy() && one_in(3) {
            return self.back_up_without_packs(site);
        }
        if one_in(2) {
            // Then there are two copies of each record.
            self.complete(
                site,
                Command::Backup {
                    copies: Copies::Everything,
                    pack_bytes: 100_000,
                },
            );
        }
        let Some(harm) = Harm::choose(&site.world.network.store, true, &self.harmed) else {
            return;
        };
        site.suffer(Soundness::Damaged);
        self.check_backup(site);
        self.apply(site, &harm);
        if matches!(harm, Harm::Removed(_)) {
            let left = self.audit.restorable();
            site.ledger.lock().saved.retain(|mark| left.contains(mark));
        }
        if one_in(2) {
            self.command(
                site,
                site.any_process(),
                Command::Prune { keep_ms: Some(0) },
            );
        }
    }

    /// A stream is lost, and the next run finds no packs, as behind delete markers. They are back for a later run and a pruning.
    fn back_up_without_packs(&mut self, site: &mut Site) {
        site.suffer(Soundness::Damaged);
        self.mount_all();
        self.complete(site, Command::any_backup());
        self.lose_manifest(site);
        if self.is_busy() {
            return;
        }
        self.start(site, 0, Command::any_backup());
        let store = site.world.network.store.clone();
        let mut packs = Vec::new();
        for key in keys(&store, BACKUP[1]) {
            let bytes = get(&store, &key);
            if bytes.starts_with(b"LEATBAK") {
                delete(&store, &key);
                packs.push((key, bytes));
            }
        }
        site.trace(format_args!("! {} packs are hidden", packs.len()));
        for _ in 0..30 {
            if !self.running[0].report.is_finished() {
                site.advance(SECOND);
            }
        }
        for (key, bytes) in packs {
            put(&store, &key, bytes);
        }
        self.wait(site);
        self.complete(site, Command::any_backup());
        self.complete(site, Command::Prune { keep_ms: None });
        self.check_backup(site);
    }

    fn apply(&mut self, site: &Site, harm: &Harm) {
        site.trace(format_args!("! {harm:?}"));
        harm.apply(&site.world.network.store);
        harm.keys().iter().for_each(|key| self.audit.forget(key));
        self.harmed.extend_from_slice(harm.keys());
    }

    /// Checks that all that was saved can be restored, unless a user has removed it. Returns those records.
    fn check_backup(&mut self, site: &Site) -> Marks {
        let restorable = self.audit.restorable();
        let saved = {
            let mut ledger = site.ledger.lock();
            // A chunk can also have records that were refused.
            let is_acknowledged =
                |mark: &&u32| ledger.sent.get(mark).is_some_and(|sent| sent.ack.is_some());
            let acknowledged: Marks = restorable.iter().filter(is_acknowledged).copied().collect();
            ledger.saved.extend(acknowledged);
            ledger.saved.clone()
        };
        let saved = site.left(&saved);
        assert_eq!(
            &saved - &restorable,
            Marks::new(),
            "saved records cannot be restored any more"
        );
        saved
    }

    /// Checks that no stream lacks a record which it must have. Returns the records of the streams that can be read.
    fn check_store(&self, site: &Site) -> Vec<Option<Marks>> {
        let streams = self.audit.streams(site.world.now_ms);
        let safe = site.ledger.lock().safe();
        let mut lost = site.left(&safe);
        let ledger = site.ledger.lock();
        let history = site.history.lock();
        lost.extend(&ledger.returned_and_left(&site.plan, &history, site.world.now_ms) & &safe);
        lost.retain(|mark| {
            streams[ledger.sent[mark].stream]
                .as_ref()
                .is_some_and(|found| !found.contains(mark))
        });
        assert_eq!(lost, Marks::new(), "acknowledged records have disappeared");
        streams
    }

    /// Checks that a new generation uses no object with records whose erasure was cleaned up before it began.
    fn check_lacks_erased(&mut self, site: &Site, running: &Running, generation: &str) {
        let began_ms = rfc3339_ms(generation).expect("a time");
        let is_continued = began_ms + SKEW_MS_MAX < START_MS + running.began_ms;
        let is_exact = site.ledger.lock().is_intact() && !site.has_late_work;
        if is_exact && !is_continued && !running.cleaned.is_empty() {
            let left = &self.audit.contents(generation) & &running.cleaned;
            assert_eq!(left, Marks::new(), "a new generation has erased bytes");
        }
    }

    /// Checks that a command has done what it reports.
    fn check_report(&mut self, site: &mut Site, running: &Running, report: &Report) {
        let now_ms = site.world.now_ms;
        let warnings = [
            "the effect of",
            "no erasure reaches",
            "send its request again",
            "Send its request again",
            // An erasure names a stream, and these get other names.
            "move its records to the stream lost-",
            "keep all its streams in basin `lost-",
        ];
        self.has_warned_of_erasures |= warnings.iter().any(|warning| report.text.contains(warning));
        if matches!(running.command, Command::Repair) && report.text.contains("restart the servers")
        {
            self.restart_all(site);
            site.ledger.lock().distrust_all();
        }
        if let (Command::Backup { .. }, Some(generation)) = (&running.command, &report.generation) {
            self.check_lacks_erased(site, running, generation);
        }
        if running.harms != self.harmed.len() || !site.plan.has_damage() {
            return;
        }
        let generation = report
            .generation
            .as_ref()
            .and_then(|name| self.audit.generations().remove(name));
        let is_backup_harmed = self.harmed.iter().any(|key| is_in_backup(key));
        match running.command {
            Command::Untrim { stream, .. } => {
                returns::note_untrim(site, stream, running.began_ms, &report.positions);
                self.check_store(site);
                if self.harmed.is_empty() {
                    returns::check_positions(site, &self.audit, stream);
                }
            }
            Command::Restore {
                stream,
                with_container: false,
                feed_use: FeedUse::Complete,
                ..
            } if report.is_success && report.restored_streams == 1 && self.harmed.is_empty() => {
                returns::check_later_records(site, &self.audit, stream, running.began_ms, report);
            }
            _ => {}
        }
        match (&running.command, generation) {
            (Command::Backup { .. }, Some(generation))
                if report.is_success && !is_backup_harmed =>
            {
                let dropped = site.left(&(&running.saved - &generation));
                assert_eq!(
                    dropped,
                    Marks::new(),
                    "a backup succeeds without saved records"
                );
            }
            (
                &Command::Restore {
                    stream,
                    with_container: false,
                    ..
                },
                Some(generation),
            ) if report.restored_streams == 1 => {
                site.ledger.lock().trust(stream, now_ms);
                if let (true, Some(found)) = (report.is_success, &self.check_store(site)[stream]) {
                    let own: Marks = site
                        .ledger
                        .lock()
                        .acknowledged(stream)
                        .map(|(mark, _)| mark)
                        .collect();
                    let lacking = site.left(&(&(&generation & &own) - found));
                    assert_eq!(
                        lacking,
                        Marks::new(),
                        "a restore succeeds without saved records"
                    );
                }
            }
            (Command::Verify | Command::Repair, _) if report.is_success => {
                let is_readable = self.check_store(site).iter().all(Option::is_some);
                if !is_readable && running.has_dormant_harm {
                    let problems = self.audit.problems();
                    assert!(!problems.is_empty(), "the next verification misses damage");
                    return;
                }
                assert!(is_readable, "a stream is damaged after {report:?}");
                let rebuilt = rebuilt_streams(&report.text);
                for stream in 0..site.plan.streams.len() {
                    if !self.has_stale_servers || rebuilt.contains(&*format!("s{stream}")) {
                        site.ledger.lock().trust(stream, now_ms);
                    }
                }
            }
            _ => {}
        }
    }

    /// Checks that no record has come back after its erasure, and that the feed shows each record once. A loss excuses both.
    pub(in crate::simulation) fn check_returns(&self, site: &Site, stream: usize) {
        if self.harmed.is_empty() {
            returns::check_shown_once(site, &self.audit);
            self.check_store(site);
            if !self.has_warned_of_erasures && !self.is_busy() && !self.has_interrupted_command {
                returns::check_erased(site, &self.audit, stream);
            }
        }
    }

    /// After the faults, a repair succeeds, and the store and the backup keep what they must.
    pub(in crate::simulation) fn recover(&mut self, site: &mut Site) {
        self.complete(site, Command::Repair);
        for _ in 0..fastrand::u32(3..12) {
            let stream = fastrand::usize(site.plan.busy_streams());
            let job = site.workload(stream, |workload| workload.job(Action::Append));
            let client = site.client(0);
            site.spawn(0, async move { job.run(&client, stream).await });
            site.advance(fastrand::u64(..400));
        }
        // These appends may have committed a chunk that was damaged after its upload.
        site.advance(MINUTE);
        self.complete(site, Command::Repair);
        site.pause(if site.plan.has_subscriptions() {
            MINUTE
        } else {
            pick(&[HOUR, 9 * DAY])
        });
        self.complete(site, Command::any_backup());
        if !site.plan.erases() || one_in(2) {
            self.complete(site, Command::Prune { keep_ms: Some(0) });
        }
        self.check_backup(site);
        assert!(
            self.check_store(site).iter().all(Option::is_some),
            "a stream is damaged after its repair"
        );
    }
}

/// Names of the streams for which a repair has written a new manifest.
fn rebuilt_streams(plans: &str) -> BTreeSet<&str> {
    let mut stream = None;
    let mut planned = Vec::new();
    let mut rebuilt = BTreeSet::new();
    for line in plans.lines() {
        if line.starts_with("  repair: write a new manifest") {
            planned.extend(stream);
        } else if line == "[]" {
            // No step has failed.
            rebuilt.extend(planned.drain(..));
        } else if line.starts_with('[') {
            planned.clear();
        } else if !line.starts_with(' ') {
            stream = line
                .split_once(", stream ")
                .and_then(|(_, rest)| Some(rest.split_once(':')?.0));
        }
    }
    rebuilt
}
