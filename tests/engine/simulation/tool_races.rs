//! Plans in which repairs and backups meet erasures and losses.
//!
//! Frequent erasures and losses hide each other's faults. A later erasure excuses what an earlier one has erased wrongly, and
//! removes what that has missed. So some of these plans have a single erasure, and their losses come after the last call.

use leat::types::feed::FeedConfig;

use super::plan::Action::*;
use super::plan::Incident::*;
use super::plan::{FirstPause, Kind, Plan, RETENTIONS, Role};
use super::{DAY, SECOND, one_in, pick, subset};
use crate::helpers::feeds::feed_without_history;
use crate::helpers::journals::eager;

/// One object is harmed between two backups. No client takes the name of a lost stream before the second one.
pub(super) fn single_harm(mut plan: Plan) -> Plan {
    plan.roles[0] = Role::Server;
    let harm = pick(&[LoseManifest, HarmStore, HarmStore, HarmBackup]);
    let restore = subset(&[Restore]);
    Plan {
        journal: one_in(2).then(eager),
        has_small_manifests: one_in(3),
        bursts: 1..2,
        begins_with_appends: true,
        pauses_ms: &[SECOND],
        closing: [vec![Backup, harm], restore, vec![Repair, Backup, Prune]].concat(),
        ..plan
    }
}

/// A stream is erased between two backups that share packs.
pub(super) fn erasure_between_backups(mut plan: Plan) -> Plan {
    // Unchanged rows make it worthwhile for generations to share a pack.
    plan.idle_streams = 20;
    plan.streams = vec![plan.streams[0]; 1 + plan.idle_streams];
    plan.actions.push(ReplaceFeed);
    Plan {
        record_sizes: &[20, 100],
        calls: 5..15,
        opening: vec![EraseBetweenBackups],
        ..plan
    }
}

/// Losses, erasures and repairs happen between the calls.
pub(super) fn many_losses(plan: Plan) -> Plan {
    let mut plan = for_repairs(plan);
    plan.incidents.extend([LoseAndRepair; 4]);
    plan.incidents.push(Repair);
    plan.incidents.extend(subset(&[HarmStore, Backup, Restore]));
    Plan {
        calls_per_incident: 6,
        ..plan
    }
}

/// Further streams use a name after its erasure. Then a repair numbers their copies anew, and repeats the erasure.
pub(super) fn loss_after_erasure(plan: Plan) -> Plan {
    let erasure = pick(&[DeleteAndErase, DeleteAndErase, EraseTag]);
    Plan {
        feed: Some(FeedConfig {
            retention_policy: Some(RETENTIONS[0]),
            ..feed_without_history()
        }),
        has_many_refs: true,
        actions: [vec![Append; 6], vec![Delete, Delete, ReadFeed]].concat(),
        tags: 2,
        calls: 15..25,
        gap_ms_max: 2 * SECOND,
        opening: vec![Act(erasure)],
        closing: [vec![LoseManifest; pick(&[1, 2, 2])], vec![Repair]].concat(),
        ..for_repairs(plan)
    }
}

/// A stream that may have no chunk loses its manifest. Its erasure comes before, during or after the repair.
pub(super) fn erasure_after_loss(plan: Plan) -> Plan {
    let mut plan = for_repairs(plan);
    plan.roles[0] = Role::Server;
    let mut steps = vec![Act(DeleteAndErase), Repair];
    steps.rotate_left(usize::from(one_in(5)));
    // A new process does not know where an express stream was.
    let restart = subset(&[Restart]);
    Plan {
        feed: plan.feed.take().filter(|_| one_in(6)),
        conflicts_before_inbox: 2,
        journal: Some(eager()),
        has_small_manifests: one_in(8),
        actions: [vec![Append; 30], subset(&[Read, Read, Delete])].concat(),
        record_sizes: &[20],
        appends_per_stray: pick(&[5, 30]),
        bursts: 1..2,
        begins_with_appends: false,
        calls: 8..20,
        gap_ms_max: 600,
        first_pause: FirstPause::Usual,
        closing: [vec![LoseManifest], restart, steps, subset(&[Backup])].concat(),
        ..plan
    }
}

/// Lets repairs find records in journals, and number them anew. Few faults get in their way.
fn for_repairs(mut plan: Plan) -> Plan {
    if one_in(2) {
        plan.roles[0] = Role::Server;
        plan.journal = Some(eager());
    }
    if one_in(2) {
        plan.faults.clear();
    }
    Plan {
        // Index pages would keep the numbers of the records.
        has_many_refs: !one_in(4),
        record_sizes: pick(&[&[20][..], &[20, 1_200]]),
        begins_with_appends: true,
        incidents: subset(&plan.incidents),
        requests_per_fault: 300,
        ..plan
    }
}

/// One stream is trimmed or deleted by mistake, and comes back from the store, the backup and the feed.
pub(super) fn mistakes(mut plan: Plan) -> Plan {
    plan.roles[0] = Role::Server;
    plan.streams.truncate(2);
    plan.streams[0] = Kind::S2(RETENTIONS[2]);
    let mistake = pick(&[TrimAndUntrim, TrimAndUntrim, DeleteAndRestore]);
    let has_feed = mistake == DeleteAndRestore || !one_in(3);
    let feed = FeedConfig {
        retention_policy: Some(RETENTIONS[2]),
        ..feed_without_history()
    };
    // A deletion excuses the loss of any record, so only the mistakes have one.
    plan.actions = [vec![Append; 8], subset(&[Read, TrimOrSnapshot])].concat();
    plan.actions.extend(has_feed.then_some(ReadFeed));
    let erases = one_in(2);
    plan.actions.extend(erases.then_some(ErasePositions));
    Plan {
        feed: has_feed.then_some(feed),
        journal: one_in(2).then(eager),
        has_small_manifests: true,
        record_sizes: pick(&[&[20, 1_200][..], &[20, 20, 300], &[1_200]]),
        weak_keys: if erases {
            "meta/erasures/"
        } else {
            "manifest/"
        },
        incidents: subset(&[Crash, Backup, Prune, Sweep]),
        calls_per_incident: 8,
        bursts: 2..3,
        calls: 3..8,
        pauses_ms: &[SECOND, 3 * DAY],
        opening: vec![mistake],
        closing: [subset(&[mistake, TrimAndUntrim]), vec![Repair]].concat(),
        ..plan
    }
}
