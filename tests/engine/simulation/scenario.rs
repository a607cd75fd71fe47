//! The course of a seed: bursts of calls with faults, pauses between them, recovery, and the checks.

use tokio::task::JoinHandle;

use super::coverage::Coverage;
use super::damage::{Command, Operations, chains, mistakes};
use super::events::{self, EventHarm, EventJob};
use super::feed::{self, FeedJob, Feeds, LAG_MS_MAX};
use super::history::{Batch, Clause, History, Refusal, Request, Response};
use super::ledger::Soundness;
use super::network::LATE_MS_MAX;
use super::plan::{Action, FirstPause, Incident, Plan, Role, millis};
use super::site::Site;
use super::workload::{Job, call};
use super::world::Trace;
use super::{
    DAY, HOUR, MINUTE, SECOND, backup, bucket, erasure, hints, one_in, pick, subscriptions, subset,
};

const READ_ALL: Request = Request::Read {
    from: 0,
    follow_ms: 0,
};

pub(super) struct Scenario {
    plan: std::sync::Arc<Plan>,
    site: Site,
    operations: Operations,
    /// The stream that a job has chosen last.
    stream: usize,
}

impl Scenario {
    pub(super) fn new(plan: Plan, trace: Trace) -> Self {
        let site = Site::new(plan, trace);
        Self {
            plan: site.plan.clone(),
            operations: Operations::new(&site),
            site,
            stream: 0,
        }
    }

    pub(super) fn run(mut self, coverage: &mut Coverage) {
        self.set_up();
        self.site.set_faults(true);
        let rounds = fastrand::u32(self.plan.bursts.clone());
        for round in 0..rounds {
            self.round(round, rounds);
        }
        self.site.history.lock().deliveries.is_calm = true;
        self.end_faults();
        self.site.add_to(coverage);
        if self.plan.has_subscriptions() {
            subscriptions::check(&mut self.site);
        }
        if self.plan.has_damage() {
            self.operations.recover(&mut self.site);
        }
        if self.soundness() != Soundness::Damaged {
            self.recover();
            self.follow_feeds();
        }
        if self.plan.has_hints {
            hints::check_follower(&mut self.site);
        }
        if self.plan.has_events() {
            self.use_events();
        }
        if self.plan.checks_remains {
            self.site.remains.is_calm = true;
            self.sweep_beside_writers();
            self.rest_after_last_changes();
        }
        let observer = self.site.stop_observing();
        self.site.world.processes.clear();
        if self.plan.erases() && !self.operations.may_hide_a_stream() {
            self.finish_erasures();
        }
        self.clean_up();
        if let Some(observer) = observer {
            events::check_segments(&observer, &self.site.world);
        }
        if self.soundness() == Soundness::Intact {
            self.site.check_history();
            if self.site.has_late_work {
                // A process that was frozen for days can write a segment after the last visit to its stream.
                bucket::remove_all(&self.site.world.network.store, |key| {
                    key.starts_with("index/") && key.contains("/events/")
                });
            }
            bucket::check(&self.site.world.network.store);
            if self.plan.incidents.contains(&Incident::Backup) && !self.plan.has_damage() {
                self.restore_drill();
                bucket::check(&self.site.world.network.store);
            }
        }
    }

    fn soundness(&self) -> Soundness {
        self.site.ledger.lock().soundness
    }

    /// Creates the first stream and the idle ones. The others are created during the faults.
    fn set_up(&mut self) {
        self.ensure_stream(0);
        for stream in self.plan.busy_streams().end..self.plan.streams.len() {
            self.ensure_stream(stream);
            self.append(0, stream);
        }
        if !self.plan.actions.contains(&Action::EnableFeed) {
            self.enable_feeds();
        }
        if self.plan.has_subscriptions() {
            self.site.complete(0, subscriptions::set_up);
        }
    }

