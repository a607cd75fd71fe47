//! Damaged and missing records of basins and buckets, catalog entries and due markers.

use bytes::Bytes;
use leat::service::durable::Precondition;
use leat::service::durable::{DurableRef, ReadFrom};
use leat::store::Operation;
use leat::types::config::{RetentionPolicy, StreamConfigLayer};
use leat::types::name::BucketName;

use crate::helpers::cluster::{Cluster, basin, name};
use crate::helpers::durable_streams::{at, new, post};
use crate::helpers::fake_store::Fault;
use crate::helpers::repair::{
    HARMS, Harm, assert_loss, assert_stream, drill, harm, keys, repair, with_chunks,
};

#[apply(simulated_test!)]
async fn a_basin_keeps_its_streams_without_its_record() {
    for how in HARMS {
        let cluster = with_chunks(1).await;
        harm(&cluster, "basins/test-basin", how).await;
        let shown = drill(&cluster, async |process| {
            assert_stream(process, "s", 1, 0..0).await;
        })
        .await;
        assert_loss(
            &shown,
            (how != Harm::FlippedBit)
                .then_some("its time of creation, protection and configuration"),
        );
    }
}

#[apply(simulated_test!)]
async fn a_bucket_keeps_its_streams_without_its_record() {
    for how in HARMS {
        let cluster = Cluster::timed();
        cluster
            .process()
            .create("s", &new("a"))
            .await
            .expect("created");
        let id = keys(&cluster, "catalog/").await[0]
            .split('/')
            .nth(1)
            .expect("an id")
            .to_owned();
        let bucket = if how == Harm::Removed {
            format!("lost-{id}")
        } else {
            "bucket".to_owned()
        };
        let stream = DurableRef {
            bucket: BucketName::try_from(bucket.as_str()).expect("valid"),
            ..at("s")
        };
        harm(&cluster, "buckets/bucket", how).await;
        drill(&cluster, async |process| {
            process
                .service
                .durable()
                .append(&stream, post(b"b"))
                .await
                .expect("appended");
            let mut reader = process
                .service
                .durable()
                .read(&stream, ReadFrom::Start, Precondition::NONE)
                .await
                .expect("found");
            assert_eq!(
                reader.read_messages(1_000).await.expect("readable").len(),
                2
            );
        })
        .await;
    }
}

#[apply(simulated_test!)]
async fn entries_and_markers_are_written_again() {
    for (prefix, is_cut_off) in [
        ("catalog/", false),
        ("catalog/", true),
        ("basin-catalog/", false),
        ("due/", false),
    ] {
        let cluster = with_chunks(1).await;
        let before = keys(&cluster, prefix).await;
        harm(&cluster, &before[0], Harm::Removed).await;
        if is_cut_off {
            cluster
                .store
                .put(&before[0][..before[0].len() - 20], Bytes::new())
                .await
                .expect("written");
        }
        assert_loss(
            &drill(&cluster, async |process| {
                assert_stream(process, "s", 1, 0..0).await;
            })
            .await,
            None,
        );
        repair(&cluster).await;
        assert_eq!(keys(&cluster, prefix).await, before);
    }
}

#[apply(simulated_test!)]
async fn an_interrupted_deletion_is_completed() {
    let cluster = with_chunks(1).await;
    let process = cluster.process();
    process
        .faults
        .inject(Operation::Delete, "catalog/", 1, Fault::Unavailable);
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect_err("it is still listed");
    assert_loss(
        &drill(&cluster, async |process| {
            assert_stream(process, "s", 0, 0..0).await;
        })
        .await,
        None,
    );
}

#[apply(simulated_test!)]
async fn a_stream_that_needs_no_due_marker_lacks_none() {
    let cluster = with_chunks(0).await;
    let config = StreamConfigLayer {
        retention_policy: Some(RetentionPolicy::Infinite),
        ..Default::default()
    };
    cluster
        .process()
        .service
        .streams()
        .create_stream(&basin(), &name("s"), config, None)
        .await
        .expect("created");
    assert!(
        !crate::helpers::objects::manifest(&cluster)
            .await
            .has_marker()
    );
    assert_eq!(repair(&cluster).await, "");
}
