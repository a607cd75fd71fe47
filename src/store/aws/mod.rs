//! Configuration from the AWS SDK: credentials, region and endpoints.
//!
//! Objects are accessed through the `object_store` library, but users expect the settings of other AWS tools to work,
//! so the SDK resolves them. A named profile overrides the environment, so that a backup can lie in another account or
//! service. Missing credentials are noticed only at the first request.
//!
//! | file | content |
//! |---|---|
//! | `cli` | parts of the commands that messages print |
//! | `credentials` | caches and renews credentials |
//! | `partition` | domains of the regions of AWS |
//! | `profile_check`, `profile_keys` | mistakes in AWS profiles, and the rotation of their keys |
//! | `proxied_credentials` | temporary credentials in a network with a proxy |
//! | `role_credentials` | retries the requests for a role's credentials, and names STS in their errors |

pub(crate) mod cli;
pub(super) mod credentials;
pub(crate) mod partition;
pub(super) mod profile_check;
pub(super) mod profile_keys;
pub(super) mod proxied_credentials;
pub(super) mod role_credentials;

use std::time::Duration;

use aws_config::environment::EnvironmentVariableCredentialsProvider;
use aws_config::identity::IdentityCache;
use aws_config::imds::region::ImdsRegionProvider;
use aws_config::meta::region::ProvideRegion as _;
use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::{
    BehaviorVersion, ConfigLoader, Region, SdkConfig,
    environment::EnvironmentVariableRegionProvider, profile::ProfileFileRegionProvider,
    provider_config::ProviderConfig, timeout::TimeoutConfig,
};
use aws_credential_types::provider::{ProvideCredentials as _, SharedCredentialsProvider};
use aws_smithy_http_client::{Connector, proxy::ProxyConfig, tls};
use aws_types::sdk_config::SharedHttpClient;
use aws_types::service_config::{LoadServiceConfig, ServiceConfigKey};
use futures::FutureExt;
use tokio::sync::OnceCell;

use crate::runtime::proxy;
use crate::store::aws::credentials::NoCredentials;
use crate::store::aws::partition::Partition;
use crate::store::aws::profile_check::{read_profile, unlogged, warn_of_mistakes};
use crate::store::aws::profile_keys::with_reloaded_keys;
use crate::store::aws::proxied_credentials::with_proxy_route;
use crate::store::aws::role_credentials::with_role_provider;

/// Region if none is configured. S3-compatible services usually ignore it.
pub(crate) const DEFAULT_REGION: &str = "us-east-1";
/// Timeout of a call, including retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the clients of the SDK keep an idle connection. The store's own client keeps one for less: see `runtime/pool.rs`.
const POOL_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The TLS stack of the whole process.
const TLS: tls::Provider = tls::Provider::Rustls(tls::rustls_provider::CryptoMode::Ring);

/// Loads the configuration from the same sources as other AWS tools: variables, profiles, web identity, container and
/// instance metadata. The region is always set.
///
/// The configuration is loaded once per process. The SDK gets credentials when they are first needed. Access keys in a
/// profile are read again, so that they can be rotated.
pub async fn sdk_config() -> SdkConfig {
    static LOADED: OnceCell<SdkConfig> = OnceCell::const_new();
    LOADED.get_or_init(load).await.clone()
}

/// Configuration with the credentials, region and endpoint of a named profile, which override the environment. Without
/// a name, the default configuration.
pub(crate) async fn profile_config(name: Option<&str>) -> SdkConfig {
    let Some(name) = name else {
        return sdk_config().await;
    };
    warn_of_mistakes(Some(name)).boxed().await;
    let profile = read_profile(Some(name)).await.ok();
    let setting = |key: &str| Some(profile.as_ref()?.get(key)?.to_owned());
    let region = setting("region").map(Region::new).or(named_region().await);
    let region = region.unwrap_or_else(|| Region::from_static(DEFAULT_REGION));
    let settings = ProviderConfig::default()
        .with_behavior_version(Some(behavior_version()))
        .with_http_client(http_client())
        .with_region(Some(region.clone()));
    let credentials = ProfileFileCredentialsProvider::builder()
        .configure(&settings)
        .profile_name(name)
        .build();
    let loader = loader()
        .profile_name(name)
        .region(region)
        .credentials_provider(credentials);
    let mut config = unlogged(loader.load()).await.into_builder();
    config.set_endpoint_url(setting("endpoint_url"));
    if setting("services").is_none() {
        config.set_service_config(Some(NoServices));
    }
    with_own_providers(config.build(), Some(name)).boxed().await
}

