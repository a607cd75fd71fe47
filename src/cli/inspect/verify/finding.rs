//! The results of `leat inspect --verify` (*pure*).
//!
//! A [`Problem`] is a message for the operator. A [`Finding`] groups the problems that have one cause, a [`Damage`],
//! from which `leat repair` chooses its step. A failed request must become [`Damage::Unchecked`], so that an outage
//! never leads to the repair of intact data.

use std::fmt;

use serde::Serialize;

use crate::cli::inspect::text::quoted;
use crate::storage::format::{identity::Identity, manifest::Attachment, subscription::Entry};
use crate::storage::header_fields::feed_role::{FeedLink, FeedRef};
use crate::storage::key::{CatalogEntry, StreamKind};
use crate::types::display::count;
use crate::types::event::History;
use crate::types::id::{Incarnation, ObjectId, StreamHash};
use crate::types::name::{BasinName, ContainerName, StreamName};

/// Cause of problems. A repair loads the objects again, and decides whether they are damaged or only of a newer format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// The record of a basin or bucket cannot be read.
    Container(ContainerName),
    /// Streams belong to a basin or bucket that has no record.
    LostContainer(StreamKind, Incarnation),
    /// A basin has no entry in the list of basins.
    UnlistedBasin(BasinName, Incarnation),
    /// A key in a catalog cannot be parsed.
    CatalogKey(String),
    /// A stream has no catalog entry.
    UnlistedStream(Identity),
    /// A manifest cannot be read, or the express store has lost it.
    Manifest(Identity),
    /// A manifest is missing or cannot be read, and no catalog entry leads to it.
    StrayManifest(StreamHash),
    /// A catalog entry has no live manifest.
    LostManifest(Identity, CatalogEntry),
    /// The newest records of a stream are in a damaged journal.
    Attached(Identity, Attachment),
    /// Chunks, index pages or side objects of a stream are damaged or missing.
    Objects(Identity, Vec<ObjectId>),
    /// Intact chunks of a stream have placeholders, for which a backup may have the records.
    Placeholders(Identity, Vec<ObjectId>),
    /// Segments of the event index with this id do not have the terms of their records, or its list of erased positions is wrong.
    EventIndex(Identity, ObjectId),
    /// A segment, a state, a feed or a subscription shows that a stream has lost its records `from` a position on, in this history.
    LostEvents {
        identity: Identity,
        history: History,
        from: u64,
    },
    /// The due marker of a stream is missing.
    Marker(Identity),
    /// Entries or the index of a journal are damaged or missing.
    Journal(Incarnation),
    /// A journal with records has no due marker.
    JournalMarker(Incarnation),
    /// An active feed has no stream with events.
    Feed(Box<FeedLink>),
    /// A feed's checkpoint is damaged, or events after it are gone. The identity is that of the feed's stream.
    Checkpoint(Identity, Box<FeedLink>),
    /// A stream is not in its feed, or its feed marker is missing.
    Member(Identity, FeedRef),
    /// The record of an erasure under this key cannot be read, or it has no due marker.
    Erasure(String),
    /// A live subscription has lost this entry.
    UnlistedSubscription(Entry),
    /// The object that makes sweeps look for feeds and subscriptions is missing.
    AnyFeed,
    /// A subscription or an access token cannot be read. Only the operator can create it again, and no stream needs it.
    SubscriptionOrToken,
    /// Objects with valid checksums contradict each other.
    Inconsistent,
    /// A request has failed, so the state is unknown.
    Unchecked,
}

/// Problems with one cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) damage: Damage,
    pub(crate) container: Option<ContainerName>,
    pub(crate) problems: Vec<Problem>,
}

/// The basin or bucket and the stream that a problem affects, as far as known.
pub(super) type Subject<'a> = (Option<&'a ContainerName>, Option<&'a StreamName>);

/// Missing, damaged or inconsistent data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// Basin of the stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) basin: Option<String>,
    /// Bucket of the stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bucket: Option<String>,
    /// Stream; `None` if the basin or bucket itself is affected.
    pub stream: Option<String>,
    /// What is wrong, in words for the operator.
    pub(crate) message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject(), self.message)
    }
}

