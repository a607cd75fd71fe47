//! Adds features to a plan, and names the subsets in which the races of one feature are frequent.

use leat::types::config::RetentionPolicy;
use leat::types::feed::FeedConfig;

use super::events::{EventHarm, EventJob, Release};
use super::plan::Action::{self, *};
use super::plan::Incident::*;
use super::plan::{FirstPause, Kind, Plan, RETENTIONS, Role};
use super::subscriptions::SubscriptionJob;
use super::{DAY, HOUR, MINUTE, SECOND, one_in, pick, races, subset, tool_races};
use crate::fault::Fault;
use crate::helpers::feeds::feed_without_history;
use crate::helpers::journals::eager;

const KEPT: Kind = Kind::S2(RetentionPolicy::Infinite);

/// Any combination of all features and faults.
pub(super) fn everything() -> Plan {
    let mut plan = if one_in(4) {
        Plan::random()
    } else {
        Plan::mixed()
    };
    if one_in(2) {
        plan = plan.with_feeds();
    }
    if one_in(2) {
        plan = with_erasure(plan);
    }
    if one_in(2) {
        plan = with_events(plan);
    }
    if one_in(5) {
        plan = with_subscriptions(plan);
    }
    if one_in(2) {
        plan = with_damage(plan);
    }
    plan
}

/// Both APIs, feeds and backups. Half of the seeds are narrowed down to one kind of race.
pub(super) fn streams() -> Plan {
    let has_race = one_in(2);
    let mut plan = if has_race {
        Plan::mixed()
    } else {
        Plan::random()
    };
    if plan.incidents.contains(&Backup) {
        plan.incidents.push(Prune);
    }
    if one_in(2) {
        plan = plan.with_feeds();
    }
    if has_race { races::random(plan) } else { plan }
}

/// Records expire, are trimmed and are deleted, while sweeps meet writers and are interrupted. A third of the
/// seeds each have feeds, an express store, or Durable Streams with forks.
pub(super) fn retention() -> Plan {
    let mut plan = Plan::mixed();
    plan.incidents.retain(|incident| *incident != Backup);
    plan.incidents.push(Sweep);
    let kinds = [Kind::S2(RETENTIONS[0]), Kind::S2(pick(&RETENTIONS))];
    let changes = subset(&[TrimOrSnapshot, TrimOrSnapshot, ConfigureOrFork, Delete]);
    let mut plan = Plan {
        checks_remains: true,
        streams: kinds[pick(&[0..1, 1..2, 0..2])].to_vec(),
        creates_on_use: true,
        has_small_manifests: true,
        has_many_refs: one_in(3),
        actions: [vec![Append; 20], vec![Read; 2], changes].concat(),
        record_sizes: &[300, 1_200, 1_200],
        calls: 30..60,
        gap_ms_max: pick(&[150, 300]),
        pauses_ms: &[5 * HOUR, 2 * DAY, 25 * DAY],
        first_pause: FirstPause::WithoutSweeps,
        opening: vec![pick(&[PartlyCutOff, Congestion]), Sweep],
        // Longer than the repetitions of a request.
        incident_ms: one_in(2).then_some(MINUTE..2 * MINUTE),
        weak_keys: pick(&["data/", "data/", "index/", "manifest/"]),
        ..plan
    };
    if one_in(3) {
        let durable = Kind::Durable {
            is_json: true,
            idle_ms: pick(&[None, None, Some(3 * DAY)]),
        };
        plan.streams = vec![durable; pick(&[2, 3])];
        plan.actions
            .extend([ConfigureOrFork, ConfigureOrFork, Delete]);
    }
    if one_in(3) { plan.with_feeds() } else { plan }
}

