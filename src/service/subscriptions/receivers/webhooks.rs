//! How a process reaches the receivers of webhooks.
//!
//! The service has no HTTP client, so the API or an embedding program supplies one as [`Webhooks`]. Clients choose the
//! URLs, so that implementation must also decide which addresses may be called.

use std::{fmt, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;

use crate::types::secret::SigningKey;

/// A POST to a receiver. It has no `Debug`, because its headers are secret.
pub struct Call<'a> {
    /// Address of the receiver.
    pub url: &'a str,
    /// Value of the header `webhook-signature`.
    pub signature: String,
    /// Names and values of further headers.
    pub headers: Vec<(String, String)>,
    /// JSON.
    pub body: Bytes,
    /// Whether the body of a successful answer matters.
    pub needs_answer: bool,
    /// Time for which the caller waits from now on; the value of the header `leat-timeout-ms`.
    pub timeout: Duration,
    /// For a batch, the number of the attempt at its first event; the value of the header `leat-attempt`. That header tells
    /// the receiver that it may answer with `leat-next`, so send it only if you also set [`Answer::next`].
    pub attempt: Option<u32>,
}

/// What a receiver has answered.
#[derive(Debug)]
pub struct Answer {
    /// Status of HTTP.
    pub status: u16,
    /// The body, or its start.
    pub body: Bytes,
    /// Pause for which the header `retry-after` asks.
    pub retry_after: Option<Duration>,
    /// Value of the header `leat-refused`.
    pub refused: Option<String>,
    /// Value of the header `leat-next`.
    pub next: Option<String>,
}

impl Answer {
    /// An answer that asks for no pause.
    #[must_use]
    pub fn new(status: u16, body: Bytes) -> Self {
        Self {
            status,
            body,
            retry_after: None,
            refused: None,
            next: None,
        }
    }
}

/// Why a call has got no answer. Each variant has a text for the operator.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// Nothing was sent, for example because the connection was refused. So the events cannot be the cause.
    #[error("{0}")]
    NotSent(String),
    /// The receiver may have got the call.
    #[error("{0}")]
    NoAnswer(String),
}

/// How a process reaches the receivers of webhooks. Errors are texts for the operator.
#[async_trait]
pub trait Webhooks: fmt::Debug + Send + Sync {
    /// Secret keys from which the signing keys are derived. The first signs; all are published.
    async fn root_keys(&self) -> Vec<SigningKey>;

    /// Checks that a URL may be called.
    async fn check(&self, url: &str) -> Result<(), String>;

    /// Sends a call, and returns its answer with any status. The caller limits the time.
    async fn call(&self, call: Call<'_>) -> Result<Answer, CallError>;
}
