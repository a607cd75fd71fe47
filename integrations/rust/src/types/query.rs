//! Queries for events, and the parts of a record that they match.
//!
//! Reads, append conditions, erasures, subscriptions and token limits all select events with a [`Query`]. It is matched
//! against the [`Terms`] of a record: its type, tags and, in a feed, its stream. Two cases need care. An empty query
//! matches everything, so permissions refuse it. And the placeholder of a lost record matches every query, so that a
//! loss cannot make a condition pass.

use std::fmt;

use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::types::capped::{CappedList, too_many};
use crate::types::error::{Invalid, check_length};
use crate::types::limits::{QUERY_BYTES_MAX, QUERY_ITEMS_MAX, QUERY_TERMS_MAX, TERM_BYTES_MAX};

/// Names of the headers of an event.
pub const TYPE: &str = "type";
/// The name of the headers that hold an event's tags.
pub const TAG: &str = "tag";
/// The name of the header that holds an event's id.
pub const ID: &str = "id";

/// Message for a read or an erasure with `tolerate`.
pub const ONLY_CONDITIONS_TOLERATE: &str =
    "only the condition of an append can `tolerate` events: leave the field out";

/// Selects events: one of its items must match. A query without items matches every event.
///
/// ```
/// # use leat_events::{Query, QueryItem};
///
/// // The subscriptions to one course, and everything about one student.
/// let query = Query::from(QueryItem::tag("course:c1").with_type("subscribed")).or(QueryItem::tag("student:s7"));
/// assert_eq!(query.items().len(), 2);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Query(Vec<QueryItem>);

/// Matches an event that has one of the `types` and all of the `tags`. An empty list does not restrict.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct QueryItem {
    /// Types, of which the event must have one.
    #[serde(
        default,
        deserialize_with = "parse_terms",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub types: Vec<String>,
    /// Tags, of which the event must have all.
    #[serde(
        default,
        deserialize_with = "parse_terms",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub tags: Vec<String>,
    /// In a feed, the stream that the event must come from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stream: Option<String>,
    /// In a condition, the number of matches that do not fail it. Reads and erasures refuse any other value than 0.
    // A submission stores this field beside the query.
    #[serde(skip)]
    pub tolerate: u32,
}

impl<'de> Deserialize<'de> for Query {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let count_terms = |item: &QueryItem| item.texts().count();
        parse_items(deserializer, count_terms).map(Self)
    }
}

/// Parses the items of a query, and fails as soon as they exceed its limits.
pub fn parse_items<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
    count_terms: fn(&T) -> usize,
) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(ItemsVisitor { count_terms })
}

struct ItemsVisitor<T> {
    count_terms: fn(&T) -> usize,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for ItemsVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<T>, A::Error> {
        let mut items = Vec::new();
        let mut terms = 0;
        while let Some(item) = list.next_element()? {
            if items.len() == QUERY_ITEMS_MAX {
                return Err(too_many("a query", QUERY_ITEMS_MAX, "items"));
            }
            terms += (self.count_terms)(&item);
            if terms > QUERY_TERMS_MAX {
                return Err(too_many("a query", QUERY_TERMS_MAX, "types and tags"));
            }
            items.push(item);
        }
        Ok(items)
    }
}

/// Parses the types or the tags of an item. `null` is an empty list.
pub fn parse_terms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    match Option::<CappedList<String, QUERY_TERMS_MAX>>::deserialize(deserializer)? {
        None => Ok(Vec::new()),
        Some(terms) if terms.count > QUERY_TERMS_MAX => {
            Err(too_many("a query", QUERY_TERMS_MAX, "types and tags"))
        }
        Some(terms) => Ok(terms.kept),
    }
}

impl QueryItem {
    #[doc(hidden)]
    #[must_use]
    pub fn new(types: Vec<String>, tags: Vec<String>, stream: Option<String>) -> Self {
        Self {
            types,
            tags,
            stream,
            tolerate: 0,
        }
    }

