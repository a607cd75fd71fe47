//! Ends the HTTP requests that have stopped making progress.
//!
//! A connection can die without notice. One timeout for whole requests would be either too long for a small request, or
//! too short for a large transfer on a slow line. So only *silence* is limited: the time in which a request neither
//! sends nor receives anything.
//!
//! A short silence only tells the caller that a second attempt may help ([`until_stalled`]). A long one ends the request
//! ([`SilenceLimit`]). A write that ends as [`Silent`] may still take effect.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use parking_lot::Mutex;

use crate::runtime::priority::Priority;
use crate::store::transport::renewing::Connections;
use crate::types::time::{Deadline, monotonic};

/// Silence after which a request counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(2);
/// The limit of a request for which a client waits.
const CLIENT_SILENCE_MAX: Duration = Duration::from_secs(7);
/// The longest limit, which also applies if the caller has chosen none.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Unit in which silence is counted. A freeze of the process thus counts as one tick.
const TICK: Duration = Duration::from_millis(250);
/// Shortest time for which a slow response is remembered.
const SLOWNESS_KEPT: Duration = Duration::from_secs(10);
/// Bytes of an upload that can wait in the buffers of sockets, where their progress is invisible.
const BUFFERED_BYTES_MAX: usize = 6 * 1024 * 1024;
/// Rate at which those buffers are assumed to drain: about 4 Mbit/s.
const DRAINED_BYTES_PER_TICK: usize = 128 * 1024;

tokio::task_local! {
    static ATTEMPT: RequestSignals;
    static HAS_STALLED: Cell<bool>;
}

/// How long a request may be silent.
#[derive(Clone, Copy)]
pub(crate) enum SilenceLimit {
    /// Shorter while a client waits. One may begin to wait for the shared work of a background task.
    ByPriority,
    Longest,
}

impl SilenceLimit {
    fn duration(self) -> Duration {
        match self {
            Self::ByPriority if Priority::of_task().serves_client() => CLIENT_SILENCE_MAX,
            Self::ByPriority | Self::Longest => SILENCE_MAX,
        }
    }
}

/// What the HTTP client and its caller tell each other, past the `object_store` library.
struct RequestSignals {
    limit: SilenceLimit,
    /// When the attempt has last received data, or waited behind slow responses.
    progress_at: Cell<Option<Instant>>,
}

/// Lets the requests of an attempt fail as [`Silent`] at this limit.
pub(crate) fn limit_silence<F: Future>(
    limit: SilenceLimit,
    attempt: F,
) -> impl Future<Output = F::Output> {
    let state = RequestSignals {
        limit,
        progress_at: Cell::new(None),
    };
    ATTEMPT.scope(state, attempt)
}

/// Polls a request until it ends, or yields `None` as soon as it has stalled. The request can then be polled further.
pub(crate) fn until_stalled<F: Future>(
    mut request: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    let watch = poll_fn(move |context| match request.as_mut().poll(context) {
        Poll::Pending if HAS_STALLED.with(Cell::get) => Poll::Ready(None),
        polled => polled.map(Some),
    });
    HAS_STALLED.scope(Cell::new(false), watch)
}

/// Ends [`until_stalled`]. Returns whether a caller was waiting in it.
fn try_report_stall() -> bool {
    HAS_STALLED.try_with(|stalled| stalled.set(true)).is_ok()
}

/// Within [`limit_silence`], the time until an attempt that has made progress reaches its limit.
pub(crate) fn time_until_silent() -> Option<Duration> {
    let time_left = ATTEMPT.try_with(|attempt| {
        let silence = monotonic().saturating_duration_since(attempt.progress_at.get()?);
        Some(attempt.limit.duration().saturating_sub(silence))
    });
    time_left.ok()?
}

fn note_progress() {
    let _ = ATTEMPT.try_with(|attempt| attempt.progress_at.set(Some(monotonic())));
}

/// Error of a request that has made no progress for this time.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the time limit has passed: the connection was silent for {} s", .0.as_secs())]
pub(crate) struct Silent(Duration);

/// HTTP client whose requests fail as [`Silent`] instead of hanging.
#[derive(Debug)]
pub(crate) struct SilenceTimeout {
    connections: Connections,
    line: Arc<Line>,
}

impl SilenceTimeout {
    pub(crate) fn around(connections: Connections) -> HttpClient {
        let line = Arc::default();
        HttpClient::new(Self { connections, line })
    }
}

