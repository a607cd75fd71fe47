//! The commit protocol: one conditional PUT of a document, and its outcome.
//!
//! The response to a conditional PUT may be lost, late or a 5xx, and the PUT may still take effect after that. A blind retry
//! could then conflict with its own first attempt, and the caller would apply its change twice. So the store's client does
//! not retry these PUTs. Instead each version has a unique commit id, and a document lists the ids of its recent versions.
//! After anything but a success or a definite refusal, [`Commit::send`] loads the document:
//!
//! - If it lists the commit id, the commit has succeeded.
//! - If it is still the base version, the same bytes are sent again. At most one of the PUTs can take effect.
//! - If another writer has replaced the base version, the commit is a conflict, and can never take effect.
//! - If none of this can be shown before the deadline, the outcome is [`Error::Indefinite`].
//!
//! While the store throttles, the first retry comes before that load. `docs/design/commits.md` explains the rules.

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::runtime::backoff::Backoff;
use crate::runtime::priority::Priority;
use crate::storage::Error;
use crate::storage::cas::document::Versioned;
use crate::storage::cas::header::{CasHeader, Document};
use crate::storage::cas::sends::{Decision, Response, Sends};
use crate::storage::frame::WRITER_MAX;
use crate::store::{self, ETag, Fetched, Object, Store};
use crate::types::time::{Deadline, monotonic};

/// Unit of the backoff between sends of one PUT.
const RESEND_PAUSE: Duration = Duration::from_millis(20);

/// Replaces one version of a document by the next.
#[derive(Debug)]
pub struct Commit<'a, D: Document> {
    /// Identifies the document.
    pub id: &'a D::Id,
    /// Version to replace; `None` if the key was never written.
    pub base: Option<&'a Versioned<D>>,
    /// New version.
    pub next: &'a D,
    /// Sizes that the new version is checked against.
    pub limits: &'a D::Limits,
    /// Time after which the outcome is reported as unknown.
    pub deadline: Deadline,
}

/// Outcome of a commit.
#[derive(Debug)]
pub enum Outcome<D> {
    /// The new version is committed. Contains its ETag, unless a later version has already replaced it.
    Committed(Option<ETag>),
    /// Another writer came first, and the PUT cannot take effect any more. Contains the current version. Before you
    /// remove anything that the commit names, ask `Conflict::check`.
    Conflict(Versioned<D>),
}

impl<D: Document> Commit<'_, D> {
    /// Checks the new version, sends it, and decides what happened. [`Error::Indefinite`] if nobody can know.
    pub async fn send(self, store: &dyn Store, latency: &PutLatency) -> Result<Outcome<D>, Error> {
        let key = D::key(self.id);
        let checked = match self.base {
            Some(base) => base.doc.check_next(self.next, self.limits),
            None => self.next.check_first(),
        };
        checked.map_err(|why| Error::Invariant {
            key: key.clone(),
            why,
        })?;
        if let Some(base) = self.base {
            check_writer(&base.doc, self.id)?;
        }
        // A frozen process may wake up here, long after its caller has gone.
        if self.deadline.has_passed() {
            return Err(Error::Expired { key });
        }
        let base = self.base.map(|base| &base.etag);
        let mut sends = Sends::start(store, &key, self.next.encode(), base, self.deadline);
        let put = Put {
            store,
            key: &key,
            hedge_after: latency.hedge_after(),
            commit: self,
        };
        match put.run(&mut sends).await {
            ControlFlow::Break(Decision::Stored(etag)) => Ok(Outcome::Committed(Some(etag))),
            ControlFlow::Break(Decision::NotStored(error)) => Err(Error::Store(error)),
            ControlFlow::Continue(Ok(outcome)) => Ok(outcome),
            ControlFlow::Continue(Err(why)) => Err(Error::Indefinite {
                key: key.clone(),
                why,
                source: sends.last_error.take().map(Box::new),
            }),
        }
    }
}