/// Adds to the credentials of the SDK the rotation of keys, the route through a proxy, and retries and errors for STS.
async fn with_own_providers(config: SdkConfig, profile: Option<&str>) -> SdkConfig {
    let config = with_reloaded_keys(config, profile).boxed().await;
    let sts_url = service_url(&config, "sts");
    let proxied = with_proxy_route(config, profile, proxied_http_client(), sts_url.clone());
    let config = proxied.boxed().await;
    with_role_provider(config, profile, &sts_url).boxed().await
}

/// Hides the endpoints that variables set for single services.
#[derive(Debug)]
struct NoServices;

impl LoadServiceConfig for NoServices {
    fn load_config(&self, _: ServiceConfigKey<'_>) -> Option<String> {
        None
    }
}

/// Configuration for a short-lived client of the SDK, with the current credentials and its own connections.
pub(crate) async fn service_config(profile: Option<&str>) -> Result<SdkConfig, NoCredentials> {
    let config = profile_config(profile).await;
    let provider = config
        .credentials_provider()
        .expect("the loader sets the default chain of providers");
    let credentials = provider
        .provide_credentials()
        .await
        .map_err(|error| NoCredentials::new(&error))?;
    Ok(config
        .into_builder()
        .credentials_provider(SharedCredentialsProvider::new(credentials))
        .identity_cache(IdentityCache::no_cache())
        .http_client(proxied_http_client())
        .build())
}

async fn load() -> SdkConfig {
    warn_of_mistakes(None).boxed().await;
    for name in proxy::ignored_variables() {
        tracing::warn!(
            "the variable {name} is ignored: write it as `http://host:port`, and percent-encode any password"
        );
    }
    let region = match named_region().await {
        Some(region) => region,
        None => unlogged(unnamed_region())
            .await
            .unwrap_or_else(|| Region::from_static(DEFAULT_REGION)),
    };
    let config = unlogged(loader().region(region).load()).await;
    // Keys in variables take precedence over the profile, and cannot change.
    let variables = EnvironmentVariableCredentialsProvider::new();
    if variables.provide_credentials().await.is_ok() {
        return config;
    }
    with_own_providers(config, None).boxed().await
}

/// Region from a variable or profile. Empty values are ignored.
async fn named_region() -> Option<Region> {
    let is_named = |region: &Region| !region.as_ref().is_empty();
    match EnvironmentVariableRegionProvider::new()
        .region()
        .await
        .filter(is_named)
    {
        Some(region) => Some(region),
        None => unlogged(ProfileFileRegionProvider::new().region())
            .await
            .filter(is_named),
    }
}

/// Region of the EC2 instance. Not requested if there is an S3 endpoint, because the request takes seconds on machines
/// without a metadata service.
async fn unnamed_region() -> Option<Region> {
    // Without a region, the SDK would request that of the instance by itself.
    let config = loader()
        .region(DEFAULT_REGION)
        .no_credentials()
        .load()
        .await;
    if endpoint(&config, "s3").is_some() {
        return None;
    }
    let config = ProviderConfig::default().with_http_client(http_client());
    ImdsRegionProvider::builder()
        .configure(&config)
        .build()
        .region()
        .await
}

/// The last version that retries a failed request for up to 3 s. Later ones give up after 0.15 s, so that a short outage
/// of Secrets Manager would stop a start, and one of SQS would lose a message.
///
/// In this version, the SDK's providers also keep the credentials of an instance through an outage of the metadata service.
/// The latest versions leave that to the cache of the SDK's clients, which the requests for objects do not use.
#[expect(deprecated, reason = "the SDK deprecates all versions but the latest")]
fn behavior_version() -> BehaviorVersion {
    BehaviorVersion::v2026_01_12()
}

