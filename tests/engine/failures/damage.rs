//! Damaged and missing objects: everything else stays readable.

use bytes::Bytes;
use leat::engine;
use leat::service::ServiceError as Error;
use leat::service::durable::Precondition;
use leat::service::durable::ReadFrom;
use leat::service::s2::ReadEvent;
use leat::storage::format::index::{Ref, Target};
use leat::storage::format::manifest::Manifest;
use leat::types::config::BasinConfig;
use leat::types::name::NamePart as _;
use leat::types::name::{BasinName, BasinNamePart, StreamNamePart};
use leat::types::record::{ReadLimits, ReadRequest};
use leat::types::stream::ListRequest;
use leat::types::time::Clock;

use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{
    Cluster, Process, SMALL, basin, batch, from_seq, name, record, target,
};
use crate::helpers::durable_streams::{at, new, post};
use crate::helpers::objects::{manifest, problems};

const RECORDS: u64 = 60;

/// A stream of 60 records in many small chunks and index pages.
async fn many_chunks() -> (Cluster, Manifest) {
    let options = engine::Options {
        manifest_limits: SMALL,
        ..engine::Options::default()
    };
    let cluster = Cluster {
        options,
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    for _ in 0..RECORDS {
        process
            .append_input("s", batch(vec![record(&[b'x'; 700])]))
            .await
            .expect("appended");
    }
    let manifest = manifest(&cluster).await;
    (cluster, manifest)
}

async fn flip_byte(cluster: &Cluster, key: &str, at: usize) {
    let mut bytes = cluster
        .store
        .get(key)
        .await
        .expect("read")
        .expect("there")
        .bytes
        .to_vec();
    bytes[at] ^= 1;
    cluster.store.put(key, bytes.into()).await.expect("written");
}

fn key(manifest: &Manifest, r: &Ref) -> String {
    r.key(&manifest.hash, manifest.header.incarnation)
}

/// First damaged record, and the one after the damage, as the error says.
fn damage(error: &Error) -> (u64, u64) {
    let Error::Storage { message, .. } = error else {
        panic!("{error:?}")
    };
    let numbers: Vec<u64> = message
        .split("`seq_num` ")
        .skip(1)
        .map(|rest| {
            let digits = rest
                .split(|c: char| !c.is_ascii_digit())
                .next()
                .expect("a part");
            digits.parse().expect("a number")
        })
        .collect();
    let [first, resume_at] = numbers[..] else {
        panic!("{message}")
    };
    (first, resume_at)
}

/// Reads the whole stream as a client would that skips damaged records. Returns their ranges.
async fn damaged_ranges(process: &Process, end: u64) -> Vec<(u64, u64)> {
    let mut next = 0;
    let mut damaged = Vec::new();
    while next < end {
        match process
            .service
            .read_once(&target("s"), from_seq(next))
            .await
        {
            Ok(batch) => {
                for record in batch.records {
                    assert_eq!(record.seq_num, next, "no record is left out silently");
                    next += 1;
                }
            }
            Err(error) => {
                let (first, resume_at) = damage(&error);
                assert_eq!(first, next, "{error}");
                damaged.push((first, resume_at));
                next = resume_at;
            }
        }
    }
    damaged
}

#[tokio::test]
async fn a_damaged_block_hides_only_its_own_records() {
    let cluster = Cluster::new();
    let process = cluster.process_with_basin().await;
    // Two records in each block.
    process
        .append_input("s", batch(vec![record(&[b'x'; 40_000]); 12]))
        .await
        .expect("appended");
    let manifest = manifest(&cluster).await;
    let chunk = key(&manifest, &manifest.levels[0][0]);
    flip_byte(&cluster, &chunk, 200_000).await;
    assert_eq!(damaged_ranges(&cluster.process(), 12).await, [(4, 6)]);
    flip_byte(&cluster, &chunk, 250_000).await;
    assert_eq!(
        damaged_ranges(&cluster.process(), 12).await,
        [(4, 8)],
        "the error skips all of the damage"
    );
}

#[tokio::test]
async fn a_damaged_or_missing_chunk_or_index_page_hides_only_its_own_records() {
    let (cluster, manifest) = many_chunks().await;
    let page = manifest
        .levels
        .iter()
        .flatten()
        .find(|r| matches!(r.target, Target::Page { .. }));
    let page = page.expect("the index has pages");
    let chunk = manifest.levels[0].last().expect("there are chunks");
    for r in [page, chunk] {
        let key = key(&manifest, r);
        let expected = [(r.base_seq, r.end_seq())];
        let intact = cluster
            .store
            .get(&key)
            .await
            .expect("read")
            .expect("there")
            .bytes;
        flip_byte(&cluster, &key, intact.len() - 20).await;
        assert_eq!(damaged_ranges(&cluster.process(), RECORDS).await, expected);
        cluster
            .store
            .put(&key, intact.slice(..intact.len() / 2))
            .await
            .expect("written");
        assert_eq!(damaged_ranges(&cluster.process(), RECORDS).await, expected);
        cluster.store.delete(&key).await.expect("deleted");
        assert_eq!(damaged_ranges(&cluster.process(), RECORDS).await, expected);
        cluster.store.put(&key, intact).await.expect("written");
        assert_eq!(damaged_ranges(&cluster.process(), RECORDS).await, []);
    }
}

#[tokio::test]
async fn a_stream_with_a_damaged_or_missing_index_page_accepts_appends() {
    for is_missing in [false, true] {
        let (cluster, manifest) = many_chunks().await;
        for r in manifest
            .levels
            .iter()
            .flatten()
            .filter(|r| matches!(r.target, Target::Page { .. }))
        {
            match is_missing {
                false => flip_byte(&cluster, &key(&manifest, r), 30).await,
                true => cluster
                    .store
                    .delete(&key(&manifest, r))
                    .await
                    .expect("deleted"),
            }
        }
        let process = cluster.process();
        for _ in 0..RECORDS {
            process
                .append_input("s", batch(vec![record(&[b'x'; 700])]))
                .await
                .expect("appended");
        }
        let damaged = damaged_ranges(&process, 2 * RECORDS).await;
        assert!(
            damaged.iter().all(|(_, resume_at)| *resume_at <= RECORDS),
            "{damaged:?}"
        );
    }
}

#[tokio::test]
async fn two_chunks_or_index_pages_in_the_wrong_place_are_noticed() {
    // The clock stands still, so that the chunks differ in their records alone.
    let options = engine::Options {
        manifest_limits: SMALL,
        ..engine::Options::default()
    };
    let cluster = Cluster {
        options,
        clock: Clock::manual(1_790_000_000_000),
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    for n in 0..RECORDS as u8 {
        process
            .append_input("s", batch(vec![record(&[n; 700])]))
            .await
            .expect("appended");
    }
    let manifest = manifest(&cluster).await;
    let pages: Vec<Ref> = manifest.levels[1..].iter().flatten().copied().collect();
    for refs in [&manifest.levels[0], &pages] {
        let [.., one, other] = &refs[..] else {
            panic!("{refs:?}")
        };
        let first = key(&manifest, one);
        let second = key(&manifest, other);
        let object = async |key: &str| {
            cluster
                .store
                .get(key)
                .await
                .expect("read")
                .expect("there")
                .bytes
        };
        let left = object(&first).await;
        let right = object(&second).await;
        cluster
            .store
            .put(&first, right.clone())
            .await
            .expect("written");
        cluster
            .store
            .put(&second, left.clone())
            .await
            .expect("written");
        let damaged = damaged_ranges(&cluster.process(), RECORDS).await;
        let lost: u64 = damaged
            .iter()
            .map(|(first, resume_at)| resume_at - first)
            .sum();
        assert_eq!(lost, one.count + other.count, "{damaged:?}");
        assert!(!problems(&cluster).await.is_empty());
        cluster.store.put(&first, left).await.expect("written");
        cluster.store.put(&second, right).await.expect("written");
    }
    assert_eq!(problems(&cluster).await, Vec::<String>::new());
}

#[tokio::test]
async fn a_read_session_returns_the_intact_records_before_the_error() {
    let (cluster, manifest) = many_chunks().await;
    let chunk = manifest.levels[0].last().expect("there are chunks");
    cluster
        .store
        .delete(&key(&manifest, chunk))
        .await
        .expect("deleted");
    let request = ReadRequest {
        limits: ReadLimits::default(),
        ..from_seq(0)
    };
    let process = cluster.process();
    let mut session = process
        .service
        .records()
        .read_session(&target("s"), request)
        .await
        .expect("open");
    let mut next = 0;
    let error = loop {
        match session
            .next_event()
            .await
            .expect("it does not end without an error")
        {
            Ok(ReadEvent::Batch(batch)) => next += batch.records.len() as u64,
            Ok(ReadEvent::Heartbeat(_)) => panic!("the session skipped the damage"),
            Err(error) => break error,
        }
    };
    assert_eq!(
        (next, damage(&error)),
        (chunk.base_seq, (chunk.base_seq, chunk.end_seq()))
    );
}

#[tokio::test]
async fn a_durable_stream_returns_the_intact_messages_before_the_error() {
    let cluster = Cluster::new();
    let process = cluster.process();
    process.create("s", &new("")).await.expect("created");
    for _ in 0..3 {
        process
            .post("s", post(&[b'x'; 40_000]))
            .await
            .expect("appended");
    }
    let chunks = process.service_list("data/").await;
    assert_eq!(chunks.len(), 3);
    let mut damaged_offsets = Vec::new();
    for chunk in chunks {
        let intact = cluster
            .store
            .get(&chunk.key)
            .await
            .expect("read")
            .expect("there")
            .bytes;
        cluster
            .store
            .put(&chunk.key, Bytes::from_static(b"damaged"))
            .await
            .expect("written");
        let cold = cluster.process();
        let mut reader = cold
            .service
            .durable()
            .read(&at("s"), ReadFrom::Start, Precondition::NONE)
            .await
            .expect("open");
        let mut read = 0;
        let error = loop {
            match reader.read_messages(1_000_000).await {
                Ok(messages) => read += messages.len() as u64,
                Err(error) => break error.to_string(),
            }
        };
        let resume = format!("again from offset {:016x}", read + 1);
        assert!(
            error.contains(&format!("offset {read:016x} cannot")) && error.contains(&resume),
            "{error}"
        );
        damaged_offsets.push(read);
        cluster
            .store
            .put(&chunk.key, intact)
            .await
            .expect("written");
    }
    damaged_offsets.sort_unstable();
    assert_eq!(damaged_offsets, [0, 1, 2]);
}

fn all<N>(parse: impl Fn(&str) -> N) -> ListRequest<N> {
    ListRequest {
        prefix: parse(""),
        start_after: parse(""),
        limit: 10,
    }
}

#[tokio::test]
async fn a_basin_with_a_damaged_record_is_still_listed() {
    let cluster = Cluster::new();
    let process = cluster.process_with_basin().await;
    for other in ["basin-before", "zz-basin-after"] {
        let name = BasinName::try_from(other).expect("valid");
        process
            .service
            .basins()
            .ensure_basin(&name, BasinConfig::default())
            .await
            .expect("created");
    }
    flip_byte(&cluster, "basins/test-basin", 40).await;
    let request = all(|text| BasinNamePart::parse(text, "part").expect("valid"));
    let listed = process
        .service
        .basins()
        .list_basins(request)
        .await
        .expect("listed")
        .items;
    let names: Vec<_> = listed.iter().map(|basin| basin.name.as_str()).collect();
    assert_eq!(names, ["basin-before", "test-basin", "zz-basin-after"]);
    let problems = problems(&cluster).await;
    assert!(
        matches!(&problems[..], [one] if one.starts_with("basin test-basin: ")),
        "{problems:?}"
    );
}

#[tokio::test]
async fn a_bucket_with_a_damaged_manifest_lists_its_other_streams() {
    let cluster = Cluster::new();
    let process = cluster.process();
    for stream in ["a", "b", "c"] {
        process.create(stream, &new("x")).await.expect("created");
    }
    let damaged = process.service_list("manifest/").await.remove(0).key;
    flip_byte(&cluster, &damaged, 40).await;
    let request = all(|text| StreamNamePart::parse(text, "part").expect("valid"));
    let (listed, _damaged) = cluster
        .process()
        .service
        .durable()
        .buckets()
        .list_durable_and_damaged(&at("a").bucket, request)
        .await
        .expect("listed");
    assert_eq!(listed.items.len(), 2);
    let problems = problems(&cluster).await;
    assert!(
        matches!(&problems[..], [one] if one.contains(&damaged)),
        "{problems:?}"
    );
}

#[tokio::test]
async fn a_verification_finds_streams_that_are_not_listed() {
    let cluster = Cluster::new();
    let process = cluster.process_with_basin().await;
    for stream in ["a", "b", "deleted"] {
        process.append(stream, &["x"]).await.expect("created");
    }
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("deleted"))
        .await
        .expect("deleted");
    assert_eq!(problems(&cluster).await, Vec::<String>::new());
    let entry = process.service_list("catalog/").await.remove(0).key;
    cluster.store.delete(&entry).await.expect("deleted");
    let found = problems(&cluster).await;
    assert!(
        matches!(&found[..], [one] if one.starts_with("store, stream a: ")),
        "{found:?}"
    );
    cluster
        .store
        .put(&entry[..entry.len() - 20], Bytes::new())
        .await
        .expect("written");
    let found = problems(&cluster).await;
    assert!(
        matches!(&found[..], [one] if one.contains("catalog entry")),
        "{found:?}"
    );
}