    /// A burst of calls, and the pause after it.
    fn round(&mut self, round: u32, rounds: u32) {
        let pause_ms = fastrand::u64(..pick(self.plan.pauses_ms));
        if round == 1 {
            let process = self.site.any_process();
            for incident in self.plan.opening.clone() {
                self.inject(process, incident, pause_ms);
            }
        }
        if round == 0 && self.plan.begins_with_appends {
            for _ in 0..fastrand::u32(self.plan.calls.clone()) {
                self.start_job(Action::Append);
                self.site.advance(fastrand::u64(..self.plan.gap_ms_max));
            }
        } else {
            self.burst(pause_ms);
        }
        if round + 1 == rounds {
            for incident in self.plan.closing.clone() {
                let gap_ms_max = pick(&[SECOND, 10 * SECOND]);
                self.site.advance(fastrand::u64(..gap_ms_max));
                self.inject(self.site.any_process(), incident, pause_ms);
            }
        }
        if let Some(observer) = &mut self.site.observer {
            observer.return_chunks(&self.site.world);
        }
        if self.plan.has_damage() {
            self.operations.wait(&mut self.site);
        }
        let store = self.site.world.network.store.clone();
        if self.soundness() == Soundness::Intact {
            bucket::check_sizes(&store, &self.plan);
        }
        match if round == 0 {
            self.plan.first_pause
        } else {
            FirstPause::Usual
        } {
            FirstPause::Usual => self.site.pause(pause_ms),
            // Short enough for the copies that a longer retention needs.
            FirstPause::WithoutSweeps => self.site.advance(fastrand::u64(32 * HOUR..40 * HOUR)),
            FirstPause::UntilRemoval => self.site.pause(4 * DAY),
            FirstPause::UntilExpiry => {
                self.site.advance(MINUTE);
                let expiry_ms = bucket::next_expiry_ms(&store).unwrap_or(0);
                self.site.pause(
                    expiry_ms.saturating_sub(self.site.world.now_ms + fastrand::u64(30..120)),
                );
            }
        }
    }

    /// Starts overlapping calls. A process that freezes meanwhile may miss the following pause.
    fn burst(&mut self, pause_ms: u64) {
        // Sweeps meet calls only if they begin when something is due.
        if self.plan.incidents.contains(&Incident::Sweep) {
            self.inject(self.site.any_process(), Incident::Sweep, pause_ms);
        }
        if self.plan.has_pipelining {
            self.start_long_session(pause_ms);
        }
        for _ in 0..fastrand::u32(self.plan.calls.clone()) {
            let busy = self.start_job(pick(&self.plan.actions));
            if !self.plan.incidents.is_empty() && one_in(self.plan.calls_per_incident) {
                // Often in the middle of that job.
                self.site.advance(fastrand::u64(..pick(&[40, 200])));
                self.inject(
                    pick(&[busy, self.site.any_process()]),
                    pick(&self.plan.incidents),
                    pause_ms,
                );
            }
            self.site.advance(fastrand::u64(..self.plan.gap_ms_max));
            self.operations.check_finished(&mut self.site);
        }
    }

    /// Starts a session, and gives its window time to grow, which other writers would prevent. Half of the sessions have
    /// an incident during their first shared commit, because chance seldom hits that moment.
    fn start_long_session(&mut self, pause_ms: u64) {
        let process = self.start_job(Action::LongSession);
        if one_in(2) {
            return self.site.advance(fastrand::u64(150..500));
        }
        let commits = self.site.world.network.commits.clone();
        let before = commits.lock().shared.len();
        for _ in 0..200 {
            self.site.advance(4);
            if commits.lock().shared.len() > before {
                return self.inject(process, pick(&self.plan.incidents), pause_ms);
            }
        }
    }

    fn next_stream(&mut self) -> usize {
        let calls = self.plan.calls_per_choice;
        if calls == 1 || one_in(calls) {
            self.stream = fastrand::usize(self.plan.busy_streams());
        }
        self.stream
    }

