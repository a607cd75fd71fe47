//! Objects with valid checksums that have caused a panic, a large allocation, a loop or a silent gap.

use std::sync::Arc;

use bytes::Bytes;

use crate::cli::repair::Repairer;
use crate::storage::cas::header::{Document, State};
use crate::storage::format::index::{self, Page, Ref};
use crate::storage::format::manifest::{Manifest, PendingTrim};
use crate::storage::format::{salvage, subscription::Subscription};
use crate::storage::{frame::Damaged, key};
use crate::tests::fuzz::bucket::{Bucket, Objects};
use crate::tests::fuzz::decoders::manifests;
use crate::tests::fuzz::process::small_options;
use crate::tests::fuzz::scene::{MutatedStore, Scene};
use crate::tests::fuzz::tree::{Envelope, Node};
use crate::tests::fuzz::uses::{self, Outcomes, Use};
use crate::tests::fuzz::{sandbox, scene_named, written};
use crate::types::{config::RetentionPolicy, time::Clock};

const MAX: u64 = u64::MAX;

/// Sets the protobuf field with this path of field numbers in each message on that path, and returns their number.
fn set(node: &mut Node, path: &[u64], value: u64) -> usize {
    let (Node::Group(_, fields), [tag, rest @ ..]) = (node, path) else {
        return 0;
    };
    if rest.is_empty() {
        fields.push(Node::field(*tag, value));
        return 1;
    }
    let named = fields
        .iter_mut()
        .filter(|field| matches!(field, Node::Group(Envelope::Field(key), _) if key >> 3 == *tag));
    named.map(|field| set(field, rest, value)).sum()
}

/// The scene and the mutant in which a field has this value. `place` is the name of a scene. For a whole store, a space
/// and the start of a key follow.
fn with_field(place: &str, path: &[u64], value: u64) -> Mutant {
    let (name, prefix) = place.split_once(' ').unwrap_or((place, ""));
    let scene = scene_named(name);
    let target = scene
        .targets
        .iter()
        .find(|target| target.name.starts_with(prefix))
        .expect(place);
    let mut tree = target.tree.clone();
    assert!(set(&mut tree, path, value) > 0, "{place} lacks {path:?}");
    Mutant {
        decoded: (target.decode)(&tree.encode()),
        store: scene.with(target, tree.encode()),
        scene,
    }
}

struct Mutant {
    scene: Arc<Scene>,
    decoded: Result<(), Damaged>,
    store: MutatedStore,
}

impl Mutant {
    /// Uses a mutant that must be accepted, and returns the store afterwards.
    fn used(self, chosen: Use) -> Result<Objects, String> {
        self.decoded.unwrap();
        run(chosen, &self.scene, self.store).map(|(objects, _)| objects)
    }
}

fn run(
    chosen: Use,
    scene: &Arc<Scene>,
    store: MutatedStore,
) -> Result<(Objects, Outcomes), String> {
    let scene = scene.clone();
    sandbox::run(1, async move || {
        let mut outcomes = Outcomes::new();
        let bucket = uses::run(chosen, &scene, &store, &mut outcomes).await;
        assert!(bucket.was_read(&store.mutant_key));
        (bucket.objects(), outcomes)
    })
}

/// The store of a scene with one stream, after a change of its manifest.
fn with_manifest(scene: &Scene, edit: impl FnOnce(&mut Manifest)) -> MutatedStore {
    let mut stream = stream_in(&scene.objects);
    edit(&mut stream);
    let mutant_key = key::manifest(&stream.hash);
    let mut objects = scene.objects.clone();
    objects.insert(mutant_key.clone(), stream.encode());
    MutatedStore {
        objects,
        mutant_key,
    }
}

fn stream_in(objects: &Objects) -> Manifest {
    manifests(objects).next().unwrap()
}

fn set_first(chunk: &mut Ref, index: u64) {
    if let index::Target::Chunk { first, .. } = &mut chunk.target {
        *first = index;
    }
}

