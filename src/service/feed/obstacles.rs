//! *Obstacles*: read failures that keep changes out of a feed, each with the *remedy* that the operator should apply.
//!
//! Damage lasts, so the feed goes on without that stream or journal, and tries it again with back-off. Every other failure may
//! end at any moment. It blocks all later changes, so that they keep their order.
//!
//! Each process keeps its [`Obstacles`] in memory only, for errors, the console and a metric. The markers of a skipped
//! stream stay, so its changes are collected after a repair. See "Failures and damage" in `docs/design/feeds.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::runtime::telemetry::FEED_OBSTACLES;
use crate::service::error::{Cause, Error};
use crate::service::feed::Feed;
use crate::service::feed::evidence::NewestEvidence;
use crate::storage::frame::Place;
use crate::storage::placement::is_lost;
use crate::storage::{self, key};
use crate::store;
use crate::types::error::describe;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::name::StreamName;
use crate::types::time::Deadline;

/// Pauses between attempts to read something damaged. The second attempt follows at once.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Time after a failure in which readers do not expect the next attempt to succeed.
const BLOCKED_FOR: Duration = Duration::from_secs(5);
/// Limit for the distinct stream labels of the obstacle metric, whose series stay until the process ends.
const NAMED_SERIES_MAX: usize = 100;

static NAMED_SERIES: Mutex<BTreeSet<StreamHash>> = Mutex::new(BTreeSet::new());

/// The object that a collection cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Stream(StreamHash),
    Journal(Incarnation),
    /// The events, the checkpoint or the markers.
    Feed,
}

/// Whether a message may name a stream. Only a caller who may see all streams gets names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Naming {
    Named,
    Anonymous,
}

/// What the operator can do about an obstacle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    Wait,
    WaitOrRecover,
    GrantAccess,
    Repair,
    /// Run `leat recover`, as the message of the cause says.
    Recover,
    /// Update the server or change its flags, as the message of the cause says.
    Reconfigure,
}

impl Remedy {
    /// The remedy for an error. `place` is the store that has the unreadable stream or journal.
    fn of(error: &Error, place: Place) -> Self {
        let storage_error = match error {
            Error::Unavailable { source, .. } | Error::Storage { source, .. } => match source {
                Cause::Storage(cause) => Some(&**cause),
                Cause::LostStream(_) | Cause::Other(_) => None,
            },
            Error::Unfinished(_) => None,
            _ => return Self::Wait,
        };
        match storage_error {
            Some(storage::Error::Store(cause)) if is_lost(cause) => Self::Recover,
            Some(storage::Error::Store(cause)) if cause.is_out_of_space() => Self::Wait,
            Some(storage::Error::Store(store::Error::Refused { .. })) => Self::GrantAccess,
            Some(storage::Error::Store(store::Error::Indefinite { key, .. }))
                if key.starts_with(key::EXPRESS) =>
            {
                Self::WaitOrRecover
            }
            Some(storage::Error::NewerFormat { .. }) => Self::Reconfigure,
            Some(storage::Error::Damaged { .. }) if error.is_outage() => Self::Reconfigure,
            _ if !error.is_outage() => Self::Repair,
            _ if place == Place::Express => Self::WaitOrRecover,
            _ => Self::Wait,
        }
    }

    /// Label in the metric.
    fn as_str(self) -> &'static str {
        match self {
            Self::Wait => "wait",
            Self::WaitOrRecover => "wait_or_recover",
            Self::GrantAccess => "grant_access",
            Self::Repair => "repair",
            Self::Recover => "recover",
            Self::Reconfigure => "reconfigure",
        }
    }
}

/// Why a step of a collection has failed.
#[derive(Clone, Debug)]
pub(super) enum StepError {
    /// A read failure that is already recorded in the feed's [`Obstacles`].
    Obstacle(Arc<Obstacle>),
    Other(Error),
}

impl StepError {
    /// Turns a failure of the store into an obstacle of the whole feed, and notes that obstacle.
    pub(super) fn noted(self, feed: &Feed) -> Self {
        let cause = match self {
            Self::Other(cause) if cause.is_outage() || cause.is_damage() => cause,
            other => return other,
        };
        let obstacle = Obstacle::new(feed, Subject::Feed, None, cause);
        feed.obstacles
            .note(feed, &obstacle, NewestEvidence::default());
        Self::Obstacle(obstacle)
    }

