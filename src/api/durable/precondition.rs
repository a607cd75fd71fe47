//! Parses the conditions of Durable Streams requests: `incarnation` and `if-match`.
//!
//! An offset does not say which incarnation of a stream it belongs to. Without these optional conditions, a client may
//! read or delete a stream that was recreated under the same name. The service checks them.

use http::{HeaderMap, Uri, header};

use crate::api::destructive::check_query;
use crate::api::durable::error::{Error, Result};
use crate::api::durable::{header_names::INCARNATION, headers};
use crate::api::http::request::uri::{Query, echo};
use crate::service::durable::Precondition;
use crate::types::id::Incarnation;

/// The condition of a read. It is in the query, because `EventSource` cannot send headers and caches must see it.
pub(crate) fn of_read(uri: &Uri) -> Result<Precondition> {
    let incarnation = Query::new(uri.query().unwrap_or_default())
        .text("incarnation")?
        .map(|text| {
            Incarnation::parse(&text).ok_or_else(|| {
                let rule = format!("must be the header `{INCARNATION}` of an earlier response");
                Error::bad_request(format!(
                    "query parameter `incarnation` {rule}, got `{}`",
                    echo(&text)
                ))
            })
        });
    Ok(Precondition {
        incarnation: incarnation.transpose()?,
        states: None,
    })
}

/// The condition of a request that deletes messages. Other query parameters are refused.
pub(crate) fn of_deletion(uri: &Uri, headers: &HeaderMap) -> Result<Precondition> {
    check_query(uri, &["incarnation"])?;
    let states = headers::tags(headers, &header::IF_MATCH).and_then(|tags| tags.states());
    Ok(Precondition {
        states,
        ..of_read(uri)?
    })
}
