//! Encrypted streams between several processes: re-creation, the inbox, sweeps without the key, and the longest stream.

use std::{assert_matches, collections::HashSet, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::join_all};
use leat::engine::Options;
use leat::runtime::memory::Budget;
use leat::service::ServiceError as Error;
use leat::service::s2::StreamRef;
use leat::storage::cas::header::Document;
use leat::storage::format::identity::Identity;
use leat::storage::format::manifest::Manifest;
use leat::storage::format::manifest_limits::ManifestLimits;
use leat::store::Operation;
use leat::types::config::{
    BasinConfig, BasinConfigPatch, Patch, RetentionPolicy, StreamConfigLayer, StreamConfigPatch,
};
use leat::types::encryption::{Cipher, EncryptionKey};
use leat::types::record::{AppendAck, AppendInput, Record};

use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{
    Cluster, Process, SMALL, basin, batch, from_seq, name, record, target,
};

const CIPHERS: [Cipher; 2] = [Cipher::Aegis256, Cipher::Aes256Gcm];
/// Base64 of 32 bytes.
const KEY: &str = "AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";
const OTHER_KEY: &str = "ICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgICA=";

fn with_key(stream: &str) -> StreamRef {
    StreamRef {
        key: Some(EncryptionKey::new(KEY).expect("short")),
        ..target(stream)
    }
}

async fn set_cipher(process: &Process, cipher: Option<Cipher>) {
    let stream_cipher = cipher.map_or(Patch::Clear, Patch::Set);
    let patch = BasinConfigPatch {
        stream_cipher,
        ..BasinConfigPatch::default()
    };
    process
        .service
        .basins()
        .reconfigure_basin(&basin(), patch)
        .await
        .expect("changed");
}

async fn append(process: &Process, input: AppendInput) -> Result<AppendAck, Error> {
    process
        .service
        .records()
        .append(&with_key("s"), input)
        .await
}

async fn append_with_other_key(process: &Process, record: Record) -> Result<AppendAck, Error> {
    let target = StreamRef {
        key: Some(EncryptionKey::new(OTHER_KEY).expect("short")),
        ..target("s")
    };
    let records = process.service.records();
    records.append(&target, batch(vec![record])).await
}

fn command(name: &'static str, body: &[u8]) -> Record {
    record(body).with_header("", name)
}

/// A process that knows the encrypted stream `s` as empty.
async fn with_empty_stream(cluster: &Cluster) -> Process {
    let process = cluster.process_with_basin().await;
    set_cipher(&process, Some(Cipher::Aegis256)).await;
    let streams = process.service.streams();
    let created = streams
        .ensure_config(&basin(), &name("s"), Default::default())
        .await;
    created.expect("created");
    process
}

async fn bodies(process: &Process) -> Vec<Bytes> {
    let mut all = Vec::new();
    loop {
        match process
            .service
            .read_once(&with_key("s"), from_seq(all.len() as u64))
            .await
        {
            Ok(batch) => all.extend(batch.records.into_iter().map(|record| record.body)),
            Err(Error::BeyondTail { .. }) => return all,
            Err(error) => panic!("{error}"),
        }
    }
}

/// A process that knows the former stream must not treat the new one like it.
#[tokio::test]
async fn a_stream_that_is_created_again_gets_no_batches_prepared_for_the_former_one() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    for cipher in [None, Some(Cipher::Aegis256), Some(Cipher::Aes256Gcm), None] {
        set_cipher(&b, cipher).await;
        b.service
            .streams()
            .create_stream(&basin(), &name("s"), Default::default(), None)
            .await
            .expect("created");
        let mut first = append(&a, batch(vec![record(b"x")])).await;
        if cipher.is_none() {
            assert_matches!(first, Err(Error::Invalid(_)));
            first = a.append("s", &["x"]).await;
        }
        assert_eq!(first.expect("appended").start.seq_num, 0);
        assert_eq!(bodies(&b).await, ["x"]);
        let without_key = b.append("s", &["y"]).await;
        match cipher {
            None => assert_eq!(without_key.expect("appended").start.seq_num, 1),
            Some(_) => assert!(
                matches!(without_key, Err(Error::InvalidKey { .. })),
                "{without_key:?}"
            ),
        }
        b.service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .await
            .expect("deleted");
    }
}

