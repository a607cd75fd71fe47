//! Tells clients that their token gives stream names a prefix (*pure*).
//!
//! Tenants with `auto_prefix_streams` use one name for different streams. A client that keeps data beside a stream, such as the
//! tables of a view, must tell them apart.

use axum::response::Response;
use data_encoding::HEXLOWER;
use http::{HeaderName, HeaderValue};

/// Header of each response to a token with such a prefix: a hash of the prefix.
pub(crate) const NAMESPACE: HeaderName = HeaderName::from_static("leat-namespace");

/// Adds the header, unless the prefix is empty.
pub(crate) fn add_namespace(response: &mut Response, prefix: &str) {
    if prefix.is_empty() {
        return;
    }
    let hash = blake3::hash(prefix.as_bytes());
    let (short, _) = hash.as_bytes().split_at(8);
    let value =
        HeaderValue::try_from(HEXLOWER.encode(short)).expect("it has only digits and letters");
    response.headers_mut().insert(NAMESPACE, value);
}
