//! The flags with which `leat events` and `leat export` select events. Doc comments on flags are `--help` texts.

use clap::Args;

use crate::types::query::{Query, QueryItem};
use crate::types::{error::Invalid, event::History, text::parse_json};

#[derive(Debug, Args)]
pub(crate) struct QueryArgs {
    /// Only events with this tag; repeat to require several tags
    #[arg(long = "tag", value_name = "TAG", value_parser = parse_filter)]
    tags: Vec<String>,

    /// Only events of this type; repeat to allow several types
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_filter)]
    types: Vec<String>,

    /// Only events that match this query, instead of --tag and --type
    #[arg(long, value_name = "JSON", value_parser = parse_query, conflicts_with_all = ["tags", "types"])]
    query: Option<Query>,
}

impl QueryArgs {
    /// The query of the flags, which has no items if there are none.
    pub(crate) fn query(&self) -> Query {
        if self.tags.is_empty() && self.types.is_empty() {
            return self.query.clone().unwrap_or_default();
        }
        Query::from(QueryItem::new(self.types.clone(), self.tags.clone(), None))
    }
}

/// The place in a stream after which a read or an export continues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor {
    pub(crate) position: u64,
    pub(crate) history: Option<History>,
}

pub(crate) fn parse_cursor(text: &str) -> Result<Cursor, Invalid> {
    let mut parts = text.trim().splitn(2, ':');
    let position = parts.next().and_then(|digits| digits.parse().ok());
    let position = position.ok_or_else(|| {
        Invalid(
            "a position is a whole number from 0 on; to begin at the start, leave out --after"
                .to_owned(),
        )
    })?;
    let history = parts.next().map(str::parse).transpose()?;
    Ok(Cursor { position, history })
}

/// Parses a type or tag that selects events. Its writer may have meant a comma as a list, which would match nothing.
fn parse_filter(text: &str) -> Result<String, Invalid> {
    if text.contains(',') {
        return Err(Invalid(
            "a comma does not separate names: repeat the flag for each name; \
             to select a name that has a comma, use --query"
                .to_owned(),
        ));
    }
    Ok(text.to_owned())
}

fn parse_query(text: &str) -> Result<Query, Invalid> {
    parse_json(text.as_bytes())
        .map_err(|why| Invalid(format!(r#"it must be like `[{{"tags":["a"]}}]`: {why}"#)))
}