    /// Matches the events with this tag.
    #[must_use]
    pub fn tag(tag: impl Into<String>) -> Self {
        Self::default().with_tag(tag)
    }

    /// Matches the events of this type.
    #[must_use]
    pub fn of_type(event_type: impl Into<String>) -> Self {
        Self::default().with_type(event_type)
    }

    /// Demands another tag.
    #[must_use]
    pub fn with_tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }

    /// Allows another type.
    #[must_use]
    pub fn with_type(mut self, event_type: impl Into<String>) -> Self {
        self.types.push(event_type.into());
        self
    }

    /// In a feed, demands that the event comes from this stream.
    #[must_use]
    pub fn with_stream(mut self, stream: impl Into<String>) -> Self {
        self.stream = Some(stream.into());
        self
    }

    /// In a condition, lets this many matches pass. A buyer of one of 100 free seats tolerates 99 other sales. The first event of the
    /// append needs an id.
    #[must_use]
    pub fn tolerating(mut self, matches: u32) -> Self {
        self.tolerate = matches;
        self
    }

    fn texts(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let types = self.types.iter().map(|text| ("type", text));
        let tags = self.tags.iter().map(|text| ("tag", text));
        types
            .chain(tags)
            .chain(self.stream.iter().map(|text| ("stream", text)))
    }

    #[doc(hidden)]
    pub fn matches(&self, terms: &Terms<'_>) -> bool {
        self.tags
            .iter()
            .all(|tag| terms.tags.contains(&tag.as_bytes()))
            && (self.types.is_empty()
                || self
                    .types
                    .iter()
                    .any(|event_type| terms.event_type == Some(event_type.as_bytes())))
            && self.has_stream_of(terms)
    }

    fn has_stream_of(&self, terms: &Terms<'_>) -> bool {
        self.stream
            .as_ref()
            .is_none_or(|stream| terms.stream == Some(stream.as_bytes()))
    }
}

impl Query {
    /// Matches every event.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    /// Matches the events with this tag.
    #[must_use]
    pub fn tag(tag: impl Into<String>) -> Self {
        QueryItem::tag(tag).into()
    }

    /// Adds an item.
    #[must_use]
    pub fn or(mut self, item: QueryItem) -> Self {
        self.0.push(item);
        self
    }

    /// The items.
    #[must_use]
    pub fn items(&self) -> &[QueryItem] {
        &self.0
    }

    /// Whether every event matches.
    #[doc(hidden)]
    pub fn is_unrestricted(&self) -> bool {
        self.0.is_empty() || self.0.iter().any(|item| item.texts().next().is_none())
    }

    /// Whether the query has items, and each of them names a tag or a stream.
    #[doc(hidden)]
    pub fn is_narrowed_by_tags_or_streams(&self) -> bool {
        let is_narrowed = |item: &QueryItem| !item.tags.is_empty() || item.stream.is_some();
        !self.0.is_empty() && self.0.iter().all(is_narrowed)
    }

    /// Whether an item names a type or a tag.
    #[doc(hidden)]
    pub fn names_type_or_tag(&self) -> bool {
        let has_terms = |item: &QueryItem| !item.types.is_empty() || !item.tags.is_empty();
        self.0.iter().any(has_terms)
    }

    /// Whether an item names a stream, which only makes sense in a feed.
    #[doc(hidden)]
    pub fn names_stream(&self) -> bool {
        self.0.iter().any(|item| item.stream.is_some())
    }

    /// Puts a prefix before the streams that the items name.
    #[doc(hidden)]
    pub fn prefix_streams(&mut self, prefix: &str) {
        self.0
            .iter_mut()
            .flat_map(|item| &mut item.stream)
            .for_each(|stream| stream.insert_str(0, prefix));
    }

    /// The matches that all items tolerate together.
    #[doc(hidden)]
    pub fn tolerated(&self) -> u64 {
        self.0.iter().map(|item| u64::from(item.tolerate)).sum()
    }

