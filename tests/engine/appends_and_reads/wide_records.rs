//! Records with very many headers, which need far more memory than their bytes. `just bench-memory` measures that memory.

use std::time::Duration;

use leat::store::Operation;
use leat::types::feed::FeedEvent;
use leat::types::record::{Header, ReadLimits, ReadRequest};
use leat::{EventRead, FeedConfig, FeedFilter, Query, Record};

use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{Cluster, Process, batch, from_seq, record, target};
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::{events, weekly_feed, with_feed};

/// Size of a body of which a batch has room for one.
const LARGE: usize = 600_000;

fn wide(headers: usize, body_bytes: usize) -> Record {
    let header = Header {
        name: "a".into(),
        value: "".into(),
    };
    Record {
        headers: vec![header; headers],
        ..record(&vec![b'x'; body_bytes])
    }
}

async fn append(process: &Process, stream: &str, record: Record) {
    let appended = process.append_input(stream, batch(vec![record])).await;
    appended.expect("appended");
    process.clock.advance_ms(10);
}

#[apply(simulated_test!)]
async fn a_wide_batch_does_not_wait_for_the_chunks_of_later_batches() {
    let cluster = Cluster::timed();
    let writer = cluster.process_with_basin().await;
    for headers in [0, 140_000, 0, 0, 0, 0, 0] {
        append(&writer, "s", wide(headers, LARGE)).await;
    }
    let reader = cluster.process();
    let request = ReadRequest {
        limits: ReadLimits::default(),
        ..from_seq(0)
    };
    let stream = target("s");
    let mut session = reader
        .service
        .records()
        .read_session(&stream, request)
        .await
        .unwrap();
    session.read_first_batch().await.unwrap();

    // The second batch needs one more chunk.
    let (faults, get) = (&reader.faults, Operation::GetRange);
    let before = faults.count(get, "data/");
    faults.inject(get, "data/", 1, Fault::Delay(Duration::from_millis(1)));
    faults.hold(get, "data/");
    let second = tokio::time::timeout(Duration::from_secs(1), session.read_first_batch()).await;
    assert_eq!(second.unwrap().unwrap().records[0].headers.len(), 140_000);
    assert!(faults.count(get, "data/") > before + 1);

    faults.release();
    for seq_num in 2..7 {
        let next = session.read_first_batch().await.unwrap();
        assert_eq!(next.records[0].seq_num, seq_num);
    }
}

#[apply(simulated_test!)]
async fn a_feed_collects_wide_records_one_by_one_and_in_order() {
    let cluster = Cluster::timed();
    let writer = with_feed(&cluster, &weekly_feed()).await;
    for (stream, headers) in [("a", 140_000), ("b", 70_000), ("a", 70_000), ("b", 70_000)] {
        append(&writer, stream, wide(headers, 0)).await;
    }
    let reader = cluster.process();
    let expected = [
        "created a 0",
        "record a 0",
        "created b 0",
        "record b 0",
        "record a 1",
        "record b 1",
    ];
    assert_eq!(events(&reader).await, expected);
    assert!(reader.faults.count(Operation::Put, "data/") >= 4);
}

#[apply(simulated_test!)]
async fn a_feed_without_bodies_collects_wide_records_together() {
    let commits = async |record: Record| {
        let cluster = Cluster::timed();
        let config = FeedConfig {
            bodies: false,
            ..weekly_feed()
        };
        let writer = with_feed(&cluster, &config).await;
        for _ in 0..4 {
            append(&writer, "a", record.clone()).await;
        }
        let reader = cluster.process();
        assert_eq!(reader.tail("$all").await.unwrap(), 5);
        reader.faults.count(Operation::Replace, "manifest/")
    };
    assert_eq!(
        commits(wide(70_000, 0)).await,
        commits(wide(0, 210_000)).await
    );
}

#[apply(simulated_test!)]
async fn a_filter_that_has_found_a_wide_record_leaves_later_batches_to_the_next_read() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &weekly_feed()).await;
    append(&process, "a", wide(140_000, 0)).await;
    append(&process, "b", wide(0, LARGE)).await;
    append(&process, "b", wide(0, LARGE)).await;
    append(&process, "a", wide(0, 1)).await;
    process.tail("$all").await.unwrap();

    let filtered = process.service.with_feed_filter(FeedFilter {
        prefix: "a".to_owned(),
        kinds: vec![leat::feed::EventKind::Record],
    });
    let mut from = 0;
    for seq_num in [0, 1] {
        let read = filtered
            .read_once(&target("$all"), from_seq(from))
            .await
            .unwrap();
        let events = read.records.iter().filter_map(FeedEvent::parse);
        let found: Vec<_> = events.map(|event| event.seq_num).collect();
        assert_eq!(found, [seq_num]);
        from = read.records.last().unwrap().seq_num + 1;
    }
}

#[apply(simulated_test!)]
async fn a_filtered_page_of_events_ends_after_a_wide_one_in_both_directions() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &weekly_feed()).await;
    for stream in ["a", "b", "a", "a"] {
        append(&process, stream, wide(40_000, 0)).await;
    }
    let filtered = process.service.with_feed_filter(FeedFilter {
        prefix: "a".to_owned(),
        kinds: vec![leat::feed::EventKind::Record],
    });
    let all = EventRead::from(Query::all());
    for (read, expected) in [(all.clone(), [1, 4, 5]), (all.backwards(), [5, 4, 1])] {
        let mut reader = filtered
            .events()
            .open_reader(&target("$all"), read)
            .await
            .unwrap();
        for position in expected {
            let page = reader.read_page(10).await.unwrap();
            let found: Vec<_> = page.events.iter().map(|event| event.position).collect();
            assert_eq!(found, [position]);
            assert!(page.has_more || position == expected[2]);
        }
        let end = reader.read_page(10).await.unwrap();
        assert!(end.events.is_empty() && !end.has_more);
    }
}
