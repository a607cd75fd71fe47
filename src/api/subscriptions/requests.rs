//! Parses and validates the bodies of the requests that create and change subscriptions.
//!
//! In a change, an omitted field keeps its value, and `null` resets a setting to its default. Unknown fields are
//! refused, because an ignored filter would send the wrong events. URLs, header values and secrets can be credentials,
//! so they must not appear in errors or in the audit log.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};
use http::HeaderName;
use serde::Deserialize;
use serde_json::{Value, json, value::RawValue};

use crate::api::http::security::subscriptions::within;
use crate::api::v1::error::{Code, Error, Result};
use crate::service::subscriptions::{
    Change, Delivery, ParkedSelection, Settings, TIMEOUT_MS_MAX, Tuning,
};
use crate::types::capped::{List, Texts};
use crate::types::due::DueTime;
use crate::types::error::{Invalid, check_length};
use crate::types::event::History;
use crate::types::limits::{BATCH_RECORDS_MAX, REQUEST_ELEMENTS_MAX, TERM_BYTES_MAX};
use crate::types::name::{NamePart, StreamNamePart};
use crate::types::{config::Patch, feed::EventKind, query::Query, subscription::SubscriptionName};

/// Longest delay: ten years.
const DELAY_MS_MAX: u64 = 3_660 * 24 * 60 * 60 * 1_000;
/// Size of the names and values of all headers of a subscription.
const HEADERS_BYTES_MAX: usize = 8 * 1_024;
/// Headers that Leat or the connection sets, and the beginnings of such names.
const OWN_HEADERS: [&str; 10] = [
    "connection",
    "expect",
    "host",
    "keep-alive",
    "leat-attempt",
    "leat-timeout-ms",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
const OWN_PREFIXES: [&str; 2] = ["content-", "webhook-"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Create {
    url: Option<String>,
    queue: Option<String>,
    group_by_tag: Option<String>,
    stream: Option<String>,
    prefix: Option<String>,
    types: Option<List<String>>,
    query: Option<Query>,
    pub(super) position: Option<u64>,
    pub(super) history: Option<String>,
    format: Option<Format>,
    when: Option<When>,
    delay_ms: Option<u64>,
    batch_events: Option<u64>,
    batch_bytes: Option<u64>,
    timeout_ms: Option<u64>,
    park_after: Option<u64>,
    pause_on_gone: Option<bool>,
    headers: Option<Texts>,
    secret: Option<String>,
}

/// How a receiver gets events.
#[derive(PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Format {
    Records,
    Events,
}

/// When events are sent.
#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum When {
    Arrival,
    Due,
}

fn invalid(Invalid(why): Invalid) -> Error {
    Error::invalid(why)
}

/// Validates the JSON of a request that creates a subscription, for the library. See [`Create::check`].
pub(crate) fn check_subscription(json: &str) -> std::result::Result<(Settings, Tuning), Invalid> {
    let request: Create = serde_json::from_str(json).map_err(|why| Invalid(why.to_string()))?;
    request.check().map_err(|error| match error {
        Error::Coded(error) => Invalid(error.message),
        error => Invalid(format!("{error:?}")),
    })
}