    /// Counts an event that matches this query against each item that it matches, and a placeholder against all (I-45). Returns
    /// whether all of them have tolerated it.
    #[doc(hidden)]
    pub fn try_tolerate(&mut self, terms: &Terms<'_>) -> bool {
        for item in &mut self.0 {
            if terms.is_lost || item.matches(terms) {
                let Some(left) = item.tolerate.checked_sub(1) else {
                    return false;
                };
                item.tolerate = left;
            }
        }
        !self.0.is_empty()
    }

    /// Checks a query that selects events.
    #[doc(hidden)]
    pub fn check(&self) -> Result<(), Invalid> {
        if self.tolerated() > 0 {
            return Err(Invalid(ONLY_CONDITIONS_TOLERATE.to_owned()));
        }
        self.check_size()
    }

    #[doc(hidden)]
    pub fn check_size(&self) -> Result<(), Invalid> {
        let exceeded = |what, max, got| {
            Err(Invalid(format!(
                "a query may have at most {max} {what}, got {got}"
            )))
        };
        if self.0.len() > QUERY_ITEMS_MAX {
            return exceeded("items", QUERY_ITEMS_MAX, self.0.len());
        }
        let mut count = 0;
        let mut bytes = 0;
        for (what, text) in self.0.iter().flat_map(QueryItem::texts) {
            check_length(what, text.len(), 1..=TERM_BYTES_MAX)
                .map_err(|Invalid(why)| Invalid(format!("query: {why}")))?;
            count += 1;
            bytes += text.len();
        }
        if count > QUERY_TERMS_MAX {
            return exceeded("types and tags", QUERY_TERMS_MAX, count);
        }
        if bytes > QUERY_BYTES_MAX {
            return exceeded("bytes of types and tags", QUERY_BYTES_MAX, bytes);
        }
        Ok(())
    }

    /// Whether an event matches. A placeholder matches every query, because the lost records might have. In a feed, its
    /// stream must still match.
    #[doc(hidden)]
    pub fn matches(&self, terms: &Terms<'_>) -> bool {
        let may_have_matched = |item: &QueryItem| {
            terms.is_lost && (terms.stream.is_none() || item.has_stream_of(terms))
        };
        self.0.is_empty()
            || self
                .0
                .iter()
                .any(|item| item.matches(terms) || may_have_matched(item))
    }
}

impl From<QueryItem> for Query {
    fn from(item: QueryItem) -> Self {
        Self(vec![item])
    }
}

/// **An empty list of items matches every event.** To decide on a list that may be empty, collect an
/// [`EventModel`](crate::typed::EventModel) for each entry instead.
impl FromIterator<QueryItem> for Query {
    fn from_iter<I: IntoIterator<Item = QueryItem>>(items: I) -> Self {
        Self(items.into_iter().collect())
    }
}

/// Kind of stream that a record is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordLayout {
    /// All headers are the record's own.
    Stream,
    /// The first headers are those of the feed, and those of the original record follow.
    Feed,
}

/// The values by which an event can be found.
#[derive(Debug, Default)]
pub struct Terms<'a> {
    /// The type, which a plain record may lack.
    pub event_type: Option<&'a [u8]>,
    /// The tags, in the order of their headers.
    pub tags: Vec<&'a [u8]>,
    /// The id, if the event has one.
    pub id: Option<&'a [u8]>,
    /// In a feed, the stream that the event comes from.
    pub stream: Option<&'a [u8]>,
    /// Whether the record stands for lost ones.
    pub is_lost: bool,
    /// Whether the record is a feed's reference that has neither the type nor the tags nor the id of its original.
    pub is_bare_reference: bool,
}

impl<'a> Terms<'a> {
    /// The terms in the headers of a record, or `None` if it is a command.
    pub fn parse(
        headers: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        source: RecordLayout,
    ) -> Option<Self> {
        Self::default().reuse_for(headers, source)
    }