    /// Starts the jobs of an action, a moment apart. Returns the process that got the last one.
    fn start_job(&mut self, action: Action) -> usize {
        let stream = match action {
            Action::Events(_) | Action::Subscriptions(_) => events::STREAM,
            _ => self.next_stream(),
        };
        let jobs = self.site.workload(stream, |workload| workload.jobs(action));
        let mut process = 0;
        for (index, job) in jobs.into_iter().enumerate() {
            if index > 0 {
                self.site.advance(fastrand::u64(..pick(&[5, 40, 40, 300])));
            }
            process = self.send_job(stream, job);
        }
        process
    }

    /// Returns the process that got the job.
    fn send_job(&mut self, stream: usize, job: Job) -> usize {
        let is_append = match &job {
            Job::Call(Request::Append(_)) | Job::Session(_) | Job::Resend(..) => true,
            Job::Events(job, _) => !matches!(
                job,
                EventJob::Read
                    | EventJob::NextPage
                    | EventJob::Fold
                    | EventJob::SaveState
                    | EventJob::Watch
                    | EventJob::AdvanceCopy
            ),
            _ => false,
        };
        let has_home = self.plan.has_cold_readers || is_append;
        let mut process = if has_home && !one_in(self.plan.appends_per_stray) {
            0
        } else {
            self.site.any_process()
        };
        if self.plan.prefers_idle_processes {
            process = self.site.world.any_idle_process().unwrap_or(process);
        }
        if self.plan.has_cold_readers && matches!(job, Job::Call(Request::Read { .. })) {
            process = 1;
            self.inject(process, Incident::Restart, 0);
            self.inject(process, Incident::Congestion, 0);
        }
        if self.site.world.frozen_ms(process) > 0 {
            process = (process + 1) % self.plan.roles.len();
        }
        if self.site.world.frozen_ms(process) > 0 {
            return process;
        }
        if matches!(job, Job::ReplaceContainer) {
            // Each process notices at another time that a basin is gone.
            self.site.stop_observing();
        }
        let patience_ms_max = if matches!(job, Job::Erase(_)) {
            900
        } else {
            200
        };
        let is_cancelled = self.plan.cancels && one_in(8);
        let client = self.site.client(process);
        self.site.spawn(process, async move {
            let job = job.run(&client, stream);
            if is_cancelled {
                drop(tokio::time::timeout(millis(fastrand::u64(..patience_ms_max)), job).await);
            } else {
                job.await;
            }
        });
        process
    }

    fn inject(&mut self, process: usize, incident: Incident, pause_ms: u64) {
        let Self {
            site, operations, ..
        } = self;
        site.trace(format_args!(
            "{} ! {incident:?}",
            site.world.processes[process].host.name
        ));
        match incident {
            Incident::Act(action) => drop(self.start_job(action)),
            Incident::Backup => operations.command(site, process, Command::any_backup()),
            Incident::Prune => operations.command(site, process, Command::any_pruning()),
            Incident::Verify => {
                operations.command(site, process, pick(&[Command::Verify, Command::Sweep]));
            }
            Incident::Repair => operations.command(site, process, Command::Repair),
            Incident::Restore => operations.restore(site, process),
            Incident::HarmStore => operations.harm_store(site),
            Incident::LoseManifest => operations.lose_manifest(site),
            Incident::LoseAndRepair => chains::lose_and_repair(operations, site),
            Incident::EraseBetweenBackups => chains::erase_between_backups(operations, site),
            Incident::TrimAndUntrim => mistakes::trim_and_untrim(operations, site),
            Incident::DeleteAndRestore => mistakes::delete_and_restore(operations, site),
            Incident::HarmBackup => operations.harm_backup(site),
            Incident::Unmount => operations.unmount(site),
            // A command would take a chunk that is away for a lost one.
            Incident::HarmEvents(harm) if harm != EventHarm::Segment && operations.is_busy() => {}
            Incident::HarmEvents(harm) => events::harm(site, harm),
            _ => site.disturb(process, incident, pause_ms),
        }
    }

