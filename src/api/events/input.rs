//! Parses the JSON bodies of the events API: appends, reads, saved states and erasures (*pure*).
//!
//! The `Given…` types are the wire format, which is converted to the types of the service. Unknown fields are refused,
//! because a misspelled `condition` or `dry_run` would otherwise be ignored. Lists of events, tags and positions are
//! capped while they are parsed, so that a request cannot allocate without bound.

use std::{borrow::Cow, collections::BTreeMap, num::NonZeroUsize};

use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::api::events::after::After;
use crate::api::http::error::Reason;
use crate::api::v1::error::{Code, Error, HttpError, Result};
use crate::api::v1::object::{Object, parse};
use crate::types::capped::{CappedList, ParseFailure, classify_failure};
use crate::types::due::DueTime;
use crate::types::erasure::Erase;
use crate::types::error::Invalid;
use crate::types::event::{Condition, EventRead, History, NewEvent};
use crate::types::limits::{BATCH_RECORDS_MAX, ERASED_POSITIONS_MAX, EVENT_TAGS_MAX, READS_MAX};
use crate::types::query::{ONLY_CONDITIONS_TOLERATE, Query, QueryItem, parse_items, parse_terms};
use crate::types::record::Header;
use crate::types::state::{SavedState, StateName};
use crate::types::text::{any_value, event_data, parse_json};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct GivenAppend<'a> {
    #[serde(borrow)]
    events: CappedList<Object<GivenEvent<'a>>, BATCH_RECORDS_MAX>,
    condition: Option<Object<GivenCondition>>,
    skip_stored: Option<bool>,
}

/// Which events of an append are stored.
pub(super) enum AppendMode {
    /// All events or none, if the condition holds.
    Whole(Option<Condition>),
    /// The events whose ids are new.
    SkipStored,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct GivenEvent<'a> {
    #[serde(rename = "type")]
    event_type: String,
    tags: Option<CappedList<String, EVENT_TAGS_MAX>>,
    id: Option<String>,
    metadata: Option<BTreeMap<String, String>>,
    #[serde(borrow, default, deserialize_with = "any_value")]
    data: Option<&'a RawValue>,
    data_base64: Option<String>,
    due_at: Option<&'a RawValue>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct GivenCondition {
    fail_if_events_match: Option<GivenQuery>,
    after: Option<After>,
    history: Option<String>,
}

/// Body of a request to erase.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct GivenErase {
    positions: Option<CappedList<u64, ERASED_POSITIONS_MAX>>,
    query: Option<GivenQuery>,
    dry_run: Option<bool>,
    confirm_all: Option<bool>,
    copies_only: Option<bool>,
    history: Option<String>,
}

/// A query whose items may have `tolerate`.
#[derive(Debug, Default)]
struct GivenQuery(Vec<Object<GivenItem>>);

impl<'de> Deserialize<'de> for GivenQuery {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        let count_terms = |Object(item): &Object<GivenItem>| item.types.len() + item.tags.len();
        parse_items(deserializer, count_terms).map(Self)
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct GivenItem {
    #[serde(default, deserialize_with = "parse_terms")]
    types: Vec<String>,
    #[serde(default, deserialize_with = "parse_terms")]
    tags: Vec<String>,
    stream: Option<String>,
    tolerate: Option<u32>,
}

/// Body of a request to read.
pub(super) enum ReadBody {
    One(Query),
    Several(Vec<GivenRead>),
}

/// One of several reads in a request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GivenRead {
    query: GivenQuery,
    pub(super) after: Option<After>,
    before: Option<u64>,
    pub(super) limit: Option<NonZeroUsize>,
    history: Option<String>,
    state: Option<String>,
    since: Option<String>,
}

/// Body of a request to save a state.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct GivenState<'a> {
    name: String,
    query: GivenQuery,
    position: u64,
    edition: String,
    #[serde(borrow)]
    data: &'a RawValue,
}

