//! Plans that make one kind of race frequent, because the other plans almost never reach it.
//!
//! Each changes a mixed plan only as far as its race needs.

use leat::types::config::RetentionPolicy;
use leat::types::feed::FeedConfig;

use super::events::EventJob::{Collect, Crowd, Decide, DropStates, Fold, Index, SaveState, Watch};
use super::network::{ANSWER_LATE, APPLY_LATE, DELAY};
use super::plan::Action::*;
use super::plan::Incident::*;
use super::plan::{FirstPause, Incident, Kind, Plan, RETENTIONS, Role};
use super::{HOUR, MINUTE, SECOND, one_in, pick};
use crate::fault::Fault;
use crate::helpers::feeds::feed_without_history;
use crate::helpers::journals::eager;

const KEPT: Kind = Kind::S2(RetentionPolicy::Infinite);
const DURABLE: Kind = Kind::Durable {
    is_json: true,
    idle_ms: None,
};

pub(super) fn random(plan: Plan) -> Plan {
    let mut races: Vec<fn(Plan) -> Plan> = vec![
        stale_responses,
        deleted_streams,
        deleted_containers,
        deleted_sources,
        late_entries,
        late_commits,
        first_uploads,
        expiry,
        overlapping_backups,
    ];
    races.extend::<[fn(Plan) -> Plan; 3]>(match plan.feed {
        Some(_) => [uncollected_records, missing_checkpoint, large_backlog],
        None => [longer_retention, longer_retention, deleted_containers],
    });
    pick(&races)(plan)
}

pub(super) fn of_editions(plan: Plan) -> Plan {
    pick::<fn(Plan) -> Plan>(&[expiring_states, erasures_during_reads])(plan)
}

pub(super) fn of_erasures(plan: Plan) -> Plan {
    pick::<fn(Plan) -> Plan>(&[quiet_owner, erasures_during_reads])(plan)
}

/// Appends with tolerances wait in the inbox, so that other processes judge them.
pub(super) fn crowded_inbox(plan: Plan) -> Plan {
    Plan {
        roles: vec![Role::Function; 4],
        conflicts_before_inbox: 0,
        actions: [vec![Events(Crowd); 3], vec![Events(Decide), Append]].concat(),
        appends_per_stray: 1,
        bursts: 1..2,
        begins_with_appends: false,
        calls: 25..35,
        gap_ms_max: pick(&[100, 200]),
        calls_per_incident: 20,
        ..plan
    }
}

/// Collectors on several processes store the same messages, in half of the seeds through the inbox.
pub(super) fn overlapping_batches(mut plan: Plan) -> Plan {
    if one_in(2) {
        plan = crowded_inbox(plan);
    }
    let others = plan.actions.len();
    plan.actions.extend(vec![Events(Collect); 2 * others]);
    plan.appends_per_stray = pick(&[1, 1, 3]);
    plan.calls = 12..24;
    plan
}

/// States arrive at processes that have not noticed the end of their edition.
pub(super) fn late_saves(plan: Plan) -> Plan {
    let jobs = [
        vec![SaveState; 5],
        vec![Fold; 3],
        vec![DropStates, DropStates, Decide],
    ];
    Plan {
        has_caches: true,
        actions: jobs.concat().into_iter().map(Events).collect(),
        bursts: 2..3,
        begins_with_appends: true,
        calls: 25..35,
        gap_ms_max: 800,
        calls_per_incident: 20,
        pauses_ms: &[SECOND],
        first_pause: FirstPause::Usual,
        opening: vec![Act(Events(Index))],
        ..plan
    }
}

/// Events expire one by one, while readers wait for their states.
fn expiring_states(plan: Plan) -> Plan {
    Plan {
        streams: vec![Kind::S2(RetentionPolicy::Age(1))],
        creates_on_use: true,
        cipher: None,
        actions: [
            vec![Events(Fold); 6],
            vec![Events(Decide), Events(SaveState)],
        ]
        .concat(),
        bursts: 1..2,
        calls: 70..90,
        gap_ms_max: 600,
        incidents: vec![HeldResponses],
        calls_per_incident: 2,
        incident_ms: Some(SECOND..2 * SECOND),
        pauses_ms: &[MINUTE],
        weak_keys: "events/",
        ..plan
    }
}

