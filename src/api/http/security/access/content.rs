//! Checks the permissions that the content of an append needs.
//!
//! The permission to append is not enough for every record. A command record trims or fences the stream, and needs that
//! permission. A record that claims to be lost or erased misleads all readers, and needs the permission to erase. A
//! route that appends raw records without these checks would bypass both.

use bytes::Bytes;

use crate::api::http::error::HttpError;
use crate::api::http::security::access::{Access, Result};
use crate::api::http::security::rights::denied;
use crate::runtime::cpu;
use crate::service::durable::has_placeholder;
use crate::types::access::{Operation, Resource};
use crate::types::durable::ContentType;
use crate::types::erasure::{ERASED, LOST};
use crate::types::record::{AppendInput, Command};

/// Checks the extra permissions for trim and fence commands, and for records that claim to be lost or erased.
pub(crate) fn check_records(access: &Access, input: &AppendInput) -> Result<()> {
    if !access.client.may_mark() {
        let headers = input.records().iter().flat_map(|record| &record.headers);
        for header in headers {
            if let Some(mark) = [LOST, ERASED].iter().find(|mark| header.name == **mark) {
                return Err(mark_refused(&format!("the header `{mark}`")));
            }
        }
    }
    for record in input.records() {
        // An invalid command is refused later.
        let operation = match record.command() {
            Ok(Some(Command::Trim(_))) => Operation::Trim,
            Ok(Some(Command::Fence(_))) => Operation::Fence,
            _ => continue,
        };
        access.check(operation, Resource::Account)?;
    }
    Ok(())
}

/// Checks the extra permission for messages of a Durable Stream that claim to be lost. The content type can be unknown,
/// because a fork may inherit it.
pub(crate) async fn check_messages(
    access: &Access,
    content_type: Option<&ContentType>,
    body: &Bytes,
) -> Result<()> {
    if access.client.may_mark() || !content_type.is_none_or(ContentType::is_json) {
        return Ok(());
    }
    let body = body.clone();
    if cpu::run(body.len(), move || has_placeholder(&body)).await {
        return Err(mark_refused(&format!("the field `{LOST}` of a message")));
    }
    Ok(())
}

fn mark_refused(mark: &str) -> HttpError {
    denied(format!(
        r#"{mark} is one of Leat's own marks, which only the root token and tokens with `"erase":true` may append: leave it out"#
    ))
}
