//! Saved states that outlive the erasures of other events, and the sweeps that remove the rest.

use std::time::Duration;

use leat::storage::{cas::header::Document, format::manifest::Manifest};
use leat::store::Operation;
use leat::{Erase, NewEvent, sweeper};
use serde_json::{Value, json};

use crate::helpers::backups::{DAY, keeping, small};
use crate::helpers::cluster::{Cluster, Process, basin, name, target};
use crate::helpers::erasure::{secret, secrets_in};
use crate::helpers::fake_store::Fault;
use crate::helpers::repair::repair;
use crate::helpers::requests::call_path;
use crate::helpers::restored_feeds::enable;

const HOUR: u64 = 3_600_000;
/// Takes the place of the id of an index in the keys of states.
const STATES_FOLDER: &str = "74686520736176656420737461746573/";

/// Appends events whose data is the secret of their position. The tags `0` to `9` take turns.
async fn with_events(cluster: &Cluster, count: usize) -> Process {
    let process = keeping(cluster).await;
    append(&process, 0..count).await;
    process
}

async fn append(process: &Process, positions: std::ops::Range<usize>) {
    let event = |at: &usize| {
        let data = json!(secret(*at)).to_string();
        NewEvent::new("noted", data).with_tag((at % 10).to_string())
    };
    for batch in Vec::from_iter(positions).chunks(500) {
        let events = batch.iter().map(event).collect();
        let stream = target("s");
        let appended = process
            .service
            .events()
            .append_events(&stream, events, None)
            .await;
        appended.expect("answered").expect("stored");
        process.service.wait_until_idle().await;
    }
}

/// A fold of the events with one tag, in a stream or feed.
#[derive(Clone, Copy)]
struct Fold<'a> {
    stream: &'a str,
    name: &'a str,
    tag: u8,
}

fn of_tag(tag: u8) -> Fold<'static> {
    Fold {
        stream: "s",
        name: "all",
        tag,
    }
}

impl Fold<'_> {
    fn query(self) -> Value {
        json!([{"tags": [self.tag.to_string()]}])
    }

    async fn read(self, process: &Process) -> Value {
        let path = format!("{}/events/query?state={}", self.stream, self.name);
        let body = json!({"query": self.query()});
        let (status, page) = call_path(process, "POST", &path, &body).await;
        assert_eq!(status, 200, "{page}");
        page
    }

    async fn state(self, process: &Process) -> Value {
        self.read(process).await["state"]["data"].clone()
    }

    async fn save_at(self, process: &Process, position: u64, data: &str) {
        let edition = &self.read(process).await["edition"];
        let body = json!({"name": self.name, "query": self.query(), "position": position, "edition": edition, "data": data});
        let path = format!("{}/state", self.stream);
        let (status, answer) = call_path(process, "PUT", &path, &body).await;
        assert_eq!(status, 204, "{answer}");
    }
}

async fn erase(process: &Process, position: u64) {
    let erasures = process.service.erasures();
    let (container, stream) = ((&basin()).into(), name("s"));
    let request = Erase::positions([position]);
    let erased = Box::pin(erasures.erase_records(&container, &stream, &request)).await;
    assert!(erased.expect("erased").is_complete);
}

/// Sweeps as in production, where a visit seldom searches for orphans.
async fn sweep(process: &Process) {
    let report = process.sweep_as(sweeper::Options::default()).await;
    assert_eq!(report.expect("swept").failures, 0);
}

/// Lets the erasures so far reach their cleanup.
async fn await_cleanups(cluster: &Cluster) {
    cluster.clock.advance_ms(HOUR);
    sweep(&cluster.process()).await;
    cluster.clock.advance_ms(26 * HOUR);
}

async fn clean_up(cluster: &Cluster) {
    await_cleanups(cluster).await;
    sweep(&cluster.process()).await;
}

async fn has_secret(cluster: &Cluster, number: usize) -> bool {
    secrets_in(&*cluster.store).await.contains_key(&number)
}

async fn state_keys(process: &Process) -> Vec<String> {
    let listed = process.service_list("index/").await.into_iter();
    listed
        .map(|it| it.key)
        .filter(|key| is_state(key))
        .collect()
}

fn is_state(key: &str) -> bool {
    key.contains(STATES_FOLDER) && !key.ends_with("tested")
}

fn states_read(process: &Process) -> usize {
    let is_read = |(operation, key): &&(_, String)| *operation == Operation::Get && is_state(key);
    process.faults.log().iter().filter(is_read).count()
}