/// Checks that this version of Leat may replace a document.
pub(crate) fn check_writer<D: Document>(base: &D, id: &D::Id) -> Result<(), Error> {
    let min_writer = base.header().min_writer;
    if min_writer > WRITER_MAX {
        Err(Error::NewerFormat {
            key: D::key(id),
            min_writer,
        })
    } else {
        Ok(())
    }
}

/// The conditional PUT of a commit, however often it is sent.
struct Put<'a, D: Document> {
    store: &'a dyn Store,
    key: &'a str,
    /// Time after which an unanswered PUT is sent again.
    hedge_after: Duration,
    commit: Commit<'a, D>,
}

/// Conclusion from the current version of a document about a PUT that was not answered with a success.
enum Resolution<D> {
    Known(Outcome<D>),
    MayCommit,
    Unknown(&'static str),
}

impl<D: Document> Put<'_, D> {
    /// Breaks as soon as a response decides the commit. Otherwise yields the outcome that the document shows, or the
    /// reason why it is unknown.
    async fn run(
        &self,
        sends: &mut Sends<'_>,
    ) -> ControlFlow<Decision, Result<Outcome<D>, &'static str>> {
        let deadline = self.commit.deadline;
        let mut backoff = Backoff::new(RESEND_PAUSE, deadline);
        let mut is_first_round = true;
        loop {
            let response = sends.wait(self.hedge_after).await?;
            if matches!(response, Response::Unclear | Response::Throttled) {
                // The store may be overloaded: do not add to that.
                sends.during(backoff.pause()).await?;
            }
            if deadline.has_passed() {
                break;
            }
            if response == Response::Throttled && !sends.has_resent() {
                // A load would waste one of the few requests that the store allows. If the first PUT did take effect, the
                // second one fails its precondition, and the load follows then.
                sends.send();
                continue;
            }
            let is_conflict = response == Response::Rejected && sends.has_conflict();
            let outdated = self.commit.base.filter(|_| is_conflict);
            let load = Priority::Deciding.scope(self.load(outdated.map(|base| &base.etag)));
            let load = tokio::time::timeout(deadline.remaining(), load);
            let found = match sends.during(load).await? {
                Ok(Ok(found)) => found,
                Ok(Err(error)) => {
                    sends.last_error = Some(error);
                    is_first_round = false;
                    sends.during(backoff.pause()).await?;
                    continue;
                }
                Err(_elapsed) => {
                    return ControlFlow::Continue(Err(
                        "the document could not be read before the deadline",
                    ));
                }
            };
            let mut resolution = self.resolve(&found, sends.has_conflict());
            if let Resolution::Unknown(_) = resolution {
                // The document cannot tell the outcome, but a response that is on its way can.
                sends.wait_for_all().await?;
                resolution = self.resolve(&found, sends.has_conflict());
            }
            match resolution {
                Resolution::Known(outcome) => return ControlFlow::Continue(Ok(outcome)),
                Resolution::Unknown(why) => return ControlFlow::Continue(Err(why)),
                Resolution::MayCommit => {}
            }
            if !is_first_round {
                sends.during(backoff.pause()).await?;
            }
            is_first_round = false;
            if deadline.has_passed() {
                break;
            }
            sends.send();
        }
        ControlFlow::Continue(Err("no clear answer before the deadline"))
    }

    /// Loads the document. `outdated` is the ETag of the base, if the store has just answered the PUT with a conflict.
    ///
    /// The ETag leads straight to a manifest in the express store. After any other response, the express store may be down,
    /// so the load begins in the main store, to which the manifest may have moved.
    async fn load(&self, outdated: Option<&ETag>) -> store::Result<Fetched> {
        if let Some(etag) = outdated {
            return self.store.get_if_changed(self.key, etag).await;
        }
        let found = self.store.get(self.key).await?;
        Ok(found.map_or(Fetched::Absent, Fetched::Changed))
    }

    /// Applies the rules to the current version. Even if the store has answered the only PUT with a conflict, our
    /// commit id may be there: a proxy may have sent the PUT twice.
    fn resolve(&self, found: &Fetched, has_conflict: bool) -> Resolution<D> {
        let Object { bytes, etag, .. } = match (found, self.commit.base) {
            (Fetched::Changed(object), _) => object,
            (Fetched::Unchanged, _) | (Fetched::Absent, None) => return Resolution::MayCommit,
            (Fetched::Absent, Some(_)) => return Resolution::Unknown("the document is gone"),
        };
        let etag = etag.clone();
        match D::decode(bytes, self.commit.id) {
            Ok(doc) => self.resolve_by(Versioned { doc, etag }, has_conflict),
            Err(_) => Resolution::Unknown("the document cannot be read"),
        }
    }

    fn resolve_by(&self, found: Versioned<D>, has_conflict: bool) -> Resolution<D> {
        let id = self.commit.next.header().commit_id();
        let current = found.doc.header();
        if current.contains(id) {
            let etag = (current.commit_id() == id).then_some(found.etag);
            return Resolution::Known(Outcome::Committed(etag));
        }
        if self.commit.base.is_some_and(|base| found.etag == base.etag) {
            return Resolution::MayCommit;
        }
        // The version that the PUT would replace is gone for good, so it cannot succeed any more. But did it?
        let base = self.commit.base.map(|base| base.doc.header());
        let base_version = base.map_or(0, |base| base.version);
        let has_ended = |base: &CasHeader<D::Features>| {
            base.is_live() && (current.incarnation != base.incarnation || !current.is_live())
        };
        if has_conflict {
            Resolution::Known(Outcome::Conflict(found))
        } else if !current.covers_since(base_version) {
            Resolution::Unknown("too many commits have followed")
        } else if base.is_some_and(has_ended) {
            Resolution::Unknown("it was deleted meanwhile")
        } else {
            // Over a tombstone this holds for a new incarnation too: another creation has won the race.
            Resolution::Known(Outcome::Conflict(found))
        }
    }
}

