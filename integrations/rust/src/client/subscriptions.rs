//! The requests that show, create, change and delete one subscription.

use http::Method;
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::client::failure::Failure;
use crate::client::request::{Request, subscription_path};
use crate::client::stream::RemoteStream;
use crate::types::{query::Query, subscription::SubscriptionName};

/// A subscription in the basin of a [`RemoteStream`], which need not exist.
pub struct RemoteSubscription<'a> {
    stream: &'a RemoteStream,
    path: String,
}

/// The status and the settings of a subscription, as the API shows them.
#[derive(Deserialize)]
pub struct ShownSubscription {
    status: String,
    pub(crate) lag_ms: u64,
    pub(crate) failures: u32,
    last_error: Option<LastError>,
    pub(crate) parked_events: u64,
    pub(crate) expired_events: u64,
    #[serde(default)]
    pub(crate) query: Query,
    #[serde(flatten)]
    settings: Map<String, Value>,
}

#[derive(Deserialize)]
struct LastError {
    message: String,
}

impl ShownSubscription {
    pub(crate) fn is_paused(&self) -> bool {
        self.status == "paused"
    }

    pub(crate) fn last_error(&self) -> Option<String> {
        self.last_error.as_ref().map(|error| error.message.clone())
    }

    /// The setting with this name in the API, which is `null` if the subscription lacks it.
    pub(crate) fn setting(&self, name: &str) -> &Value {
        self.settings.get(name).unwrap_or(&Value::Null)
    }
}

impl<'a> RemoteSubscription<'a> {
    pub(crate) fn new(stream: &'a RemoteStream, name: &SubscriptionName) -> Self {
        let path = subscription_path(&stream.basin, name);
        Self { stream, path }
    }

    pub(crate) async fn find(&self) -> Result<Option<ShownSubscription>, Failure> {
        let request = Request::new(self.path.clone(), None);
        match self.stream.fetch(request).await {
            Ok(shown) => Ok(Some(shown)),
            Err(failure) if failure.code() == "subscription_not_found" => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    pub(crate) async fn create(&self, settings: Value) -> Result<(), Failure> {
        self.write(Method::PUT, settings).await
    }

    pub(crate) async fn change(&self, settings: Value) -> Result<(), Failure> {
        self.write(Method::PATCH, settings).await
    }

    pub(crate) async fn delete(&self) -> Result<(), Failure> {
        match self
            .stream
            .send::<()>(Request::delete(self.path.clone()))
            .await
        {
            Err(failure) if failure.code() != "subscription_not_found" => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    async fn write(&self, method: Method, settings: Value) -> Result<(), Failure> {
        let request = Request::new(self.path.clone(), Some(settings.to_string()));
        self.stream
            .send::<ShownSubscription>(request.with_method(method))
            .await?;
        Ok(())
    }
}