    /// Makes a call while there are no faults, so that it must not fail.
    fn call(&mut self, process: usize, stream: usize, request: Request) -> Response {
        let response = self.site.complete(process, async move |client| {
            call(&client, stream, request).await
        });
        let has_failed = matches!(response, Response::Failed(_) | Response::Unknown(_));
        assert!(
            !has_failed,
            "s{stream} does not work without faults: {response:?}"
        );
        response
    }

    fn run_job(&mut self, process: usize, stream: usize, job: Job) {
        self.site
            .complete(process, async move |client| job.run(&client, stream).await);
    }

    fn ensure_stream(&mut self, stream: usize) -> Response {
        let process = self.site.any_process();
        self.run_job(process, stream, Job::EnsureContainer);
        self.call(process, stream, Request::Create(Batch::default(), None))
    }

    fn append(&mut self, process: usize, stream: usize) -> Response {
        let batch = self
            .site
            .workload(stream, |workload| workload.batch(Vec::new()));
        self.call(process, stream, Request::Append(batch))
    }

    /// One stream of each container that gets a feed.
    fn streams_with_feeds(&self) -> Vec<usize> {
        let first = |is_durable| {
            self.plan
                .streams
                .iter()
                .position(|kind| kind.is_durable() == is_durable)
        };
        if self.plan.feed.is_some() {
            [false, true].into_iter().filter_map(first).collect()
        } else {
            Vec::new()
        }
    }

    /// Makes a call for each feed while there are no faults, so that it must succeed.
    fn call_feeds(&mut self, process: usize, job: FeedJob) {
        for stream in self.streams_with_feeds() {
            let response = self
                .site
                .complete(process, async move |client| job.run(&client, stream).await);
            assert_eq!(
                response,
                Response::done(),
                "{job:?} does not work without faults"
            );
        }
    }

    fn enable_feeds(&mut self) {
        for stream in self.streams_with_feeds() {
            self.run_job(0, stream, Job::EnsureContainer);
        }
        self.call_feeds(0, FeedJob::Enable);
    }

    /// After the faults, a follower in any process gets an append. Another append is left to the sweeper.
    fn follow_feeds(&mut self) {
        self.enable_feeds();
        for stream in self.streams_with_feeds() {
            let process = self.site.any_process();
            let client = self.site.client(process);
            let job = FeedJob::Read {
                follow_ms: LAG_MS_MAX + 2 * SECOND,
            };
            let runtime = &self.site.world.processes[process].runtime;
            let follower = runtime.spawn(async move { job.run(&client, stream).await });
            self.site.advance(SECOND);
            self.append(self.site.any_process(), stream);
            let response = self.site.complete(process, |_| follower).expect("no panic");
            assert_eq!(
                response,
                Response::done(),
                "a follower fails without faults"
            );
            self.append(self.site.any_process(), stream);
        }
    }

    /// Ends the faults. Then no call hangs.
    fn end_faults(&mut self) {
        self.site.set_faults(false);
        self.operations.mount_all();
        // A freeze can be longer than the last pause.
        let processes = 0..self.site.world.processes.len();
        let frozen_ms = processes
            .map(|process| self.site.world.frozen_ms(process))
            .max();
        self.site.advance(frozen_ms.unwrap_or(0) + 5 * MINUTE);
        self.operations.check_finished(&mut self.site);
        assert!(
            self.site.jobs.iter().all(JoinHandle::is_finished),
            "a call or a sweep hangs"
        );
        assert!(!self.operations.is_busy(), "a command hangs");
        if self.site.world.network.next_arrival_ms().is_some() {
            self.site.pause(LATE_MS_MAX);
        }
    }

