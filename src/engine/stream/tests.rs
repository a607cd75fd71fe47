//! The requests and delays of followers on another process, in simulated time.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::engine::{Engine, Follow, HintRequest, JournalOptions, Options};
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::storage::key::{CatalogEntry, StreamKind};
use crate::store::{Metered, Store, memory};
use crate::types::config::StorageClass;
use crate::types::id::Incarnation;
use crate::types::name::StreamName;
use crate::types::record::{AppendInput, Record};
use crate::types::time::Clock;

/// The wall clock stands still, because the real one would seem to jump against the simulated time.
const NOW_MS: u64 = 1_800_000_000_000;
const SECOND: Duration = Duration::from_secs(1);
const AT_ONCE: Duration = Duration::from_millis(110);
/// Size of an append that bypasses the journal.
const LARGE: usize = 8_000;

/// A process that writes streams, and another one that follows them.
struct Fleet {
    store: Arc<dyn Store>,
    owner: Engine,
    reader: Engine,
    reader_store: Metered,
    streams: Vec<Identity>,
    follows: Vec<Follow>,
}

impl Fleet {
    async fn start(options: Options, class: StorageClass, streams: usize) -> Self {
        let store: Arc<dyn Store> = memory();
        let reader_store = Metered::new(store.clone());
        let mut fleet = Self {
            owner: Engine::new(store.clone(), Clock::manual(NOW_MS), options.clone()),
            reader: Engine::new(
                Arc::new(reader_store.clone()),
                Clock::manual(NOW_MS),
                options,
            ),
            store,
            reader_store,
            streams: Vec::new(),
            follows: Vec::new(),
        };
        for _ in 0..streams {
            fleet.streams.push(create(&fleet.owner, class).await);
        }
        for identity in &fleet.streams {
            let stream = fleet.reader.stream(identity);
            stream.refresh().await.unwrap();
            fleet.follows.push(stream.follow());
        }
        fleet
    }

    /// Idle streams in a journal, and the task that passes their hints on.
    async fn with_hints(streams: usize) -> (Self, JoinHandle<()>) {
        let journal = Some(JournalOptions {
            appends_min: 0,
            address: Some("owner".to_owned()),
            ..JournalOptions::default()
        });
        let options = Options {
            journal,
            ..Options::default()
        };
        let fleet = Self::start(options, StorageClass::Standard, streams).await;
        let network = tokio::spawn(pass_hints(fleet.owner.clone(), fleet.reader.clone()));
        sleep(SECOND * 25).await;
        (fleet, network)
    }

    async fn gets_per_second(&self, seconds: u32) -> u64 {
        let before = self.reader_store.counts();
        sleep(SECOND * seconds).await;
        (self.reader_store.counts() - before).get / u64::from(seconds)
    }

    /// Asserts that the follower of a stream gets the version of `writer` within this time.
    async fn assert_arrives(&self, writer: &Engine, number: usize, within: Duration) {
        let identity = &self.streams[number];
        let written = writer.stream(identity).known().unwrap().doc.revision();
        let mut versions = self.reader.stream(identity).versions.watch();
        let arrival = versions.wait_for(|known| known.as_ref().unwrap().doc.revision() == written);
        assert!(timeout(within, arrival).await.is_ok(), "stream {number}");
    }
}

async fn pass_hints(owner: Engine, reader: Engine) {
    let mut running = JoinSet::new();
    loop {
        for request in reader.hint_requests() {
            let hashes: Vec<_> = request.hashes().copied().collect();
            let mut hints = owner.watch_owned(&hashes);
            running.spawn(timeout(HintRequest::DURATION, async move {
                while let Some(hint) = hints.next().await {
                    request.accept(hint);
                }
            }));
        }
        sleep(HintRequest::INTERVAL).await;
    }
}

async fn create(engine: &Engine, class: StorageClass) -> Identity {
    let name = StreamName::try_from("s").unwrap();
    let identity = Identity {
        kind: StreamKind::S2,
        container: Incarnation::fresh(),
        name: name.clone(),
    };
    let entry = CatalogEntry {
        name,
        created_at_ms: 0,
        incarnation: Incarnation::fresh(),
        cipher: None,
    };
    let mut first = Manifest::new(&identity, None, &entry, "due".to_owned());
    first.config.storage_class = class;
    let stream = engine.stream(&identity);
    stream
        .commit(None, &first, engine.shared.deadline())
        .await
        .unwrap();
    for _ in 0..3 {
        append(engine, &identity, 1).await;
        sleep(AT_ONCE).await;
    }
    identity
}