/// Producers with several requests in flight. In half of the seeds they reach only functions, and meet in the inbox.
pub(super) fn producers() -> Plan {
    let mut plan = Plan::mixed();
    plan.streams = vec![Kind::Durable {
        is_json: one_in(2),
        idle_ms: None,
    }];
    if one_in(2) {
        plan.roles = vec![Role::Function; pick(&[4, 12, 12])];
        plan.conflicts_before_inbox = pick(&[0, 0, 2]);
        plan.appends_per_stray = 1;
        plan.weak_keys = pick(&["inbox/", "manifest/"]);
    }
    plan.actions = [
        vec![Pipeline; 8],
        vec![Append, Append, Read],
        subset(&[SessionOrProducer, CheckTail, Close, Delete]),
    ]
    .concat();
    plan.bursts = 1..2;
    plan.calls = 8..16;
    plan.gap_ms_max = pick(&[600, 1_500]);
    plan.pauses_ms = &[SECOND, 5 * MINUTE];
    if one_in(4) { plan.with_feeds() } else { plan }
}

/// Commands of an operator and damage, between a few calls. In a quarter of the seeds, a single harm comes after the calls.
/// In three of eight, the operator undoes wrong trims and deletions.
pub(super) fn damage() -> Plan {
    let mut plan = Plan::random();
    let kind = pick(&[
        KEPT,
        KEPT,
        KEPT,
        Kind::S2(RETENTIONS[1]),
        Kind::Durable {
            is_json: true,
            idle_ms: None,
        },
    ]);
    plan.streams = vec![kind; pick(&[1, 2, 3])];
    plan.creates_on_use = true;
    plan.cipher = None;
    plan.has_cold_readers = false;
    plan.actions = [vec![Append; 30], vec![Delete, Delete, TrimOrSnapshot]].concat();
    plan.actions.extend(one_in(8).then_some(DeleteContainer));
    plan.record_sizes = pick(&[&[0][..], &[0, 0, 300], &[0, 1_100]]);
    plan.appends_per_stray = 10;
    plan.bursts = 3..6;
    plan.calls = 6..16;
    plan.gap_ms_max = 400;
    plan.incidents = vec![Crash];
    let mut plan = with_damage(plan);
    plan.calls_per_incident = 2;
    if one_in(4) {
        tool_races::single_harm(plan)
    } else if one_in(2) {
        tool_races::mistakes(plan)
    } else {
        plan
    }
}

/// One stream with many appends and reads of events. Half of the seeds are narrowed down to one kind of race.
pub(super) fn events() -> Plan {
    let mut plan = Plan::mixed();
    if one_in(5) {
        return races::of_editions(plan);
    }
    plan.streams = vec![if one_in(3) {
        Kind::S2(RETENTIONS[0])
    } else {
        KEPT
    }];
    plan.creates_on_use = true;
    plan.actions = [
        vec![Append; 3],
        subset(&[TrimOrSnapshot, ConfigureOrFork, Delete]),
    ]
    .concat();
    plan.record_sizes = &[0, 30, 300];
    plan.has_small_manifests = !one_in(10);
    plan.calls = 15..50;
    plan.gap_ms_max = pick(&[10, 30, 150]);
    plan.pauses_ms = &[20 * SECOND, 5 * MINUTE, 5 * HOUR, 3 * DAY];
    plan.begins_with_appends = one_in(4);
    if one_in(3) {
        // Records expire, and stay in the store.
        plan.first_pause = FirstPause::WithoutSweeps;
    }
    plan.incidents.retain(|incident| *incident != Backup);
    plan.weak_keys = pick(&[
        "events/",
        "events/",
        "data/",
        "manifest/",
        "journal/",
        "inbox/",
    ]);
    let mut plan = with_events(plan);
    plan.incidents
        .extend(EventHarm::some().into_iter().map(HarmEvents));
    if one_in(4) {
        plan.actions
            .extend([Events(EventJob::CrowdBesidePlaceholders); 3]);
    }
    plan.calls_per_incident = pick(&[2, 3, 10]);
    match fastrand::u32(..8) {
        0 => races::crowded_inbox(plan),
        1 => races::late_saves(plan),
        7 => races::overlapping_batches(plan),
        _ => plan,
    }
}