/// Loader with the HTTP client of this process.
fn loader() -> ConfigLoader {
    let timeouts = TimeoutConfig::builder()
        .operation_timeout(CALL_TIMEOUT)
        .operation_attempt_timeout(ATTEMPT_TIMEOUT)
        .build();
    aws_config::defaults(behavior_version())
        .http_client(http_client())
        .timeout_config(timeouts)
}

/// Client for credentials. It uses no proxy, because a proxy cannot reach the metadata service of this machine.
/// [`with_proxy_route`] adds the proxy for the credentials that come from AWS.
fn http_client() -> SharedHttpClient {
    aws_smithy_http_client::Builder::new()
        .tls_provider(TLS)
        .build_https()
}

/// Client that follows `HTTPS_PROXY` and `NO_PROXY`, like the one for objects.
pub(super) fn proxied_http_client() -> SharedHttpClient {
    aws_smithy_http_client::Builder::new().build_with_connector_fn(|settings, components| {
        let mut connector = Connector::builder()
            .proxy_config(ProxyConfig::from_env())
            .pool_idle_timeout(POOL_IDLE_TIMEOUT);
        connector.set_connector_settings(settings.cloned());
        connector.set_sleep_impl(components.and_then(|components| components.sleep_impl()));
        connector.tls_provider(TLS).build()
    })
}

/// Endpoint of a service, such as `s3` or `secrets manager`, from variables or a profile.
pub(crate) fn endpoint(config: &SdkConfig, service_id: &str) -> Option<String> {
    let key = ServiceConfigKey::builder().service_id(service_id);
    let key = key
        .env("AWS_ENDPOINT_URL")
        .profile("endpoint_url")
        .build()
        .expect("all three parts are given");
    let of_service = config
        .service_config()
        .and_then(|services| services.load_config(key));
    // The SDK treats an empty variable as unset.
    let of_service = of_service.filter(|endpoint| !endpoint.is_empty());
    of_service.or_else(|| config.endpoint_url().map(str::to_owned))
}

/// The [`endpoint`] of a service, or else its usual URL on AWS. It tells which proxy an error should name.
pub(super) fn service_url(config: &SdkConfig, service_id: &str) -> String {
    endpoint(config, service_id).unwrap_or_else(|| {
        let service = service_id.replace(' ', "");
        let region: &str = config
            .region()
            .map_or(DEFAULT_REGION, |region| region.as_ref());
        format!(
            "https://{service}.{region}.{}",
            Partition::of(region).domain
        )
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aws_config::stalled_stream_protection::StalledStreamProtectionConfig;
    use aws_sdk_secretsmanager::config::{AsyncSleep, Sleep};
    use parking_lot::Mutex;

    use super::*;
    use crate::store::S3Options;

    /// Adds up the pauses between attempts instead of waiting. The SDK's timeouts, which are longer, never expire.
    #[derive(Clone, Debug, Default)]
    struct SkippedPauses(Arc<Mutex<Duration>>);

    impl AsyncSleep for SkippedPauses {
        fn sleep(&self, duration: Duration) -> Sleep {
            if duration > Duration::from_secs(2) {
                return Sleep::new(std::future::pending());
            }
            *self.0.lock() += duration;
            Sleep::new(std::future::ready(()))
        }
    }

    #[tokio::test]
    async fn the_retries_of_the_sdk_outlast_a_short_outage() {
        const CALLS: u32 = 20;
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let failing = axum::Router::new().fallback(http::StatusCode::INTERNAL_SERVER_ERROR);
        tokio::spawn(axum::serve(listener, failing).into_future());
        let pauses = SkippedPauses::default();
        let loader = loader()
            .region(DEFAULT_REGION)
            .credentials_provider(S3Options::at(&url, "id", "hush").credentials.unwrap())
            .endpoint_url(url)
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled())
            .sleep_impl(pauses.clone());
        let client = aws_sdk_secretsmanager::Client::new(&Box::pin(loader.load()).await);
        for _ in 0..CALLS {
            let request = client.get_secret_value().secret_id("token");
            Box::pin(request.send()).await.unwrap_err();
        }
        // The pauses are random, and their mean is 1.5 s for each call.
        let mean = *pauses.0.lock() / CALLS;
        assert!(mean > Duration::from_millis(300), "{mean:?}");
    }
}
