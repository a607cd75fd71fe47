//! Plans that make one kind of race frequent, because the other plans almost never reach it.
//!
//! Each changes a mixed plan only as far as its race needs.

use leat::types::config::RetentionPolicy;

use super::plan::Action::*;
use super::plan::Fault::*;
use super::plan::Incident::*;
use super::plan::{FirstPause, Kind, Plan, RETENTIONS, Role};
use super::{HOUR, one_in, pick};
use crate::journals::eager;

const KEPT: Kind = Kind::S2(RetentionPolicy::Infinite);
const DURABLE: Kind = Kind::Durable { is_json: true, idle_ms: None };

pub(super) fn random(plan: Plan) -> Plan {
    let races = [
        stale_responses,
        deleted_streams,
        deleted_containers,
        deleted_containers,
        late_commits,
        first_uploads,
        late_sweep,
        late_sweep,
        expiry,
        overlapping_backups,
    ];
    pick(&races)(plan)
}

/// Tail checks wait in one process for responses that the commits of another have made stale.
fn stale_responses(plan: Plan) -> Plan {
    Plan {
        streams: vec![plan.streams[0]],
        journal: plan.journal.clone().filter(|_| one_in(4)),
        actions: vec![Append, CheckTail, CheckTail],
        record_sizes: &[0, 20],
        appends_per_stray: 1,
        gap_ms_max: pick(&[60, 150]),
        incidents: vec![HeldResponses],
        calls_per_incident: 8,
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
        faults: vec![ResponseLost, SlowResponse, SlowRequest],
        requests_per_fault: 50,
        weak_keys: "manifest/",
        ..plan
    }
}

/// Creations with slow or late requests meet the deletions of streams, basins and buckets.
fn deleted_containers(plan: Plan) -> Plan {
    Plan {
        streams: vec![pick(&[KEPT, DURABLE]); pick(&[1, 2])],
        has_small_manifests: true,
        actions: [vec![DeleteContainer; 6], vec![Append, Create, Delete, Delete, CheckTail]].concat(),
        record_sizes: &[20, 1_200],
        gap_ms_max: pick(&[150, 600]),
        faults: pick(&[&[SlowRequest, SlowResponse][..], &[SlowResponse], &[SlowRequest, Late]]).to_vec(),
        requests_per_fault: 15,
        weak_keys: pick(&["catalog/", "catalog/", "manifest/"]),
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
        record_sizes: &[0, 0, 0, 0, 20, 20, 20, 20, 100, 5_000],
        appends_per_stray: 100,
        calls: 30..50,
        gap_ms_max: 1_500,
        incidents: vec![CutOff],
        calls_per_incident: 8,
        faults: vec![Late],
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

/// The first sweep finds expired records. It cannot collect their feed, or it is so slow that their retention changes.
fn late_sweep(plan: Plan) -> Plan {
    let plan = Plan {
        streams: vec![Kind::S2(RETENTIONS[0]); 2],
        creates_on_use: true,
        has_small_manifests: true,
        record_sizes: &[300, 1_200],
        first_pause: FirstPause::WithoutSweeps,
        incidents: vec![Sweep],
        calls_per_incident: 20,
        ..plan
    };
    let Some(mut feed) = plan.feed.clone() else {
        let actions = [vec![Append; 3], vec![Read; 3], vec![ConfigureOrFork]].concat();
        return Plan { actions, opening: Some(Congestion), weak_keys: "index/", ..plan };
    };
    let (weak_keys, actions) = if one_in(2) {
        ("feed-markers/", vec![Append])
    } else {
        feed.retention_policy = Some(RETENTIONS[0]);
        ("feeds/", vec![Append, Append, Append, ReadFeed])
    };
    Plan { feed: Some(feed), actions, opening: Some(CutOff), weak_keys, ..plan }
}

/// Some processes still use a stream when others find it expired.
fn expiry(plan: Plan) -> Plan {
    Plan {
        streams: vec![Kind::Durable { is_json: true, idle_ms: Some(2 * HOUR) }],
        has_express_store: false,
        journal: None,
        actions: vec![Append, Append, Create, Create, CheckTail],
        appends_per_stray: 1,
        calls: 8..16,
        gap_ms_max: 60,
        first_pause: FirstPause::UntilExpiry,
        opening: Some(HeldResponses),
        weak_keys: "manifest/",
        ..plan
    }
}

/// Backups are pruned while others run.
fn overlapping_backups(plan: Plan) -> Plan {
    Plan {
        calls: 8..20,
        gap_ms_max: 600,
        incidents: vec![Backup, Prune, Prune],
        calls_per_incident: 2,
        ..plan
    }
}
