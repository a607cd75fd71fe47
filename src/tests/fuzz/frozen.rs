//! The scene of each file in `tests/fixtures`. A file of an unknown kind fails the test.
//!
//! A JSON file is a whole store or backup. Any other file is one object, or a part of one, and gets a store around it.
//! Where it names objects that were never frozen, it is adapted to name those of that store.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::path::{Path, PathBuf};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use prost::Message;

use crate::storage::cas::header::{Document, State};
use crate::storage::format::backup::{self, Pack, Row};
use crate::storage::format::basin::BasinRecord;
use crate::storage::format::bucket::BucketRecord;
use crate::storage::format::due_marker::DueMarker;
use crate::storage::format::events::state::StoredState;
use crate::storage::format::identity::{INTERNAL, Identity};
use crate::storage::format::index::{Page, Ref};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::record::{RunWriter, take_field};
use crate::storage::format::submission::{self, SubmittedBatch};
use crate::storage::format::subscription::Subscription;
use crate::storage::format::tail::{InlineCommit, Tail};
use crate::storage::format::usage::{UsageRecord, UsageStream};
use crate::storage::format::{placeholder, salvage};
use crate::storage::frame::{Damaged, Place};
use crate::storage::header::DocumentHeader;
use crate::storage::header_fields::feed_role::{FeedLink, FeedRole, FeedRoleProto, Membership};
use crate::storage::key::{self, DataClass, StreamKind};
use crate::storage::placement::Pointer;
use crate::tests::fuzz::bucket::Objects;
use crate::tests::fuzz::decoders::{decoder, manifests};
use crate::tests::fuzz::sandbox::{self, START_MS};
use crate::tests::fuzz::scene::{Scene, Target, replace};
use crate::tests::fuzz::{process::BASIN, tree::Node, written};
use crate::types::access::StoredToken;
use crate::types::id::{Incarnation, ObjectId};

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures")
}

