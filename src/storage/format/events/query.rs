//! The stored form of a query, in subscriptions and access tokens (*pure*).
//!
//! A query selects events by type, tag and stream. Tolerances belong to append conditions only, and are not stored
//! here. A new field needs care: the last release would ignore it, and let a token or subscription match more events.

use prost::Message;

use crate::types::query::{Query, QueryItem};

#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueryItemProto {
    #[prost(string, repeated, tag = "1")]
    pub(crate) types: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    tags: Vec<String>,
    #[prost(string, optional, tag = "3")]
    stream: Option<String>,
}

impl From<QueryItem> for QueryItemProto {
    fn from(item: QueryItem) -> Self {
        Self {
            types: item.types,
            tags: item.tags,
            stream: item.stream,
        }
    }
}

pub(crate) fn to_proto(query: &Query) -> Vec<QueryItemProto> {
    query.items().iter().cloned().map(Into::into).collect()
}

pub(crate) fn from_proto(items: &[QueryItemProto]) -> Query {
    let item = |stored: QueryItemProto| QueryItem::new(stored.types, stored.tags, stored.stream);
    items.iter().cloned().map(item).collect()
}
