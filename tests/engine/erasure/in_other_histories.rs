//! The positions that an erasure has stored, after a repair has numbered the records anew.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures::FutureExt;
use leat::QueryItem;
use leat::backup::{Expired, Selection};
use leat::service::ServiceError as Error;
use leat::service::s2::StreamRef;
use leat::store::Operation;
use leat::types::config::RetentionPolicy;
use leat::types::encryption::EncryptionKey;
use leat::types::feed::{EventKind, FeedEvent};
use leat::{BasinConfig, Cipher, Erase, Erased, FeedConfig, Query, Record};

use crate::helpers::backups::{keeping, restore, small};
use crate::helpers::cluster::{Cluster, Process, basin, batch, name, target};
use crate::helpers::erasure::{
    append_later, clean_up, delete, delete_and_erase, erase, fill, lose_manifest, note, odd,
    secret, secrets,
};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::{lose, manifest_key};
use crate::helpers::repair::repair;
use crate::helpers::requests::read;

/// A store whose feed has lost its first events by retention, so that a repair gives the others lower positions.
async fn with_shortened_feed() -> (Cluster, Process) {
    let mut cluster = small();
    // Index pages would keep the positions.
    cluster.options.manifest_limits.refs_max = 64;
    cluster.options.manifest_limits.page_refs_max = 64;
    let process = keeping(&cluster).await;
    let config = FeedConfig {
        retention_policy: Some(RetentionPolicy::Age(5 * 86_400)),
        ..FeedConfig::default()
    };
    let container = (&basin()).into();
    let enabled = process
        .service
        .feeds()
        .setup()
        .enable_feed(&container, &config)
        .await;
    enabled.expect("enabled");
    process.append_chunks("other", 12).await;
    collect(&process).await;
    for _ in 0..2 {
        clean_up(&cluster).await;
    }
    let process = cluster.process();
    (cluster, process)
}

async fn collect(process: &Process) {
    process.tail("$all").await.expect("collected");
    process.service.wait_until_idle().await;
    process.clock.advance_ms(10);
}

/// Gives the name `s` a stream with one record, of which only the copy stays.
async fn add_copy(process: &Process, number: usize) {
    append_later(process, note(number, 1_100)).await;
    delete(process).await;
    collect(process).await;
}

/// Repairs the store. Its erasure stays as it is, with the positions of the former history.
async fn repair_without_erasure(cluster: &Cluster) {
    let mut listed = cluster.process().service_list("meta/erasures/").await;
    let key = listed.remove(0).key;
    let stored = cluster.store.get(&key).await.expect("read");
    cluster.store.delete(&key).await.expect("deleted");
    repair(cluster).await;
    let written = cluster.store.put(&key, stored.expect("listed").bytes).await;
    written.expect("written");
}

async fn erase_in_feed(process: &Process, request: &Erase) -> Result<Erased, Error> {
    let erasures = process.service.erasures();
    let container = (&basin()).into();
    let feed = name("$all");
    let request = request.clone().copies_only();
    erasures
        .erase_records(&container, &feed, &request)
        .boxed()
        .await
}

#[apply(simulated_test!)]
async fn the_copies_of_a_later_stream_stay_when_their_feed_is_numbered_anew() {
    for (is_in_feed, is_interrupted) in [(false, false), (false, true), (true, false), (true, true)]
    {
        let (cluster, process) = with_shortened_feed().await;
        add_copy(&process, 1).await;
        add_copy(&process, 3).await;
        let eraser = cluster.process();
        if is_interrupted {
            let faults = &eraser.faults;
            faults.inject(Operation::Put, "data/", usize::MAX, Fault::Refused);
        }
        let erased = if is_in_feed {
            erase_in_feed(&eraser, &odd()).await
        } else {
            delete_and_erase(&eraser).await
        };
        assert_eq!(erased.is_err(), is_interrupted);
        add_copy(&process, 5).await;
        lose_manifest(&cluster, "$all").await;
        repair(&cluster).await;
        clean_up(&cluster).await;
        assert_eq!(
            secrets(&process).await,
            [5],
            "{is_in_feed} {is_interrupted}"
        );
    }
}

#[apply(simulated_test!)]
async fn a_restore_keeps_the_newer_copies_in_a_feed_that_was_numbered_anew() {
    let (cluster, process) = with_shortened_feed().await;
    add_copy(&process, 1).await;
    let eraser = cluster.process();
    let faults = &eraser.faults;
    faults.inject(Operation::Put, "data/", usize::MAX, Fault::Refused);
    delete_and_erase(&eraser).await.expect_err("interrupted");
    add_copy(&process, 3).await;
    add_copy(&process, 5).await;
    lose_manifest(&cluster, "$all").await;
    repair_without_erasure(&cluster).await;
    let process = cluster.process();
    let saved = process.save().await;
    let (copy, _) = process.copy(Some(&saved)).await;
    assert_eq!(secrets(&copy).await, [3, 5]);
}

#[apply(simulated_test!)]
async fn the_copies_of_a_later_stream_stay_if_the_feed_was_damaged_at_the_request() {
    let (cluster, process) = with_shortened_feed().await;
    add_copy(&process, 1).await;
    let key = manifest_key(&process, "$all").await;
    let intact = cluster.store.get(&key).await.expect("read");
    let mut flipped = intact.expect("listed").bytes.to_vec();
    flipped[40] ^= 1;
    let written = cluster.store.put(&key, flipped.into()).await;
    written.expect("written");
    let process = cluster.process();
    delete_and_erase(&process).await.expect_err("it waits");
    append_later(&process, note(3, 1_100)).await;
    // The deletion cannot be completed before the feed has the record.
    drop(
        process
            .service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .boxed()
            .await,
    );
    repair(&cluster).await;
    let copies = cluster.process().bodies("$all").await.concat();
    assert_eq!(copies.trim(), secret(3));
}