/// Erasures beside appends, rolls, merges, journals, collections and backups.
pub(super) fn erasure() -> Plan {
    let mut plan = Plan::mixed();
    if one_in(8) {
        return races::of_erasures(plan);
    }
    // Unchanged rows make it worthwhile for generations to share a pack.
    plan.idle_streams = pick(&[0, 6, 6]);
    plan.streams = vec![KEPT; pick(&[1, 2]) + plan.idle_streams];
    plan.creates_on_use = true;
    plan.actions = [
        vec![Append; 14],
        vec![Read; 3],
        subset(&[TrimOrSnapshot, Delete]),
    ]
    .concat();
    plan.has_small_manifests = !one_in(10);
    plan.record_sizes = pick(&[&[20][..], &[20, 100, 900, 1_200]]);
    plan.bursts = 2..3;
    plan.calls = 15..40;
    plan.gap_ms_max = pick(&[10, 150, 600]);
    plan.pauses_ms = &[SECOND, 20 * MINUTE, 2 * DAY];
    plan.weak_keys = pick(&["data/", "manifest/", "journal/", "erasure", "due/"]);
    if !one_in(4) {
        plan.feed = Some(FeedConfig {
            retention_policy: Some(RetentionPolicy::Infinite),
            ..feed_without_history()
        });
        plan.actions.push(ReadFeed);
    }
    if one_in(4) {
        // Enough chunks for a merge, which is due when an erasure begins.
        plan.has_many_refs = true;
        plan.record_sizes = &[20, 1_200, 1_200];
        plan.begins_with_appends = true;
        plan.calls = 45..55;
        plan.gap_ms_max = 1_000;
        plan.first_pause = FirstPause::WithoutSweeps;
        plan.opening = vec![Act(EraseTag), Sweep];
    }
    with_erasure(plan)
}

/// Erasures of names that are deleted and used again, beside lost manifests and their repairs, or between backups.
pub(super) fn erasure_and_tools() -> Plan {
    let mut plan = Plan::mixed();
    plan.streams = vec![KEPT];
    plan.creates_on_use = true;
    plan.cipher = None;
    plan.actions = [
        vec![Append; 10],
        vec![Read, ReadFeed, Delete, Delete, DeleteAndErase],
        subset(&[TrimOrSnapshot, ReplaceFeed]),
    ]
    .concat();
    plan.feed = Some(FeedConfig {
        // A repair numbers the events of a lost feed anew if the first ones have expired.
        retention_policy: Some(pick(&[RETENTIONS[0], RETENTIONS[0], RETENTIONS[2]])),
        ..feed_without_history()
    });
    plan.has_small_manifests = true;
    plan.calls = 15..35;
    plan.gap_ms_max = pick(&[150, 600]);
    plan.bursts = 2..3;
    plan.first_pause = FirstPause::UntilRemoval;
    // Until a repair, every sweep has work. So further long pauses would take long to simulate.
    plan.pauses_ms = &[SECOND, HOUR];
    match fastrand::u32(..4) {
        0 => with_erasure(tool_races::erasure_between_backups(plan)),
        1 => tool_races::loss_after_erasure(plan),
        2 => tool_races::erasure_after_loss(plan),
        _ => with_erasure(tool_races::many_losses(plan)),
    }
}

/// Readers with marks beside erasures. Half of the seeds also have an earlier release, lost chunks, or repairs and restores.
pub(super) fn marks() -> Plan {
    use EventJob::*;
    let mut plan = races::erasures_during_reads(Plan::mixed());
    plan.actions = [
        vec![Events(AdvanceCopy); 12],
        vec![Append, Append, EraseTag, ErasePositions, ErasePositions],
        subset(&[Events(DropStates), TrimOrSnapshot, ConfigureOrFork]),
    ]
    .concat();
    plan.calls = 30..45;
    plan.bursts = 2..4;
    // The longer pause has the cleanups of the erasures.
    plan.pauses_ms = &[SECOND, SECOND, 2 * DAY];
    match fastrand::u8(..6) {
        0 => plan
            .actions
            .extend([Events(ChangeRelease(Release::WithoutLists)); 2]),
        1 => {
            plan.incidents = vec![HarmEvents(EventHarm::LoseChunk)];
            plan.has_small_manifests = true;
        }
        2 => return with_damage(plan),
        _ => {}
    }
    plan
}