#[test]
fn fields_that_no_release_can_have_written_are_refused() {
    let cases: [(&str, &[u64], &str); _] = [
        ("basin-1.bin", &[1, 1], "the version"),
        ("manifest-2.bin", &[4], "time of creation"),
        ("manifest-2.bin", &[7], "next sequence number"),
        ("manifest-2.bin", &[9], "last arrival time"),
        ("manifest-2.bin", &[10], "trim point"),
        ("manifest-2.bin", &[13], "epoch of the inbox"),
        ("manifest-2.bin", &[14], "collection epoch"),
        ("manifest-5-journal.bin", &[61], "first journal entry"),
        ("journal-append-1.bin", &[4, 2], "next sequence number"),
        ("journal-index-1.bin", &[2], "number of an entry"),
        ("feed-6.json feeds/", &[2], "number of events"),
        ("feed-6.json basins/", &[1, 7, 1, 4], "first version"),
        ("feed-6.json basins/", &[1, 7, 2, 7], "first event"),
        ("erasure-7.json meta/", &[5, 6], "erased records"),
        ("subscription-1-events.bin", &[6, 25], "has no clock"),
        ("subscription-1-events.bin", &[7, 1], "a position"),
        ("subscription-1-events.bin", &[7, 3], "the generation"),
        ("subscription-1-events.bin", &[7, 11], "moves"),
        ("subscription-1-events.bin", &[7, 16], "erasures"),
    ];
    for (place, path, cause) in cases {
        let error = with_field(place, path, MAX).decoded.expect_err(cause);
        assert!(error.why.contains(cause), "{error}");
    }
}

#[test]
fn refs_and_commits_that_no_release_can_have_written_are_refused() {
    let intact = stream_in(&scene_named("manifest-2.bin").objects);
    let refuses = |cause: &str, edit: fn(&mut Manifest)| {
        let mut stream = intact.clone();
        edit(&mut stream);
        let error = Manifest::decode_any(&stream.encode()).expect_err(cause);
        assert!(error.why.contains(cause), "{error}");
    };
    refuses("records in a chunk", |stream| {
        set_first(&mut stream.levels[0][0], MAX);
    });
    refuses("size", |stream| stream.levels[0][0].metered_bytes = MAX);
    refuses("arrival", |stream| {
        stream.levels[0][0].last_arrival_ms = MAX;
    });
    refuses("records in a commit", |stream| stream.tail.0[0].count = MAX);
    refuses("size", |stream| stream.tail.0[0].metered_bytes = MAX);
    refuses("arrival", |stream| stream.tail.0[0].arrival_ms = MAX);
    refuses("trim point", |stream| {
        stream.log.pending_trims = vec![PendingTrim { to: 123, at_ms: 0 }];
    });
    refuses("writers", |stream| {
        stream.inbox.close(0, false, Vec::new());
        stream.inbox.closed[0].writers = MAX;
    });
}

#[test]
fn an_encrypted_submission_has_the_limits_of_a_batch() {
    use crate::storage::format::submission::{SubmittedBatch, decode, encode};
    use crate::types::{
        id::Incarnation,
        record::{AppendInput, Record},
    };

    for (records, metered_bytes) in [(0, 8), (1, MAX)] {
        let input =
            &AppendInput::encrypted(vec![Record::default(); records], metered_bytes, None, None);
        let stream = Incarnation::fresh();
        let bytes = encode(
            stream,
            [SubmittedBatch {
                input,
                session: None,
            }]
            .into_iter(),
        );
        assert!(decode(&bytes, stream).is_err(), "{records}");
    }
}

#[test]
fn the_extremes_that_a_client_can_choose_stay_usable() {
    let scene = scene_named("manifest-2.bin");
    for chosen in [Use::Read, Use::Write, Use::Sweep, Use::Inspect, Use::Save] {
        let store = with_manifest(&scene, |stream| {
            // An import can begin at 2⁶³ − 1.
            let shift = 1 << 63;
            stream.levels[0]
                .iter_mut()
                .for_each(|chunk| chunk.base_seq += shift);
            stream.log.next_seq_num += shift;
            stream.log.trim_point += shift;
            stream.log.last_timestamp = MAX;
            stream.config.retention_policy = RetentionPolicy::Age(MAX);
            stream.config.delete_on_empty_min_age_secs = MAX;
        });
        Manifest::decode_any(&store.objects[&store.mutant_key]).unwrap();
        run(chosen, &scene, store).unwrap();
    }
}