impl Problem {
    /// Names what the problem affects, for example `basin shop, stream orders`.
    pub(crate) fn subject(&self) -> String {
        let container = match (&self.basin, &self.bucket) {
            (Some(basin), _) => format!("basin {basin}"),
            (None, Some(bucket)) => format!("bucket {bucket}"),
            (None, None) => "store".to_owned(),
        };
        match &self.stream {
            Some(stream) => format!("{container}, stream {}", quoted(stream)),
            None => container,
        }
    }

    pub(crate) fn new(
        container: Option<&ContainerName>,
        stream: Option<String>,
        message: String,
    ) -> Self {
        let (basin, bucket) = match container {
            Some(ContainerName::Basin(name)) => (Some(name.to_string()), None),
            Some(ContainerName::Bucket(name)) => (None, Some(name.to_string())),
            None => (None, None),
        };
        Self {
            basin,
            bucket,
            stream,
            message,
        }
    }
}

/// Result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verification {
    /// Number of streams read.
    pub streams: u64,
    /// Number of chunks, index pages and other objects read.
    pub(crate) objects: u64,
    /// Number of records read.
    pub records: u64,
    /// Problems found.
    pub problems: Vec<Problem>,
    /// Damage that has no effect on results, and that is repaired without an operator.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) notes: Vec<Problem>,
    /// The problems with their causes.
    #[serde(skip)]
    pub(crate) findings: Vec<Finding>,
    /// The streams with placeholders. They are no problem, but a repair with a backup looks at them.
    #[serde(skip)]
    pub(crate) placeholders: Vec<Finding>,
}

impl fmt::Display for Verification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for problem in &self.problems {
            writeln!(f, "{problem}")?;
        }
        for note in &self.notes {
            writeln!(f, "note: {note}")?;
        }
        let is_repairable = |finding: &Finding| {
            !matches!(
                finding.damage,
                Damage::Unchecked | Damage::Inconsistent | Damage::SubscriptionOrToken
            )
        };
        if self.findings.iter().any(is_repairable) {
            writeln!(
                f,
                "Run `leat repair --from BACKUP` to put back what is lost, or `leat repair` if you have no backup."
            )?;
        }
        let streams = count(self.streams, "stream");
        let objects = count(self.objects, "object");
        let records = count(self.records, "record");
        let problems = match self.problems.len() {
            0 => "no problems".to_owned(),
            number => count(number as u64, "problem"),
        };
        writeln!(
            f,
            "Checked {streams} with {objects} and {records}: found {problems}."
        )
    }
}

impl Verification {
    /// Adds problems with one cause, if there are any.
    pub(super) fn report(
        &mut self,
        (container, stream): Subject<'_>,
        damage: Damage,
        messages: impl IntoIterator<Item = String>,
    ) {
        let problem = |message| Problem::new(container, stream.map(ToString::to_string), message);
        let problems: Vec<_> = messages.into_iter().map(problem).collect();
        if !problems.is_empty() {
            self.problems.extend_from_slice(&problems);
            self.findings.push(Finding {
                damage,
                container: container.cloned(),
                problems,
            });
        }
    }

    /// Records which chunks of a stream have placeholders. Without chunks, they lie in its inline tail.
    pub(super) fn note_placeholders(
        &mut self,
        container: Option<&ContainerName>,
        stream: &Identity,
        chunks: Vec<ObjectId>,
    ) {
        let message = "it has placeholders for lost records".to_owned();
        self.placeholders.push(Finding {
            damage: Damage::Placeholders(stream.clone(), chunks),
            container: container.cloned(),
            problems: vec![Problem::new(
                container,
                Some(stream.name.to_string()),
                message,
            )],
        });
    }

    /// Records damage that affects no result and needs no operator.
    pub(super) fn note(&mut self, (container, stream): Subject<'_>, message: String) {
        self.notes.push(Problem::new(
            container,
            stream.map(ToString::to_string),
            message,
        ));
    }

    /// Adds the result for another part of the store.
    pub(super) fn add(&mut self, other: Self) {
        self.streams += other.streams;
        self.objects += other.objects;
        self.records += other.records;
        self.problems.extend(other.problems);
        self.notes.extend(other.notes);
        self.findings.extend(other.findings);
        self.placeholders.extend(other.placeholders);
    }
}
