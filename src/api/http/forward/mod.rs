//! Forwards requests for a stream to the server that has it in its journal.
//!
//! Otherwise several servers behind a load balancer would take the streams from each other all the time. Any server of
//! the store can handle any request correctly, so a wrong decision costs time only. But a server of a copy of the store
//! cannot, so each process must first pass the check in `store_check.rs`. If the other server cannot be reached, or refuses
//! to serve, this one handles the request itself. Once the other may have stored something, it must not.
//!
//! A stream with several writers is assigned by rendezvous hashing. A forwarded request is never forwarded again, so
//! servers that disagree cause no loop. An append session is assigned once, when it opens.
//! See `docs/design/many-writers.md`.

mod address;
mod hints;
mod peer;
mod peer_error;
mod relay;
mod signer;
mod store_check;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::join_all;
use http::{HeaderMap, Method};
use parking_lot::Mutex;

pub(crate) use hints::{HINTS_PATH, HintClient};
pub(crate) use relay::{SessionProtocol, Transfer};
pub(crate) use store_check::READ_BACK_PATH;

use crate::api::http::error::{Code, HttpError};
use crate::api::http::forward::peer::{Checks, Peer};
use crate::api::http::forward::relay::{FORWARDED, Relay, RelayOutcome};
use crate::api::http::forward::signer::{PROCESS, ProcessId, Signer};
use crate::api::http::forward::store_check::StoreCheck;
use crate::api::http::security::access::Access;
use crate::api::http::security::auth::Auth;
use crate::api::http::security::protected::ProtectedService;
use crate::runtime::telemetry::FORWARDED_REQUESTS;
use crate::service::{Service, Writers};
use crate::types::access::Operation;
use crate::types::name::{ContainerName, StreamName};

/// Sends requests to other servers of the same store.
#[derive(Clone, Debug)]
pub struct Forwarder {
    relay: Relay,
    checks: Checks,
    /// The other servers, by URL.
    peers: Arc<Mutex<BTreeMap<String, Arc<Peer>>>>,
}

/// Forwards a request if another server should handle its stream, and returns the response. After `None`, `request` is
/// intact, and this server must handle it.
pub(crate) async fn forward(
    forwarder: Option<&Forwarder>,
    access: &Access,
    container: impl Into<ContainerName>,
    name: &StreamName,
    transfer: Transfer,
    request: &mut Request,
) -> Option<Response> {
    let forwarder = forwarder?;
    if request.headers().contains_key(FORWARDED) {
        return None;
    }
    let container = container.into();
    let operation = if request.method() == Method::POST {
        Operation::Append
    } else {
        Operation::CheckTail
    };
    let (service, writers) = access.writers(operation, &container, name).await?;
    let peer = forwarder.choose(service, writers, &format!("{container} {name}"))?;
    let outcome = if let Some(process) = peer.confirm().boxed().await {
        let request = std::mem::take(request);
        forwarder
            .relay
            .send(&peer, process, transfer, request)
            .boxed()
            .await
    } else {
        RelayOutcome::Refused(std::mem::take(request))
    };
    let (label, response) = match outcome {
        RelayOutcome::Answered(response) => ("answered", Some(response)),
        RelayOutcome::Refused(refused) => {
            *request = refused;
            ("refused", None)
        }
        RelayOutcome::Failed(lost) => ("failed", Some(HttpError::from(lost).into_response())),
    };
    metrics::counter!(FORWARDED_REQUESTS, "outcome" => label).increment(1);
    response
}

/// The process for which a forwarded request is meant, which must be this one.
pub(crate) struct Addressee(ProcessId);

impl Addressee {
    /// Returns `None` if the request names no process. Refuses a request for another process, such as the former one at
    /// this address, because that may have had another store.
    pub(crate) fn check(
        forwarder: Option<&Forwarder>,
        request: &HeaderMap,
    ) -> Result<Option<Self>, HttpError> {
        let Some(process) =
            ProcessId::named_in(request).filter(|_| request.contains_key(FORWARDED))
        else {
            return Ok(None);
        };
        if forwarder.is_some_and(|forwarder| forwarder.checks.signer.process == process) {
            return Ok(Some(Self(process)));
        }
        Err(HttpError::new(
            Code::Unavailable,
            "the server that handles the stream has restarted; send the request again",
        ))
    }

    /// Tells the forwarding server that the response comes from this process.
    pub(crate) fn confirm(self, response: &mut Response) {
        response.headers_mut().insert(PROCESS, self.0.0);
    }
}