impl Create {
    /// Validates the request. Returns the settings with their defaults, and the tuning that the caller applies to them.
    pub(super) fn check(self) -> Result<(Settings, Tuning)> {
        if self.url.is_none() && self.queue.is_none() {
            return Err(Error::new(Code::BadJson, "missing field `url` or `queue`"));
        }
        let prefix = self.prefix.unwrap_or_default();
        let List(types) = self.types.unwrap_or_default();
        let types = BTreeSet::from_iter(types);
        StreamNamePart::parse(&prefix, "prefix").map_err(invalid)?;
        for name in &types {
            name.parse::<EventKind>()
                .map_err(|why| Error::invalid(format!("`types`: {why}")))?;
        }
        let query = self.query.unwrap_or_default();
        query.check().map_err(invalid)?;
        if let Some(tag) = &self.group_by_tag {
            check_length("`group_by_tag`", tag.len(), 1..=TERM_BYTES_MAX).map_err(invalid)?;
        }
        let has_timers = self.when == Some(When::Due);
        if has_timers && !(prefix.is_empty() && types.is_empty()) {
            return Err(Error::invalid(
                "`when` \"due\" finds its timers only by `query`: leave out `prefix` and `types`",
            ));
        }
        if has_timers && self.format == Some(Format::Records) {
            return Err(Error::invalid(
                "`when` \"due\" sends events, because records have no `due_at`: leave out `format`",
            ));
        }
        let mut settings = Settings {
            delivery: Delivery::Events.into(),
            url: self.url,
            group_by_tag: self.group_by_tag,
            stream: self.stream,
            prefix,
            types: types.into_iter().collect(),
            has_timers,
            has_chosen_arrival: self.when.is_none().then_some(false),
            has_event_format: has_timers || self.format == Some(Format::Events),
            batch_events: BATCH_RECORDS_MAX as u64,
            timeout_ms: TIMEOUT_MS_MAX,
            ..Settings::default()
        };
        settings.set_query(&query);
        let update = Update {
            when: self.when,
            queue: self.queue.map_or(Patch::Keep, Patch::Set),
            batch_events: self.batch_events.map_or(Patch::Keep, Patch::Set),
            batch_bytes: self.batch_bytes.map_or(Patch::Keep, Patch::Set),
            timeout_ms: self.timeout_ms.map_or(Patch::Keep, Patch::Set),
            delay_ms: self.delay_ms.map_or(Patch::Keep, Patch::Set),
            park_after: self.park_after.map_or(Patch::Keep, Patch::Set),
            pause_on_gone: self.pause_on_gone.map_or(Patch::Keep, Patch::Set),
            headers: self.headers.map_or(Patch::Keep, Patch::Set),
            secret: self.secret.map_or(Patch::Keep, Patch::Set),
            ..Update::default()
        };
        Ok((settings, update.check()?.tuning))
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Update {
    paused: Option<bool>,
    position: Option<u64>,
    history: Option<String>,
    clock: Option<Box<RawValue>>,
    when: Option<When>,
    url: Patch<String>,
    queue: Patch<String>,
    query: Patch<Query>,
    batch_events: Patch<u64>,
    batch_bytes: Patch<u64>,
    timeout_ms: Patch<u64>,
    delay_ms: Patch<u64>,
    park_after: Patch<u64>,
    pause_on_gone: Patch<bool>,
    headers: Patch<Texts>,
    secret: Patch<String>,
    skip: Option<u64>,
    park: Option<u64>,
    resend: Option<Box<RawValue>>,
    discard: Option<Box<RawValue>>,
}

impl Update {
    /// What the audit log says. It has neither secrets nor the URL, which may contain one.
    pub(super) fn for_audit(&self, name: &SubscriptionName) -> String {
        let Self {
            paused,
            position,
            skip,
            park,
            resend,
            discard,
            ..
        } = self;
        let resend = chosen_for_audit(resend.as_deref());
        let discard = chosen_for_audit(discard.as_deref());
        let queue = self.queue.clone().apply(None);
        let new_url = matches!(self.url, Patch::Set(_));
        let new_secrets = self.headers != Patch::Keep || self.secret != Patch::Keep;
        let clock = self.clock().ok().flatten().map(DueTime::ms);
        json!({
            "name": name.as_str(), "paused": paused, "position": position, "clock": clock, "new_url": new_url, "queue": queue,
            "new_query": self.query != Patch::Keep, "new_secrets": new_secrets, "skip": skip, "park": park, "resend": resend, "discard": discard,
        }).to_string()
    }

    fn clock(&self) -> Result<Option<DueTime>> {
        let parsed = self.clock.as_deref().map(DueTime::from_json).transpose();
        parsed.map_err(|Invalid(why)| Error::invalid(why.replacen("`due_at`", "`clock`", 1)))
    }

    /// Refuses a change of `when`, which says whether events are sent on arrival or at their due times.
    pub(super) fn check_keeps_when(&self, settings: &Settings) -> Result<()> {
        if self
            .when
            .is_some_and(|when| (when == When::Due) != settings.has_timers)
        {
            return Err(Error::invalid(
                "`when` cannot change, because that would drop waiting timers or send them twice: create another subscription",
            ));
        }
        Ok(())
    }

    /// Refuses `null` for the URL or queue that a subscription has.
    pub(super) fn check_keeps_receiver(&self, settings: &Settings) -> Result<()> {
        for (field, given, current) in [
            ("url", &self.url, &settings.url),
            ("queue", &self.queue, &settings.queue),
        ] {
            if *given == Patch::Clear && current.is_some() {
                return Err(Error::invalid(format!(
                    "`{field}` cannot be null, because a subscription needs its receiver: give another one, or set `paused`"
                )));
            }
        }
        Ok(())
    }

    pub(super) fn check(self) -> Result<Change> {
        let clock = self.clock()?;
        let Self {
            paused,
            position,
            batch_bytes,
            park_after,
            skip,
            park,
            ..
        } = self;
        let url = self.url.apply(None);
        let queue = self.queue.apply(None);
        let query = new_value(self.query, Query::default());
        let batch_events = new_value(self.batch_events, BATCH_RECORDS_MAX as u64);
        let timeout_ms = new_value(self.timeout_ms, TIMEOUT_MS_MAX);
        let pause_on_gone = new_value(self.pause_on_gone, false);
        let numbers = [
            ("batch_events", batch_events, 1..=BATCH_RECORDS_MAX as u64),
            (
                "batch_bytes",
                batch_bytes.apply(None),
                4_096..=8 * 1_024 * 1_024,
            ),
            ("timeout_ms", timeout_ms, 1_000..=TIMEOUT_MS_MAX),
            ("delay_ms", self.delay_ms.apply(None), 0..=DELAY_MS_MAX),
            ("park_after", park_after.apply(None), 1..=10_000),
        ];
        for (field, value, allowed) in numbers {
            value
                .map(|value| within(field, value, allowed))
                .transpose()?;
        }
        if [position, skip, park].iter().flatten().count() > 1 {
            return Err(Error::invalid(
                "give only one of `position`, `skip` and `park`",
            ));
        }
        if let Some(query) = &query {
            query.check().map_err(invalid)?;
        }
        let headers = new_value(self.headers, Texts::default());
        let headers = headers.map(check_headers).transpose()?;
        let secret = match self.secret {
            Patch::Keep => Patch::Keep,
            Patch::Clear => Patch::Clear,
            Patch::Set(text) => Patch::Set(parse_secret(&text)?),
        };
        let delay_ms = match self.delay_ms {
            Patch::Set(0) => Patch::Clear,
            given => given,
        };
        let tuning = Tuning {
            queue,
            batch_events,
            batch_bytes,
            timeout_ms,
            delay_ms,
            park_after,
            pause_on_gone,
            chooses_arrival: self.when == Some(When::Arrival),
            headers,
            secret,
        };
        let resend = chosen("resend", self.resend.as_deref())?;
        let discard = chosen("discard", self.discard.as_deref())?;
        Ok(Change {
            paused,
            position,
            clock,
            history: parse_history(self.history.as_deref())?,
            url,
            query,
            tuning,
            skip,
            park,
            resend,
            discard,
            ..Change::default()
        })
    }
}

/// The value that a change gives to a setting, if any. `null` stands for the default.
fn new_value<T>(given: Patch<T>, default: T) -> Option<T> {
    match given {
        Patch::Keep => None,
        Patch::Clear => Some(default),
        Patch::Set(value) => Some(value),
    }
}

pub(super) fn parse_history(text: Option<&str>) -> Result<Option<History>> {
    text.map(str::parse).transpose().map_err(invalid)
}

fn chosen(field: &str, json: Option<&RawValue>) -> Result<Option<ParkedSelection>> {
    let refused = || {
        Error::invalid(format!(
            "`{field}` must be \"all\" or a list of positions, with at most {REQUEST_ELEMENTS_MAX} of them"
        ))
    };
    json.map(|json| parse_chosen(json).ok_or_else(refused))
        .transpose()
}

fn parse_chosen(json: &RawValue) -> Option<ParkedSelection> {
    if serde_json::from_str::<String>(json.get()).is_ok_and(|text| text == "all") {
        return Some(ParkedSelection::All);
    }
    let List(positions) = serde_json::from_str::<List<u64>>(json.get()).ok()?;
    Some(ParkedSelection::Positions(positions.into_iter().collect()))
}

fn chosen_for_audit(json: Option<&RawValue>) -> Value {
    match json.and_then(parse_chosen) {
        None => Value::Null,
        Some(ParkedSelection::All) => json!("all"),
        Some(ParkedSelection::Positions(positions)) => json!(positions),
    }
}

/// Validates the custom headers of a webhook, and lowercases their names. Errors never quote a value, which may be a
/// secret.
fn check_headers(Texts(given): Texts) -> Result<BTreeMap<String, String>> {
    let bytes = given
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    check_length("`headers`", bytes, 0..=HEADERS_BYTES_MAX).map_err(invalid)?;
    let mut headers = BTreeMap::new();
    for (name, value) in given {
        let name = name.to_ascii_lowercase();
        let value = value.trim();
        let why = if HeaderName::try_from(&name).is_err() {
            "is not the name of a header"
        } else if OWN_HEADERS.contains(&&*name)
            || OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        {
            "is reserved for Leat and the connection"
        } else if !value
            .bytes()
            .all(|byte| byte == b' ' || byte.is_ascii_graphic())
        {
            "must have a value of printable ASCII characters"
        } else if headers.insert(name.clone(), value.to_owned()).is_some() {
            "is given twice"
        } else {
            continue;
        };
        return Err(Error::invalid(format!("`headers`: {name:?} {why}")));
    }
    Ok(headers)
}

fn parse_secret(text: &str) -> Result<Vec<u8>> {
    // Accept line breaks, because `openssl rand -base64 64` wraps its output.
    let text = text.replace(['\r', '\n'], "");
    let key = BASE64_STANDARD_NO_PAD
        .decode(
            text.trim()
                .trim_start_matches("whsec_")
                .trim_end_matches('='),
        )
        .ok();
    key.filter(|key| (24..=64).contains(&key.len())).ok_or_else(|| {
        Error::invalid(
            "`secret` must be `whsec_` and 24 to 64 bytes in base64, such as from `openssl rand -base64 32`",
        )
    })
}
