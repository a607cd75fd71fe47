//! What the client and the operator are told about an append that races with the deletion of its stream.

use axum::body::Body;
use futures::FutureExt;
use http::{Request, StatusCode};
use leat::Leat;
use leat::store::Operation;
use tower::ServiceExt;

use crate::helpers::captured_log::Log;
use crate::helpers::cluster::{Cluster, basin, name};
use crate::helpers::fake_store::Fault;

#[apply(simulated_test!)]
async fn the_log_calls_the_outcome_unknown_and_does_not_blame_the_store() {
    let cluster = Cluster::new();
    let writer = cluster.process_with_basin().await;
    writer.append("s", &["first"]).await.expect("appended");
    let deleter = cluster.process();
    let (basin, stream) = (basin(), name("s"));
    let deleted = deleter
        .service
        .streams()
        .delete_stream(&basin, &stream)
        .boxed()
        .await;
    deleted.expect("deleted");

    let faults = &writer.faults;
    faults.inject(Operation::Replace, "manifest/", 1, Fault::Unavailable);
    let request = Request::post("/v1/streams/s/records")
        .header("host", "localhost")
        .header("s2-basin", basin.as_str())
        .header("content-type", "application/json")
        .body(Body::from(r#"{"records":[{"body":"second"}]}"#))
        .expect("valid");
    let log = Log::capture();
    let leat = Leat::over(writer.service);
    let Ok(response) = leat.local_router().oneshot(request).await;
    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    let text = log.text();
    assert!(text.contains("it was deleted meanwhile"), "{text}");
    assert!(
        text.contains("the outcome of a change is unknown"),
        "{text}"
    );
    assert!(!text.contains("the object store failed"), "{text}");
}