#[apply(simulated_test!)]
async fn other_processes_commit_encrypted_batches_of_the_largest_size() {
    let options = Options {
        conflicts_before_inbox: 0,
        ..Options::default()
    };
    let cluster = Cluster {
        options,
        ..Cluster::new()
    };
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    for cipher in CIPHERS {
        set_cipher(&a, Some(cipher)).await;
        let largest = || batch(vec![record(&vec![b'x'; 1024 * 1024 - 8])]);
        append(&a, batch(vec![record(b"first")]))
            .await
            .expect("created");
        // Otherwise the process may append to the stream that was deleted a few milliseconds ago.
        assert_eq!(b.tail("s").await.expect("there"), 1);
        for _ in 0..4 {
            let small = batch(vec![record(b"a"), record(b"b")]);
            let (one, two) = tokio::join!(append(&a, largest()), append(&b, small));
            one.expect("appended");
            two.expect("appended");
        }
        let mut sizes: Vec<_> = bodies(&b).await.iter().map(Bytes::len).collect();
        sizes.sort_unstable();
        assert_eq!(sizes, [&[1; 8][..], &[5], &[1024 * 1024 - 8; 4]].concat());
        a.service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .await
            .expect("deleted");
    }
    assert!(
        a.faults
            .log()
            .iter()
            .chain(&b.faults.log())
            .any(|(_, key)| key.starts_with("inbox/"))
    );
}

#[tokio::test]
async fn chunks_are_merged_and_copied_without_the_key() {
    const DAY: u64 = 24 * 60 * 60 * 1_000;
    for cipher in CIPHERS {
        let manifest_limits = ManifestLimits {
            refs_max: 8,
            page_refs_max: 128,
            ..SMALL
        };
        let options = Options {
            manifest_limits,
            ..Options::default()
        };
        let cluster = Cluster {
            options,
            ..Cluster::timed()
        };
        let process = cluster.process_with_basin().await;
        set_cipher(&process, Some(cipher)).await;
        let config = StreamConfigLayer {
            retention_policy: Some(RetentionPolicy::Age(10 * DAY / 1_000)),
            ..StreamConfigLayer::default()
        };
        process
            .service
            .streams()
            .create_stream(&basin(), &name("s"), config, None)
            .await
            .expect("created");
        let text = |n: u32| format!("{n}{}", ".".repeat(400));
        for n in 0..240 {
            append(&process, batch(vec![record(text(n).as_bytes())]))
                .await
                .expect("appended");
            cluster.clock.advance_ms(DAY / 60);
        }
        let merged = cluster.process().sweep().await.expect("swept");
        assert!(
            merged.chunks_merged > 60 && merged.failures == 0,
            "{merged}"
        );
        let retention_policy = Patch::Set(RetentionPolicy::Infinite);
        let patch = StreamConfigPatch {
            retention_policy,
            ..StreamConfigPatch::default()
        };
        process
            .service
            .streams()
            .reconfigure_stream(&basin(), &name("s"), patch)
            .await
            .expect("changed");
        let copied = cluster.process().sweep().await.expect("swept");
        assert!(copied.chunks_copied > 0 && copied.failures == 0, "{copied}");
        assert_eq!(
            bodies(&cluster.process()).await,
            (0..240).map(text).collect::<Vec<_>>()
        );
    }
}