async fn append(engine: &Engine, identity: &Identity, bytes: usize) {
    let mut body = vec![0_u8; bytes];
    fastrand::Rng::with_seed(1).fill(&mut body);
    let input = AppendInput::new(vec![Record::new(body)], None, None).unwrap();
    engine
        .stream(identity)
        .append(input.into(), None)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn manifests_are_polled_slowly_only_while_their_owner_sends_hints() {
    let (mut fleet, network) = Fleet::with_hints(40).await;
    let gets = fleet.gets_per_second(10).await;
    assert!(gets <= 15, "{gets}");
    network.abort();
    sleep(SECOND).await;
    assert!(fleet.gets_per_second(2).await >= 40);
    fleet.follows.clear();
    sleep(AT_ONCE).await;
    assert!(fleet.reader.hint_requests().is_empty());
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_commit_by_the_owner_wakes_an_idle_follower() {
    let (fleet, _network) = Fleet::with_hints(3).await;
    for (number, bytes) in [1, LARGE].into_iter().enumerate() {
        append(&fleet.owner, &fleet.streams[number], bytes).await;
        fleet.assert_arrives(&fleet.owner, number, AT_ONCE).await;
    }
    let stream = fleet.owner.stream(&fleet.streams[2]);
    stream.update(|now| Some(now.next())).await.unwrap();
    fleet.assert_arrives(&fleet.owner, 2, AT_ONCE).await;
}

#[tokio::test(start_paused = true)]
async fn a_large_append_arrives_when_the_hint_of_a_silent_owner_expires() {
    let (fleet, network) = Fleet::with_hints(1).await;
    network.abort();
    sleep(Duration::from_millis(1)).await;
    append(&fleet.owner, &fleet.streams[0], LARGE).await;
    fleet.assert_arrives(&fleet.owner, 0, SECOND * 5 / 4).await;
}

#[tokio::test(start_paused = true)]
async fn commits_of_a_third_process_arrive_although_the_owner_misses_them() {
    let (fleet, _network) = Fleet::with_hints(2).await;
    let third = Engine::new(
        fleet.store.clone(),
        Clock::manual(NOW_MS),
        Options::default(),
    );
    let swept = third.stream(&fleet.streams[0]);
    swept.refresh().await.unwrap();
    swept.update_stored(|now| Some(now.next())).await.unwrap();
    fleet.assert_arrives(&third, 0, SECOND * 11).await;
    append(&third, &fleet.streams[1], 1).await;
    fleet.assert_arrives(&third, 1, SECOND + AT_ONCE).await;
}

#[tokio::test(start_paused = true)]
async fn hints_do_not_delay_the_append_of_a_third_process_beyond_the_idle_interval() {
    // One of these appends comes after a read of the journal, and before the poll that shares this read.
    for phase_ms in (0..1_000).step_by(40) {
        let (mut fleet, network) = Fleet::with_hints(2).await;
        fleet.follows.clear();
        for identity in &fleet.streams {
            sleep(Duration::from_millis(60)).await;
            fleet.follows.push(fleet.reader.stream(identity).follow());
        }
        sleep(SECOND * 2 + Duration::from_millis(phase_ms)).await;
        let clock = Clock::manual(NOW_MS);
        let third = Engine::new(fleet.store.clone(), clock, Options::default());
        append(&third, &fleet.streams[1], 1).await;
        fleet.assert_arrives(&third, 1, SECOND).await;
        network.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn a_hint_makes_no_version_current_for_a_read() {
    let (fleet, network) = Fleet::with_hints(1).await;
    network.abort();
    sleep(Duration::from_millis(1)).await;
    append(&fleet.owner, &fleet.streams[0], LARGE).await;
    let stream = fleet.reader.stream(&fleet.streams[0]);
    assert!(stream.last_hint.valid().is_some());
    assert_eq!(stream.refresh_live().await.unwrap().doc.log.next_seq_num, 4);
}

#[tokio::test(start_paused = true)]
async fn idle_streams_in_the_express_store_are_polled_more_often_up_to_a_limit() {
    for (has_express_store, streams, warm_up, expected) in [
        (true, 1, 3, 12..=13),
        (true, 50, 3, 450..=500),
        (false, 1, 30, 1..=1),
    ] {
        let options = Options {
            has_express_store,
            ..Options::default()
        };
        let fleet = Fleet::start(options, StorageClass::Express, streams).await;
        sleep(SECOND * warm_up).await;
        let gets = fleet.gets_per_second(2).await;
        assert!(expected.contains(&gets), "{streams} streams: {gets}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_poll_interval_follows_the_manifest_between_the_stores() {
    let options = Options {
        has_express_store: true,
        ..Options::default()
    };
    let fleet = Fleet::start(options, StorageClass::Express, 1).await;
    let stream = fleet.owner.stream(&fleet.streams[0]);
    let change = |now: &Manifest| Some(now.next());
    stream.update_keeping_place(change).await.unwrap();
    sleep(SECOND * 30).await;
    assert!(fleet.gets_per_second(2).await >= 12);
    stream.update(change).await.unwrap();
    stream.update_keeping_place(change).await.unwrap();
    sleep(SECOND * 30).await;
    assert_eq!(fleet.gets_per_second(2).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_number_of_entries_hides_no_record_from_a_read() {
    let (mut fleet, _network) = Fleet::with_hints(1).await;
    fleet.follows.clear();
    sleep(SECOND).await;
    let stream = fleet.reader.stream(&fleet.streams[0]);
    let attached = stream.known().unwrap().doc.journal.unwrap();
    let log = fleet.reader.shared.journals.log(attached.journal);
    for announced in 0..5 {
        for _ in 0..2 {
            append(&fleet.owner, &fleet.streams[0], 1).await;
        }
        log.expect_entries(log.next() + announced);
        let current = stream.refresh_live().await.unwrap();
        assert_eq!(current.doc.log.next_seq_num, 5 + 2 * announced);
    }
}
