//! The HTTP client of `leat events`: requests to one stream or subscription of a server or function.
//!
//! Temporary failures are retried with exponential backoff, so every request must be idempotent. A [`Failure`] is
//! indefinite if any attempt may have taken effect. Redirects are not followed, and the token is removed from responses
//! that an error message quotes.

use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, RequestBuilder, StatusCode, header, redirect};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use crate::config::tools::events::{EventsConfig, StreamArgs, Target};
use crate::runtime::crypto::explain_connection_error;
use crate::runtime::proxy;
use crate::storage::cas::backoff::Backoff;
use crate::tools::events::output::note;
use crate::types::time::{Deadline, monotonic};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server may stay silent. This is far longer than a long poll.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_UNIT: Duration = Duration::from_millis(100);
/// How long a request is retried after its first failure.
const RETRY_TIME: Duration = Duration::from_secs(10);
const FOLLOWER_RETRY_TIME: Duration = Duration::from_secs(365 * 86_400);
/// A request that fails sooner has not reached the timeout of a gateway.
const GATEWAY_TIMEOUT_MIN: Duration = Duration::from_millis(800);
/// How many characters an error message quotes from a response that is not from Leat.
const QUOTED_CHARS_MAX: usize = 200;

pub(crate) struct Client<'a> {
    http: reqwest::Client,
    config: &'a EventsConfig,
    /// Whether a connection has ever succeeded. Until then, a failure means a wrong address or certificate, not a restart.
    has_connected: bool,
}

/// How long a failing request is retried.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    Short,
    Follower,
    /// A follower's request that waits for events. It is not retried if a gateway may have cut it off.
    LongPoll,
}

