//! Refuses the queries and streams that events cannot use.

use crate::engine::ManifestVersion;
use crate::service::error::{Error, Result};
use crate::types::error::Invalid;
use crate::types::name::StreamName;
use crate::types::query::Query;

pub(super) fn check_no_stream(query: &Query) -> std::result::Result<(), Invalid> {
    if query.names_stream() {
        return Err(Invalid(
            "only a query for a feed can name a `stream`: leave it out".to_owned(),
        ));
    }
    Ok(())
}

pub(super) fn check_queryable(version: &ManifestVersion, name: &StreamName) -> Result<()> {
    if version.doc.cipher.is_some() {
        Err(encrypted(name))
    } else {
        Ok(())
    }
}

pub(super) fn encrypted(name: &StreamName) -> Error {
    Error::Invalid(format!(
        "stream `{name}` is encrypted, which hides the types and tags of its records from queries and conditions: \
         use its records, or a basin without a cipher"
    ))
}
