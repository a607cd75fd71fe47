//! The requests of `leat events`: how long they are retried, and what their failures tell the user.
//!
//! A person waits for the command, so it gives up sooner than the library, and at once if it has never had a connection.
//! Only a follower retries through an outage. Redirects are not followed.

use std::time::Duration;

use serde::de::DeserializeOwned;

use crate::cli::events::flags::{EventsConfig, StreamArgs, Target};
use crate::cli::events::output::note;
use crate::client::{
    self, Connection, GATEWAY_TIMEOUT_MIN, Redirects, Request, Response, stream_path,
    subscription_path,
};
use crate::process::BoxError;

/// How long a request is retried after its first failure.
const RETRY_TIME: Duration = Duration::from_secs(10);
const FOLLOWER_RETRY_TIME: Duration = Duration::from_secs(365 * 86_400);

/// Sends requests to the stream or subscription that the command names.
pub(crate) struct Client<'a> {
    connection: Connection,
    config: &'a EventsConfig,
}

/// How long a failing request is retried.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    Short,
    Follower,
    /// A follower's request that waits for events. It is not retried if a gateway may have cut it off.
    LongPoll,
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct Failure {
    message: String,
    /// Whether the request may have an effect nevertheless.
    pub(super) is_indefinite: bool,
    /// Whether the same request may succeed later.
    pub(super) is_temporary: bool,
    /// For a long poll that a gateway may have cut off, the time for which it had waited.
    pub(super) cut_after: Option<Duration>,
    /// For an append, the position at which an earlier attempt has stored events that are erased by now.
    pub(super) stored_before_erasure: Option<u64>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(config: &'a EventsConfig) -> Result<Self, BoxError> {
        let connection =
            Connection::new(config.url.clone(), config.token.clone(), Redirects::None)?;
        Ok(Self { connection, config })
    }

    /// Sends a GET, or a POST if there is a body. Each of the encoded `parameters` begins with `&`.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        route: &str,
        parameters: &str,
        body: Option<&str>,
        patience: Patience,
    ) -> Result<Response<T>, Failure> {
        let request = Request::new(self.path(route, parameters), body.map(str::to_owned));
        self.send(&request, patience).await
    }

    /// Sends a DELETE, and expects an empty response.
    pub(super) async fn delete(&self, route: &str) -> Result<(), Failure> {
        let request = Request::delete(self.path(route, ""));
        self.send::<()>(&request, Patience::Short).await?;
        Ok(())
    }

    async fn send<T: DeserializeOwned>(
        &self,
        request: &Request,
        patience: Patience,
    ) -> Result<Response<T>, Failure> {
        let mut cut_after = None;
        let mut has_warned = false;
        let should_retry = |failure: &client::Failure, waited: Duration| {
            // Unlike the library, the command retries every 5xx.
            let is_temporary = failure.is_temporary() || failure.has_status(501);
            if !is_temporary || !self.connection.has_connected() {
                return false;
            }
            if patience == Patience::LongPoll && waited >= GATEWAY_TIMEOUT_MIN {
                cut_after = Some(waited);
                return false;
            }
            if patience != Patience::Short && !has_warned {
                note(&format!("warning: {}; trying again", self.explain(failure)));
                has_warned = true;
            }
            true
        };
        let retry_time = match patience {
            Patience::Short => RETRY_TIME,
            Patience::Follower | Patience::LongPoll => FOLLOWER_RETRY_TIME,
        };
        let sent = self
            .connection
            .send(request, retry_time, should_retry)
            .await;
        sent.map_err(|failure| Failure {
            message: self.explain(&failure),
            is_indefinite: failure.is_indefinite,
            is_temporary: failure.is_temporary(),
            cut_after,
            stored_before_erasure: failure.stored_before_erasure(),
        })
    }

    fn path(&self, route: &str, parameters: &str) -> String {
        match self.config.action.target() {
            Target::Stream(StreamArgs { basin, stream }) => {
                stream_path(basin, stream, route) + parameters
            }
            Target::Subscription(basin, name) => {
                let parameters = parameters.replacen('&', "?", 1);
                format!("{}/{route}{parameters}", subscription_path(basin, name))
            }
        }
    }

    /// The message of a failure, with the remedies that the command has.
    fn explain(&self, failure: &client::Failure) -> String {
        let url = &self.config.url;
        if let Some(status) = failure.status.filter(|status| status.is_redirection()) {
            format!("{url} has answered {status}, and redirects are not followed: check --url")
        } else if failure.has_status(401) && self.config.token.is_none() {
            format!("{url} needs a token: put it into the variable LEAT_TOKEN")
        } else {
            // The server names the field of its request, which the user knows as a flag.
            failure
                .to_string()
                .replace("`copies_only`", "--copies-only")
        }
    }
}