/// A successful response, both parsed and as raw JSON.
pub(super) struct Answer<T> {
    pub(super) body: T,
    pub(super) json: Box<RawValue>,
    pub(super) is_repeat: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct Failure {
    message: String,
    is_temporary: bool,
    /// Whether the request may have an effect nevertheless.
    pub(super) is_indefinite: bool,
    /// For a long poll that a gateway may have cut off, the time for which it had waited.
    pub(super) cut_after: Option<Duration>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(config: &'a EventsConfig) -> reqwest::Result<Self> {
        let mut builder = reqwest::Client::builder()
            .redirect(redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(READ_TIMEOUT)
            .user_agent(concat!("leat/", env!("CARGO_PKG_VERSION")));
        if config.is_loopback {
            builder = builder.no_proxy();
        }
        if config.url.starts_with("http:") {
            // Plain HTTP needs no root certificates, and loading them fails on a system that has none.
            builder = builder.tls_certs_only([]);
        }
        Ok(Self {
            http: builder.build()?,
            config,
            has_connected: false,
        })
    }

    /// Sends a GET, or a POST if there is a body. Each of the encoded `parameters` begins with `&`.
    pub(super) async fn call<T: DeserializeOwned>(
        &mut self,
        route: &str,
        parameters: &str,
        body: Option<&str>,
        patience: Patience,
    ) -> Result<Answer<T>, Failure> {
        let request = |client: &Self| match body {
            None => client.request(Method::GET, route, parameters),
            Some(body) => client
                .request(Method::POST, route, parameters)
                .header(header::CONTENT_TYPE, "application/json")
                .body(body.to_owned()),
        };
        self.send(request, patience).await
    }

    /// Sends a DELETE, and expects an empty response.
    pub(super) async fn delete(&mut self, route: &str) -> Result<(), Failure> {
        let request = |client: &Self| client.request(Method::DELETE, route, "");
        self.send::<()>(request, Patience::Short).await?;
        Ok(())
    }

    async fn send<T: DeserializeOwned>(
        &mut self,
        request: impl Fn(&Self) -> RequestBuilder,
        patience: Patience,
    ) -> Result<Answer<T>, Failure> {
        let mut backoff = None;
        let mut is_indefinite = false;
        loop {
            let request = request(self);
            let began = monotonic();
            let mut failure = match self.attempt(request).await {
                Ok(answer) => return Ok(answer),
                Err(failure) => failure,
            };
            // Once an attempt was indefinite, the outcome stays indefinite, even if a retry is refused.
            is_indefinite |= failure.is_indefinite;
            failure.is_indefinite = is_indefinite;
            if !failure.is_temporary {
                return Err(failure);
            }
            let waited = monotonic().saturating_duration_since(began);
            if patience == Patience::LongPoll && waited >= GATEWAY_TIMEOUT_MIN {
                failure.cut_after = Some(waited);
                return Err(failure);
            }
            let backoff = backoff.get_or_insert_with(|| {
                let mut time = RETRY_TIME;
                if patience != Patience::Short {
                    note(&format!("warning: {failure}; trying again"));
                    time = FOLLOWER_RETRY_TIME;
                }
                Backoff::new(RETRY_UNIT, Deadline::after(time))
            });
            if !backoff.may_retry().await {
                return Err(failure);
            }
        }
    }

    fn request(&self, method: Method, route: &str, parameters: &str) -> RequestBuilder {
        let address = &self.config.url;
        let url = match self.config.action.target() {
            Target::Stream(StreamArgs { basin, stream }) => {
                let stream = encode(stream.as_str());
                format!("{address}/v1/streams/{stream}/{route}?basin={basin}{parameters}")
            }
            Target::Subscription(basin, name) => {
                let name = encode(name.as_str());
                let parameters = parameters.replacen('&', "?", 1);
                format!("{address}/v1/basins/{basin}/subscriptions/{name}/{route}{parameters}")
            }
        };
        let request = self.http.request(method, url);
        match &self.config.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    async fn attempt<T: DeserializeOwned>(
        &mut self,
        request: RequestBuilder,
    ) -> Result<Answer<T>, Failure> {
        let sent = request.send().await;
        self.has_connected |= !sent.as_ref().is_err_and(reqwest::Error::is_connect);
        let response = sent.map_err(|error| self.unanswered(&error))?;
        let status = response.status();
        let is_repeat = response.headers().contains_key("leat-repeat");
        let text = response.text().await;
        let mut text = text.map_err(|error| self.unanswered(&error))?;
        if status == StatusCode::NO_CONTENT {
            "null".clone_into(&mut text);
        }
        // Status 200 is not enough: a function that ends early can send it with a truncated body, or with an error of
        // its platform.
        if status.is_success()
            && let Ok(body) = serde_json::from_str(&text)
            && let Ok(json) = RawValue::from_string(text.clone())
        {
            return Ok(Answer {
                body,
                json,
                is_repeat,
            });
        }
        Err(self.refused(status, &text))
    }

    /// Adds the proxy, if this client uses one, to the reason of a failure.
    fn with_route(&self, reason: String) -> String {
        if self.config.is_loopback {
            return reason;
        }
        proxy::with_route(reason, &self.config.url)
    }

    fn unanswered(&self, error: &reqwest::Error) -> Failure {
        let what = if error.is_connect() {
            "cannot connect to"
        } else {
            "no complete answer from"
        };
        Failure {
            message: format!(
                "{what} {}: {}",
                self.config.url,
                self.with_route(explain_connection_error(error))
            ),
            is_temporary: self.has_connected,
            is_indefinite: !error.is_connect(),
            cut_after: None,
        }
    }

    fn refused(&self, status: StatusCode, text: &str) -> Failure {
        #[derive(Default, Deserialize)]
        struct Refusal {
            code: String,
            message: String,
        }

        let Refusal { code, message } = serde_json::from_str(text).unwrap_or_default();
        let url = &self.config.url;
        let lacks_route = (status == StatusCode::METHOD_NOT_ALLOWED && !code.is_empty())
            || (code == "not_found" && message.contains("/timers`"));
        let message = if status.is_redirection() {
            format!("{url} has answered {status}, and redirects are not followed: check --url")
        } else if status == StatusCode::UNAUTHORIZED && self.config.token.is_none() {
            format!("{url} needs a token: put it into the variable LEAT_TOKEN")
        } else if code == "not_found" && message.contains("/events/query`") {
            format!("{url} runs a release that takes no long queries: shorten the query")
        } else if lacks_route {
            format!("{url} runs a release that lacks this request: update it")
        } else if code.is_empty() {
            let quote = self.quote(text);
            self.with_route(format!(
                "{url} has answered {status}, but not as Leat does: `{quote}`"
            ))
        } else {
            format!("{message} ({} {code})", status.as_u16())
        };
        let may_have_run = status.is_success() || status.is_server_error();
        // Each 409 of Leat has a code. Lambda Web Functions send a page with that status while an endpoint is not active.
        let is_inactive = status == StatusCode::CONFLICT && code.is_empty();
        let is_busy =
            matches!(status.as_u16(), 408 | 429) || code == "transaction_conflict" || is_inactive;
        Failure {
            message,
            is_temporary: may_have_run || is_busy,
            is_indefinite: may_have_run && code != "server_draining",
            cut_after: None,
        }
    }

    /// The title of a web page, or the beginning of another text.
    fn quote(&self, text: &str) -> String {
        let title = text
            .split_once("<title>")
            .and_then(|(_, rest)| rest.split_once("</title>"));
        let mut text = title.map_or(text, |(title, _)| title).trim().to_owned();
        // Redact the token, because some gateways echo a header that they refuse.
        if let Some(token) = &self.config.token {
            text = text.replace(token, "$LEAT_TOKEN");
        }
        text.chars().take(QUOTED_CHARS_MAX).collect()
    }
}

/// Encodes a parameter for [`Client::call`]. Without a value, the result is empty.
pub(super) fn parameter(name: &str, value: Option<impl ToString>) -> String {
    let encoded = value.map(|value| encode(&value.to_string()));
    encoded.map_or_else(String::new, |value| format!("&{name}={value}"))
}

/// Encodes a segment of a path, or the value of a parameter.
pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
