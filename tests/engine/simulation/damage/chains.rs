//! Steps that random calls seldom take in a row. Chance leaves out some of them.

use leat::backup::Copies;

use super::{Command, Operations};
use crate::simulation::feed::FeedJob;
use crate::simulation::history::Request;
use crate::simulation::ledger::Wanted;
use crate::simulation::plan::Action;
use crate::simulation::site::Site;
use crate::simulation::workload::Job;
use crate::simulation::{DAY, SECOND, one_in, pick};

pub(super) const STREAM: usize = 0;

/// A manifest is lost. An erasure may meet the loss, before a client takes the name or an operator repairs the store.
pub(in crate::simulation) fn lose_and_repair(operations: &mut Operations, site: &mut Site) {
    operations.lose_manifest(site);
    if one_in(2) {
        let action = pick(&[
            Action::DeleteAndErase,
            Action::DeleteAndErase,
            Action::EraseTag,
        ]);
        let job = site.workload(STREAM, |workload| workload.job(action));
        run(site, job);
    }
    if !one_in(3) {
        operations.command(site, site.any_process(), Command::Repair);
    }
}

/// A stream is erased and cleaned up between two backups. It may be deleted before the first, and its feed after that.
pub(in crate::simulation) fn erase_between_backups(operations: &mut Operations, site: &mut Site) {
    let backup = Command::Backup {
        copies: Copies::Changes,
        pack_bytes: 100_000,
    };
    run(site, Job::Feed(vec![FeedJob::Enable]));
    let batch = site.workload(STREAM, |workload| workload.batch(Vec::new()));
    run(site, Job::Call(Request::Append(batch)));
    if !one_in(4) {
        run(site, Job::Call(Request::Delete));
    }
    run(site, Job::Feed(vec![FeedJob::Read { follow_ms: 0 }]));
    operations.complete(site, backup.clone());
    if !one_in(4) {
        run(site, Job::Feed(vec![FeedJob::Remove]));
    }
    run(site, Job::Erase(Wanted::Everything));
    site.pause(4 * DAY);
    operations.complete(site, backup);
}

/// Starts a job in any process that is not frozen, and gives it the time that it usually needs.
pub(super) fn run(site: &mut Site, job: Job) {
    let process = site.any_process();
    if site.world.frozen_ms(process) == 0 {
        let client = site.client(process);
        site.spawn(process, async move { job.run(&client, STREAM).await });
        site.advance(4 * SECOND);
    }
}