/// Erasures change a stream and its feed while they are being read. No append makes a reader of the feed search again.
pub(super) fn erasures_during_reads(mut plan: Plan) -> Plan {
    plan.roles.truncate(2);
    plan.incidents.retain(|incident| *incident != Backup);
    Plan {
        streams: vec![KEPT],
        creates_on_use: true,
        cipher: None,
        feed: Some(FeedConfig {
            retention_policy: Some(RetentionPolicy::Infinite),
            ..feed_without_history()
        }),
        actions: [
            vec![Events(Watch); 10],
            vec![Events(Fold); 4],
            vec![Events(SaveState), EraseTag, EraseTag, ErasePositions],
        ]
        .concat(),
        record_sizes: &[0, 20],
        bursts: 2..3,
        begins_with_appends: true,
        calls: 25..35,
        gap_ms_max: 400,
        calls_per_incident: 20,
        pauses_ms: &[SECOND],
        requests_per_fault: 300,
        weak_keys: pick(&["feed-markers/", "events/"]),
        ..plan
    }
}

/// Other processes erase in a stream whose owner needs no manifest to answer reads, because it gets no further appends.
fn quiet_owner(mut plan: Plan) -> Plan {
    plan.roles[0] = Role::Server;
    Plan {
        streams: vec![KEPT],
        creates_on_use: true,
        cipher: None,
        has_express_store: false,
        has_small_manifests: true,
        has_caches: true,
        journal: Some(eager()),
        actions: [vec![Read; 8], vec![EraseTag, EraseTag, ErasePositions]].concat(),
        record_sizes: &[0, 20],
        appends_per_stray: 1_000,
        tags: 20,
        bursts: 2..3,
        begins_with_appends: true,
        calls: 20..30,
        gap_ms_max: 400,
        incidents: Vec::new(),
        pauses_ms: &[SECOND],
        requests_per_fault: 300,
        ..plan
    }
}

/// Tail checks wait in one process for responses that the commits of another have made stale.
fn stale_responses(plan: Plan) -> Plan {
    Plan {
        streams: vec![plan.streams[0]],
        journal: plan.journal.filter(|_| one_in(4)),
        actions: vec![Append, CheckTail, CheckTail],
        record_sizes: &[0, 20],
        appends_per_stray: 1,
        calls: 30..60,
        gap_ms_max: pick(&[100, 200]),
        incidents: vec![HeldResponses],
        calls_per_incident: 6,
        incident_ms: Some(400..1_200),
        weak_keys: "manifest/",
        ..plan
    }
}

/// A stream is deleted before a writer has found out what became of its append.
fn deleted_streams(plan: Plan) -> Plan {
    Plan {
        streams: vec![KEPT],
        conflicts_before_inbox: pick(&[0, 2]),
        journal: None,
        actions: [vec![Append; 6], vec![Read, Read, Delete]].concat(),
        appends_per_stray: 1,
        gap_ms_max: 150,
        incidents: vec![Congestion],
        calls_per_incident: 10,
        faults: vec![Fault::DropAfterApply, ANSWER_LATE, DELAY],
        requests_per_fault: 50,
        weak_keys: "manifest/",
        ..plan
    }
}

/// Creations with slow requests meet the deletions of streams, basins and buckets.
fn deleted_containers(plan: Plan) -> Plan {
    Plan {
        streams: pick(&[&[KEPT; 2][..], &[DURABLE], &[DURABLE]]).to_vec(),
        actions: [vec![DeleteContainer; 10], vec![Create, CheckTail]].concat(),
        record_sizes: &[20],
        calls: 30..60,
        gap_ms_max: pick(&[300, 600]),
        faults: pick(&[&[DELAY, ANSWER_LATE][..], &[ANSWER_LATE]]).to_vec(),
        requests_per_fault: 15,
        weak_keys: pick(&["catalog/", "catalog/", "manifest/"]),
        ..plan
    }
}

/// A stream is forked while it is being deleted.
fn deleted_sources(plan: Plan) -> Plan {
    Plan {
        streams: vec![DURABLE; 3],
        actions: vec![Append, ConfigureOrFork, Delete, Delete, CheckTail],
        record_sizes: &[20],
        calls: 30..60,
        gap_ms_max: 150,
        faults: vec![DELAY, ANSWER_LATE],
        requests_per_fault: 50,
        weak_keys: "due/",
        ..plan
    }
}

/// A catalog entry arrives after its stream was deleted and created again.
fn late_entries(plan: Plan) -> Plan {
    Plan {
        streams: vec![DURABLE; 2],
        has_small_manifests: true,
        actions: vec![Append, Delete, Delete],
        record_sizes: &[1_200],
        gap_ms_max: 600,
        faults: vec![APPLY_LATE],
        requests_per_fault: 15,
        weak_keys: "catalog/",
        ..plan
    }
}