#[tokio::test]
async fn a_stream_with_aes_256_gcm_has_at_most_four_billion_records() {
    let cluster = Cluster::new();
    let process = cluster.process();
    let config = BasinConfig {
        stream_cipher: Some(Cipher::Aes256Gcm),
        ..BasinConfig::default()
    };
    process
        .service
        .basins()
        .ensure_basin(&basin(), config)
        .await
        .expect("created");
    process
        .service
        .streams()
        .create_stream(&basin(), &name("s"), Default::default(), None)
        .await
        .expect("created");
    let found = process.service_list("manifest/").await.remove(0);
    let stored = cluster
        .store
        .get(&found.key)
        .await
        .expect("read")
        .expect("there");
    let mut manifest = Manifest::decode_any(&stored.bytes).expect("whole");
    manifest.log.next_seq_num = (1 << 32) - 3;
    manifest.log.trim_point = manifest.log.next_seq_num;
    let identity: Identity = manifest.identity.clone().expect("live");
    cluster
        .store
        .put(&Manifest::key(&identity), manifest.encode())
        .await
        .expect("written");
    let process = cluster.process();
    let records = |count| batch(vec![record(b"x"); count]);
    let refused = append(&process, records(4)).await;
    assert_matches!(
        &refused,
        Err(Error::Invalid(why)) if why.contains("at most 4294967296 records")
    );
    assert_eq!(
        append(&process, records(3))
            .await
            .expect("appended")
            .end
            .seq_num,
        1 << 32
    );
    let refused = append(&process, records(1)).await;
    assert_matches!(refused, Err(Error::Invalid(_)));
}

#[apply(simulated_test!)]
async fn every_process_refuses_another_key_and_checks_the_right_one_once() {
    let cluster = Cluster::new();
    let outdated = with_empty_stream(&cluster).await;
    let writer = cluster.process();
    let large = || record(&vec![b'x'; 100_000]);
    let fence = command("fence", b"");
    for records in [vec![fence.clone(); 200], vec![large()], vec![fence; 200]] {
        append(&writer, batch(records)).await.expect("appended");
    }
    for process in [&outdated, &writer, &cluster.process()] {
        let refused = append_with_other_key(process, record(b"wrong")).await;
        assert_matches!(refused, Err(Error::InvalidKey { .. }));
    }
    assert_eq!(writer.tail("s").await.expect("there"), 401);

    let cold = cluster.process();
    append(&cold, batch(vec![large()])).await.expect("appended");
    let reads = || {
        let log = cold.faults.log();
        let is_read = |(operation, _): &&(Operation, String)| *operation == Operation::Get;
        log.iter().filter(is_read).count()
    };
    let before = reads();
    append(&cold, batch(vec![large()])).await.expect("appended");
    assert_eq!(reads(), before);
}

#[apply(simulated_test!)]
async fn a_trim_by_another_process_cures_a_wrong_first_append() {
    let cluster = Cluster::new();
    let process = with_empty_stream(&cluster).await;
    let first = append_with_other_key(&process, record(b"wrong")).await;
    first.expect("any key begins a stream");
    let right = || batch(vec![record(b"right")]);
    assert_matches!(
        append(&process, right()).await,
        Err(Error::InvalidKey { .. })
    );

    let trim = batch(vec![command("trim", &1_u64.to_be_bytes())]);
    append(&cluster.process(), trim).await.expect("a command");
    append(&process, right()).await.expect("appended");
    let refused = append_with_other_key(&process, record(b"wrong")).await;
    assert_matches!(refused, Err(Error::InvalidKey { .. }));
}

#[apply(simulated_test!)]
async fn a_process_forgets_the_key_of_trimmed_records_when_a_session_brings_another() {
    let cluster = Cluster::new();
    let process = with_empty_stream(&cluster).await;
    let first = append_with_other_key(&process, record(b"wrong")).await;
    first.expect("any key begins a stream");
    let trim = batch(vec![command("trim", &1_u64.to_be_bytes())]);
    append(&process, trim).await.expect("a command");

    let records = process.service.records();
    let session = records.append_session(&with_key("s")).await.expect("open");
    let right = session.prepare(batch(vec![record(b"right")])).await;
    session.submit(right, None).await.expect("appended");
    let refused = append_with_other_key(&process, record(b"wrong")).await;
    assert_matches!(refused, Err(Error::InvalidKey { .. }));
}

