//! The content of `operations.yaml`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde::Deserialize;

use crate::store::{Fault, StoreRequest};

/// The file is read at run time, so that a new row needs no build.
pub(super) static TABLE: LazyLock<Table> = LazyLock::new(|| {
    let text = std::fs::read_to_string("src/tests/recovery/table/operations.yaml").unwrap();
    serde_saphyr::from_str(&text).unwrap_or_else(|error| panic!("{error}"))
});

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Table {
    allowed_errors: Vec<AllowedError>,
    /// The rows of `cargo test`. The nightly job runs all rows.
    pub(super) quick_rows: Vec<String>,
    /// Operations that need no row, because they send no store request.
    pub(super) without_store: Vec<String>,
    /// Fields of responses that hold times or random values, and are not compared.
    pub(super) varying_fields: Vec<String>,
    /// Lists of steps that rows use by name.
    pub(super) scripts: BTreeMap<String, Vec<String>>,
    /// The name of a row is an `operationId` or `command`, optionally followed by `/` and a variant.
    pub(super) rows: BTreeMap<String, Row>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AllowedError {
    rows: Vec<String>,
    request: String,
    /// Names of variants of [`Fault`].
    faults: Vec<String>,
}

impl Table {
    pub(super) fn allows_error(&self, row: &str, request: &StoreRequest, fault: Fault) -> bool {
        self.allowed_errors.iter().any(|allowed| {
            allowed.rows.iter().any(|name| name == row)
                && allowed.request == request.kind
                && allowed.faults.contains(&format!("{fault:?}"))
        })
    }
}

/// One operation in one situation. The fields with steps are in the order in which they run.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Row {
    /// Whether the processes are servers, which write journals and deliver subscriptions, instead of functions.
    pub(super) has_servers: bool,
    /// Steps of an earlier process, which then crashes.
    pub(super) given: Vec<String>,
    /// Steps of the tested process. Without them, the row runs both cold, and warm from its own reads.
    pub(super) warm_up: Vec<String>,
    /// Steps of another process, which outdate the caches of the tested one.
    pub(super) meanwhile: Vec<String>,
    /// The operation whose store requests get the faults.
    pub(super) request: String,
    /// A read whose response is also a true one for the operation.
    pub(super) equivalent: Option<String>,
    /// Steps of another process while the operation runs.
    pub(super) concurrently: Vec<String>,
    /// Time after the response for work that is documented to run in the background.
    pub(super) background_secs: u64,
    /// Reads that show whether the operation has taken effect.
    pub(super) effect: Vec<String>,
    /// Reads that are compared only after a success, because an error may leave a part of the change.
    pub(super) after_success: Vec<String>,
    /// The documented lease or block after an error.
    pub(super) blocked_secs: u64,
    /// The next operation, if it is not the same one again.
    pub(super) next: Option<String>,
}

impl Row {
    /// The reads that fill the caches for the operation.
    pub(super) fn own_reads(&self) -> Vec<String> {
        if self.request.starts_with("GET") && self.concurrently.is_empty() {
            vec![self.request.clone()]
        } else {
            [&self.effect[..], &self.after_success[..]].concat()
        }
    }
}

pub(super) fn operation_of(row: &str) -> &str {
    row.split('/').next().unwrap()
}