/// Running estimate of how long a conditional PUT takes.
#[derive(Debug)]
pub struct PutLatency {
    micros: AtomicU64,
}

impl PutLatency {
    /// Typical duration in S3 Standard.
    pub const STANDARD: Duration = Duration::from_millis(50);
    /// Typical duration in S3 Express One Zone.
    pub(crate) const EXPRESS: Duration = Duration::from_millis(8);

    /// Creates an estimate that is `usual` until PUTs have been observed.
    #[must_use]
    pub fn new(usual: Duration) -> Self {
        Self {
            micros: AtomicU64::new(u64::try_from(usual.as_micros()).unwrap_or(u64::MAX)),
        }
    }

    /// Estimated median.
    #[must_use]
    pub(crate) fn estimate(&self) -> Duration {
        Duration::from_micros(self.micros.load(Ordering::Relaxed))
    }

    /// Records the duration of a PUT that was sent at `sent`: the estimate moves towards it by a tenth of itself.
    pub(crate) fn observe(&self, sent: Instant) {
        let took = u64::try_from(monotonic().saturating_duration_since(sent).as_micros())
            .unwrap_or(u64::MAX);
        let estimate = self.micros.load(Ordering::Relaxed);
        let step = (estimate / 10).max(10);
        let next = if took > estimate {
            estimate.saturating_add(step)
        } else {
            estimate.saturating_sub(step).max(took)
        };
        self.micros.store(next, Ordering::Relaxed);
    }

    /// Time after which an unanswered PUT is sent again: three medians, at least 250 ms.
    #[must_use]
    pub(crate) fn hedge_after(&self) -> Duration {
        (self.estimate() * 3).clamp(Duration::from_millis(250), Duration::from_secs(3))
    }
}
