//! Carries the hints for followers from the owner of their streams to another server.
//!
//! The body of `POST /hints` has the hashes of streams, and its streamed response has [`OwnerHint`]s. Both servers sign
//! their headers. The route is no part of the API for clients, and only a server with an address has it.
//!
//! The asking server does not introduce itself, so a server that only reads gets no forwarded appends, and needs no
//! address. After any failure, its followers poll as they would without hints. That includes an owner that has not passed the
//! [`StoreCheck`]. See `docs/design/followers.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::{Buf, BytesMut};
use futures::StreamExt;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::api::http::error::{Code, HttpError};
use crate::api::http::forward::peer_error::PeerError;
use crate::api::http::forward::relay::client_builder;
use crate::api::http::forward::signer::Signer;
use crate::api::http::forward::store_check::StoreCheck;
use crate::api::http::request::body::{BodyLimits, announced_length, read_as_sent};
use crate::api::http::security::auth::Auth;
use crate::service::{HintRequest, ReadBack, Service};
use crate::types::error::describe;
use crate::types::id::{StreamHash, random_hex};
use crate::types::owner_hint::OwnerHint;
use crate::types::time::monotonic;

/// Path of a request for hints.
pub(crate) const HINTS_PATH: &str = "/hints";

/// Timeout of a request with its whole response.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which an owner is not asked again after a failure.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
/// Longest time for which an owner is not asked again while its store is being checked.
const CHECK_PAUSE: Duration = Duration::from_secs(60);
const BODY_LIMITS: BodyLimits = BodyLimits {
    idle_timeout: TIMEOUT,
    total_timeout: TIMEOUT,
    bytes_max: HintRequest::STREAMS_MAX * StreamHash::BYTES,
};
/// Hints in one piece of a response.
const PIECE_HINTS_MAX: usize = 256;

/// Responds to another server's request for hints.
pub(super) async fn respond(
    signer: &Signer,
    service: &Service,
    request: Request,
) -> Result<Response, HttpError> {
    let (head, body) = request.into_parts();
    if !signer.may_have_hints(&head.headers) {
        return Err(HttpError::new(
            Code::PermissionDenied,
            "only other servers of this store may ask for hints",
        ));
    }
    let body = read_as_sent(announced_length(&head.headers), body, BODY_LIMITS)
        .await
        .map_err(|error| HttpError::new(Code::Invalid, error.to_string()))?;
    let hashes: Option<Vec<_>> = body
        .chunks(StreamHash::BYTES)
        .map(StreamHash::from_slice)
        .collect();
    let hashes = hashes.ok_or_else(|| {
        HttpError::new(
            Code::Invalid,
            "the body must consist of whole hashes of streams",
        )
    })?;
    let pieces = service
        .owners()
        .watch_owned(&hashes)
        .take_until(sleep(HintRequest::DURATION))
        .map(|hint| hint.encode())
        .ready_chunks(PIECE_HINTS_MAX)
        .map(|hints| Ok::<_, !>(hints.concat()));
    Ok((signer.answer(&head.headers), Body::from_stream(pieces)).into_response())
}

/// Asks the owners of the streams that this server follows for hints.
#[derive(Debug)]
pub(crate) struct HintClient {
    signer: Arc<Signer>,
    /// Built at the first request, because that loads certificates, and a lone server never needs it.
    clients: OnceCell<(reqwest::Client, Arc<StoreCheck>)>,
    /// The owners that are being checked or whose last request has failed, and when they are asked again.
    paused: Mutex<BTreeMap<String, Instant>>,
}

impl HintClient {
    /// Creates the client for the store with this id.
    pub(crate) fn new(store: String, auth: Auth) -> Arc<Self> {
        Arc::new(Self {
            signer: Arc::new(Signer::new(String::new(), store, auth)),
            clients: OnceCell::new(),
            paused: Mutex::default(),
        })
    }

    /// Asks for hints until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>, service: Service) {
        let mut running = JoinSet::new();
        loop {
            sleep(HintRequest::INTERVAL).await;
            while running.try_join_next().is_some() {}
            self.paused.lock().retain(|_, until| monotonic() < *until);
            for request in service.owners().hint_requests() {
                if !self.paused.lock().contains_key(&request.owner) {
                    running.spawn(self.clone().ask(service.read_back(), request));
                }
            }
        }
    }

    async fn ask(self: Arc<Self>, store: ReadBack, request: HintRequest) {
        if let Err(error) = self.receive(&store, &request).await {
            tracing::debug!(
                server = request.owner,
                error = describe(&error),
                "asking another server for hints failed"
            );
            request.revoke_hints();
            self.pause(&request.owner, FAILURE_PAUSE);
        }
    }

    fn pause(&self, owner: &str, time: Duration) {
        self.paused
            .lock()
            .insert(owner.to_owned(), monotonic() + time);
    }

    async fn receive(&self, store: &ReadBack, request: &HintRequest) -> Result<(), PeerError> {
        let (http, store_check) = self.clients().await.map_err(PeerError::Unreachable)?;
        let challenge = random_hex();
        let mut response = self
            .send(http, request, &challenge)
            .await
            .map_err(PeerError::Unreachable)?;
        let process = self
            .signer
            .proven_process(&request.owner, &challenge, response.headers())
            .ok_or(PeerError::NotAServer)?;
        if !store_check.has_passed(&process) {
            // An unread response would hold up others on its connection. A request after the check gets the hints.
            drop(response);
            self.pause(&request.owner, CHECK_PAUSE);
            store_check.run(store, &request.owner, &process).await?;
            self.paused.lock().remove(&request.owner);
            return Ok(());
        }
        let mut received = BytesMut::new();
        while let Some(piece) = response.chunk().await.map_err(PeerError::Unreachable)? {
            received.extend_from_slice(&piece);
            while let Some(hint) = OwnerHint::decode(&received) {
                received.advance(OwnerHint::BYTES);
                request.accept(hint);
            }
        }
        Ok(())
    }

    async fn clients(&self) -> reqwest::Result<&(reqwest::Client, Arc<StoreCheck>)> {
        let build = || async {
            let http = client_builder().build()?;
            let store_check = StoreCheck::new(http.clone(), self.signer.clone());
            Ok((http, store_check))
        };
        self.clients.get_or_try_init(build).await
    }

    async fn send(
        &self,
        http: &reqwest::Client,
        request: &HintRequest,
        challenge: &str,
    ) -> reqwest::Result<reqwest::Response> {
        let body: Vec<u8> = request
            .hashes()
            .flat_map(StreamHash::as_bytes)
            .copied()
            .collect();
        http.post(format!("{}{HINTS_PATH}", request.owner))
            .headers(self.signer.ask_for_hints(&request.owner, challenge))
            .body(body)
            .timeout(TIMEOUT)
            .send()
            .await?
            .error_for_status()
    }
}
