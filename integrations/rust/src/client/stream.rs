//! The operations on one stream of events, as requests to a server or function.
//!
//! Each request may reach another server. So no read passes on its `max_age`, with which that server could miss what the
//! previous response has shown. Most timeouts are those of the TypeScript client.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::try_join_all;
use http::Method;
use parking_lot::Mutex;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::client::connection::{ATTEMPT_TIMEOUT, Connection, RETRY_UNIT, Response};
use crate::client::failure::Failure;
use crate::client::feed_setup::FEED_NAME;
use crate::client::request::{Request, encode, stream_path};
use crate::client::wait::WaitLimit;
use crate::client::wire::{
    BatchReceipt, Page, Receipt, Retention, append_json, reads_json, skip_stored_json, state_json,
};
use crate::runtime::backoff::Backoff;
use crate::types::erasure::{Erase, Erased, Selector};
use crate::types::event::{
    Appended, AppendedBatch, Condition, EventPage, EventRead, IndexStatus, NewEvent,
};
use crate::types::feed::UNCOLLECTED_CHANGES;
use crate::types::id::random_hex;
use crate::types::limits::READS_MAX;
use crate::types::name::{BasinName, StreamName};
use crate::types::state::{Fold, SavedState};
use crate::types::time::Deadline;

/// How long a request is retried after its first failure.
const RETRY_TIME: Duration = Duration::from_secs(30);
/// The time for one step of an erasure. The server can take 20 seconds just to read the records at given positions.
const ERASE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for saving a state, which no caller needs.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request is retried without a warning.
const SILENT_TIME: Duration = Duration::from_secs(2);

/// A stream of events on a server or function.
#[derive(Debug)]
pub struct RemoteStream {
    pub(super) connection: Arc<Connection>,
    pub(crate) basin: BasinName,
    pub(crate) name: StreamName,
    pub(super) wait_limit: Arc<Mutex<WaitLimit>>,
    /// Whether the log has a warning about the current outage.
    has_warned: Arc<AtomicBool>,
    /// Becomes `false` when the token turns out to lack that permission.
    may_save_states: AtomicBool,
    /// Whether the log says that the feed may lack changes.
    has_warned_of_uncollected: Arc<AtomicBool>,
}

/// Makes the failure of an append definite if its last attempt proves that no earlier one has stored anything.
///
/// Leat looks for the id before the condition, and an attempt that is still under way will meet the same event.
fn settled(mut failure: Failure) -> Failure {
    if matches!(failure.code(), "condition_failed" | "id_in_use") {
        failure.is_indefinite = false;
    }
    failure
}

impl RemoteStream {
    pub(crate) fn new(connection: Connection, basin: BasinName, name: StreamName) -> Arc<Self> {
        Arc::new(Self {
            connection: Arc::new(connection),
            basin,
            name,
            wait_limit: Arc::default(),
            has_warned: Arc::default(),
            may_save_states: AtomicBool::new(true),
            has_warned_of_uncollected: Arc::default(),
        })
    }

    /// Another stream of the basin, on the same connections.
    pub(crate) fn for_stream(&self, name: StreamName) -> Arc<Self> {
        Arc::new(Self {
            connection: self.connection.clone(),
            basin: self.basin.clone(),
            name,
            wait_limit: self.wait_limit.clone(),
            has_warned: self.has_warned.clone(),
            // The token may have other permissions for that stream.
            may_save_states: AtomicBool::new(true),
            has_warned_of_uncollected: self.has_warned_of_uncollected.clone(),
        })
    }

    /// The time of the server, or of this machine before the first response.
    pub(crate) fn now_ms(&self) -> u64 {
        self.connection.clock.now_ms()
    }