#[apply(simulated_test!)]
async fn a_state_outlives_an_erasure_unless_it_has_an_erased_event() {
    let cluster = small();
    let process = with_events(&cluster, 30).await;
    of_tag(1).save_at(&process, 29, "another tag").await;
    of_tag(2).save_at(&process, 21, "earlier events").await;
    of_tag(3).save_at(&process, 13, &secret(13)).await;
    let before = of_tag(1).read(&process).await;
    erase(&process, 13).await;
    erase(&process, 22).await;
    assert!(has_secret(&cluster, 13).await);

    for is_clean in [false, true] {
        if is_clean {
            clean_up(&cluster).await;
        }
        let reader = cluster.process();
        let after = of_tag(1).read(&reader).await;
        assert_eq!(after["state"], before["state"]);
        assert_ne!(after["edition"], before["edition"]);
        let page = of_tag(2).read(&reader).await;
        assert_eq!(page["state"]["data"], "earlier events");
        assert_eq!(page["events"][0]["erased"], true);
        assert_eq!(of_tag(3).state(&reader).await, Value::Null);
    }
    assert!(!has_secret(&cluster, 13).await);
}

#[apply(simulated_test!)]
async fn the_states_of_a_feed_follow_the_same_rules() {
    let cluster = small();
    let process = keeping(&cluster).await;
    enable(&process).await;
    append(&process, 0..10).await;
    call_path(&process, "PUT", "$all/index", &json!({})).await;
    let [kept, touched] = [1, 2].map(|tag| Fold {
        stream: "$all",
        ..of_tag(tag)
    });
    let head = kept.read(&process).await["head"].as_u64().expect("a head");
    kept.save_at(&process, head, "kept").await;
    touched.save_at(&process, head, &secret(2)).await;
    erase(&process, 2).await;
    assert_eq!(touched.state(&process).await, Value::Null);
    clean_up(&cluster).await;
    assert_eq!(kept.state(&cluster.process()).await, "kept");
    assert!(!has_secret(&cluster, 2).await);
}

#[apply(simulated_test!)]
async fn many_erasures_cost_a_state_few_requests_and_only_once() {
    let cluster = Cluster::timed();
    let process = with_events(&cluster, 5_000).await;
    of_tag(1).save_at(&process, 4_999, "kept").await;
    for number in 0..30 {
        erase(&process, number * 160).await;
    }
    clean_up(&cluster).await;
    let requests = async || {
        let reader = cluster.process();
        assert_eq!(of_tag(1).state(&reader).await, "kept");
        reader.faults.log().len()
    };
    // The basin, the manifest, the state, its new mark, and the segments of 4,096 and of three times 256 events.
    assert_eq!(requests().await, 4 + 4);
    assert_eq!(requests().await, 3);
}

#[apply(simulated_test!)]
async fn a_newer_mark_does_not_undo_a_later_save() {
    let cluster = Cluster::timed();
    let process = with_events(&cluster, 200).await;
    of_tag(1).save_at(&process, 199, "distrusted").await;
    let erasures = process.service.erasures();
    let (container, stream) = ((&basin()).into(), name("s"));
    let request = Erase::positions((0..200).step_by(10));
    let erased = Box::pin(erasures.erase_records(&container, &stream, &request)).await;
    assert!(erased.expect("erased").is_complete);

    let reader = cluster.process();
    let late = Fault::ApplyLate(Duration::from_secs(5));
    for operation in [Operation::Put, Operation::Replace] {
        reader.faults.inject(operation, "index/", 1, late);
    }
    assert_eq!(of_tag(1).state(&reader).await, "distrusted");
    of_tag(1).save_at(&process, 199, "rebuilt").await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(of_tag(1).state(&cluster.process()).await, "rebuilt");
}

#[apply(simulated_test!)]
async fn dropping_and_a_change_of_the_retention_end_the_states_that_have_outlived_erasures() {
    let retention = json!({"retention_policy": {"age": 3_600}});
    for (method, path, body) in [
        ("DELETE", "s/state", Value::Null),
        ("PATCH", "s", retention),
    ] {
        let cluster = small();
        let process = with_events(&cluster, 10).await;
        of_tag(1).save_at(&process, 9, "ended").await;
        erase(&process, 2).await;
        let faults = &process.faults;
        faults.inject(Operation::Delete, "index/", 100, Fault::Refused);
        assert!(call_path(&process, method, path, &body).await.0 < 300);
        assert_eq!(state_keys(&process).await.len(), 1);
        assert_eq!(of_tag(1).state(&process).await, Value::Null, "{method}");
        erase(&process, 3).await;
        assert_eq!(of_tag(1).state(&process).await, Value::Null, "{method}");
    }
}

