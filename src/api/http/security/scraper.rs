//! Authenticates the scraper of `/metrics` during an outage of the store.
//!
//! Access tokens lie in the store, so an outage would hide the metrics just when operators need them. On this route
//! only, a token whose last completed check has succeeded stays valid for an hour while further checks fail. Each scrape
//! still tries a check, so the exception ends as soon as the store responds.

use std::{sync::Arc, time::Duration};

use crate::api::http::security::protected::ProtectedService;
use crate::runtime::{priority::Priority, timeout::within};
use crate::types::access::StoredToken;
use crate::types::error::describe;
use crate::types::secret::{SigningKey, token_id};

pub(crate) const METRICS_PATH: &str = "/metrics";

/// How long after its last successful check a token is accepted during an outage.
const GRACE_PERIOD: Duration = Duration::from_secs(60 * 60);
/// Time after which a store counts as failing. A check can take 9 s to fail, and Prometheus gives up after 10 s.
const CHECK_WAIT_MAX: Duration = Duration::from_secs(4);

/// Checks a token that this process knows already. If the result is `None`, the usual authentication decides.
pub(crate) async fn known_token(
    service: &ProtectedService,
    given: &[u8],
    token_age_max: Duration,
) -> Option<Arc<StoredToken>> {
    let id = token_id(given)?;
    let public_key = SigningKey::of_token(given).public_key();
    let cached = || {
        let stored = service.all.tokens().cached_token(&id, GRACE_PERIOD)?;
        (stored.public_key == public_key).then_some(stored)
    };
    let checked = cached()?;
    let checker = service.all.clone();
    let check = async move {
        let id = &checked.token.id;
        if let Err(error) = checker.tokens().access_token(id, token_age_max).await {
            tracing::warn!(error = describe(&error), token = %id, "the token of a scraper cannot be checked");
        }
    };
    // The task outlasts the wait, so that the result of a slow check is still cached or logged.
    let _ = within(CHECK_WAIT_MAX, tokio::spawn(Priority::New.scope(check))).await;
    cached()
}

#[cfg(test)]
mod tests {
    use axum::{Router, body::Body};
    use http_body_util::BodyExt;
    use metrics_exporter_prometheus::PrometheusBuilder;
    use serde_json::{Value, json};
    use tokio::time::sleep;
    use tower::ServiceExt;

    use super::*;
    use crate::api::{ApiOptions, Auth, RootToken, router};
    use crate::service::{Options, Service};
    use crate::storage::key;
    use crate::store::{Outage, Retrying, SimulatedBucket};
    use crate::types::time::{Clock, monotonic, rfc3339};

    const ROOT: &str = "0123456789abcdef";
    const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

    /// A server whose scraper was served two seconds ago.
    struct Scraped {
        bucket: SimulatedBucket,
        clock: Clock,
        router: Router,
        token: String,
    }

    impl Scraped {
        async fn with_token_for(lifetime_ms: u64) -> Self {
            let bucket = SimulatedBucket::default();
            let clock = Clock::manual(1_790_000_000_000);
            let store = Arc::new(Retrying::new(bucket.store()));
            let options = ApiOptions {
                metrics: Some(PrometheusBuilder::new().build_recorder().handle()),
                auth: Auth::Token(RootToken::new(ROOT).unwrap()),
                clock: clock.clone(),
                ..ApiOptions::default()
            };
            let router = router(
                Service::new(store, clock.clone(), Options::default()),
                options,
            );
            let settings = json!({
                "id": "scraper",
                "expires_at": rfc3339(clock.now_ms() + lifetime_ms),
                "scope": {"ops": ["account-metrics", "list-locations"]},
            });
            let request = request("POST", "/v1/access-tokens", ROOT)
                .map(|_| Body::from(settings.to_string()));
            let response = router.clone().oneshot(request).await.unwrap();
            let body = response.into_body().collect().await.unwrap().to_bytes();
            let issued: Value = serde_json::from_slice(&body).unwrap();
            let token = issued
                .get("access_token")
                .unwrap()
                .as_str()
                .unwrap()
                .to_owned();
            let server = Self {
                bucket,
                clock,
                router,
                token,
            };
            assert_eq!(server.scrape().await, 200);
            sleep(Duration::from_secs(2)).await;
            server
        }