    /// After the faults, every process can use every stream.
    fn recover(&mut self) {
        // Completes the deletion of a basin.
        self.site.sweep();
        for stream in self.plan.busy_streams() {
            let mut found = self.call(self.site.any_process(), stream, READ_ALL);
            if found == Response::Absent {
                found = self.ensure_stream(stream);
            }
            if found == Response::DeletedWithForks {
                continue;
            }
            for process in 0..self.plan.roles.len() {
                let response = self.append(process, stream);
                let works = matches!(
                    response,
                    Response::Done(_) | Response::Refused(Refusal::Closed, _)
                );
                assert!(works, "s{stream} takes no appends: {response:?}");
            }
        }
    }

    /// After the faults, every process can read and append events, and the indexes agree with the records.
    fn use_events(&mut self) {
        self.site.history.lock().answers.must_succeed = self.soundness() != Soundness::Damaged;
        self.site.history.lock().answers.has_recovered = true;
        for process in 0..self.plan.roles.len() {
            for job in [
                EventJob::Fold,
                EventJob::Decide,
                EventJob::Read,
                EventJob::Read,
                EventJob::CompareWithRecords,
            ] {
                let tail = self
                    .site
                    .workload(events::STREAM, |workload| workload.scanned.unwrap_or(0));
                self.run_job(process, events::STREAM, Job::Events(job, tail));
            }
        }
        if self
            .plan
            .actions
            .contains(&Action::Events(EventJob::AdvanceCopy))
        {
            let copies = Job::Events(EventJob::AdvanceAllCopies, 0);
            self.run_job(self.site.any_process(), events::STREAM, copies);
        }
        let crowd = Job::Events(EventJob::CalmCrowd, 0);
        self.run_job(self.site.any_process(), events::STREAM, crowd);
    }

    fn sweep_after(&mut self, pauses_ms: &[u64]) {
        for ms in pauses_ms {
            self.site.advance(*ms);
            self.site.sweep();
        }
    }

    /// Sweeps for two days while clients append: whenever a chunk must be gone, and at least every four hours.
    fn sweep_beside_writers(&mut self) {
        let end_ms = self.site.world.now_ms + 2 * DAY;
        while self.site.world.now_ms < end_ms {
            let deadline_ms = self.site.remains.next_deadline_ms();
            let left_ms = deadline_ms.saturating_sub(self.site.world.now_ms);
            self.site.advance(left_ms.clamp(10 * MINUTE, 4 * HOUR));
            for _ in 0..4 {
                self.site.advance(fastrand::u64(..60));
                self.start_job(Action::Append);
            }
            self.site.sweep();
        }
        self.site.advance(MINUTE);
    }

    /// Lets the streams rest after appends to all processes and some changes. No further append then uses a spare chunk,
    /// or brings the next visit forward.
    fn rest_after_last_changes(&mut self) {
        for stream in self.plan.busy_streams() {
            for _ in 0..6 {
                self.append(self.site.any_process(), stream);
            }
        }
        for action in subset(&[Action::TrimOrSnapshot, Action::ConfigureOrFork]) {
            self.site.advance(fastrand::u64(2 * MINUTE..20 * HOUR));
            if self.plan.actions.contains(&action) {
                self.start_job(action);
            }
        }
        self.site.pause(4 * DAY);
    }

    /// Lets sweeps finish all erasures, and looks for their bytes.
    fn finish_erasures(&mut self) {
        // A cleanup that finds a further copy waits once more.
        self.sweep_after(&[HOUR, 27 * HOUR, 27 * HOUR, 2 * HOUR, 27 * HOUR, 2 * HOUR]);
        // A process that wakes after a cleanup leaves its uploads to later visits, and so does a repair.
        if self.site.has_late_work || self.soundness() != Soundness::Intact {
            self.sweep_after(&[400 * DAY, 2 * DAY, 2 * DAY]);
        }
        let mut erased = self.site.ledger.lock().erased();
        if self.site.has_late_work {
            // A client that sends erased content again after the cleanup has stored it anew.
            let history = self.site.history.lock();
            let batches = history.calls.iter().filter_map(|call| call.batch());
            for batch in batches.filter(|batch| batch.clauses == [Clause::NEVER]) {
                erased.retain(|mark| !batch.records.contains(mark));
            }
        }
        if self.operations.has_warned_of_erasures {
            erased.clear();
        }
        let process = self.site.start(Role::Sweeper);
        let store = self.site.world.processes[process].store.clone();
        self.site.complete(process, |client| {
            erasure::check_bytes(client, store, erased)
        });
        self.site.world.processes.pop();
    }