#[async_trait]
impl HttpService for SilenceTimeout {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let upload = Upload {
            has_advanced: Arc::default(),
            buffered_bytes: request.body().content_length().min(BUFFERED_BYTES_MAX),
        };
        if upload.buffered_bytes > DRAINED_BYTES_PER_TICK {
            request.extensions_mut().insert(upload.clone());
        }
        let began = monotonic();
        let pending = self.connections.begin(request.uri())?;
        // The hedge of a stalled request must not get another dead connection.
        let on_stall = || pending.discard_dead_connections();
        let response = tokio::select! {
            biased;
            response = pending.send(request) => response?,
            silent = self.line.clone().time_out(upload, on_stall) => return Err(silent),
        };
        pending.finish(&response);
        let is_success = response.status().is_success();
        if !response.status().is_server_error() {
            self.line.note_wait(monotonic() - began);
        }
        Ok(response.map(|body| {
            HttpResponseBody::new(Download {
                body,
                is_success,
                line: self.line.clone(),
                waiting: None,
            })
        }))
    }
}

/// What the requests of a process show about its connection to the store.
#[derive(Debug, Default)]
struct Line {
    /// The longest recent wait that has ended with data, and the time at which it is forgotten.
    slowest: Mutex<Option<(Duration, Deadline)>>,
    /// Each running upload holds a clone.
    uploads: Arc<()>,
}

impl Line {
    fn note_wait(&self, wait: Duration) {
        // A longer wait has spanned a freeze or a large upload, and says nothing about the next request.
        if wait > SILENCE_MAX {
            return;
        }
        // A similar wait replaces the longest one, so that a line which stays slow is never forgotten.
        if wait > TICK && wait > self.slowest_wait() * 3 / 4 {
            *self.slowest.lock() = Some((wait, Deadline::after(SLOWNESS_KEPT.max(wait * 2))));
        }
    }

    fn slowest_wait(&self) -> Duration {
        match *self.slowest.lock() {
            Some((wait, forgotten_at)) if !forgotten_at.has_passed() => wait,
            _ => Duration::ZERO,
        }
    }

    /// Completes when the current task's request has been silent for too long. Calls `on_stall` if its caller will hedge it.
    async fn time_out(self: Arc<Self>, upload: Upload, on_stall: impl Fn()) -> HttpError {
        let limit = ATTEMPT
            .try_with(|attempt| attempt.limit)
            .unwrap_or(SilenceLimit::Longest);
        let _running = (upload.buffered_bytes > 0).then(|| self.uploads.clone());
        let mut buffered_bytes = upload.buffered_bytes;
        let mut silence = Duration::ZERO;
        loop {
            tokio::time::sleep(TICK).await;
            silence += TICK;
            if upload.has_advanced.swap(false, Ordering::Relaxed) {
                buffered_bytes = upload.buffered_bytes;
                silence = TICK;
            }
            // A client cannot wait for a congested line, so only background work allows for one. Hedges would double its traffic.
            let serves_client = Priority::of_task().serves_client();
            let uploads = if serves_client {
                1
            } else {
                Arc::strong_count(&self.uploads) - 1
            };
            buffered_bytes = buffered_bytes.saturating_sub(DRAINED_BYTES_PER_TICK / uploads.max(1));
            if !serves_client && silence < SILENCE_MAX.min(self.slowest_wait() * 2) {
                note_progress();
                continue;
            }
            if buffered_bytes > 0 || silence < STALLED_AFTER {
                continue;
            }
            if try_report_stall() {
                on_stall();
            } else if silence >= limit.duration() {
                // The library does not retry this kind of error, except that it resumes a download.
                return HttpError::new(HttpErrorKind::Unknown, Silent(silence));
            }
        }
    }
}

/// The progress of a request's body. A large request has it as an extension, through which the socket reports.
#[derive(Clone, Default)]
pub(crate) struct Upload {
    has_advanced: Arc<AtomicBool>,
    /// Bytes that may still be on their way when the socket has taken a part.
    buffered_bytes: usize,
}

impl Upload {
    /// Reports that the socket has taken a further part of the body.
    pub(crate) fn advance(&self) {
        self.has_advanced.store(true, Ordering::Relaxed);
    }
}

type Timeout = Pin<Box<dyn Future<Output = HttpError> + Send + Sync>>;

/// The body of a response, with a timeout for each frame.
struct Download {
    body: HttpResponseBody,
    /// The text of an error does not count as progress.
    is_success: bool,
    line: Arc<Line>,
    /// The start and the timeout of the wait for the next frame.
    waiting: Option<(Instant, Timeout)>,
}