/// Saved states beside erasures. Two thirds of the seeds also have an earlier release, lost chunks, or repairs and restores.
pub(super) fn states() -> Plan {
    use EventJob::*;
    let mut plan = races::erasures_during_reads(Plan::mixed());
    plan.actions = [
        [Events(FoldAroundErasures), Append].repeat(5),
        vec![
            Events(Fold),
            Events(Fold),
            Events(SaveState),
            ErasePositions,
        ],
        subset(&[Events(DropStates), TrimOrSnapshot, ConfigureOrFork]),
    ]
    .concat();
    plan.tags = 20;
    plan.calls = 20..30;
    plan.gap_ms_max = pick(&[1_500, 4_000]);
    plan.bursts = 3..4;
    plan.pauses_ms = &[SECOND, 2 * DAY];
    match fastrand::u8(..6) {
        0 | 1 => {
            let release = pick(&[
                Release::WithoutLists,
                Release::WithoutStatesEpoch,
                Release::WithoutStatesEpoch,
            ]);
            plan.actions.extend([Events(ChangeRelease(release)); 2]);
        }
        2 => {
            plan.incidents = vec![HarmEvents(EventHarm::LoseChunk)];
            plan.has_small_manifests = true;
        }
        3 => return with_damage(plan),
        _ => {}
    }
    plan
}

/// Subscriptions of all types. In a quarter of the seeds, only receivers and workers fail.
pub(super) fn subscriptions() -> Plan {
    let mut plan = Plan::random();
    plan.streams = vec![
        if one_in(3) {
            Kind::S2(RetentionPolicy::Age(5))
        } else {
            KEPT
        },
        KEPT,
    ];
    plan.actions = vec![Append; 8];
    plan.has_cold_readers = false;
    plan.record_sizes = &[0, 20];
    plan.calls = 30..45;
    plan.gap_ms_max = pick(&[400, 1_500]);
    plan.weak_keys = "subscriptions/";
    plan.incidents.retain(|incident| *incident != Backup);
    if one_in(4) {
        plan.faults.clear();
        plan.incidents.clear();
        plan.cancels = false;
    }
    with_subscriptions(plan)
}

/// The timers of two streams reach their subscription through the feed.
pub(super) fn feed_timers() -> Plan {
    use SubscriptionJob::*;
    let mut plan = subscriptions();
    plan.has_feed_timers = true;
    // Without caches, the searches for so many timers take minutes to simulate.
    plan.has_caches = true;
    plan.actions = [AppendTimers, AppendTimers, OperateTimers]
        .map(Subscriptions)
        .to_vec();
    plan.gap_ms_max = pick(&[150, 400, 1_500]);
    plan.weak_keys = pick(&["subscriptions/", "feed-markers/", "manifest/"]);
    plan
}

/// Sessions fill their write windows, so that commits with several chunks meet other writers, erasures and faults.
pub(super) fn pipelining() -> Plan {
    let mut plan = Plan::mixed();
    plan.roles.truncate(2);
    plan.streams = vec![KEPT];
    plan.creates_on_use = true;
    plan.has_pipelining = true;
    plan.has_small_manifests = true;
    plan.has_many_refs = !one_in(4);
    // A writer that always uses the inbox has no window.
    plan.conflicts_before_inbox = pick(&[1, 2, 2]);
    plan.actions = [
        vec![Append, Append, Append, CheckTail, Follow],
        subset(&[SessionOrProducer, TrimOrSnapshot, ConfigureOrFork]),
    ]
    .concat();
    plan.actions.extend(one_in(6).then_some(Delete));
    plan.record_sizes = &[300, 1_200, 1_200, 1_200];
    plan.appends_per_stray = 1;
    plan.bursts = 3..6;
    plan.calls = 1..5;
    plan.gap_ms_max = 200;
    plan.pauses_ms = &[30 * SECOND, 5 * MINUTE, 5 * MINUTE, 2 * DAY];
    plan.incidents.retain(|incident| *incident != Backup);
    plan.incidents.extend([Freeze, Freeze, CutOff]);
    plan.calls_per_incident = pick(&[2, 4]);
    plan.faults.push(Fault::DropAfterApply);
    plan.requests_per_fault = pick(&[30, 100, 300]);
    plan.weak_keys = pick(&["manifest/", "manifest/", "data/"]);
    if one_in(4) {
        plan = plan.with_feeds();
    }
    if one_in(2) {
        plan.actions.extend([ErasePositions; 5]);
        plan = with_erasure(plan);
    }
    plan
}