/// Runs `late` until its commit is under way, and lets `early` commit first.
async fn overtake<T>(process: &Process, late: impl Future<Output = T>, early: impl Future) -> T {
    let commits = process.faults.count(Operation::Replace, "manifest/");
    process.faults.hold(Operation::Replace, "manifest/");
    let first = async {
        let faults = &process.faults;
        faults
            .seen(commits + 1, Operation::Replace, "manifest/")
            .await;
        early.await;
        faults.release();
    };
    tokio::join!(late, first).0
}

/// Appends the record `late` with one of the keys.
async fn append_late(process: &Process, key: &str, at: Option<u64>) -> Result<AppendAck, Error> {
    let target = StreamRef {
        key: Some(EncryptionKey::new(key).expect("short")),
        ..target("s")
    };
    let input = AppendInput::new(vec![record(b"late")], at, None).expect("valid");
    process.service.records().append(&target, input).await
}

async fn assert_only_first_key_passed(
    process: &Process,
    key: &str,
    late: Result<AppendAck, Error>,
) {
    if key == KEY {
        assert_eq!(late.expect("appended").start.seq_num, 1);
        assert_eq!(bodies(process).await, ["early", "late"]);
    } else {
        assert_matches!(late, Err(Error::InvalidKey { .. }));
        assert_eq!(bodies(process).await, ["early"]);
    }
}

#[apply(simulated_test!)]
async fn only_one_of_two_first_appends_chooses_the_key() {
    for key in [KEY, OTHER_KEY] {
        let cluster = Cluster::new();
        let process = with_empty_stream(&cluster).await;
        let other = cluster.process();
        let early = append(&process, batch(vec![record(b"early")]));
        let late = overtake(&other, append_late(&other, key, None), early).await;
        assert_only_first_key_passed(&process, key, late).await;
    }
}

#[apply(simulated_test!)]
async fn an_append_for_the_position_behind_a_pending_first_one_is_checked_against_it() {
    for key in [KEY, OTHER_KEY] {
        let cluster = Cluster::new();
        let process = with_empty_stream(&cluster).await;
        process.faults.hold(Operation::Replace, "manifest/");
        let after = |ms| tokio::time::sleep(Duration::from_millis(ms));
        let (early, late, ()) = tokio::join!(
            append(&process, batch(vec![record(b"early")])),
            after(50).then(|()| append_late(&process, key, Some(1))),
            after(100).map(|()| process.faults.release()),
        );
        early.expect("appended");
        assert_only_first_key_passed(&process, key, late).await;
    }
}

#[apply(simulated_test!)]
async fn a_first_append_reports_only_its_own_condition() {
    let cluster = Cluster::new();
    let process = with_empty_stream(&cluster).await;
    let refused = append_late(&process, KEY, Some(3)).await;
    assert_matches!(refused, Err(Error::SeqNumMismatch { next: 0 }));

    let other = cluster.process();
    let fence = append(&other, batch(vec![command("fence", b"")]));
    let late = append(&process, batch(vec![record(b"x")]));
    let appended = overtake(&process, late, fence).await;
    assert_eq!(appended.expect("appended").start.seq_num, 1);
}

#[apply(simulated_test!)]
async fn a_session_that_loses_the_first_append_keeps_its_order_or_stores_nothing() {
    for has_same_key in [true, false] {
        let cluster = Cluster::new();
        let process = with_empty_stream(&cluster).await;
        let other = cluster.process();
        let records = process.service.records();
        let session = records.append_session(&with_key("s")).await.expect("open");
        let late = async {
            let mut outcomes = Vec::new();
            for first in [record(b"a"), command("fence", b"b"), record(b"c")] {
                let prepared = session.prepare(batch(vec![first])).await;
                outcomes.push(session.submit(prepared, None));
            }
            join_all(outcomes).await
        };
        let early = async {
            if has_same_key {
                append(&other, batch(vec![record(b"early")])).await
            } else {
                append_with_other_key(&other, record(b"early")).await
            }
        };
        let outcomes = overtake(&process, late, early).await;
        if has_same_key {
            assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
            assert_eq!(bodies(&other).await, ["early", "a", "b", "c"]);
        } else {
            assert_matches!(
                outcomes[..],
                [Err(Error::InvalidKey { .. }), Err(_), Err(_)]
            );
            assert_eq!(other.tail("s").await.expect("there"), 1);
        }
    }
}

