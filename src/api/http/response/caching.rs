//! Response headers that keep HTTP caches from giving a response to the wrong request.
//!
//! Request headers select the basin and the client's rights, so a cache that went by the URL alone could serve one client's
//! records to another.

use http::{HeaderMap, HeaderValue, Method, header};

const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// Forbids caches to store a response, unless its handler permits it. Headers such as `s2-basin` and `s2-encryption-key`
/// select the content, and proxies may store a response that says nothing.
///
/// A response that may be stored belongs to its token: for tokens with different prefixes, one address names different
/// streams. `private` does not say that, because the users of one browser share its cache.
pub(crate) fn restrict(method: &Method, response: &mut HeaderMap) {
    let is_cacheable = matches!(*method, Method::GET | Method::HEAD);
    if is_cacheable && *response.entry(header::CACHE_CONTROL).or_insert(NO_STORE) != NO_STORE {
        response.append(header::VARY, HeaderValue::from_static("authorization"));
    }
}