    /// Ends all processes, sweeps until every stream was visited, and reads what is left in a new process.
    fn clean_up(&mut self) {
        self.site.world.processes.clear();
        if self.soundness() == Soundness::Damaged {
            return;
        }
        self.sweep_after(&[1, 2, 400, 2, 400, 2].map(|days| days * DAY));
        bucket::check_feeds(&self.site.world.network.store);
        let reader = self.site.start(Role::Function);
        for stream in 0..self.plan.streams.len() {
            self.call(reader, stream, READ_ALL);
        }
        self.call_feeds(reader, FeedJob::Read { follow_ms: 0 });
        self.site.complete(reader, feed::fold);
    }

    /// Saves and deletes everything, restores it with faults and in several processes at once, and compares.
    fn restore_drill(&mut self) {
        self.site.start_all();
        let shown_from = feed::shown_from(&self.site.history.lock());
        let before = self.contents();
        let folded = self.site.complete(0, feed::fold);
        let saved_feed = self.site.complete(0, feed::feed_id);
        self.operations
            .complete(&mut self.site, Command::any_backup());
        for stream in 0..self.plan.streams.len() {
            self.run_job(
                0,
                stream,
                if one_in(4) {
                    Job::ReplaceContainer
                } else {
                    Job::Call(Request::Delete)
                },
            );
        }
        let current_feed = self.site.complete(0, feed::feed_id);
        let has_other_feed = current_feed.is_some() && current_feed != saved_feed;
        self.site.set_faults(true);
        let pause_ms = pick(&[MINUTE, 3 * DAY, 40 * DAY]);
        let feed_use = backup::feed_use_after(&self.plan, pause_ms);
        for _ in 0..3 {
            let process = self.site.any_process();
            let restore = backup::restore(
                self.site.client(process),
                self.site.world.processes[process].store.clone(),
                feed_use,
            );
            self.site.spawn(process, async { drop(restore.await) });
            self.site.advance(fastrand::u64(..800));
            let incident = pick(&[
                Incident::Crash,
                Incident::Freeze,
                Incident::CutOff,
                Incident::Sweep,
            ]);
            self.inject(process, incident, pause_ms);
        }
        self.site.pause(pause_ms);
        self.end_faults();
        let store = self.site.world.processes[0].store.clone();
        self.site
            .complete(0, |client| backup::restore(client, store, feed_use))
            .expect("restored without faults");
        *self.site.history.lock() = History {
            feeds: Feeds::restored(),
            ..History::default()
        };
        self.clean_up();
        assert_eq!(self.contents(), before, "the restored streams differ");
        feed::check_restored(&self.plan, &self.site.history.lock(), &shown_from);
        let retention = self
            .plan
            .feed
            .as_ref()
            .and_then(|feed| feed.retention_policy);
        if retention == Some(leat::RetentionPolicy::Infinite) {
            let restored = self.site.complete(0, feed::fold);
            // A feed that a client has enabled in the place of the saved one may be refused.
            if restored.is_some() || !has_other_feed {
                feed::check_same_fold(folded.as_deref(), restored.as_deref());
            }
        }
    }

    /// Verifies the backup, and reads all streams.
    fn contents(&mut self) -> Vec<backup::Content> {
        self.site.complete(0, async |client| {
            backup::verify(&client).await;
            let streams = 0..client.plan.streams.len();
            futures::future::join_all(streams.map(|stream| backup::content(&client, stream))).await
        })
    }
}