#[apply(simulated_test!)]
async fn an_erasure_in_an_earlier_copy_of_a_manifest_does_not_hide_below_the_mark_of_a_state() {
    let cluster = small();
    let process = with_events(&cluster, 30).await;
    // Erasures remove the chunks that they replace, so the copy keeps them, too.
    let mut earlier = Vec::new();
    for listed in process.service_list("").await {
        let object = cluster.store.get(&listed.key).await.expect("read");
        earlier.push((listed.key, object.expect("listed").bytes));
    }
    for position in [2, 3] {
        erase(&process, position).await;
    }
    of_tag(1).save_at(&process, 29, &secret(1)).await;
    of_tag(2).save_at(&process, 29, "without 2").await;
    cluster.clock.advance_ms(HOUR);
    for (key, bytes) in earlier {
        cluster.store.put(&key, bytes).await.expect("written");
    }

    let process = cluster.process();
    assert_eq!(of_tag(2).state(&process).await, Value::Null);
    for position in [1, 4, 5] {
        erase(&process, position).await;
        assert_eq!(of_tag(1).state(&process).await, Value::Null, "{position}");
    }
}

#[apply(simulated_test!)]
async fn without_a_new_erasure_a_sweep_tests_only_the_states_that_were_written_since() {
    let cluster = small();
    let process = with_events(&cluster, 30).await;
    of_tag(2).save_at(&process, 29, &secret(2)).await;
    let key = state_keys(&process).await.remove(0);
    let frozen_save = cluster.store.get(&key).await.expect("read").expect("saved");
    for tag in [3, 4, 5] {
        of_tag(tag).save_at(&process, 29, "kept").await;
    }
    for position in [2, 1, 11] {
        erase(&process, position).await;
    }
    await_cleanups(&cluster).await;
    let cleaner = cluster.process();
    sweep(&cleaner).await;
    assert_eq!(states_read(&cleaner), 4, "three cleanups share one pass");
    assert!(!has_secret(&cluster, 2).await);

    cluster
        .store
        .put(&key, frozen_save.bytes)
        .await
        .expect("written");
    cluster.clock.advance_ms(40 * DAY);
    let sweeper = cluster.process();
    sweep(&sweeper).await;
    assert_eq!(states_read(&sweeper), 1);
    assert!(!has_secret(&cluster, 2).await);
    assert_eq!(state_keys(&process).await.len(), 3);
}

/// A stream with 200 states, half of which have an erased event. Its cleanup is due, and the process needs 15 s for a state.
async fn with_slow_states() -> (Cluster, Process) {
    let cluster = small();
    let process = with_events(&cluster, 10).await;
    for number in 0..200 {
        let name = &format!("fold-{number}");
        let (tag, data) = match number % 2 {
            0 => (1, "kept".to_owned()),
            _ => (2, secret(2)),
        };
        let fold = Fold {
            name,
            ..of_tag(tag)
        };
        fold.save_at(&process, 9, &data).await;
    }
    erase(&process, 2).await;
    await_cleanups(&cluster).await;
    let key = state_keys(&process).await.remove(0);
    let folder = key.rsplit_once('/').expect("a folder").0;
    let slow = cluster.process();
    let delay = Fault::Delay(Duration::from_secs(15));
    slow.faults.inject(Operation::Get, folder, 1_000, delay);
    (cluster, slow)
}

/// Visits one marker after the other, until one has tested states.
async fn test_some_states(slow: &Process) {
    let one_visit = sweeper::Options {
        visits_max: 1,
        ..sweeper::Options::default()
    };
    let before = states_read(slow);
    for _ in 0..10 {
        slow.sweep_as(one_visit).await.expect("swept");
        if states_read(slow) > before {
            return;
        }
    }
    panic!("no state was tested");
}

#[apply(simulated_test!)]
async fn another_process_continues_the_tests_for_which_a_visit_has_no_time() {
    let (cluster, slow) = with_slow_states().await;
    test_some_states(&slow).await;
    assert!(states_read(&slow) < 100 && has_secret(&cluster, 2).await);
    let next = cluster.process();
    sweep(&next).await;
    assert_eq!(states_read(&slow) + states_read(&next), 200);
    assert!(!has_secret(&cluster, 2).await);
    assert_eq!(state_keys(&next).await.len(), 100);
}

#[apply(simulated_test!)]
async fn states_that_are_untested_after_an_hour_are_removed() {
    let (cluster, slow) = with_slow_states().await;
    test_some_states(&slow).await;
    cluster.clock.advance_ms(HOUR);
    test_some_states(&slow).await;
    assert!(states_read(&slow) < 200);
    assert!(!has_secret(&cluster, 2).await);
}

