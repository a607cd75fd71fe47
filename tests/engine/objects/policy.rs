//! The bucket policy, which the stores of all processes in these tests enforce.

use leat::storage::key::{self, StreamKind};
use leat::store::Store;
use leat::types::id::Incarnation;
use leat::types::name::BucketName;

use crate::bucket_policy::protects;
use crate::helpers::cluster::{Cluster, basin};

#[test]
fn the_bucket_policy_protects_every_document() {
    let id = Incarnation::fresh();
    let documents = [
        key::STORE.to_owned(),
        key::manifest(&key::stream_hash(StreamKind::S2, id, "s")),
        key::basin(&basin()),
        key::bucket(&BucketName::try_from("some-bucket").expect("valid")),
        key::journal_entry(id, 0),
        key::journal_index(id),
        format!("feeds/{id}"),
        "subscriptions/documents/test-basin/a".to_owned(),
        "meta/signing".to_owned(),
    ];
    for key in documents {
        assert!(protects(&key), "{key}");
        assert!(
            !protects(&format!("meta/damaged/{key}.00000000")),
            "the copy of {key}"
        );
    }
}

#[tokio::test]
#[should_panic(expected = "the bucket policy denies a write to `meta/store`")]
async fn a_process_cannot_write_a_document_without_a_condition() {
    drop(
        Cluster::new()
            .process()
            .faults
            .put(key::STORE, "x".into())
            .await,
    );
}