    /// The public error, whose message names streams only if the caller may see them.
    pub(super) fn into_error(self, naming: Naming) -> Error {
        match self {
            Self::Obstacle(obstacle) => obstacle.error(naming),
            Self::Other(error) => error,
        }
    }
}

impl From<Error> for StepError {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

/// Why a feed lacks changes. Its text may name any stream, and is for the log.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.message(Naming::Named))]
pub(super) struct Obstacle {
    pub(super) subject: Subject,
    /// Name of the stream, if any object that can be read has it.
    name: Option<StreamName>,
    remedy: Remedy,
    #[source]
    cause: Error,
}

impl Obstacle {
    pub(super) fn new(
        feed: &Feed,
        subject: Subject,
        name: Option<StreamName>,
        cause: Error,
    ) -> Arc<Self> {
        let place = match subject {
            Subject::Stream(hash) => feed
                .engine
                .recent_stream(&hash)
                .and_then(|stream| Some(stream.known()?.doc.place)),
            Subject::Journal(id) => Some(key::journal_place(id)),
            Subject::Feed => None,
        };
        Arc::new(Self {
            subject,
            name,
            remedy: Remedy::of(&cause, place.unwrap_or(Place::Main)),
            cause,
        })
    }

    /// Whether the obstacle stops the whole feed. Otherwise the feed goes on without the damaged stream or journal.
    pub(super) fn blocks(&self) -> bool {
        self.subject == Subject::Feed || self.cause.is_outage()
    }

    /// The public error, whose message names streams only if the caller may see them.
    pub(super) fn error(self: &Arc<Self>, naming: Naming) -> Error {
        let message = self.message(naming);
        let source = Cause::Other(self.clone());
        if self.cause.is_outage() {
            Error::Unavailable { message, source }
        } else {
            Error::Storage { message, source }
        }
    }

