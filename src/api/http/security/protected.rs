//! The service as requests see it before their authorization.
//!
//! The router's state holds this wrapper instead of the [`Service`], so a handler cannot reach data without going
//! through `Access`. Every method here is available without a permission check, so a new one must not expose records or
//! configuration.

use std::sync::Arc;
use std::time::Duration;

use crate::runtime::memory::Budget;
use crate::service::subscriptions::{self, Keys, Report, Subscription};
use crate::service::{self, Service, ServiceError, ServiceResult, View};
use crate::types::access::StoredToken;
use crate::types::config::StorageClass;
use crate::types::name::TokenId;
use crate::types::subscription::SubscriptionName;

/// The few operations of the service that need no permission. It is unrelated to the deletion protection of basins.
#[derive(Clone, Debug)]
pub(crate) struct ProtectedService {
    pub(crate) all: Arc<Service>,
    /// For clients that may not see every stream of a basin.
    pub(crate) without_feeds: Arc<Service>,
}

impl ProtectedService {
    pub(crate) fn new(service: Service) -> Self {
        let denied = ServiceError::from(service::Denial::FeedNotCovered);
        let without_feeds = service.with_view(View::Refused(Arc::new(denied)));
        Self {
            all: Arc::new(service),
            without_feeds: Arc::new(without_feeds),
        }
    }

    /// Memory budget for what clients make the process hold.
    pub(crate) fn memory(&self) -> &Budget {
        self.all.memory()
    }

    /// Storage class of streams whose configuration names none.
    pub(crate) fn default_storage_class(&self) -> StorageClass {
        self.all.default_storage_class()
    }

    /// Whether appends to streams of class `express` are faster than others.
    pub(crate) fn has_express_store(&self) -> bool {
        self.all.has_express_store()
    }

    /// Whether the server refuses all changes.
    pub(crate) fn is_read_only(&self) -> bool {
        self.all.is_read_only()
    }

    /// Checks that the object store answers.
    pub(crate) async fn check_store(&self) -> ServiceResult<()> {
        self.all.readiness().check_store().await
    }

    /// Checks the stores by new requests, for another server.
    pub(crate) async fn check_stores_now(&self) -> ServiceResult<()> {
        self.all.readiness().check_stores_now().await
    }

    /// Keys for webhooks. Receivers need no access token for the public ones.
    pub(crate) async fn webhook_keys(&self) -> subscriptions::Result<Keys> {
        self.all.subscriptions().webhook_keys().await
    }

    /// Finds a subscription, whose bucket then decides about the access.
    pub(crate) async fn durable_subscription(
        &self,
        name: &SubscriptionName,
    ) -> subscriptions::Result<Option<Subscription>> {
        self.all
            .subscriptions()
            .manage()
            .durable_subscription(name)
            .await
    }

    /// Applies the report of a worker, which has its own token.
    pub(crate) async fn report_wake(&self, report: &Report) -> subscriptions::Result<Subscription> {
        self.all.subscriptions().workers().report_wake(report).await
    }

    /// The token that the last lookup of this id has refused as expired.
    pub(crate) fn expired_token(&self, id: &TokenId) -> Option<Arc<StoredToken>> {
        self.all.tokens().expired_token(id)
    }

    /// Looks a cached token up again if half of `age_max` has passed.
    pub(crate) async fn renew_token_early(&self, id: &TokenId, age_max: Duration) {
        self.all.tokens().renew_early(id, age_max).await;
    }

    /// Looks up a token that is neither revoked nor expired. The answer is at most `age_max` old.
    pub(crate) async fn access_token(
        &self,
        id: &TokenId,
        age_max: Duration,
    ) -> ServiceResult<Option<Arc<StoredToken>>> {
        self.all.tokens().access_token(id, age_max).await
    }
}
