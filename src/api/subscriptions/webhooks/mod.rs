//! Sends webhook requests over HTTP, for the delivery of subscriptions.
//!
//! Receivers are not trusted. Addresses are checked inside the client's DNS resolver, so a name cannot be rebound to a
//! private address after its check. Redirects and proxies are not used, and only the start of a response is read.
//!
//! A request that fails may still have been processed. Retries and the timeout are up to the caller in
//! `service/subscriptions`, so receivers get each event at least once.

mod address;

use std::collections::{BTreeMap, btree_map::Entry};
use std::{net::SocketAddr, sync::Arc, time::Duration};

use async_trait::async_trait;
use http::header;
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, Response, redirect};

pub(crate) use address::Loopback;
pub use address::Receivers;

use crate::api::http::security::auth::Auth;
use crate::api::http::security::root_token::TokenText;
use crate::api::subscriptions::webhooks::address::Reach;
use crate::runtime::crypto::install_tls_provider;
use crate::runtime::pool::{IDLE_TIMEOUT, RenewablePool};
use crate::service::subscriptions::{Answer, Call, CallError, Webhooks};
use crate::types::time::{Clock, Deadline, http_date_ms};
use crate::types::{error::root_cause, secret::SigningKey};

/// Request header: the milliseconds for which Leat waits for the response.
const TIMEOUT: &str = "leat-timeout-ms";
/// Request header: the number of this attempt to deliver the batch's first event.
const ATTEMPT: &str = "leat-attempt";
/// Response header: the position of the first event that the receiver has not finished.
const NEXT: &str = "leat-next";
/// Response header: the position of an event that the receiver will never accept.
const REFUSED: &str = "leat-refused";

/// How much of a response's body is read.
const ANSWER_BYTES_MAX: usize = 64 * 1_024;
/// How long to wait for a body that does not affect the outcome. It can explain a failure, and the connection can be
/// reused only if the body was read.
const BODY_TIMEOUT: Duration = Duration::from_millis(200);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

type Connections = RenewablePool<Client, reqwest::Error>;

/// Sends webhooks to the allowed receivers.
#[derive(Debug)]
pub struct HttpWebhooks {
    auth: Auth,
    receivers: Receivers,
    /// One HTTP client for each [`Reach`], built on first use. Each connects only to addresses that its resolver has
    /// checked.
    clients: Mutex<BTreeMap<Reach, Arc<Connections>>>,
}

impl HttpWebhooks {
    /// A sender that signs with the root token of `auth`.
    #[must_use]
    pub fn new(auth: Auth, receivers: Receivers) -> Self {
        Self {
            auth,
            receivers,
            clients: Mutex::default(),
        }
    }

    fn connections(&self, reach: Reach) -> reqwest::Result<Arc<Connections>> {
        let build = move || {
            install_tls_provider();
            let builder = Client::builder()
                // With HTTP/2, all retries would share one connection, even if that has gone silent.
                .http1_only()
                .dns_resolver(Arc::new(reach))
                .redirect(redirect::Policy::none())
                .no_proxy();
            builder
                .pool_idle_timeout(IDLE_TIMEOUT)
                .user_agent(concat!("leat/", env!("CARGO_PKG_VERSION")))
                .build()
        };
        match self.clients.lock().entry(reach) {
            Entry::Occupied(known) => Ok(known.get().clone()),
            Entry::Vacant(place) => {
                let connections = Connections::new(Clock::system(), build)?;
                Ok(place.insert(Arc::new(connections)).clone())
            }
        }
    }
}

/// Resolves a name and checks its addresses.
async fn resolve(host: &str, reach: Reach) -> Result<Vec<SocketAddr>, String> {
    let found = tokio::time::timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((host, 0))).await;
    let found = found.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let found: Vec<_> = found
        .map_err(|why| format!("`{host}` cannot be resolved: {why}"))?
        .collect();
    reach.check(host, &found.iter().map(SocketAddr::ip).collect::<Vec<_>>())?;
    Ok(found)
}

impl Resolve for Reach {
    fn resolve(&self, name: Name) -> Resolving {
        let reach = *self;
        Box::pin(
            async move { Ok(Box::new(resolve(name.as_str(), reach).await?.into_iter()) as Addrs) },
        )
    }
}

#[async_trait]
impl Webhooks for HttpWebhooks {
    async fn root_keys(&self) -> Vec<SigningKey> {
        match &self.auth {
            Auth::Open => Vec::new(),
            Auth::Token(root) => root
                .current()
                .await
                .iter()
                .map(TokenText::signing_key)
                .collect(),
        }
    }

    async fn check(&self, url: &str) -> Result<(), String> {
        let (url, reach) = self.receivers.parse(url)?;
        match url.domain() {
            Some(host) => resolve(host, reach).await.map(drop),
            None => Ok(()),
        }
    }