    pub(super) fn message(&self, naming: Naming) -> String {
        let advice = match self.remedy {
            Remedy::WaitOrRecover => {
                "the express store does not answer; wait for it, or run `leat recover` if it is lost for good"
            }
            Remedy::GrantAccess => {
                "the object store refuses a request, which the log shows; permit it, or make that object readable"
            }
            Remedy::Repair => "stored data is damaged or missing; run `leat repair`",
            Remedy::Wait | Remedy::Recover | Remedy::Reconfigure => &self.cause.to_string(),
        };
        let subject = match self.subject {
            Subject::Feed => return format!("the feed gets no new events: {advice}"),
            Subject::Journal(id) => format!("the streams in journal {id}"),
            Subject::Stream(_) if naming == Naming::Anonymous => "a stream".to_owned(),
            Subject::Stream(hash) => match &self.name {
                Some(name) => format!("stream `{name}`"),
                None => format!("the stream with the hash {hash}"),
            },
        };
        if self.blocks() {
            format!("the feed gets no new events until it can read {subject}: {advice}")
        } else {
            format!("the feed lacks the changes of {subject}: {advice}")
        }
    }
}

/// The obstacles that this process has last met in one feed.
#[derive(Debug, Default)]
pub(super) struct Obstacles(Mutex<BTreeMap<Subject, ObstacleEntry>>);

#[derive(Debug)]
struct ObstacleEntry {
    obstacle: Arc<Obstacle>,
    /// End of the backoff. Another attempt is likely to fail before it, unless the stream gets a newer marker or entry
    /// than `evidence`.
    until: Deadline,
    evidence: NewestEvidence,
    next_pause: Duration,
    gauge: metrics::Gauge,
}

impl Drop for ObstacleEntry {
    fn drop(&mut self) {
        self.gauge.decrement(1);
    }
}

impl Obstacles {
    /// Remembers an obstacle. A blocking obstacle replaces every other blocking one.
    pub(super) fn note(&self, feed: &Feed, obstacle: &Arc<Obstacle>, evidence: NewestEvidence) {
        let mut all = self.0.lock();
        let container = feed.container().as_str();
        let earlier = all
            .remove(&obstacle.subject)
            .filter(|earlier| earlier.obstacle.remedy == obstacle.remedy);
        let pause = earlier
            .as_ref()
            .map_or(Duration::ZERO, |earlier| earlier.next_pause);
        if obstacle.blocks() {
            all.retain(|_, other| !other.obstacle.blocks());
        } else if earlier.is_none() && all.len() < NAMED_SERIES_MAX {
            tracing::error!(error = %describe(&**obstacle), container, "a feed goes on without damaged streams");
        }
        let labels = [
            ("container", container.to_owned()),
            ("stream", stream_label(obstacle)),
            ("remedy", obstacle.remedy.as_str().to_owned()),
        ];
        // A read-only server never collects, so it could not lower the gauge when the obstacle ends.
        let gauge = if feed.engine.is_read_only() {
            metrics::Gauge::noop()
        } else {
            metrics::gauge!(FEED_OBSTACLES, &labels)
        };
        gauge.increment(1);
        let until = Deadline::after(if obstacle.blocks() {
            BLOCKED_FOR
        } else {
            pause
        });
        let next_pause = (pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
        all.insert(
            obstacle.subject,
            ObstacleEntry {
                obstacle: obstacle.clone(),
                until,
                evidence,
                next_pause,
                gauge,
            },
        );
    }

    /// The name of an unreadable stream, if an earlier failure has found it out.
    pub(super) fn name_of(&self, subject: Subject) -> Option<StreamName> {
        self.0.lock().get(&subject)?.obstacle.name.clone()
    }

    /// Whether a stream or journal is damaged, and its backoff has not ended.
    pub(super) fn is_paused(&self, subject: Subject, evidence: NewestEvidence) -> bool {
        let all = self.0.lock();
        all.get(&subject).is_some_and(|noted| {
            !noted.obstacle.blocks() && noted.evidence == evidence && !noted.until.has_passed()
        })
    }

    /// Ends the backoff of one stream or journal, so that the next collection tries it.
    pub(super) fn retry_now(&self, subject: Subject) {
        if let Some(noted) = self.0.lock().get_mut(&subject) {
            noted.until = Deadline::after(Duration::ZERO);
        }
    }

    /// Ends the backoff of all obstacles.
    pub(super) fn retry_all_now(&self) {
        for noted in self.0.lock().values_mut() {
            noted.until = Deadline::after(Duration::ZERO);
        }
    }

    /// What has stopped the last step, if anything.
    pub(super) fn blocking(&self) -> Option<Arc<Obstacle>> {
        self.0
            .lock()
            .values()
            .find(|noted| noted.obstacle.blocks())
            .map(|noted| noted.obstacle.clone())
    }

    /// The stream that has stopped the last step, if any.
    pub(super) fn blocking_stream(&self) -> Option<StreamHash> {
        match self.blocking()?.subject {
            Subject::Stream(hash) => Some(hash),
            Subject::Journal(_) | Subject::Feed => None,
        }
    }

    /// Whether the last step was stopped a moment ago.
    pub(super) fn is_blocked(&self) -> bool {
        self.0
            .lock()
            .values()
            .any(|noted| noted.obstacle.blocks() && !noted.until.has_passed())
    }

    /// Up to `count_max` obstacles that do not block the feed: the damaged streams and journals that it skips.
    pub(super) fn damaged(&self, count_max: usize) -> Vec<Arc<Obstacle>> {
        let all = self.0.lock();
        all.values()
            .map(|noted| &noted.obstacle)
            .filter(|obstacle| !obstacle.blocks())
            .take(count_max)
            .cloned()
            .collect()
    }

    /// Forgets the obstacle that blocked the feed, after a step has succeeded.
    pub(super) fn unblock(&self) {
        self.0.lock().retain(|_, noted| !noted.obstacle.blocks());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Forgets all obstacles.
    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// Forgets the damage that a whole collection has not met.
    pub(super) fn keep_only(&self, damaged: &BTreeSet<Subject>) {
        self.0.lock().retain(|subject, _| damaged.contains(subject));
    }
}

/// The name of the stream, or else its hash. Empty for other subjects, and after too many streams.
fn stream_label(obstacle: &Obstacle) -> String {
    let Subject::Stream(hash) = obstacle.subject else {
        return String::new();
    };
    let mut named = NAMED_SERIES.lock();
    if named.len() >= NAMED_SERIES_MAX && !named.contains(&hash) {
        return String::new();
    }
    named.insert(hash);
    obstacle
        .name
        .as_ref()
        .map_or_else(|| hash.to_string(), StreamName::to_string)
}