#[apply(simulated_test!)]
async fn checks_of_keys_load_only_as_many_records_at_once_as_memory_allows() {
    const STREAMS: usize = 12;
    let mut cluster = Cluster::new();
    let writer = with_empty_stream(&cluster).await;
    let append_to_all = async |process: &Process, bytes: usize| {
        let append = async |n| {
            let input = batch(vec![record(&vec![b'x'; bytes])]);
            let target = with_key(&format!("s{n}"));
            let appended = process.service.records().append(&target, input).await;
            appended.expect("appended");
        };
        join_all((0..STREAMS).map(append)).await;
    };
    append_to_all(&writer, 1_000_000).await;

    cluster.options.memory = Budget::new(1 << 20);
    cluster.options.cache_bytes_max = 1 << 20;
    let cold = cluster.process();
    // Bodies hold the whole budget, so only the reserve is left.
    let _bodies = cluster.options.memory.share().take(1 << 20).await;
    cold.faults.hold(Operation::GetRange, "data/");
    let look = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let keys = cold.faults.log().into_iter().map(|(_, key)| key);
        let chunks: HashSet<_> = keys.filter(|key| key.starts_with("data/")).collect();
        assert_eq!(chunks.len(), 2);
        cold.faults.release();
    };
    tokio::join!(append_to_all(&cold, 1), look);
    let loaded = cold.faults.range_bytes();
    assert!(loaded < STREAMS as u64 * 1_100_000, "{loaded}");
}

#[apply(simulated_test!)]
async fn the_key_of_the_oldest_record_passes_behind_a_record_with_another_key() {
    let cluster = Cluster::new();
    // This process keeps trusting a key whose records are trimmed. Earlier releases mixed keys in further ways.
    let other = with_empty_stream(&cluster).await;
    let wrong = || append_with_other_key(&other, record(b"wrong"));
    wrong().await.expect("appended");
    let process = cluster.process();
    let trim = batch(vec![command("trim", &2_u64.to_be_bytes())]);
    append(&process, trim).await.expect("a command");
    let first = append(&process, batch(vec![record(b"right")])).await;
    assert_eq!(first.expect("appended").start.seq_num, 2);
    assert_eq!(wrong().await.expect("appended").start.seq_num, 3);

    let third = append(&cluster.process(), batch(vec![record(b"right")])).await;
    third.expect("appended");
    let read = process.service.read_once(&with_key("s"), from_seq(2)).await;
    assert_eq!(read.expect("up to the other key").records.len(), 1);
    let read = process.service.read_once(&with_key("s"), from_seq(3)).await;
    assert_matches!(read, Err(Error::DecryptionFailed { seq_num: 3 }));
}

#[apply(simulated_test!)]
async fn lost_and_expired_records_refuse_no_key() {
    for is_lost in [true, false] {
        let cluster = Cluster::timed();
        let process = with_empty_stream(&cluster).await;
        let large = record(&vec![b'x'; 100_000]);
        append_with_other_key(&process, large)
            .await
            .expect("appended");
        if is_lost {
            for chunk in process.service_list("data/").await {
                cluster.store.delete(&chunk.key).await.expect("deleted");
            }
        } else {
            cluster.clock.advance_ms(8 * 24 * 3_600_000);
        }
        let appended = append(&cluster.process(), batch(vec![record(b"x")])).await;
        assert_eq!(appended.expect("appended").start.seq_num, 1);
    }
}