    /// Like [`Terms::parse`], but with the memory of these terms. A search would otherwise allocate for each record.
    #[inline]
    pub fn reuse_for(
        mut self,
        headers: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        source: RecordLayout,
    ) -> Option<Self> {
        self.tags.clear();
        let mut terms = Self {
            tags: self.tags,
            ..Self::default()
        };
        let mut is_reference = false;
        let mut is_lost_event = false;
        for (index, (name, value)) in headers.enumerate() {
            // The feed's own headers are recognised by position, because a writer may use the same names.
            match (name, source, index) {
                (b"", ..) => return None,
                (b"type", ..) => terms.event_type = terms.event_type.or(Some(value)),
                (b"tag", ..) => terms.tags.push(value),
                (b"id", ..) => terms.id = terms.id.or(Some(value)),
                (b"leat-lost", ..) => terms.is_lost |= value == b"true",
                (b"leat-type", RecordLayout::Feed, 0) => {
                    is_lost_event = value == b"lost";
                    is_reference = value == b"reference";
                }
                (b"leat-stream", RecordLayout::Feed, 1) => terms.stream = Some(value),
                (b"leat-erased", ..) => is_lost_event = false,
                _ => {}
            }
        }
        terms.is_lost |= is_lost_event;
        terms.is_bare_reference = is_reference
            && terms.event_type.is_none()
            && terms.tags.is_empty()
            && terms.id.is_none();
        Some(terms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn terms(
        headers: &[(&'static str, &'static str)],
        source: RecordLayout,
    ) -> Option<Terms<'static>> {
        Terms::parse(
            headers
                .iter()
                .map(|(name, value)| (name.as_bytes(), value.as_bytes())),
            source,
        )
    }

    #[test]
    fn an_item_needs_one_of_its_types_and_all_of_its_tags() {
        let event = terms(
            &[("type", "a"), ("type", "b"), ("tag", "x"), ("tag", "y")],
            RecordLayout::Stream,
        )
        .unwrap();
        let matches = |item: QueryItem| Query::from(item).matches(&event);
        assert!(matches(QueryItem::default()) && Query::all().matches(&event));
        assert!(matches(
            QueryItem::tag("x")
                .with_tag("y")
                .with_type("c")
                .with_type("a")
        ));
        assert!(
            !matches(QueryItem::of_type("b")),
            "only the first type counts"
        );
        assert!(!matches(QueryItem::tag("x").with_tag("z")));
        assert!(Query::tag("z").or(QueryItem::tag("y")).matches(&event));
    }

    #[test]
    fn commands_are_no_events_and_placeholders_match_every_query() {
        assert!(terms(&[("", "trim")], RecordLayout::Stream).is_none());
        assert!(
            Query::tag("x")
                .matches(&terms(&[("leat-lost", "true")], RecordLayout::Stream).unwrap())
        );
        assert!(
            Query::tag("x").matches(&terms(&[("leat-type", "lost")], RecordLayout::Feed).unwrap())
        );
        assert!(
            !Query::tag("x")
                .matches(&terms(&[("leat-type", "lost")], RecordLayout::Stream).unwrap())
        );
        let copy = terms(
            &[
                ("leat-type", "record"),
                ("leat-stream", "a"),
                ("leat-lost", "true"),
            ],
            RecordLayout::Feed,
        )
        .unwrap();
        let matches = |stream| Query::from(QueryItem::tag("x").with_stream(stream)).matches(&copy);
        assert!(matches("a") && !matches("b"));
    }

    #[test]
    fn only_the_feed_itself_names_the_stream_of_an_event() {
        let headers = [
            ("leat-type", "record"),
            ("leat-stream", "own"),
            ("leat-stream", "forged"),
            ("leat-type", "lost"),
        ];
        let of_stream = |stream: &str| Query::from(QueryItem::default().with_stream(stream));
        assert!(of_stream("own").matches(&terms(&headers, RecordLayout::Feed).unwrap()));
        assert!(!of_stream("forged").matches(&terms(&headers, RecordLayout::Feed).unwrap()));
        assert!(!of_stream("own").matches(&terms(&headers, RecordLayout::Stream).unwrap()));
    }
}