/// Followers get hints from the server that owns their stream, while other processes read, write and delete it.
pub(super) fn hints() -> Plan {
    let mut plan = Plan::mixed();
    plan.roles[..2].fill(Role::Server);
    plan.streams = vec![KEPT; pick(&[1, 2])];
    plan.creates_on_use = true;
    plan.has_hints = true;
    plan.journal = Some(eager());
    plan.conflicts_before_inbox = 2;
    plan.actions = [
        vec![Append; 8],
        vec![FollowLong; 4],
        vec![CheckTail, CheckTail, Read, AppendAtTail],
        subset(&[TrimOrSnapshot, ConfigureOrFork, Delete]),
    ]
    .concat();
    // The largest appends bypass the journal, so only a hint or a poll of the manifest shows them.
    plan.record_sizes = &[0, 20, 20, 100, 5_000];
    plan.appends_per_stray = pick(&[8, 30]);
    plan.bursts = 1..3;
    plan.calls = 25..45;
    plan.gap_ms_max = pick(&[400, 1_000]);
    plan.pauses_ms = &[20 * SECOND, 5 * MINUTE];
    plan.incidents.retain(|incident| *incident != Backup);
    plan.calls_per_incident = pick(&[10, 20]);
    plan
}

/// Eight functions write one stream at random times, and meet in its inbox. New functions keep replacing old ones.
pub(super) fn many_functions() -> Plan {
    let mut plan = Plan::mixed();
    plan.roles = vec![Role::Function; 8];
    plan.prefers_idle_processes = true;
    plan.appends_per_stray = 1;
    plan.conflicts_before_inbox = 2;
    plan.creates_on_use = true;
    plan.actions = [
        vec![Append; 20],
        vec![SessionOrProducer; 3],
        vec![AppendAtTail, Read],
        subset(&[FenceOrWriterSeq, TrimOrSnapshot, Delete]),
    ]
    .concat();
    plan.streams = vec![KEPT];
    if one_in(3) {
        plan.streams[0] = Kind::Durable {
            is_json: one_in(2),
            idle_ms: None,
        };
        plan.actions.push(Pipeline);
    }
    plan.bursts = 1..3;
    plan.calls = 40..60;
    // An express store is six times as fast, so its appends must come closer to overlap.
    plan.gap_ms_max = match plan.has_express_store {
        true => 12,
        false => pick(&[60, 100, 150]),
    };
    plan.pauses_ms = &[SECOND, 5 * MINUTE];
    plan.incidents.retain(|incident| *incident != Backup);
    plan.incidents.extend([Restart, Restart, RefusedWrites]);
    plan.calls_per_incident = pick(&[3, 6]);
    plan.incident_ms = one_in(2).then_some(100..1_500);
    plan.weak_keys = pick(&["inbox/", "inbox/", "manifest/"]);
    plan.hides_early_submissions = one_in(3);
    match fastrand::u32(..6) {
        0 => plan.with_feeds(),
        1 | 2 if plan.streams[0] == KEPT => with_events(plan),
        3 if plan.streams[0] == KEPT => with_erasure(plan),
        _ => plan,
    }
}

/// Makes the first stream one whose records can be searched. The product refuses that for encrypted streams.
fn with_searches(mut plan: Plan) -> Plan {
    if plan.streams[0].is_durable() {
        plan.streams[0] = KEPT;
    }
    if plan.cipher.take().is_some() && plan.erases() {
        plan.actions.push(EraseTag);
    }
    plan
}