impl Body for Download {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        let this = self.get_mut();
        if let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) {
            let waiting = this.waiting.take();
            if this.is_success && matches!(frame, Some(Ok(_))) {
                note_progress();
                if let Some((began, _)) = waiting {
                    this.line.note_wait(monotonic() - began);
                }
            }
            return Poll::Ready(frame);
        }
        let (_, timeout) = this.waiting.get_or_insert_with(|| {
            let timeout: Timeout = Box::pin(this.line.clone().time_out(Upload::default(), || ()));
            (monotonic(), timeout)
        });
        let silent = ready!(timeout.as_mut().poll(context));
        this.waiting = None;
        Poll::Ready(Some(Err(silent)))
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use futures::{StreamExt, stream};
    use http_body_util::StreamBody;
    use object_store::ClientOptions;
    use object_store::client::HttpConnector;
    use tokio::time::sleep;

    use super::*;
    use crate::store::s3::s3_over;
    use crate::store::{ListQuery, Retrying, S3Options, SimulatedBucket, Store};

    const SECOND: Duration = Duration::from_secs(1);
    const NEVER: Duration = Duration::from_secs(86_400);

    /// Delays of a request, by its number.
    type Delay = fn(usize) -> Duration;

    /// A network that delays the head of each response, and each kilobyte of its body. It takes a second for each 64 KiB
    /// of a large upload.
    #[derive(Clone, Debug)]
    struct SlowNetwork {
        bucket: SimulatedBucket,
        requests: Arc<AtomicUsize>,
        head: Delay,
        body: Delay,
    }

    impl HttpConnector for SlowNetwork {
        fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
            Ok(HttpClient::new(self.clone()))
        }
    }

    #[async_trait]
    impl HttpService for SlowNetwork {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            let number = self.requests.fetch_add(1, Ordering::SeqCst);
            if let Some(upload) = request.extensions().get::<Upload>() {
                for _ in 0..request.body().content_length() >> 16 {
                    sleep(SECOND).await;
                    upload.advance();
                }
            }
            let (head, body) = self.bucket.call(request).await?.into_parts();
            sleep((self.head)(number)).await;
            let body = body.bytes().await?;
            let parts: Vec<_> = body.chunks(1_000).map(Bytes::copy_from_slice).collect();
            let delay = (self.body)(number);
            let frames = stream::iter(parts).then(move |part| async move {
                sleep(delay).await;
                Ok(Frame::data(part))
            });
            let body = HttpResponseBody::new(StreamBody::new(frames));
            Ok(HttpResponse::from_parts(head, body))
        }
    }

    /// A store that has 60 kB under `key`, and the counter of its requests.
    async fn store(head: Delay, body: Delay) -> (Retrying, Arc<AtomicUsize>) {
        let bucket = SimulatedBucket::default();
        bucket
            .store()
            .put("key", vec![0; 60_000].into())
            .await
            .unwrap();
        let requests = Arc::<AtomicUsize>::default();
        let network = SlowNetwork {
            bucket,
            requests: requests.clone(),
            head,
            body,
        };
        let options = S3Options::at("http://simulated.invalid", "key", "secret");
        let store = s3_over(Arc::new(network), "bucket", "", None, &options).unwrap();
        (Retrying::new(store), requests)
    }

    fn none(_: usize) -> Duration {
        Duration::ZERO
    }

    fn first_for_ever(number: usize) -> Duration {
        if number == 0 { NEVER } else { Duration::ZERO }
    }

    fn all_keys() -> ListQuery {
        ListQuery {
            prefix: String::new(),
            start_after: None,
            limit: 10,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_that_take_a_minute_are_sent_once() {
        let (store, requests) = store(none, |_| SECOND).await;
        assert_eq!(store.get("key").await.unwrap().unwrap().bytes.len(), 60_000);
        store
            .put("data/large", vec![0; 60 << 16].into())
            .await
            .unwrap();
        assert_eq!(requests.load(Ordering::SeqCst), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_head_or_body_costs_two_seconds() {
        let delays: [(Delay, Delay); 2] = [(first_for_ever, none), (none, first_for_ever)];
        for (head, body) in delays {
            let began = monotonic();
            store(head, body).await.0.get("key").await.unwrap();
            store(head, body).await.0.list(all_keys()).await.unwrap();
            let (store, _) = store(head, body).await;
            store.copy("key", "data/copy").await.unwrap();
            assert!(monotonic() - began < SECOND * 8);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_gets_a_listing_that_takes_most_of_the_longest_limit() {
        let (store, requests) = store(|_| SECOND * 28, none).await;
        assert_eq!(store.list(all_keys()).await.unwrap().len(), 1);
        assert_eq!(requests.load(Ordering::SeqCst), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn background_work_hedges_only_its_first_request_to_a_slow_store() {
        let heads: [Delay; 2] = [|_| SECOND * 5, |_| SECOND * 20];
        for head in heads {
            let (store, requests) = store(head, none).await;
            for _ in 0..10 {
                let list = store.list(all_keys());
                Priority::Background.scope(list).await.unwrap();
                let put = store.put("data/chunk", Bytes::new());
                Priority::Background.scope(put).await.unwrap();
            }
            assert_eq!(requests.load(Ordering::SeqCst), 2 * 10 + 1);
        }
    }
}