/// A state to save, and what it stands for.
pub(super) struct NewState {
    pub(super) name: StateName,
    pub(super) query: Query,
    pub(super) state: SavedState,
}

/// The elements of a list, unless it has too many.
fn elements<T, const MAX: usize>(
    list: Option<CappedList<T, MAX>>,
    owner: &str,
    what: &str,
) -> Result<Vec<T>> {
    match list {
        Some(CappedList { count, .. }) if count > MAX => Err(Error::invalid(format!(
            "{owner} may have at most {MAX} {what}, got {count}"
        ))),
        list => Ok(list.map(|list| list.kept).unwrap_or_default()),
    }
}

/// Parses the body of an append. The data of its events shares the memory of the body.
pub(super) fn parse_append(json: &Bytes) -> Result<(Vec<NewEvent>, AppendMode)> {
    let GivenAppend {
        events,
        condition,
        skip_stored,
    } = parse(json)?;
    let events = elements(Some(events), "an append", "events")?
        .into_iter()
        .enumerate();
    let events = events.map(|(index, Object(event))| event.decode(json, &format!("event {index}")));
    let events = events.collect::<Result<_>>()?;
    let mode = match (condition, skip_stored == Some(true)) {
        (None, false) => AppendMode::Whole(None),
        (Some(Object(given)), false) => AppendMode::Whole(Some(given.try_into()?)),
        (None, true) => AppendMode::SkipStored,
        (Some(_), true) => {
            return Err(Error::invalid(
                "`skip_stored` cannot be combined with a `condition`, which is a decision about all events of the append: leave out one of them",
            ));
        }
    };
    Ok((events, mode))
}

/// Parses the parameter `query`.
pub(super) fn parse_query(json: &str) -> Result<Query> {
    let given = classify_failure(|| parse_json(json.as_bytes())).map_err(|(failure, why)| {
        if failure == ParseFailure::OverLimit {
            return Error::invalid(format!("query parameter `query`: {why}"));
        }
        Error::new(
            Code::BadQuery,
            format!(r#"query parameter `query` must be like `[{{"tags":["a"]}}]`: {why}"#),
        )
    })?;
    to_query(given)
}

pub(super) fn parse_read(json: &[u8]) -> Result<ReadBody> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct GivenBody {
        query: Option<GivenQuery>,
        reads: Option<CappedList<Object<GivenRead>, READS_MAX>>,
    }

    let GivenBody { query, reads } = parse(json)?;
    match (&query, &reads) {
        (Some(_), None) => to_query(query).map(ReadBody::One),
        (None, Some(_)) => {
            let reads = elements(reads, "a request", "reads")?.into_iter();
            Ok(ReadBody::Several(reads.map(|Object(read)| read).collect()))
        }
        _ => Err(Error::new(
            Code::BadJson,
            "body: it needs either the field `query` or the field `reads`",
        )),
    }
}

impl TryFrom<GivenRead> for EventRead {
    type Error = Error;

    fn try_from(given: GivenRead) -> Result<Self> {
        let invalid = |Invalid(why)| Error::invalid(why);
        let state = given.state.map(StateName::new).transpose();
        let since = given.since.map(|text| text.parse()).transpose();
        let mut read = Self::default();
        read.query = to_query(Some(given.query))?;
        read.after = given.after.and_then(After::position);
        read.before = given.before;
        read.history = to_history(given.history.as_deref())?;
        read.state = state.map_err(invalid)?;
        read.since = since.map_err(|Invalid(why)| Error::invalid(format!("`since` {why}")))?;
        Ok(read)
    }
}

/// Checks the body of a request for an index, which is empty or `{}`.
pub(super) fn check_no_settings(json: &[u8]) -> Result<()> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct NoSettings {}

    if json.is_empty() {
        Ok(())
    } else {
        parse(json).map(|NoSettings {}| ())
    }
}