        async fn status(&self, method: &str, path: &str, token: &str) -> u16 {
            let response = self.router.clone().oneshot(request(method, path, token));
            response.await.unwrap().status().as_u16()
        }

        async fn scrape(&self) -> u16 {
            self.status("GET", METRICS_PATH, &self.token).await
        }

        async fn revoke(&self) -> u16 {
            self.status("DELETE", "/v1/access-tokens/scraper", ROOT)
                .await
        }
    }

    fn request(method: &str, path: &str, token: &str) -> http::Request<Body> {
        http::Request::builder()
            .method(method)
            .uri(path)
            .header("authorization", format!("Bearer {token}"))
            .header("content-type", "application/json")
            .body(Body::empty())
            .unwrap()
    }

    fn token_key() -> String {
        key::token(&"scraper".try_into().unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_known_token_gets_only_the_metrics_for_the_first_hour_of_an_outage() {
        for fault in [Outage::DOWN, Outage::STALLS, Outage::RefusesPercent(100)] {
            let server = Scraped::with_token_for(DAY_MS).await;
            server.bucket.set_outage(fault);
            let began = monotonic();
            assert_eq!(server.scrape().await, 200);
            assert!(monotonic() - began < Duration::from_secs(5));
            assert_eq!(
                server.status("GET", "/v1/locations", &server.token).await,
                503
            );
            let other_secret = crate::types::secret::new_token(&"scraper".try_into().unwrap());
            assert_eq!(server.status("GET", METRICS_PATH, &other_secret).await, 503);
            sleep(Duration::from_secs(58 * 60)).await;
            assert_eq!(server.scrape().await, 200);
            sleep(Duration::from_secs(2 * 60)).await;
            assert_eq!(server.scrape().await, 503);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_expires_during_an_outage() {
        let server = Scraped::with_token_for(60_000).await;
        server.bucket.set_outage(Outage::DOWN);
        server.clock.advance_ms(61_000);
        assert_eq!(server.scrape().await, 503);
    }

    #[tokio::test(start_paused = true)]
    async fn even_a_failed_revocation_ends_the_exception() {
        let server = Scraped::with_token_for(DAY_MS).await;
        server.bucket.set_outage(Outage::DOWN);
        assert_eq!(server.revoke().await, 503);
        assert_eq!(server.scrape().await, 503);
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_that_a_revocation_overtakes_does_not_bring_the_token_back() {
        let server = Scraped::with_token_for(DAY_MS).await;
        server
            .bucket
            .set_outage(Outage::delays(Duration::from_millis(1_500)));
        let revocation = async {
            sleep(Duration::from_millis(1_000)).await;
            server.bucket.set_outage(Outage::None);
            assert_eq!(server.revoke().await, 204);
        };
        tokio::join!(server.scrape(), revocation);
        server.bucket.set_outage(Outage::DOWN);
        assert_ne!(server.scrape().await, 200);
    }

    #[tokio::test(start_paused = true)]
    async fn a_revocation_by_another_process_counts_as_soon_as_the_store_reports_it() {
        for fault in [Outage::None, Outage::delays(Duration::from_secs(3))] {
            let server = Scraped::with_token_for(DAY_MS).await;
            server.bucket.store().delete(&token_key()).await.unwrap();
            server.bucket.set_outage(fault);
            assert_eq!(server.scrape().await, 401);
            sleep(Duration::from_secs(10)).await;
            server.bucket.set_outage(Outage::DOWN);
            assert_eq!(server.scrape().await, 503);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_damaged_token_is_no_outage() {
        let server = Scraped::with_token_for(DAY_MS).await;
        server
            .bucket
            .store()
            .put(&token_key(), "damaged".into())
            .await
            .unwrap();
        assert_ne!(server.scrape().await, 200);
    }
}
