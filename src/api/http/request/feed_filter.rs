//! Query parameters that filter a feed (*pure*).
//!
//! `prefix` selects streams by name, and `types` kinds of changes. An unknown type or a misspelled parameter is an
//! error, because the reader would otherwise get other events than it expects. This file only parses:
//! `access/reading.rs` checks the prefix against the client's rights.

use crate::api::http::request::uri::Query;
use crate::types::feed::{EventKind, FeedFilter};
use crate::types::name::{NamePart, StreamNamePart};

/// Whether a query has the parameter `prefix`, or a misspelling of it.
pub(crate) fn has_prefix(query: &Query) -> bool {
    query.text("prefix") != Ok(None)
}

/// The filter in a query, if it has one, or what is wrong with it.
pub(crate) fn parse(query: &Query) -> Result<Option<FeedFilter>, String> {
    let text = |name| query.text(name).map_err(|why| why.to_string());
    let prefix = text("prefix")?;
    let types = text("types")?;
    if prefix.is_none() && types.is_none() {
        return Ok(None);
    }
    let prefix = prefix.unwrap_or_default();
    StreamNamePart::parse(&prefix, "prefix").map_err(|why| why.to_string())?;
    let mut kinds = Vec::new();
    for name in types.iter().flat_map(|types| types.split(',')) {
        let kind: EventKind = name
            .parse()
            .map_err(|why| format!("query parameter `types`: {why}"))?;
        if !kinds.contains(&kind) {
            kinds.push(kind);
        }
    }
    Ok(Some(FeedFilter { prefix, kinds }))
}