#[test]
fn fields_without_a_range_do_not_overflow() {
    let cases: [(&str, &[u64], Use); _] = [
        ("feed-6.json manifest/3f", &[1, 7, 4, 6], Use::Read),
        ("feed-6.json feeds/", &[3, 2, 3], Use::Sweep),
        ("subscription-1-wakes.bin", &[6, 11], Use::Deliver),
        ("subscription-8-delayed.bin", &[6, 24], Use::Deliver),
        ("subscription-8-delayed.bin", &[7, 9, 1], Use::Deliver),
        ("subscription-9-timers.bin", &[7, 15, 3, 2], Use::Deliver),
        ("subscription-9-timers.bin", &[6, 6], Use::Deliver),
        ("usage-1.bin", &[1, 5, 1], Use::Sweep),
        ("backup-2-kept.json generations/", &[3], Use::Maintain),
        ("backup-2-kept.json generations/", &[7, 2, 2], Use::Maintain),
        ("erasure-7.json meta/", &[5, 4], Use::Inspect),
    ];
    let mut failures = Vec::new();
    for (place, path, chosen) in cases {
        // Some fields take the largest number for "never".
        for value in [MAX - 1, MAX] {
            if let Err(why) = with_field(place, path, value).used(chosen) {
                failures.push(format!("{place} {path:?}: {why}"));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_subscription_with_a_timeout_beyond_any_lease_is_delivered() {
    let objects = with_field("subscription-8-delayed.bin", &[6, 3], MAX)
        .used(Use::Deliver)
        .unwrap();
    let stored = objects
        .values()
        .find_map(|bytes| Subscription::decode_any(bytes).ok());
    assert_eq!(
        stored.unwrap().progress.generation,
        1,
        "one attempt is enough"
    );
}

#[test]
fn the_status_adds_a_problem_to_any_number_of_failures() {
    let scene = scene_named("subscription-9-timers.bin");
    let target = &scene.targets[0];
    let mut tree = target.tree.clone();
    set(&mut tree, &[7, 6], MAX);
    // The problem is that the position belongs to another history.
    set(&mut tree, &[7, 10], 1);
    run(Use::Deliver, &scene, scene.with(target, tree.encode())).unwrap();
}

#[test]
fn a_read_fails_if_a_chunk_lacks_the_records_of_its_ref() {
    let scene = scene_named("manifest-2.bin");
    let store = with_manifest(&scene, |stream| set_first(&mut stream.levels[0][0], 50));
    let (_, outcomes) = run(Use::Read, &scene, store).unwrap();
    assert!(outcomes["GET /v1/streams/<stream>/records?seq_num=0<key>"].is_err());
}

#[test]
fn a_page_cannot_name_itself() {
    let stream = stream_in(&scene_named("page-of-pages-1.bin").objects);
    let own = *stream.refs().next().unwrap();
    let incarnation = stream.header.incarnation;
    let page = Page {
        incarnation,
        level: 1,
        refs: vec![own],
    };
    let error = Page::decode_named(&page.encode(), incarnation, &own).unwrap_err();
    assert!(error.why.contains("names a page of level 1"), "{error}");
}

#[test]
fn a_salvage_does_not_allocate_by_the_count_in_a_ref() {
    let stream = stream_in(&scene_named("manifest-2.bin").objects);
    let salvage = |count| {
        let chunk = Ref {
            count,
            ..stream.levels[0][0]
        };
        salvage::records(&Bytes::new(), &chunk, stream.header.incarnation)
    };
    // A repair can have written a chunk with so many placeholders.
    assert_eq!(salvage(20_000_000).unwrap().len(), 0);
    let error = salvage(1 << 40).unwrap_err();
    assert!(error.why.contains("records in a chunk"), "{error}");
}

#[test]
fn a_chunk_whose_parts_disagree_is_refused() {
    let scene = scene_named("chunk-2.bin");
    let target = &scene.targets[0];
    // The chunk has two blocks, and then its footer.
    for (part, numbers, value, cause) in [
        (0, 0..1, 50, "timestamps decrease"),
        // The count of the first block, and then also its length. A salvage must not allocate by them.
        (2, 2..3, 1 << 20, "no footer"),
        (2, 2..4, 1 << 20, "no footer"),
    ] {
        let mut tree = target.tree.clone();
        if let Node::Group(_, parts) = &mut tree
            && let Node::Group(_, nodes) = &mut parts[part]
        {
            nodes[numbers].fill(Node::Varint(value));
        }
        let error = (target.decode)(&tree.encode()).expect_err(cause);
        assert!(error.why.contains(cause), "{error}");
    }
}

#[test]
fn a_commit_cannot_go_back_in_time_at_the_start_of_a_block() {
    use crate::storage::format::chunk::ChunkWriter;
    use crate::types::limits::BLOCK_BYTES_TARGET;

    let stream = stream_in(&scene_named("manifest-2.bin").objects);
    let mut writer = ChunkWriter::new(stream.header.incarnation);
    writer.push(MAX, &[], &vec![0; BLOCK_BYTES_TARGET].into());
    assert!(writer.push_commit(&stream.tail.0[0]).is_err());
}

#[test]
fn a_repair_refuses_an_endless_gap_before_a_journal_without_allocating_it() {
    let mutant = with_field("journal-append-1.bin", &[4, 2], 1 << 40);
    let objects = mutant.used(Use::Repair).unwrap();
    assert!(stream_in(&objects).journal.is_some());
}

#[test]
fn a_manifest_that_would_not_decode_is_not_committed() {
    let base = stream_in(&scene_named("manifest-2.bin").objects);
    let mut next = base.next();
    next.log.last_arrival_ms = MAX;
    let refusal = base
        .check_next(&next, &small_options().manifest_limits)
        .unwrap_err();
    assert!(refusal.contains("the last arrival time is"), "{refusal}");
}

#[test]
fn chunks_whose_timestamps_decrease_are_not_merged() {
    let objects = sandbox::run(0, async || {
        let mut options = small_options();
        options.manifest_limits.page_refs_max = 64;
        options.manifest_limits.refs_max = 64;
        let append = "POST /v1/streams/a/records | {\"records\":[{\"body\":\"LARGE\"}]}\n";
        written::write(options, &append.repeat(40))
            .await
            .bucket
            .objects()
    });
    let scene = Arc::new(Scene::new(objects.unwrap(), Vec::new()));
    let chunks_after_sweep = |floor| {
        let store = with_manifest(&scene, |stream| stream.levels[0][5].timestamp_floor = floor);
        stream_in(&run(Use::Sweep, &scene, store).unwrap().0)
            .refs()
            .count()
    };
    assert!(chunks_after_sweep(0) < 40);
    assert_eq!(chunks_after_sweep(MAX), 40);
}

#[test]
fn a_deleted_stream_whose_tombstone_is_refused_gets_no_further_due_markers() {
    let scene = scene_named("feed-6.json");
    let mut targets = scene.targets.iter();
    let deleted = targets
        .find(|target| target.name.starts_with("manifest/3f"))
        .unwrap();
    let mut tree = deleted.tree.clone();
    // Only a later release may replace this manifest.
    if let Node::Group(Envelope::Frame([_, _, min_writer, _]), _) = &mut tree {
        *min_writer = u8::MAX;
    }
    let (swept, _) = run(Use::Sweep, &scene, scene.with(deleted, tree.encode())).unwrap();
    let stream = Manifest::decode_any(&tree.encode()).unwrap();
    let hash = stream.hash.to_string();
    let markers: Vec<_> = swept
        .keys()
        .filter(|key| key.starts_with("due/") && key.contains(&hash))
        .collect();
    assert_eq!(markers, [&stream.due_marker]);
}

#[test]
fn a_sweep_ends_although_each_visit_to_a_stream_fails_and_leaves_a_marker() {
    let scene = scene_named("manifest-3-fork.bin");
    let store = with_manifest(&scene, |stream| {
        // The marker that the manifest names is missing.
        stream.due_marker.push('0');
    });
    let mut tree = Node::parse(&store.objects[&store.mutant_key]);
    // A protection makes the deletion of the expired stream fail.
    set(&mut tree, &[1, 5], 1);
    let store = scene.with(&scene.targets[0], tree.encode());
    let (swept, _) = run(Use::Sweep, &scene, store).unwrap();
    assert!(stream_in(&swept).header.is_live());
    let markers = swept.keys().filter(|key| key.starts_with("due/")).count();
    assert!((16..100).contains(&markers), "{markers}");
}

#[test]
fn a_repair_ends_although_a_feed_cannot_get_its_stream() {
    let scene = scene_named("messages");
    let mut feed = manifests(&scene.objects).find(Manifest::is_feed).unwrap();
    // Only a member of a feed can leave this state.
    feed.header.state = State::Deleting;
    let mut objects = scene.objects.clone();
    objects.insert(key::manifest(&feed.hash), feed.encode());
    let problems = sandbox::run(1, async move || {
        sandbox::set_wall_ms(scene.now_ms);
        let clock = Clock::system();
        let repairer = Repairer::new(Bucket::new(objects, &clock), clock, small_options());
        let mut problems = Vec::new();
        // Only the second plan builds the feed again.
        for _ in 0..2 {
            let plan = Box::pin(repairer.plan(None, None)).await.unwrap();
            problems.extend(Box::pin(repairer.apply(&plan)).await);
        }
        problems
    });
    let shown = format!("{:?}", problems.unwrap());
    assert!(shown.contains("could not be created"), "{shown}");
}