    /// Appends events at most once. The first event gets an id, by which Leat recognises a retry.
    pub(crate) async fn append(
        &self,
        mut events: Vec<NewEvent>,
        condition: Option<Condition>,
    ) -> Result<Appended, Failure> {
        let has_own_id = events.first().is_some_and(|first| first.id.is_some());
        if let Some(first) = events.first_mut() {
            first.id.get_or_insert_with(random_hex);
        }
        let json = append_json(&events, condition.as_ref())?;
        let mut appended = match self.send_append::<Receipt>(json).await {
            Ok(response) => Appended {
                is_repeat: response.is_repeat(),
                ..response.body.to_appended(response.history())
            },
            Err(failure) => match failure.stored_before_erasure() {
                None => return Err(settled(failure)),
                // An earlier call can have stored that id, so the outcome stays unknown.
                Some(_) if has_own_id => return Err(failure),
                Some(first) => Appended::new(first..=first + events.len() as u64 - 1, None, None),
            },
        };
        // Only an attempt of this call can have stored a random id.
        appended.is_repeat &= has_own_id;
        if appended.has_other_due_time {
            tracing::warn!(
                basin = %self.basin,
                stream = %self.name,
                position = appended.first,
                "an append with another due time counts as a retry, so the stored time stays"
            );
        }
        Ok(appended)
    }

    /// Appends the events whose ids are new. A retry skips what an earlier attempt has stored.
    pub(crate) async fn append_skipping_stored(
        &self,
        events: &[NewEvent],
    ) -> Result<AppendedBatch, Failure> {
        let json = skip_stored_json(events)?;
        let sent = self.send_append::<BatchReceipt>(json).await;
        let response = sent.map_err(settled)?;
        let history = response.history();
        let batch = response.body.into_batch(history);
        if batch.summary.has_other_due_time {
            tracing::warn!(
                basin = %self.basin,
                stream = %self.name,
                "a skipped event has another due time than the stored one, so the stored time stays"
            );
        }
        Ok(batch)
    }

    async fn send_append<T: DeserializeOwned>(&self, json: String) -> Result<Response<T>, Failure> {
        let request = Request::new(self.path("events"), Some(json));
        self.send(request).await
    }

    /// The first pages of forward reads without an end, with one request for up to eight. A read that gets `None` must
    /// be sent alone, which also reports its error.
    pub(crate) async fn first_pages(
        &self,
        reads: &[EventRead],
    ) -> Result<Vec<Option<EventPage>>, Failure> {
        let requests: Vec<_> = reads
            .chunks(READS_MAX)
            .map(|reads| self.read_together(reads))
            .collect();
        let pages = try_join_all(requests).await?;
        Ok(pages.into_iter().flatten().collect())
    }

    async fn read_together(&self, reads: &[EventRead]) -> Result<Vec<Option<EventPage>>, Failure> {
        #[derive(Deserialize)]
        struct Body {
            pages: Vec<Option<Page>>,
        }

        if reads.len() == 1 || reads.iter().any(|read| read.query.check().is_err()) {
            return Ok(vec![None; reads.len()]);
        }
        let request = Request::new(self.path("events/query"), Some(reads_json(reads)));
        // After a 429, several requests would only add to the load.
        let is_throttled = |failure: &Failure| failure.has_status(429);
        let sent = self.send_retrying::<Body>(request, is_throttled).await;
        match sent.map(|response| response.body) {
            Ok(Body { pages }) if pages.len() == reads.len() => Ok(pages
                .into_iter()
                .map(|page| page.map(|Page(page)| page))
                .map(|page| page.filter(|page| !self.is_missing_feed(page)))
                .inspect(|page| page.iter().for_each(|page| self.warn_of_uncollected(page)))
                .collect()),
            Err(failure) if is_throttled(&failure) => Err(failure),
            // The token may forbid one of the reads, or a gateway may fail only this route.
            Ok(_) | Err(_) => Ok(vec![None; reads.len()]),
        }
    }

    /// Whether this stream has the name of the feed, and the page shows that it does not exist.
    pub(super) fn is_missing_feed(&self, page: &EventPage) -> bool {
        self.name.as_str() == FEED_NAME && page.history.is_none()
    }

    /// Logs once that a read-only server has sent a page of a feed that may lack changes.
    pub(super) fn warn_of_uncollected(&self, page: &EventPage) {
        if page.may_lack_changes && !self.has_warned_of_uncollected.swap(true, Ordering::Relaxed) {
            tracing::warn!(basin = %self.basin, stream = %self.name, "{UNCOLLECTED_CHANGES}");
        }
    }

