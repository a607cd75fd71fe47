//! Finds misspelled names of request headers (*pure*).
//!
//! HTTP servers ignore unknown headers, so a typo would silently drop a condition or a lifetime. Refusing all unknown
//! headers would break browsers and proxies. So only names that are nearly a known one are refused, and a typo in the
//! first two letters goes unnoticed.

use http::{HeaderMap, HeaderName};

use crate::types::{error::Invalid, spelling::correction};

/// Refuses a header whose name is almost one of these, such as `stream-tll`.
pub(crate) fn check(headers: &HeaderMap, known: &[HeaderName]) -> Result<(), Invalid> {
    for name in headers
        .keys()
        .filter(|name| !known.contains(name))
        .map(HeaderName::as_str)
    {
        // The first letters rule out the many headers that browsers and proxies add.
        let candidates = known
            .iter()
            .map(HeaderName::as_str)
            .filter(|known| known.get(..2) == name.get(..2));
        if let Some(right) = correction(name, candidates) {
            return Err(Invalid(format!(
                "unknown header `{name}`: did you mean `{right}`?"
            )));
        }
    }
    Ok(())
}