    async fn call(&self, call: Call<'_>) -> Result<Answer, CallError> {
        let Call {
            url,
            signature,
            mut headers,
            body,
            needs_answer,
            timeout,
            attempt,
        } = call;
        let end = Deadline::after(timeout);
        let (url, reach) = self
            .receivers
            .parse(url)
            .map_err(|why| CallError::NotSent(format!("the URL is not allowed: {why}")))?;
        // Errors leave out the URL, which may contain a secret.
        let failed = |error: reqwest::Error| {
            let is_unsent = error.is_connect();
            let why = format!("the call failed: {}", root_cause(&error.without_url()));
            if is_unsent {
                CallError::NotSent(why)
            } else {
                CallError::NoAnswer(why)
            }
        };
        let connections = self.connections(reach).map_err(failed)?;
        let pool = connections.current().map_err(failed)?;
        let request = pool
            .client
            .post(url)
            .header(header::CONTENT_TYPE, "application/json");
        // Building a client is slow, so the remaining time is measured only now.
        let own = [
            (TIMEOUT, Some(end.remaining().as_millis())),
            (ATTEMPT, attempt.map(u128::from)),
        ];
        for (name, value) in own {
            if let Some(value) = value {
                headers.retain(|(other, _)| other != name);
                headers.push((name.to_owned(), value.to_string()));
            }
        }
        let request = headers.into_iter().fold(request, |request, (name, value)| {
            request.header(name, value)
        });
        let mut response = request
            .header("webhook-signature", signature)
            .body(body)
            .send()
            .await
            .inspect_err(|error| {
                if !error.is_connect() {
                    connections.discard_after_reset(&pool);
                }
            })
            .map_err(failed)?;
        pool.note_response();
        let status = response.status();
        let mut body = Vec::new();
        let read = read_start(&mut response, &mut body);
        if needs_answer && status.is_success() {
            read.await.map_err(failed)?;
        } else {
            let _ = tokio::time::timeout(BODY_TIMEOUT, read).await;
        }
        Ok(Answer {
            status: status.as_u16(),
            body: body.into(),
            retry_after: retry_after(&response),
            refused: header_text(&response, REFUSED),
            next: header_text(&response, NEXT),
        })
    }
}

async fn read_start(response: &mut Response, body: &mut Vec<u8>) -> reqwest::Result<()> {
    while body.len() < ANSWER_BYTES_MAX
        && let Some(chunk) = response.chunk().await?
    {
        body.extend(chunk.iter().take(ANSWER_BYTES_MAX - body.len()));
    }
    Ok(())
}

/// The value of a header. Different values become a list, as they would in a proxy.
fn header_text(response: &Response, name: &str) -> Option<String> {
    let values = response.headers().get_all(name).iter();
    let mut texts: Vec<_> = values
        .map(|value| String::from_utf8_lossy(value.as_bytes()))
        .collect();
    texts.dedup();
    (!texts.is_empty()).then(|| texts.join(", "))
}

/// Parses `Retry-After`, which is a number of seconds or a date.
fn retry_after(response: &Response) -> Option<Duration> {
    let text = response.headers().get(header::RETRY_AFTER)?.to_str().ok()?;
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => Some(Duration::from_millis(
            http_date_ms(text)?.saturating_sub(Clock::system().local_ms()),
        )),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::tests::simulated_time;
    use crate::{runtime::pool::Pool, tests::tls::offered_protocols};

    fn pool_of(webhooks: &HttpWebhooks) -> Arc<Pool<Client>> {
        let connections = webhooks.connections(Reach::Loopback).unwrap();
        connections.current().unwrap()
    }

    #[tokio::test]
    async fn calls_over_https_share_no_connection() {
        let webhooks = HttpWebhooks::new(Auth::Open, Receivers::default());
        let pool = pool_of(&webhooks);
        let protocols = offered_protocols(async |url| {
            pool.client.post(url).send().await.unwrap_err();
        });
        assert_eq!(protocols.await, ["http/1.1"]);
    }

    #[test]
    fn the_pool_is_replaced_once_its_freezes_add_up_to_four_seconds() {
        simulated_time::run(async {
            let webhooks = HttpWebhooks::new(Auth::Open, Receivers::default());
            let first = pool_of(&webhooks);
            for is_kept in [true, true, true, false] {
                simulated_time::freeze(Duration::from_secs(1));
                assert_eq!(Arc::ptr_eq(&first, &pool_of(&webhooks)), is_kept);
            }
        });
    }

    #[tokio::test]
    async fn a_reset_discards_a_quiet_pool() {
        let receiver = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", receiver.local_addr().unwrap());
        let receivers = Receivers {
            loopback: Loopback::Allowed,
            ..Receivers::default()
        };
        let webhooks = HttpWebhooks::new(Auth::Open, receivers);
        let first = pool_of(&webhooks);
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(2)).await;
        tokio::time::resume();
        let close = async {
            let (mut socket, _) = receiver.accept().await.unwrap();
            socket.read_u8().await.unwrap();
            socket.shutdown().await.unwrap();
        };
        let call = Call {
            url: &url,
            signature: "signature".to_owned(),
            headers: Vec::new(),
            body: bytes::Bytes::new(),
            needs_answer: true,
            timeout: Duration::from_secs(30),
            attempt: None,
        };
        let (outcome, ()) = tokio::join!(webhooks.call(call), close);
        outcome.unwrap_err();
        assert!(!Arc::ptr_eq(&first, &pool_of(&webhooks)));
    }
}