impl Forwarder {
    /// Creates the clients of the server with this URL. Every server answers an append within `append_timeout`.
    pub(crate) fn new(
        address: String,
        store: String,
        auth: &Auth,
        append_timeout: Duration,
    ) -> Result<Self, reqwest::Error> {
        address::warn_if_unusable(&address);
        let relay = Relay::new(append_timeout)?;
        let signer = Arc::new(Signer::new(address, store, auth.clone()));
        let checks = Checks {
            http: relay.http.clone(),
            store_check: StoreCheck::new(relay.http.clone(), signer.clone()),
            signer,
        };
        Ok(Self {
            relay,
            checks,
            peers: Arc::default(),
        })
    }

    /// Finds the other servers each time this one has opened a journal, and introduces it to them. Two servers find each other
    /// whichever comes first.
    pub(crate) async fn find_others(self, service: Service) {
        loop {
            match service.owners().discover_servers().await {
                Ok(servers) => {
                    let peers: Vec<_> = servers
                        .iter()
                        .filter_map(|server| self.peer(&service, server))
                        .collect();
                    join_all(peers.iter().map(Peer::confirm)).await;
                }
                Err(error) => tracing::debug!(%error, "looking for other servers failed"),
            }
        }
    }

    /// Answers the challenge of another server in a health check, and remembers that server. Its check begins now, so
    /// that the first request for it need not be handled here.
    pub(crate) fn prove(
        &self,
        service: &ProtectedService,
        request: &HeaderMap,
        response: &mut Response,
    ) {
        let signer = &self.checks.signer;
        response.headers_mut().extend(signer.answer(request));
        let sender = signer.sender(request);
        if let Some(peer) = sender.and_then(|server| self.peer(&service.all, server)) {
            peer.checked_process();
        }
    }

    /// `GET /read-back`: shows another server that this one uses the same store.
    pub(crate) async fn read_back(
        self,
        service: ProtectedService,
        request: HeaderMap,
    ) -> Result<Response, HttpError> {
        store_check::respond(&self.checks.signer, &service.all.read_back(), &request).await
    }

    /// `POST /hints`: tells another server when the streams that it follows change.
    pub(crate) async fn send_hints(
        self,
        service: ProtectedService,
        request: Request,
    ) -> Result<Response, HttpError> {
        hints::respond(&self.checks.signer, &service.all, request).await
    }

    /// Whether a readiness check comes from another server.
    pub(crate) fn is_probe(&self, request: &HeaderMap) -> bool {
        self.checks.signer.is_probe(request)
    }

    /// Finds or adds the server with this URL; `None` if it is this one, which may find its former journal after a restart.
    fn peer(&self, service: &Service, url: &str) -> Option<Arc<Peer>> {
        if url == self.checks.signer.address {
            return None;
        }
        let mut peers = self.peers.lock();
        if let Some(known) = peers.get(url).filter(|known| !known.is_gone()) {
            return Some(known.clone());
        }
        peers.retain(|_, peer| !peer.is_gone());
        let peer = Arc::new(Peer::new(
            url.to_owned(),
            self.checks.clone(),
            service.read_back(),
        ));
        peers.insert(url.to_owned(), peer.clone());
        Some(peer)
    }

    /// The server that handles the requests for a stream; `None` if it is this one.
    ///
    /// Usually that is the owner. But if two servers get many appends to a stream, each has some under way when the other
    /// takes the stream, and takes it back. So as long as several servers write a stream, a hash decides between all servers.
    /// All servers come to the same result, and a new server gets its share of the streams.
    fn choose(&self, service: &Service, writers: Writers, stream: &str) -> Option<Arc<Peer>> {
        let owner = writers.owner.and_then(|owner| self.peer(service, &owner));
        if !writers.are_several {
            return owner;
        }
        let peers = self.peers.lock();
        let best = peers
            .values()
            .filter(|peer| peer.is_up())
            .max_by_key(|peer| rank(stream, &peer.url))?;
        (rank(stream, &best.url) > rank(stream, &self.checks.signer.address)).then(|| best.clone())
    }
}

