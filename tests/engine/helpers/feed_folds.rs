//! Folds a feed with a model, and checks that a feed with losses is refused until they are accepted.

use std::sync::Arc;

use leat::cli::repair::Repairer;
use leat::{Leat, Model, QueryItem};
use serde_json::Value;

use crate::helpers::cluster::{Process, basin};
use crate::helpers::feeds::container;
use crate::helpers::repair::small;
use crate::helpers::requests::call_path;

pub(crate) fn stream(process: &Process, name: &str) -> leat::Stream {
    let basin = Leat::over(process.service.clone()).basin(basin().as_str());
    basin.expect("valid").stream(name).expect("valid")
}

/// The cents and the timestamp of each payment, or the error of the model.
pub(crate) async fn fold(process: &Process) -> Result<Vec<(u64, u64)>, String> {
    let model = Model::new(
        "payments",
        QueryItem::of_type("paid"),
        Vec::new(),
        |payments: &mut Vec<(u64, u64)>, event| {
            let cents = String::from_utf8_lossy(&event.data).parse().unwrap_or(0);
            payments.push((cents, event.timestamp));
        },
    );
    let state = stream(process, "$all").state(&model).await;
    state.map_err(|error| error.to_string())
}

/// Checks that the library and the HTTP API refuse the feed, and name the remedy.
pub(crate) async fn assert_refused(process: &Process) {
    let error = fold(process).await.expect_err("the feed is incomplete");
    assert!(error.contains("--accept-feed"), "{error}");
    let (_, page) = call_path(process, "GET", "$all/events", &Value::Null).await;
    assert!(
        page["oldest"] != 0 && page["warning"].to_string().contains("--accept-feed"),
        "{page}"
    );
    assert_eq!(page["warning_details"][0]["code"], "incomplete_feed");
    let (_, refusal) = call_path(process, "GET", "$all/events?after=-1", &Value::Null).await;
    assert_eq!(refusal["code"], "events_gone");
    assert_eq!(refusal["oldest"], page["oldest"]);
}

pub(crate) async fn accept(process: &Process) {
    let store = Arc::new(process.faults.clone());
    let repairer = Repairer::new(store, process.clock.clone(), small().options);
    assert!(repairer.accept_feed(&container()).await.expect("accepted"));
}
