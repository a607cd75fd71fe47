//! The HTTP client of a bucket, with a bound on the sockets that no request uses.
//!
//! A limit on requests does not limit sockets. A request that finds no idle connection begins a handshake, but takes
//! any connection that becomes free first. Its handshake goes on, and the next request begins another one. With TLS,
//! a handshake can last as long as many requests, so a burst would use up the file descriptors of a function.
//!
//! So handshakes take turns, one that is still waiting ends with its request, and the idle connections are limited, too.
//! `object_store` has no setting for handshakes. This client also has no timeout for requests: see `silence.rs`.

use std::{io, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use tokio::sync::Semaphore;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Layer, ServiceExt};

use crate::runtime::pool::IDLE_TIMEOUT;
use crate::store::transport::silence::Upload;
use crate::types::id::random_below;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Size of the parts in which a large body is given to its socket.
const PART_BYTES: usize = 128 * 1024;
/// Number of connections that are being opened at the same time.
const HANDSHAKES_MAX: usize = 64;
/// Idle connections may have one in this many file descriptors of the process.
const IDLE_PART: u64 = 8;

tokio::task_local! {
    /// Is cancelled when the request that is being polled needs no new connection any more.
    static REQUEST_ENDED: CancellationToken;
}

/// Builds clients with an empty pool. Their options only decide whether they allow plain HTTP.
#[derive(Debug)]
pub(crate) struct Sockets;

impl HttpConnector for Sockets {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp);
        let client = reqwest::Client::builder()
            .user_agent(concat!("leat/", env!("CARGO_PKG_VERSION")))
            .https_only(allows_http.as_deref() != Some("true"))
            .http1_only()
            // An application may enable these features of `reqwest`, which would hide the length of an object.
            .no_gzip()
            .no_brotli()
            .no_zstd()
            .no_deflate()
            .connect_timeout(CONNECT_TIMEOUT)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(usize::try_from(files_max() / IDLE_PART).unwrap_or(usize::MAX))
            .dns_resolver(Arc::new(RandomOrder))
            .connector_layer(Handshakes(Arc::new(Semaphore::new(HANDSHAKES_MAX))))
            .build()
            .map_err(|error| object_store::Error::Generic {
                store: "HTTP client",
                source: error.into(),
            })?;
        Ok(HttpClient::new(Client(client)))
    }
}

/// The limit of the process on its open files.
fn files_max() -> u64 {
    #[cfg(unix)]
    if let Ok((soft, _hard)) = rlimit::Resource::NOFILE.get() {
        return soft;
    }
    u64::MAX
}

/// Tells each handshake when its request has ended.
#[derive(Debug)]
struct Client(reqwest::Client);

#[async_trait]
impl HttpService for Client {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let ended = CancellationToken::new();
        let _cancel_at_end = ended.clone().drop_guard();
        let response = match request.extensions_mut().remove::<Upload>() {
            Some(upload) => Box::pin(self.send_in_parts(request, upload)),
            None => HttpService::call(&self.0, request),
        };
        REQUEST_ENDED.scope(ended, response).await
    }
}

impl Client {
    /// Sends a large request, and reports the progress of its body, which `object_store` does not show.
    async fn send_in_parts(
        &self,
        request: HttpRequest,
        upload: Upload,
    ) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let mut rest = body.collect().await?.to_bytes();
        let parts = std::iter::from_fn(move || {
            upload.advance();
            let part = rest.split_to(rest.len().min(PART_BYTES));
            (!part.is_empty()).then_some(io::Result::Ok(part))
        });
        let request = self
            .0
            .request(head.method, head.uri.to_string())
            .headers(head.headers)
            .body(reqwest::Body::wrap_stream(futures::stream::iter(parts)));
        let response = http::Response::from(request.send().await.map_err(upload_error)?);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(upload_error))))
    }
}

fn upload_error(error: reqwest::Error) -> HttpError {
    let kind = if error.is_connect() {
        HttpErrorKind::Connect
    } else {
        HttpErrorKind::Interrupted
    };
    HttpError::new(kind, error.without_url())
}

/// Makes the handshakes of a connector take turns.
#[derive(Clone)]
struct Handshakes(Arc<Semaphore>);

/// Opens a connection of type `C` to a target of type `T`. `reqwest` does not export these types.
type Connector<T, C> = BoxCloneSyncService<T, C, BoxError>;

impl<T: Send + 'static, C: Send + 'static> Layer<Connector<T, C>> for Handshakes {
    type Service = Connector<T, C>;

    fn layer(&self, connector: Connector<T, C>) -> Self::Service {
        let permits = self.0.clone();
        Connector::new(tower::service_fn(move |target: T| {
            let ended = REQUEST_ENDED.try_with(Clone::clone).unwrap_or_default();
            let connect = Box::pin(connector.clone().oneshot(target));
            // A task of its own, so that a request that nobody polls keeps no permit.
            let task = tokio::spawn(connect_in_turn(permits.clone(), ended, connect));
            let task = AbortOnDropHandle::new(task);
            async move { task.await? }
        }))
    }
}

async fn connect_in_turn<C>(
    permits: Arc<Semaphore>,
    request_ended: CancellationToken,
    connect: BoxFuture<'static, Result<C, BoxError>>,
) -> Result<C, BoxError> {
    let _permit = tokio::select! {
        biased;
        () = request_ended.cancelled() => return Err("the request needs no new connection".into()),
        permit = permits.acquire() => permit,
    };
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, connect).await;
    connected.map_err(io::Error::from)?
}

/// Resolves a name to its addresses in random order, which spreads the connections over the servers of S3.
struct RandomOrder;

impl Resolve for RandomOrder {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(async move {
            let mut addresses: Vec<_> =
                tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            addresses.sort_by_cached_key(|_| random_below(u64::MAX));
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}