    /// Tries once to save a state. It is no failure if the events have changed, or if the token may only read.
    pub(crate) async fn save_state(
        &self,
        fold: Fold<'_>,
        state: &SavedState,
    ) -> Result<(), Failure> {
        if !self.may_save_states.load(Ordering::Relaxed) {
            return Ok(());
        }
        let request = Request::new(self.path("state"), Some(state_json(fold, state)))
            .with_method(Method::PUT)
            .with_timeout(SAVE_TIMEOUT);
        match self.connection.send_once::<()>(&request).await {
            Err(failure) if is_denied(&failure) => {
                self.may_save_states.store(false, Ordering::Relaxed);
                Ok(())
            }
            Err(failure) if failure.declined().is_none() => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub(crate) async fn drop_states(&self) -> Result<(), Failure> {
        self.send::<()>(Request::delete(self.path("state"))).await?;
        Ok(())
    }

    /// Repeats the request of an erasure until that is complete. A dry run has only one request.
    pub(crate) async fn erase(&self, erase: &Erase) -> Result<Erased, Failure> {
        let mut erased = self.advance_erasure(erase).await?;
        let new_backoff = || Backoff::new(RETRY_UNIT, Deadline::after(RETRY_TIME));
        let mut backoff = new_backoff();
        while !erased.is_complete && !erase.is_dry_run {
            let searched = erased.searched;
            erased = self.advance_erasure(erase).await.map_err(|mut failure| {
                // The erasure has begun, and sweeps continue it.
                failure.is_indefinite = true;
                failure
            })?;
            if erased.is_complete || erased.searched != searched {
                backoff = new_backoff();
            } else if !backoff.may_retry().await {
                return Err(Failure::of_stalled_erasure(searched));
            }
        }
        Ok(erased)
    }

    async fn advance_erasure(&self, erase: &Erase) -> Result<Erased, Failure> {
        #[derive(Deserialize)]
        struct Body {
            records: u64,
            copies: u64,
            searched: u64,
            is_complete: bool,
        }

        erase.check()?;
        let (field, selector) = match &erase.selector {
            Selector::Positions(positions) => ("positions", json!(positions)),
            Selector::Query(query) => ("query", json!(query)),
        };
        let json = json!({
            field: selector,
            "copies_only": erase.is_copies_only,
            "dry_run": erase.is_dry_run,
            "confirm_all": erase.confirms_all,
            "history": erase.history.map(|history| history.to_string()),
        });
        let request =
            Request::new(self.path("erase"), Some(json.to_string())).with_timeout(ERASE_TIMEOUT);
        let body: Body = if erase.is_dry_run {
            self.fetch(request).await?
        } else {
            self.send(request).await?.body
        };
        Ok(Erased {
            records: body.records,
            copies: body.copies,
            searched: body.searched,
            is_complete: body.is_complete,
        })
    }

    pub(crate) async fn build_index(&self) -> Result<IndexStatus, Failure> {
        #[derive(Deserialize)]
        struct Body {
            indexed_to: u64,
            tail: u64,
            is_complete: bool,
            last_bare_reference: Option<u64>,
        }

        let request = Request::new(self.path("index"), Some("{}".to_owned()));
        let body: Body = self.send(request.with_method(Method::PUT)).await?.body;
        Ok(IndexStatus {
            indexed_to: body.indexed_to,
            tail: body.tail,
            is_complete: body.is_complete,
            last_bare_reference: body.last_bare_reference,
        })
    }

    /// Creates the basin and the stream if they are missing, and returns the retention of the stream in seconds. A
    /// token without those permissions is enough if it can read the stream.
    pub(crate) async fn set_up(&self) -> Result<Option<u64>, Failure> {
        let denial = match self.create_basin_and_stream().await {
            Err(failure) if is_denied(&failure) => failure,
            outcome => return outcome,
        };
        Ok(self.page_if_readable().await?.ok_or(denial)?.retention_secs)
    }

    /// A page with the first event; `None` if Leat refuses the read.
    pub(super) async fn page_if_readable(&self) -> Result<Option<EventPage>, Failure> {
        let request = Request::new(self.path("events") + "&limit=1", None);
        match self.fetch::<Page>(request).await {
            Ok(Page(page)) => Ok(Some(page)),
            Err(failure) if failure.is_temporary() => Err(failure),
            Err(_) => Ok(None),
        }
    }

    async fn create_basin_and_stream(&self) -> Result<Option<u64>, Failure> {
        match self.create_basin().await {
            // The token may be for the streams of a basin that exists.
            Err(failure) if is_denied(&failure) => {}
            created => created?,
        }
        let json = json!({"stream": self.name.as_str(), "config": forever()});
        self.create(format!("streams?basin={}", self.basin), json)
            .await?;
        self.retention_secs().await
    }

    pub(super) async fn create_basin(&self) -> Result<(), Failure> {
        let config = json!({"default_stream_config": forever(), "create_stream_on_append": true});
        let json = json!({"basin": self.basin.as_str(), "config": config});
        self.create("basins".to_owned(), json).await
    }

    /// Loads the age at which the stream deletes events.
    pub(super) async fn retention_secs(&self) -> Result<Option<u64>, Failure> {
        #[derive(Deserialize)]
        struct Config {
            retention_policy: Retention,
        }

        let stream = encode(self.name.as_str());
        let path = format!("streams/{stream}?basin={}", self.basin);
        let config: Config = self.fetch(Request::new(path, None)).await?;
        Ok(config.retention_policy.age)
    }

    /// Creates a basin or a stream, unless it exists.
    async fn create(&self, path: String, json: Value) -> Result<(), Failure> {
        #[derive(Deserialize)]
        struct Created {
            #[serde(rename = "name")]
            _name: String,
        }

        match self
            .send::<Created>(Request::new(path, Some(json.to_string())))
            .await
        {
            Err(failure) if failure.code() != "resource_already_exists" => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// The public keys with which Leat signs webhooks, in base64url.
    pub(crate) async fn webhook_keys(&self) -> Result<Vec<String>, Failure> {
        #[derive(Deserialize)]
        struct KeySet {
            keys: Vec<Key>,
        }

        #[derive(Deserialize)]
        struct Key {
            x: Option<String>,
        }

        let request = Request::new("stream/__ds/jwks.json".to_owned(), None);
        let KeySet { keys } = self.fetch(request).await?;
        Ok(keys.into_iter().filter_map(|key| key.x).collect())
    }

    pub(super) fn path(&self, route: &str) -> String {
        stream_path(&self.basin, &self.name, route)
    }

    /// Sends a request that changes nothing, so that its failure is never indefinite.
    pub(super) async fn fetch<T: DeserializeOwned>(&self, request: Request) -> Result<T, Failure> {
        Ok(self.fetch_response(request).await?.body)
    }

    /// Like [`Self::fetch`], with the headers.
    pub(super) async fn fetch_response<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<Response<T>, Failure> {
        self.send(request).await.map_err(|mut failure| {
            failure.is_indefinite = false;
            failure
        })
    }

    /// Sends a request, and retries it after temporary failures.
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        request: Request,
    ) -> Result<Response<T>, Failure> {
        self.send_retrying(request, Failure::is_temporary).await
    }

    /// Sends a request, and retries it after the failures that `is_retried` selects. It warns once in each outage, so that the
    /// call does not seem to hang.
    async fn send_retrying<T: DeserializeOwned>(
        &self,
        request: Request,
        is_retried: fn(&Failure) -> bool,
    ) -> Result<Response<T>, Failure> {
        let timeout = request.timeout.unwrap_or(ATTEMPT_TIMEOUT);
        let request = request.with_timeout(timeout);
        let silence = Deadline::after(SILENT_TIME);
        let should_retry = |failure: &Failure, _: Duration| {
            if is_retried(failure)
                && silence.has_passed()
                && !self.has_warned.swap(true, Ordering::Relaxed)
            {
                tracing::warn!(error = %failure, "a request keeps failing, and is retried for up to {RETRY_TIME:?}");
            }
            is_retried(failure)
        };
        let response = self
            .connection
            .send(&request, RETRY_TIME, should_retry)
            .await?;
        self.has_warned.store(false, Ordering::Relaxed);
        Ok(response)
    }
}

/// The configuration of a stream that keeps its events.
fn forever() -> Value {
    json!({"retention_policy": {"infinite": {}}})
}

pub(super) fn is_denied(failure: &Failure) -> bool {
    failure.code() == "permission_denied"
}