/// Parses the body of a request to save a state.
pub(super) fn parse_state(json: &[u8]) -> Result<NewState> {
    let given: GivenState<'_> = parse(json)?;
    let invalid = |Invalid(why)| Error::invalid(why);
    let edition = given.edition.parse().map_err(invalid)?;
    Ok(NewState {
        name: StateName::new(given.name).map_err(invalid)?,
        query: to_query(Some(given.query))?,
        state: SavedState::new(edition, given.position, given.data.get()).map_err(invalid)?,
    })
}

/// Converts the query of a read, a state or an erasure. It refuses `tolerate`, which only conditions may have.
fn to_query(given: Option<GivenQuery>) -> Result<Query> {
    let mut items = given.iter().flat_map(|GivenQuery(items)| items);
    if items.any(|Object(item)| item.tolerate.is_some()) {
        return Err(Error::invalid(ONLY_CONDITIONS_TOLERATE));
    }
    Ok(to_query_of_condition(given))
}

fn to_query_of_condition(given: Option<GivenQuery>) -> Query {
    let GivenQuery(items) = given.unwrap_or_default();
    let item = |Object(given): Object<GivenItem>| {
        let mut item = QueryItem::new(given.types, given.tags, given.stream);
        item.tolerate = given.tolerate.unwrap_or(0);
        item
    };
    items.into_iter().map(item).collect()
}

impl TryFrom<GivenErase> for Erase {
    type Error = Error;

    fn try_from(
        GivenErase {
            positions,
            query,
            dry_run,
            confirm_all,
            copies_only,
            history,
        }: GivenErase,
    ) -> Result<Self> {
        let erase = match (&positions, &query) {
            (Some(_), None) => Self::positions(elements(positions, "an erasure", "positions")?),
            (None, Some(_)) => Self::matching(to_query(query)?),
            _ => {
                return Err(Error::invalid(
                    "an erasure needs either `positions` or a `query`",
                ));
            }
        };
        Ok(Self {
            history: to_history(history.as_deref())?,
            is_dry_run: dry_run == Some(true),
            confirms_all: confirm_all == Some(true),
            is_copies_only: copies_only == Some(true),
            ..erase
        })
    }
}

impl TryFrom<GivenCondition> for Condition {
    type Error = Error;

    fn try_from(
        GivenCondition {
            fail_if_events_match,
            after,
            history,
        }: GivenCondition,
    ) -> Result<Self> {
        let history = to_history(history.as_deref())?;
        let mut condition = Self::no_match(to_query_of_condition(fail_if_events_match));
        condition.after = after.and_then(After::position);
        condition.history = history;
        Ok(condition)
    }
}

/// Parses the optional `history` of a request.
pub(super) fn to_history(text: Option<&str>) -> Result<Option<History>> {
    text.map(str::parse).transpose().map_err(|Invalid(why)| {
        HttpError::new(Code::Invalid, why)
            .with_reason(Reason::MalformedHistory)
            .into()
    })
}

impl GivenEvent<'_> {
    /// Converts the event. Its data shares the memory of the body `json` if possible, and `place` names it in errors.
    fn decode(self, json: &Bytes, place: &str) -> Result<NewEvent> {
        let Self {
            event_type,
            tags,
            id,
            metadata,
            data,
            data_base64,
            due_at,
        } = self;
        let due = due_at.map(DueTime::from_json).transpose();
        let due = due.map_err(|why| Error::invalid(format!("{place}: {why}")))?;
        let data = match event_data(data, data_base64.as_deref()) {
            Ok(Cow::Borrowed(data)) => json.slice_ref(data),
            Ok(Cow::Owned(data)) => data.into(),
            Err(why) => return Err(Error::invalid(format!("{place}: {why}"))),
        };
        let header = |(name, value): (String, String)| Header {
            name: name.into(),
            value: value.into(),
        };
        let metadata = metadata
            .unwrap_or_default()
            .into_iter()
            .map(header)
            .collect();
        let mut event = NewEvent::new(event_type, data);
        event.tags = elements(tags, place, "tags")?;
        event.id = id;
        event.metadata = metadata;
        event.due_at = due.map(DueTime::ms);
        Ok(event)
    }
}