fn with_events(plan: Plan) -> Plan {
    use EventJob::*;
    let mut plan = with_searches(plan);
    let mut jobs = [Decide, Decide, Decide, Guess, Repeat, Read].repeat(3);
    jobs.extend([NextPage; 5]);
    jobs.push(Crowd);
    if plan.erases() {
        jobs.extend([Watch, AdvanceCopy, AdvanceCopy]);
    }
    jobs.extend(one_in(2).then_some(Index));
    if !one_in(3) {
        jobs.extend([Fold; 6]);
        jobs.extend([SaveState; 2]);
        jobs.extend(one_in(2).then_some(DropStates));
    }
    if plan.feed.is_some() {
        jobs.extend([QueryFeed; 2]);
    } else if one_in(5) {
        jobs.push(Large);
    }
    plan.actions.extend(jobs.into_iter().map(Events));
    plan.tags = 12;
    if one_in(3) {
        // A chunk that returns after a cleanup would bring its erased content back.
        let harms = EventHarm::some()
            .into_iter()
            .filter(|harm| *harm != EventHarm::HideChunk || !plan.erases());
        plan.incidents
            .extend(harms.map(HarmEvents).collect::<Vec<_>>());
    }
    plan
}

fn with_erasure(mut plan: Plan) -> Plan {
    if plan.streams[0].is_durable() {
        plan.streams[0] = KEPT;
    }
    plan.actions
        .extend([ErasePositions, Resend, Resend, Resend]);
    plan.actions
        .extend(plan.cipher.is_none().then_some(EraseTag));
    plan.actions.extend(one_in(3).then_some(DeleteAndErase));
    if plan.cipher.is_some() {
        plan.opening.retain(|incident| *incident != Act(EraseTag));
    }
    plan
}

fn with_subscriptions(plan: Plan) -> Plan {
    use SubscriptionJob::*;
    let mut plan = with_searches(plan);
    let feed = plan.feed.take().unwrap_or_else(feed_without_history);
    plan.feed = Some(FeedConfig {
        retention_policy: Some(RetentionPolicy::Infinite),
        ..feed
    });
    // A subscription needs its feed from the start, and ends with its feed or stream.
    let endings: &[Action] = if one_in(4) {
        &[]
    } else {
        &[Delete, DeleteAndErase, DeleteContainer, ReplaceFeed]
    };
    plan.actions.retain(|action| {
        !endings.contains(action) && !matches!(action, EnableFeed | Events(EventJob::Large))
    });
    let jobs = [
        vec![AppendMessage; 4],
        vec![Work; 4],
        vec![AppendTimers; 5],
        vec![OperateTimers; 3],
        vec![DeleteMessages, Pause, Rewind, ParkOrResend],
    ];
    plan.actions
        .extend(jobs.concat().into_iter().map(Subscriptions));
    // Servers that deliver are never idle, so long pauses would take long to simulate.
    plan.pauses_ms = if plan.has_only_failing_receivers() {
        &[20 * SECOND]
    } else {
        &[20 * SECOND, 5 * MINUTE]
    };
    plan
}

fn with_damage(mut plan: Plan) -> Plan {
    if one_in(2) {
        plan.faults.clear();
    }
    plan.requests_per_fault = plan.requests_per_fault.max(100);
    plan.actions.extend(one_in(3).then_some(Protect));
    plan.incidents.extend([HarmStore, Backup, Prune].repeat(3));
    plan.incidents.extend([
        Repair, Repair, Restore, Restore, Verify, HarmBackup, Unmount,
    ]);
    plan.calls_per_incident = pick(&[3, 6]);
    plan.begins_with_appends = !plan.erases() || one_in(2);
    plan.bursts.end += u32::from(plan.begins_with_appends);
    plan.opening.push(Backup);
    if !plan.has_subscriptions() {
        plan.pauses_ms = &[SECOND, 2 * HOUR, 3 * DAY, 20 * DAY];
    }
    plan
}
