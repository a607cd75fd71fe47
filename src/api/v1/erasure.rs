//! The response to an erasure, and its line in the audit log.
//!
//! The routes that erase events and that delete and erase a stream share it. Status 202 means that the erasure is not
//! complete, so content may still be readable and the client should send its request again.

use axum::response::Response;
use http::StatusCode;

use crate::api::http::respond::json;
use crate::api::http::security::audit::Audit;
use crate::api::v1::error::Result;
use crate::service::ServiceResult;
use crate::types::erasure::Erased;

/// Runs an erasure and logs its numbers. The log does not get the query, whose tags may name a person.
pub(crate) async fn respond(
    audit: Audit,
    call: impl Future<Output = ServiceResult<Erased>>,
) -> Result<Response> {
    let erased = audit
        .run_change(call, |erased| Some(numbers(erased)))
        .await?;
    let status = if erased.is_complete {
        StatusCode::OK
    } else {
        StatusCode::ACCEPTED
    };
    Ok(json(status, &erased))
}

fn numbers(erased: &Erased) -> String {
    let rest = if erased.is_complete {
        ""
    } else {
        "; not complete"
    };
    format!(
        "erased records: {}, copies: {}{rest}",
        erased.records, erased.copies
    )
}