/// A server can write its journal, but its commits of the manifest arrive after it has given them up.
fn late_commits(mut plan: Plan) -> Plan {
    plan.roles[0] = Role::Server;
    Plan {
        streams: vec![KEPT; 3],
        creates_on_use: true,
        has_express_store: false,
        has_small_manifests: false,
        journal: Some(eager()),
        actions: vec![Append],
        record_sizes: &[0, 0, 20, 20, 20, 100, 5_000],
        appends_per_stray: 100,
        calls: 30..50,
        gap_ms_max: 1_500,
        incidents: vec![PartlyCutOff],
        calls_per_incident: 12,
        incident_ms: Some(6 * SECOND..8 * SECOND),
        faults: vec![APPLY_LATE],
        weak_keys: "manifest/",
        ..plan
    }
}

/// Processes crash while short streams get their first chunk.
fn first_uploads(plan: Plan) -> Plan {
    Plan {
        streams: vec![KEPT; 12],
        creates_on_use: true,
        has_express_store: false,
        has_small_manifests: true,
        conflicts_before_inbox: 2,
        actions: vec![Append],
        record_sizes: &[0, 0, 0, 0, 20, 20, 20, 1_200],
        gap_ms_max: 300,
        incidents: vec![Crash],
        calls_per_incident: 3,
        ..plan
    }
}

/// The first sweep finds expired records, while its process suffers from an incident.
fn late_sweep(plan: Plan, incident: Incident) -> Plan {
    Plan {
        streams: vec![Kind::S2(RETENTIONS[0]); 3],
        creates_on_use: true,
        has_small_manifests: true,
        record_sizes: &[300, 1_200],
        calls: 20..40,
        gap_ms_max: 150,
        first_pause: FirstPause::WithoutSweeps,
        opening: vec![incident, Sweep],
        incidents: Vec::new(),
        // Longer than the repetitions of a request.
        incident_ms: Some(MINUTE..2 * MINUTE),
        ..plan
    }
}

/// A retention is extended, and readers find the records again, while a sweep is about to remove them.
fn longer_retention(plan: Plan) -> Plan {
    Plan {
        has_express_store: false,
        actions: [vec![Append; 3], vec![Read; 5], vec![ConfigureOrFork]].concat(),
        calls: 40..60,
        incident_ms: Some(2 * SECOND..3 * SECOND),
        weak_keys: "manifest/",
        ..late_sweep(plan, HeldResponses)
    }
}

/// A sweep finds expired records that it cannot add to their feed.
fn uncollected_records(plan: Plan) -> Plan {
    Plan {
        actions: vec![Append],
        weak_keys: "feed-markers/",
        ..late_sweep(plan, PartlyCutOff)
    }
}

/// A sweep finds expired events, and cannot write the checkpoint of their feed.
fn missing_checkpoint(plan: Plan) -> Plan {
    Plan {
        feed: plan.feed.clone().map(|feed| FeedConfig {
            retention_policy: Some(RETENTIONS[0]),
            ..feed
        }),
        actions: vec![Append, Append, Append, ReadFeed],
        // Otherwise collectors write a checkpoint every few events.
        has_small_manifests: false,
        weak_keys: "feeds/",
        ..late_sweep(plan, PartlyCutOff)
    }
}

/// A feed lacks more records of a stream than a collector reads at once. Its streams are busy in turns, so a step needs more than
/// its share of one.
fn large_backlog(plan: Plan) -> Plan {
    Plan {
        streams: vec![KEPT; 2],
        creates_on_use: true,
        actions: vec![Append],
        // Then a step of a collection has room for a few events only.
        has_small_manifests: true,
        record_sizes: &[300, 1_200],
        calls_per_choice: 6,
        calls: 30..50,
        gap_ms_max: 1_500,
        incidents: Vec::new(),
        ..plan
    }
}

/// Some processes still use a stream when others find it expired.
fn expiry(plan: Plan) -> Plan {
    Plan {
        streams: vec![Kind::Durable {
            is_json: true,
            idle_ms: Some(2 * HOUR),
        }],
        has_express_store: false,
        journal: None,
        actions: vec![Append, Create],
        appends_per_stray: 1,
        calls: 8..16,
        gap_ms_max: 30,
        incidents: Vec::new(),
        incident_ms: Some(300..SECOND),
        first_pause: FirstPause::UntilExpiry,
        opening: vec![HeldResponses],
        weak_keys: "manifest/",
        ..plan
    }
}

/// Backups are pruned while others run.
fn overlapping_backups(plan: Plan) -> Plan {
    Plan {
        calls: 8..20,
        gap_ms_max: 600,
        incidents: vec![Backup, Backup, Prune, Prune, Prune, Prune, Prune],
        calls_per_incident: 2,
        ..plan
    }
}
