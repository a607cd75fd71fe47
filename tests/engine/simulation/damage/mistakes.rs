//! A wrong trim or deletion of the first stream, and the command that undoes it. Chance leaves out some of the steps.

use leat::backup::FeedUse;

use super::chains::{STREAM, run};
use super::{Command, Operations};
use crate::simulation::feed::FeedJob;
use crate::simulation::history::{Clause, Request};
use crate::simulation::ledger::Soundness;
use crate::simulation::plan::{Action, Incident};
use crate::simulation::site::Site;
use crate::simulation::workload::Job;
use crate::simulation::{DAY, HOUR, MINUTE, SECOND, one_in, pick};

/// The stream is trimmed, and untrimmed before, during or after the sweep that removes its records. An erasure that is slow to
/// store its plan may begin just before.
pub(in crate::simulation) fn trim_and_untrim(operations: &mut Operations, site: &mut Site) {
    site.suffer(Soundness::Damaged);
    append_and_save(operations, site);
    let acknowledged = site.ledger.lock().acknowledged(STREAM).next_back();
    let tail = acknowledged.map_or(0, |(_, ack)| ack.position + 1);
    let trim = Clause::Trim(tail.saturating_sub(fastrand::u64(..3)));
    let batch = site.workload(STREAM, |workload| workload.batch(vec![trim]));
    call(site, 0, Job::Call(Request::Append(batch)));
    site.advance(pick(&[SECOND, 2 * MINUTE]));

    let operator = site.any_process();
    let other = (operator + 1) % site.plan.roles.len();
    match fastrand::u8(..4) {
        0 => {}
        1 => {
            site.advance(DAY + 2 * HOUR);
            site.disturb(other, Incident::Sweep, 0);
            site.advance(fastrand::u64(..600));
            site.disturb(other, Incident::Freeze, 0);
        }
        _ => {
            operations.wait(site);
            site.pause(3 * DAY);
            // The functions were frozen until now.
            site.advance(SECOND);
            if site.plan.erases() {
                site.disturb(other, Incident::Congestion, 0);
                let erasure = site.workload(STREAM, |workload| workload.job(Action::EraseTag));
                call(site, other, erasure);
                site.advance(fastrand::u64(..300));
            }
        }
    }
    let untrim = Command::Untrim {
        stream: STREAM,
        position: pick(&[0, 0, tail / 2]),
        with_backup: !one_in(3),
    };
    operations.command(site, operator, untrim);
    append(site, 3);
    finish(operations, site);
}

/// The stream is deleted and restored, up to three times, while its feed is behind and a collector may be frozen.
pub(in crate::simulation) fn delete_and_restore(operations: &mut Operations, site: &mut Site) {
    site.suffer(Soundness::Damaged);
    append_and_save(operations, site);
    for _ in 0..pick(&[1, 2, 3]) {
        let operator = site.any_process();
        let other = (operator + 1) % site.plan.roles.len();
        if one_in(2) {
            call(site, other, Job::Feed(vec![FeedJob::Read { follow_ms: 0 }]));
            site.advance(fastrand::u64(..300));
            site.disturb(other, Incident::Freeze, 0);
        }
        if one_in(8) {
            operations.lose_manifest(site);
        } else {
            call(site, operator, Job::Call(Request::Delete));
            site.advance(2 * SECOND);
        }
        let forced = pick(&[FeedUse::AcceptDifference, FeedUse::Ignore]);
        let restore = Command::Restore {
            stream: STREAM,
            with_container: false,
            generation: None,
            feed_use: if one_in(4) { forced } else { FeedUse::Complete },
        };
        operations.command(site, operator, restore);
        operations.wait(site);
        append(site, 3);
    }
    run(site, Job::Feed(vec![FeedJob::Read { follow_ms: 0 }]));
    finish(operations, site);
}

/// Appends before and after a backup.
fn append_and_save(operations: &mut Operations, site: &mut Site) {
    append(site, 6);
    if !one_in(4) {
        operations.complete(site, Command::any_backup());
    }
    append(site, 6);
}

/// Appends up to so many batches, mostly in the process that may have the stream in its journal.
fn append(site: &mut Site, batches_max: u32) {
    for _ in 0..fastrand::u32(..=batches_max) {
        let job = site.workload(STREAM, |workload| workload.job(Action::Append));
        let process = if one_in(6) { site.any_process() } else { 0 };
        call(site, process, job);
        site.advance(fastrand::u64(50..500));
    }
}

/// Starts a job, unless its process is frozen.
fn call(site: &mut Site, process: usize, job: Job) {
    if site.world.frozen_ms(process) == 0 {
        let client = site.client(process);
        site.spawn(process, async move { job.run(&client, STREAM).await });
    }
}

/// Lets the command end and the frozen processes wake, and checks what they have left.
fn finish(operations: &mut Operations, site: &mut Site) {
    operations.wait(site);
    site.advance(MINUTE);
    operations.check_finished(site);
    operations.check_returns(site, STREAM);
}