/// A store in which the positions of trimmed records were erased. Then their stream has lost its manifest.
async fn with_erased_trimmed_positions() -> Cluster {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100; 3]).await;
    let trim = Record::new(3_u64.to_be_bytes().to_vec()).with_header("", "trim");
    append_later(&process, trim).await;
    clean_up(&cluster).await;
    let process = cluster.process();
    append_later(&process, note(5, 1_100)).await;
    let erased = erase(&process, &Erase::positions([0, 1, 2])).await;
    assert_eq!(erased.expect("erased").records, 0);
    // An index page would keep the positions.
    lose(&cluster, "index/").await;
    lose_manifest(&cluster, "s").await;
    cluster
}

#[apply(simulated_test!)]
async fn the_position_of_a_trimmed_record_selects_nothing_in_a_stream_that_is_numbered_anew() {
    let cluster = with_erased_trimmed_positions().await;
    repair(&cluster).await;
    let process = cluster.process();
    assert!(process.tail("s").await.expect("repaired") <= 3);
    assert!(process.bodies("s").await.concat().contains(&secret(5)));
}

#[apply(simulated_test!)]
async fn the_position_of_a_trimmed_record_selects_nothing_in_the_backup_of_a_repaired_stream() {
    let cluster = with_erased_trimmed_positions().await;
    repair_without_erasure(&cluster).await;
    let process = cluster.process();
    let saved = process.save().await;
    let (copy, _) = process.copy(Some(&saved)).await;
    assert_eq!(secrets(&copy).await, [5]);
}

#[apply(simulated_test!)]
async fn a_backup_notices_the_loss_of_an_encrypted_record_at_a_position_that_was_once_erased() {
    let cluster = small();
    let process = cluster.process();
    let config = BasinConfig {
        stream_cipher: Some(Cipher::Aegis256),
        ..BasinConfig::event_store()
    };
    let created = process
        .service
        .basins()
        .ensure_basin(&basin(), config)
        .await;
    created.expect("created");
    let stream = StreamRef {
        key: EncryptionKey::new(&BASE64_STANDARD.encode([7; 32])).ok(),
        ..target("s")
    };
    let append = async |number| {
        process.clock.advance_ms(10);
        let input = batch(vec![note(number, 1_100)]);
        let ack = process
            .service
            .records()
            .append(&stream, input)
            .boxed()
            .await;
        ack.expect("appended").start.seq_num
    };
    append(0).await;
    process.save().await;
    assert_eq!(append(1).await, 1);
    let erased = erase(&process, &Erase::positions([1])).await;
    assert_eq!(erased.expect("erased").records, 1);
    delete(&process).await;
    let selection = Selection::Stream((&basin()).into(), name("s"));
    let restored = restore(&process, selection, Expired::Remove).await;
    restored.expect("restored");

    let earlier = process.service_list("data/").await;
    assert_eq!(append(2).await, 1);
    assert_eq!(process.save().await.generation.damage.count, 0);
    for chunk in process.service_list("data/").await {
        if earlier.iter().all(|known| known.key != chunk.key) {
            cluster.store.delete(&chunk.key).await.expect("deleted");
        }
    }
    repair(&cluster).await;
    assert_eq!(cluster.process().save().await.generation.damage.count, 1);
}

#[apply(simulated_test!)]
async fn an_event_lost_matches_every_query_until_it_is_erased_by_its_position() {
    let cluster = small();
    let process = keeping(&cluster).await;
    let container = (&basin()).into();
    let config = FeedConfig::default();
    let enabled = process
        .service
        .feeds()
        .setup()
        .enable_feed(&container, &config)
        .await;
    enabled.expect("enabled");
    fill(&process, &[1_100]).await;
    let chunk = process.service_list("data/").await.remove(0).key;
    cluster.store.delete(&chunk).await.expect("deleted");
    let process = cluster.process();
    collect(&process).await;
    repair(&cluster).await;
    let process = cluster.process();
    // So many events that a segment of the index covers the lost one.
    let later = batch(vec![Record::new("later"); 300]);
    process
        .append_input("other", later)
        .await
        .expect("appended");
    let events = process.service.events();
    let feed = target("$all");
    let index = events.build_index(&feed).boxed().await;
    assert!(index.expect("indexed").is_complete);
    let matching = async || {
        let events = read(&cluster.process(), "$all", Query::tag("unused"), 10).await;
        let events = events.expect("readable").into_iter();
        events.map(|event| event.position).collect::<Vec<_>>()
    };
    assert_eq!(matching().await, [1]);

    // Neither a query nor the position in the stream accepts the loss in the feed.
    erase(&process, &Erase::positions([0]))
        .await
        .expect("erased");
    let by_stream = Erase::matching(Query::from(QueryItem::default().with_stream("s")));
    erase_in_feed(&process, &by_stream).await.expect("erased");
    assert_eq!(matching().await, [1]);

    for records in [1, 0] {
        let erased = erase_in_feed(&process, &Erase::positions([1])).await;
        assert_eq!(erased.expect("erased").records, records);
    }
    assert!(matching().await.is_empty());
    let records = process.read_all("$all", 1).await.expect("readable");
    let event = FeedEvent::parse(&records[0]).expect("it is still an event");
    assert_eq!((event.kind, event.next_seq_num), (EventKind::Lost, 1));
    assert_eq!(
        repair(&cluster).await,
        "",
        "the index agrees with the event"
    );
}
