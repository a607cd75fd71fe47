//! Passes the webhook requests of a test to its handler, without a network.
//!
//! Everything else is as in production: the real sender signs each request, and stores the outcome of its response.

use std::fmt;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use axum::extract::Request;
use futures::future::BoxFuture;
use http::Response;
use leat_events::reactions::ReactionError;
use parking_lot::Mutex;

use crate::library::embedded::answer_of;
use crate::service::subscriptions::{Answer, Call, CallError, Webhooks};
use crate::types::secret::SigningKey;

pub(super) type Respond = dyn Fn(Request) -> BoxFuture<'static, Response<String>> + Send + Sync;

/// The receiver of all webhooks of a store with a test clock, whatever their URLs are.
#[derive(Default)]
pub(super) struct TestReceiver {
    /// The handler of the current run. The reference is weak, because the handler owns the store.
    handler: Mutex<Option<Weak<Respond>>>,
    outcomes: Mutex<Vec<Result<(), ReactionError>>>,
}

impl TestReceiver {
    pub(super) fn connect(&self, handler: &Arc<Respond>) {
        *self.handler.lock() = Some(Arc::downgrade(handler));
    }

    /// The number of requests since the last call, or the first failure among them.
    pub(super) fn take_requests(&self) -> Result<usize, ReactionError> {
        let outcomes = std::mem::take(&mut *self.outcomes.lock());
        outcomes
            .into_iter()
            .try_fold(0, |count, outcome| outcome.map(|()| count + 1))
    }
}

impl fmt::Debug for TestReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestReceiver").finish_non_exhaustive()
    }
}

#[async_trait]
impl Webhooks for TestReceiver {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, call: Call<'_>) -> Result<Answer, CallError> {
        let handler = self.handler.lock().as_ref().and_then(Weak::upgrade);
        let handler =
            handler.ok_or_else(|| CallError::NoAnswer("no handler is running".to_owned()))?;
        let mut request = Request::builder()
            .header("webhook-signature", call.signature)
            .header("leat-timeout-ms", call.timeout.as_millis().to_string());
        if let Some(attempt) = call.attempt {
            request = request.header("leat-attempt", attempt);
        }
        let request = request
            .body(call.body.into())
            .map_err(|why| CallError::NoAnswer(why.to_string()))?;
        let answer = answer_of(handler(request).await);
        self.outcomes.lock().push(outcome_of(&answer));
        Ok(answer)
    }
}

fn outcome_of(answer: &Answer) -> Result<(), ReactionError> {
    let message = String::from_utf8_lossy(&answer.body).into_owned();
    match answer.status {
        // A 413 only asks for the rest of the batch.
        200 | 413 => Ok(()),
        422 => Err(ReactionError::bad_event(message)),
        503 => Err(ReactionError::unavailable(message)),
        _ => Err(message.into()),
    }
}