/// The server with the highest rank handles a stream with several writers. A checksum would not do: it distributes similar
/// names badly.
fn rank(stream: &str, address: &str) -> [u8; 32] {
    blake3::hash(format!("{stream} {address}").as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::http::request::body::BodyLimits;
    use crate::service::Options;
    use crate::store::memory;
    use crate::types::time::{Clock, monotonic};

    const SERVERS: [&str; 3] = [
        "http://127.0.0.1:1",
        "http://127.0.0.1:2",
        "http://127.0.0.1:3",
    ];

    fn service() -> Service {
        Service::new(memory(), Clock::system(), Options::default())
    }

    fn forwarder(address: &str) -> Forwarder {
        Forwarder::new(
            address.to_owned(),
            "store".to_owned(),
            &Auth::Open,
            Duration::from_secs(1),
        )
        .unwrap()
    }

    /// Forwarders that know each other.
    fn forwarders() -> [Forwarder; 3] {
        crate::serve::install_crypto();
        SERVERS.map(|address| {
            let forwarder = forwarder(address);
            for other in SERVERS.iter().filter(|other| **other != address) {
                let writers = Writers {
                    owner: Some((*other).to_owned()),
                    are_several: false,
                };
                assert_eq!(
                    forwarder.choose(&service(), writers, "s").unwrap().url,
                    *other,
                    "the owner"
                );
            }
            forwarder
        })
    }

    /// The server that handles the appends to a stream with several writers.
    fn chosen(forwarder: &Forwarder, service: &Service, stream: usize) -> String {
        let writers = Writers {
            owner: None,
            are_several: true,
        };
        forwarder
            .choose(service, writers, &format!("basin `b` s{stream}"))
            .map_or(forwarder.checks.signer.address.clone(), |peer| {
                peer.url.clone()
            })
    }

    #[test]
    fn all_servers_choose_the_same_one_for_a_stream_with_several_writers() {
        let forwarders = forwarders();
        let service = service();
        let mut streams = BTreeMap::<_, usize>::new();
        for stream in 0..300 {
            let [first, second, third] = forwarders
                .each_ref()
                .map(|forwarder| chosen(forwarder, &service, stream));
            assert!(first == second && second == third);
            *streams.entry(first).or_default() += 1;
        }
        assert!(
            streams.len() == 3 && streams.values().all(|count| *count > 30),
            "{streams:?}"
        );
    }

    /// A checksum would give each of two servers an even number of these four streams, whatever the URLs of the servers are.
    #[test]
    fn streams_with_similar_names_are_distributed_at_random() {
        let is_odd = |port: &u16| {
            let [first, second] = [*port, port + 1].map(|port| format!("http://10.0.0.1:{port}"));
            let is_first = |stream: &&str| rank(stream, &first) > rank(stream, &second);
            ["s0", "s1", "s2", "s3"]
                .into_iter()
                .filter(is_first)
                .count()
                % 2
                == 1
        };
        let odd = (4_000..4_100).filter(is_odd).count();
        assert!(
            (30..70).contains(&odd),
            "a server has one or three of the streams in {odd} of 100 cases"
        );
    }

    #[test]
    fn a_server_does_not_forward_to_itself() {
        let [forwarder, ..] = forwarders();
        let writers = Writers {
            owner: Some(SERVERS[0].to_owned()),
            are_several: false,
        };
        assert!(forwarder.choose(&service(), writers, "s").is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_cannot_be_reached_gets_no_streams_and_is_forgotten() {
        let [forwarder, ..] = forwarders();
        let service = service();
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = forwarder
            .peer(
                &service,
                &format!("http://{}", silent.local_addr().unwrap()),
            )
            .unwrap();
        assert!((0..100).any(|stream| chosen(&forwarder, &service, stream) == peer.url));
        assert_eq!(peer.confirm().await, None);
        for _ in 0..100 {
            let before = monotonic();
            assert!(
                peer.confirm().await.is_none() && monotonic() == before,
                "no client waits for a probe"
            );
            assert!((0..100).all(|stream| chosen(&forwarder, &service, stream) != peer.url));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        assert!(peer.is_gone());
    }

    /// Another program at that address can accept a request although that names a process.
    #[tokio::test]
    async fn an_acknowledgement_by_an_unchecked_process_is_an_unknown_outcome() {
        let [forwarder, ..] = forwarders();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let acknowledges = axum::Router::new().fallback(async || "stored");
        tokio::spawn(axum::serve(listener, acknowledges).into_future());
        let peer = forwarder.peer(&service(), &url).unwrap();
        let limits = BodyLimits {
            idle_timeout: Duration::from_secs(60),
            total_timeout: Duration::from_secs(60),
            bytes_max: 1,
        };
        let request = Request::post("/append").body(axum::body::Body::empty());
        let sent = forwarder.relay.send(
            &peer,
            ProcessId::random(),
            Transfer::Complete(limits),
            request.unwrap(),
        );
        assert!(matches!(
            sent.await,
            RelayOutcome::Failed(relay::ForwardFailure::AfterSending)
        ));
        assert_eq!(peer.confirm().await, None);
    }

    #[tokio::test]
    async fn a_health_check_adds_the_server_that_asks() {
        crate::serve::install_crypto();
        let [asking, asked, _] = SERVERS.map(forwarder);
        let service = ProtectedService::new(service());
        asked.prove(
            &service,
            &asking.checks.signer.ask("random"),
            &mut Response::default(),
        );
        assert!(asked.peers.lock().contains_key(SERVERS[0]));
    }
}