#[apply(simulated_test!)]
async fn a_search_for_orphans_ends_although_the_recent_states_need_several_visits() {
    let (cluster, slow) = with_slow_states().await;
    sweep(&cluster.process()).await;
    cluster.clock.advance_ms(40 * DAY);
    let process = cluster.process();
    for number in 0..100 {
        let name = &format!("recent-{number}");
        Fold { name, ..of_tag(1) }
            .save_at(&process, 9, "kept")
            .await;
    }
    let bounded = sweeper::Options {
        visits_max: 20,
        ..sweeper::Options::default()
    };
    let report = slow.sweep_as(bounded).await.expect("swept");
    assert!(!report.more_is_due, "{report}");
    assert_eq!(states_read(&slow), 100);
}

#[apply(simulated_test!)]
async fn a_state_that_cannot_be_read_stays_for_an_hour_and_keeps_no_other_one() {
    let cluster = small();
    let process = with_events(&cluster, 10).await;
    of_tag(1).save_at(&process, 9, "unreadable").await;
    let key = state_keys(&process).await.remove(0);
    of_tag(2).save_at(&process, 9, &secret(2)).await;
    erase(&process, 2).await;
    await_cleanups(&cluster).await;
    let refused = cluster.process();
    refused
        .faults
        .inject(Operation::Get, &key, 100, Fault::Refused);
    let report = refused.sweep_as(sweeper::Options::default()).await;
    assert_eq!(report.expect("swept").failures, 1);
    assert_eq!(state_keys(&process).await, [key]);

    cluster.clock.advance_ms(HOUR);
    sweep(&refused).await;
    assert_eq!(state_keys(&process).await, [""; 0]);
}

#[apply(simulated_test!)]
async fn a_damaged_state_or_note_keeps_no_erased_bytes() {
    let cluster = small();
    let process = with_events(&cluster, 10).await;
    of_tag(1).save_at(&process, 9, "kept").await;
    let key = state_keys(&process).await.remove(0);
    let prefix = key.rsplit_once('-').expect("an edition").0;
    for key in [format!("{prefix}-0"), format!("{prefix}-tested")] {
        let written = cluster.store.put(&key, secret(2).into()).await;
        written.expect("written");
    }
    erase(&process, 2).await;
    clean_up(&cluster).await;
    assert!(!has_secret(&cluster, 2).await);
    assert_eq!(of_tag(1).state(&cluster.process()).await, "kept");
}

#[apply(simulated_test!)]
async fn a_repair_ends_a_list_of_erased_positions_that_the_records_contradict() {
    let cluster = small();
    let process = with_events(&cluster, 30).await;
    let key = process.service_list("manifest/").await.remove(0).key;
    let load = async || {
        let object = cluster.store.get(&key).await.expect("read");
        Manifest::decode_any(&object.expect("exists").bytes).expect("intact")
    };
    let before = load().await;
    // The erasure removes the chunk that it replaces.
    let faults = &process.faults;
    faults.inject(Operation::Delete, "data/", 100, Fault::Refused);
    erase(&process, 2).await;
    assert_eq!(repair(&cluster).await, "");

    let contradicted = Manifest {
        levels: before.levels,
        tail: before.tail,
        ..load().await
    };
    let written = cluster.store.put(&key, contradicted.encode()).await;
    written.expect("written");
    let shown = repair(&cluster).await;
    assert!(shown.contains("the event at 2 is not erased"), "{shown}");
}

#[apply(simulated_test!)]
async fn a_stream_that_a_repair_builds_from_its_chunks_has_an_index_but_no_former_state() {
    let cluster = small();
    let process = with_events(&cluster, 100).await;
    of_tag(1).save_at(&process, 9, "ended").await;
    let key = process.service_list("manifest/").await.remove(0).key;
    cluster.store.delete(&key).await.expect("deleted");
    repair(&cluster).await;
    let page = of_tag(1).read(&cluster.process()).await;
    assert!(
        page["mark"].is_string() && page["state"].is_null(),
        "{page}"
    );
}

#[apply(simulated_test!)]
async fn a_cleanup_reaches_the_states_of_all_pages() {
    let cluster = small();
    let process = with_events(&cluster, 10).await;
    of_tag(1).save_at(&process, 9, "kept").await;
    let kept = state_keys(&process).await.remove(0);
    let (folder, _) = kept.rsplit_once('/').expect("a folder");
    for number in 0..1_600 {
        // A state of another edition is outdated, and a damaged one fails its test.
        for key in [format!("{folder}/0-{number}"), format!("{kept}{number}")] {
            let written = cluster.store.put(&key, secret(2).into()).await;
            written.expect("written");
        }
    }
    erase(&process, 2).await;
    clean_up(&cluster).await;
    assert_eq!(state_keys(&process).await, [kept]);
}