pub(super) fn names() -> Vec<String> {
    let files = folder().read_dir().unwrap();
    let mut names: Vec<_> = files
        .map(|file| file.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

fn read(name: &str) -> Bytes {
    std::fs::read(folder().join(name)).expect(name).into()
}

fn read_store(name: &str) -> Objects {
    let texts: BTreeMap<String, String> = serde_json::from_slice(&read(name)).unwrap();
    let decode = |(key, text)| (key, BASE64_STANDARD.decode(text).unwrap().into());
    texts.into_iter().map(decode).collect()
}

pub(super) fn scene(name: &str) -> Scene {
    let own_name = name.to_owned();
    // The sandbox gives the scene the same ids in each run.
    sandbox::run(u64::MAX - 1, async move || build(&own_name)).expect(name)
}

fn build(name: &str) -> Scene {
    if name.ends_with(".json") {
        return Scene::whole(read_store(name));
    }
    let bytes = read(name);
    match name.split('-').collect::<Vec<_>>()[..] {
        ["manifest", ..] => of_manifest(Manifest::decode_any(&bytes).unwrap()),
        ["pointer", ..] => of_pointer(&bytes),
        ["tombstone", ..] => beside_stream(&key::manifest(&plain_stream().hash), bytes),
        ["chunk", ..] => of_chunk(bytes),
        ["page", ..] => of_page(&bytes),
        ["journal", ..] => of_journal(&bytes),
        ["basin", ..] => beside_stream(&format!("{}{}", key::BASINS, name_in(&bytes)), bytes),
        ["bucket", ..] => beside_stream(&format!("{}{}", key::BUCKETS, name_in(&bytes)), bytes),
        ["store", ..] => beside_stream(key::STORE, bytes),
        ["due", ..] => beside_stream(&DueMarker::decode(&bytes).unwrap().key(0), bytes),
        ["token", ..] => beside_stream(
            &key::token(&StoredToken::decode(&bytes).unwrap().token.id),
            bytes,
        ),
        ["submission", ..] => of_submission(&bytes),
        ["subscription", ..] => of_subscription(&bytes),
        ["state", "passes", ..] => of_passes(bytes),
        ["state", ..] => of_state(StoredState::decode(&bytes, "a/key").unwrap()),
        ["usage", ..] => of_usage(&bytes),
        ["feed", "roles", ..] => of_feed_roles(&bytes),
        ["backup", "row", ..] => of_row(&bytes),
        _ => panic!("add a scene for this kind of fixture"),
    }
}

/// The name in the record of a basin or bucket.
fn name_in(record: &[u8]) -> String {
    #[derive(Message)]
    struct Named {
        #[prost(string, tag = "2")]
        name: String,
    }
    Named::decode(&record[12..]).unwrap().name
}

/// Gives a stream a name that the routes of both protocols accept.
fn renamed(mut stream: Manifest) -> Manifest {
    let identity = stream.identity.as_mut().unwrap();
    if identity.kind == StreamKind::Durable {
        identity.name = "orders".try_into().unwrap();
        stream.hash = identity.hash();
    }
    stream
}

/// The stream to which most of the small fixtures belong.
fn plain_stream() -> Manifest {
    Manifest::decode_any(&read("manifest-2.bin")).unwrap()
}

/// Writes an object with the records that a ref describes, and returns the ref to it.
fn add_object(objects: &mut Objects, stream: &Manifest, wanted: Ref) -> Ref {
    if objects.contains_key(&stream.key_of(&wanted)) {
        return wanted;
    }
    if wanted.is_page() {
        return add_page(objects, stream, &read("page-2.bin"));
    }
    let rebuilt = placeholder::rebuild(stream, wanted, Vec::new());
    objects.insert(stream.key_of(&rebuilt.chunk), rebuilt.bytes);
    rebuilt.chunk
}

fn add_page(objects: &mut Objects, stream: &Manifest, frozen: &Bytes) -> Ref {
    let mut page = Page::decode(frozen, stream.header.incarnation).unwrap();
    for object in &mut page.refs {
        *object = add_object(objects, stream, *object);
    }
    let page_ref = Ref::over(ObjectId::fresh(), page.level, &page.refs).unwrap();
    objects.insert(stream.key_of(&page_ref), page.encode());
    page_ref
}

/// Writes a stream with all that it needs, and returns the key of its manifest.
fn add_stream(objects: &mut Objects, frozen: &Manifest) -> String {
    let mut stream = frozen.clone();
    let side_objects = stream
        .log
        .durable
        .iter_mut()
        .flat_map(|state| state.objects_mut());
    for object in stream.levels.iter_mut().flatten().chain(side_objects) {
        *object = add_object(objects, frozen, *object);
    }
    let identity = frozen.identity.as_ref().unwrap();
    if identity.container != INTERNAL {
        add_container(objects, identity);
        let entry = key::catalog_entry(identity.container, &stream.catalog_entry(&identity.name));
        objects.insert(entry, Bytes::new());
    }
    let marker = DueMarker::stream(identity, stream.header.incarnation, false);
    stream.due_marker = marker.key(stream.log.last_arrival_ms);
    objects.insert(stream.due_marker.clone(), marker.encode());
    if let Some(at) = &mut stream.journal {
        objects.insert(key::journal_index(at.journal), read("journal-index-1.bin"));
        objects.insert(
            key::due_journal(0, at.journal),
            DueMarker::Journal { id: at.journal }.encode(),
        );
        for (number, kind) in (7..).zip(["append", "release", "end"]) {
            let entry = read(&format!("journal-{kind}-1.bin"));
            objects.insert(key::journal_entry(at.journal, number), entry);
        }
        // The frozen entry has the records of the inline tail.
        at.from = 7;
        stream.log.next_seq_num = frozen.tail_base();
        stream.tail = Tail::default();
    }
    let mut key = key::manifest(&stream.hash);
    if stream.place == Place::Express {
        let pointer = Pointer {
            id: ObjectId::fresh(),
            copy: stream.encode(),
        };
        objects.insert(key.clone(), pointer.encode());
        key = key::in_express(&key, pointer.id);
    }
    objects.insert(key.clone(), stream.encode());
    key
}

fn add_container(objects: &mut Objects, stream: &Identity) {
    let header = DocumentHeader::first(stream.container, State::Live);
    if stream.kind == StreamKind::Durable {
        let bucket = BucketRecord {
            header,
            name: "chats".try_into().unwrap(),
            created_at_ms: 0,
        };
        objects.insert(key::bucket(&bucket.name), bucket.encode());
    } else {
        let name = BASIN.try_into().unwrap();
        let frozen = BasinRecord::decode(&read("basin-1.bin"), &name).unwrap();
        let basin = BasinRecord {
            header,
            deleted_at_ms: None,
            ..frozen
        };
        objects.insert(key::basin(&name), basin.encode());
        objects.insert(key::basin_entry(&name, stream.container), Bytes::new());
    }
}

fn store_with(stream: &Manifest) -> Objects {
    let mut objects = Objects::new();
    add_stream(&mut objects, stream);
    objects
}

fn beside_stream(key: &str, bytes: Bytes) -> Scene {
    let mut objects = store_with(&plain_stream());
    objects.insert(key.to_owned(), bytes);
    Scene::single(objects, key)
}

/// A submission waits in the inbox of the plain stream, whose incarnation it gets.
fn of_submission(bytes: &Bytes) -> Scene {
    /// Where the first field of the payload has the incarnation.
    const INCARNATION_AT: usize = 14;

    let frozen = Incarnation::from_slice(&bytes[INCARNATION_AT..][..16]).unwrap();
    let batches = submission::decode(bytes, frozen).unwrap();
    let batches = batches.iter().map(|batch| SubmittedBatch {
        input: &batch.input,
        session: batch.session,
    });
    let stream = plain_stream();
    let incarnation = stream.header.incarnation;
    let inbox = key::inbox(&stream.hash, incarnation);
    let key = key::submission(&inbox, stream.inbox.epoch, ObjectId::fresh());
    beside_stream(&key, submission::encode(incarnation, batches))
}

fn of_manifest(stream: Manifest) -> Scene {
    let mut objects = Objects::new();
    let key = add_stream(&mut objects, &renamed(stream));
    Scene::single(objects, &key)
}

fn of_pointer(bytes: &Bytes) -> Scene {
    let stream = Manifest::decode_any(&Pointer::decode(bytes).unwrap().unwrap().copy).unwrap();
    Scene::single(store_with(&stream), &key::manifest(&stream.hash))
}

fn of_chunk(bytes: Bytes) -> Scene {
    let mut stream = plain_stream();
    let chunk = salvage::ref_to(
        &bytes,
        ObjectId::fresh(),
        DataClass::Days4,
        stream.header.incarnation,
    );
    let mut chunk = chunk.unwrap();
    chunk.base_seq = stream.tail_base() - chunk.count;
    stream.log.trim_point = chunk.base_seq;
    stream.levels = vec![vec![chunk]];
    let mut objects = Objects::from([(stream.key_of(&chunk), bytes)]);
    add_stream(&mut objects, &stream);
    Scene::single(objects, &stream.key_of(&chunk))
}

fn of_page(bytes: &Bytes) -> Scene {
    let mut stream = plain_stream();
    let mut objects = Objects::new();
    let page = add_page(&mut objects, &stream, bytes);
    let level = Page::decode(bytes, stream.header.incarnation)
        .unwrap()
        .level;
    stream.levels.clear();
    stream.push_ref(usize::from(level) + 1, page);
    add_stream(&mut objects, &stream);
    Scene::single(objects, &stream.key_of(&page))
}

fn of_journal(bytes: &Bytes) -> Scene {
    let objects = store_with(&Manifest::decode_any(&read("manifest-5-journal.bin")).unwrap());
    let key = key_of(&objects, bytes);
    Scene::single(objects, &key)
}

/// The key of the first object that begins with these bytes.
fn key_of(objects: &Objects, start: &[u8]) -> String {
    let found = objects.iter().find(|(_, bytes)| bytes.starts_with(start));
    found.expect("the store has such an object").0.clone()
}

/// The frozen settings and progress, in the place of those of a written subscription.
fn of_subscription(bytes: &Bytes) -> Scene {
    // A fixture with a stand-in for the id of its feed needs a new checksum.
    let frozen = Subscription::decode_any(&Node::parse(bytes).encode()).unwrap();
    let store = if frozen.container.kind() == "basin" {
        "events"
    } else {
        "messages"
    };
    let mut objects = written::objects(store).unwrap();
    let mut written = objects
        .values()
        .filter_map(|bytes| Subscription::decode_any(bytes).ok());
    let written = written
        .find(|own| own.stream.is_some() == frozen.stream.is_some())
        .unwrap();
    let mut own = Subscription {
        settings: frozen.settings,
        progress: frozen.progress,
        ..written
    };
    own.settings.stream = written.settings.stream;
    own.progress.history = written.progress.history;
    own.progress.position = own.progress.position.min(2);
    let key = Subscription::key(&own.entry().document());
    objects.retain(|key, _| !key.starts_with("subscriptions/"));
    objects.insert(own.entry().key(), Bytes::new());
    objects.insert(key.clone(), own.encode());
    Scene::single(objects, &key)
}

fn of_state(mut frozen: StoredState) -> Scene {
    let mut objects = written::objects("events").unwrap();
    let key = key_of(&objects, b"LEATs");
    let written = StoredState::decode(&objects[&key], &key).unwrap();
    frozen.index = written.index;
    frozen.state.edition = written.state.edition;
    frozen.state.position = written.state.position;
    frozen.basis = frozen.basis.and(written.basis);
    objects.insert(key.clone(), frozen.encode(&key));
    Scene::single(objects, &key)
}

fn of_passes(bytes: Bytes) -> Scene {
    let mut objects = written::objects("events").unwrap();
    let state = key_of(&objects, b"LEATs");
    let key = format!("{}-tested", state.rsplit_once('-').unwrap().0);
    objects.insert(key.clone(), bytes);
    Scene::single(objects, &key)
}

/// Both usage streams have the record twice, so that its amounts are added up.
fn of_usage(bytes: &Bytes) -> Scene {
    let install = |objects: &mut Objects, record: Bytes| {
        let [key, _] = UsageStream::ALL.map(|usage| {
            let identity = usage.identity();
            let entry = plain_stream().catalog_entry(&identity.name);
            let mut stream = Manifest::new(&identity, None, &entry, String::new());
            let mut run = RunWriter::default();
            run.push(START_MS, &[], &record);
            let commit = InlineCommit {
                arrival_ms: START_MS,
                last_timestamp: START_MS,
                count: 1,
                metered_bytes: 8 + record.len() as u64,
                run: run.finish(),
            };
            stream.tail = Tail(vec![commit; 2]);
            stream.log.next_seq_num = 2;
            stream.log.last_timestamp = START_MS;
            stream.log.last_arrival_ms = START_MS;
            add_stream(objects, &stream)
        });
        key
    };
    let record = UsageRecord {
        summed_up_to: 0,
        complete_at: 0,
        ..UsageRecord::decode(bytes).unwrap()
    };
    let target = Target::new(
        "usage",
        &record.encode(),
        decoder(UsageRecord::decode),
        Box::new(install),
    );
    let scene = Scene::new(store_with(&plain_stream()), vec![target]);
    Scene {
        now_ms: START_MS + 120_000,
        ..scene
    }
}

/// Each role replaces the one of its kind in a store with a feed.
fn of_feed_roles(mut rest: &[u8]) -> Scene {
    let objects = read_store("erasure-7.json");
    let basin = BasinRecord::decode(
        &objects[&key_of(&objects, b"LEATB")],
        &BASIN.try_into().unwrap(),
    )
    .unwrap();
    let mut documents = vec![(key::basin(&basin.name), basin.header)];
    documents
        .extend(manifests(&objects).map(|stream| (key::manifest(&stream.hash), stream.header)));
    let decode = |bytes: &Bytes| {
        let proto = FeedRoleProto::decode(&**bytes).ok();
        proto
            .as_ref()
            .and_then(FeedRole::from_proto)
            .ok_or_else(|| Damaged::new("feed role", "it is invalid"))
    };
    let mut targets = Vec::new();
    while let Some(frozen) = take_field(&mut rest) {
        let mut role = decode(&Bytes::copy_from_slice(frozen)).unwrap();
        let mut roles = documents
            .iter()
            .map(|(key, header)| (key.clone(), header.feed_role().unwrap()));
        let (key, old) = roles
            .find(|(_, old)| discriminant(*old) == discriminant(&role))
            .unwrap();
        let (FeedRole::Container(FeedLink { feed, .. })
        | FeedRole::Events { feed, .. }
        | FeedRole::Member(Membership { feed, .. })) = &mut role;
        feed.clone_from(old.feed());
        let old = old.to_proto().encode_to_vec();
        let install = move |objects: &mut Objects, role: Bytes| {
            let mut document = Node::parse(&objects[&key]);
            assert_eq!(document.replace(&old, &role), 1);
            objects.insert(key.clone(), document.encode());
            key.clone()
        };
        let bytes = role.to_proto().encode_to_vec().into();
        targets.push(Target::new(
            "role",
            &bytes,
            decoder(decode),
            Box::new(install),
        ));
    }
    Scene::new(objects, targets)
}

/// The fields of the row are added to those of each basin and bucket in the newest pack of a backup with feeds.
fn of_row(bytes: &Bytes) -> Scene {
    let install = |objects: &mut Objects, fields: Bytes| {
        let key = objects
            .keys()
            .find(|key| key.starts_with(backup::OBJECTS))
            .unwrap()
            .clone();
        let mut pack: Pack = backup::decode(&objects[&key]).unwrap();
        for row in pack.rows.iter_mut().filter(|row| row.key.ends_with('\0')) {
            // The fields before a malformed one still count.
            let _ = row.merge(&*fields);
        }
        replace(objects, &key, pack.encode());
        key
    };
    let decode =
        decoder(|bytes| Row::decode(&**bytes).map_err(|why| Damaged::new("row", why.to_string())));
    let target = Target::new("row", bytes, decode, Box::new(install));
    Scene::new(read_store("backup-with-feeds-1.json"), vec![target])
}
