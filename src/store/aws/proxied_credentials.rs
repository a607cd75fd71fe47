//! Requests temporary credentials through the proxy, if AWS cannot be reached directly.
//!
//! In some networks only the proxy reaches STS. In others the proxy permits only S3, and STS has a private endpoint.
//! A firewall may drop the packets of the wrong route, so its failure can take longer than a request to the store may
//! wait. Therefore one route gets a head start, then both run, and the first credentials count.
//!
//! The metadata services of containers and instances are never asked through the proxy, which would see their secrets,
//! or get the credentials of its own machine.

use std::{env, pin::pin, time::Duration};

use aws_config::SdkConfig;
use aws_config::ecs::EcsCredentialsProvider;
use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::meta::region::ProvideRegion as _;
use aws_config::profile::{ProfileFileCredentialsProvider, ProfileFileRegionProvider};
use aws_config::web_identity_token::WebIdentityTokenCredentialsProvider;
use aws_credential_types::provider::{
    self, ProvideCredentials, SharedCredentialsProvider, error::CredentialsError, future,
};
use aws_types::sdk_config::SharedHttpClient;
use futures::future::{Either, select};
use parking_lot::Mutex;

use crate::runtime::proxy;
use crate::store::aws::profile_check::{read_profile, unlogged};
use crate::store::aws::profile_keys::{Rotation, provider_settings};
use crate::types::error::describe;

/// Time for which only the preferred route is tried. The other one must still fit into the timeout of a renewal.
const HEAD_START: Duration = Duration::from_millis(500);
/// Settings with which a profile gets its credentials from AWS.
const REMOTE_SETTINGS: [&str; 3] = ["role_arn", "sso_role_name", "login_session"];
/// Settings with which a profile gets its credentials without a request of this process.
const LOCAL_SETTINGS: [&str; 2] = ["aws_access_key_id", "credential_process"];

/// Lets `config` also request its credentials with `proxied_client`, if there is a proxy and they come from AWS.
/// Without a name of a `profile`, the environment selects their source.
pub(crate) async fn with_proxy_route(
    config: SdkConfig,
    profile: Option<&str>,
    proxied_client: SharedHttpClient,
    sts_url: String,
) -> SdkConfig {
    if proxy::is_configured()
        && let Some(source) = RemoteSource::find(profile).await
        && let Some(direct) = config.credentials_provider()
    {
        let routes = BothRoutes {
            direct,
            source,
            config: config.clone(),
            proxied_client,
            proxied_rotation: Rotation::default(),
            sts_url,
            preferred: Mutex::new(Route::Direct),
        };
        let provider = SharedCredentialsProvider::new(routes);
        return config.into_builder().credentials_provider(provider).build();
    }
    config
}

#[allow(
    clippy::disallowed_methods,
    reason = "the SDK reads the variable, but does not tell whether it is set"
)]
fn is_set(variable: &str) -> bool {
    env::var_os(variable).is_some_and(|value| !value.is_empty())
}

/// A source of credentials that sends requests to AWS.
#[derive(Debug)]
pub(crate) enum RemoteSource {
    Profile { name: Option<String> },
    WebIdentity,
}

impl RemoteSource {
    /// Follows the order of the SDK's default chain, so that both routes yield the same identity.
    pub(crate) async fn find(profile: Option<&str>) -> Option<Self> {
        let settings = read_profile(profile).await.ok()?;
        let has = |key| settings.get(key).is_some();
        if REMOTE_SETTINGS.into_iter().any(has) {
            let name = profile.map(str::to_owned);
            return Some(Self::Profile { name });
        }
        let uses_profile = profile.is_some() || LOCAL_SETTINGS.into_iter().any(has);
        (!uses_profile && is_set("AWS_WEB_IDENTITY_TOKEN_FILE")).then_some(Self::WebIdentity)
    }
}

#[derive(Clone, Copy, Debug)]
enum Route {
    Direct,
    Proxy,
}

/// Provider that tries the direct route and the proxy.
#[derive(Debug)]
struct BothRoutes {
    direct: SharedCredentialsProvider,
    source: RemoteSource,
    config: SdkConfig,
    proxied_client: SharedHttpClient,
    proxied_rotation: Rotation,
    /// The URL whose proxy is named in errors.
    sts_url: String,
    /// The route of the last success.
    preferred: Mutex<Route>,
}

impl BothRoutes {
    async fn load(&self) -> provider::Result {
        let (direct_delay, proxy_delay) = match *self.preferred.lock() {
            Route::Direct => (Duration::ZERO, HEAD_START),
            Route::Proxy => (HEAD_START, Duration::ZERO),
        };
        let direct = pin!(self.load_after(direct_delay, Route::Direct));
        let proxied = pin!(self.load_after(proxy_delay, Route::Proxy));
        match select(direct, proxied).await {
            Either::Left((Ok(credentials), _)) | Either::Right((Ok(credentials), _)) => {
                Ok(credentials)
            }
            Either::Left((Err(direct), proxied)) => proxied
                .await
                .map_err(|proxied| self.both_failed(&direct, &proxied)),
            Either::Right((Err(proxied), direct)) => direct
                .await
                .map_err(|direct| self.both_failed(&direct, &proxied)),
        }
    }

    async fn load_after(&self, delay: Duration, route: Route) -> provider::Result {
        tokio::time::sleep(delay).await;
        let credentials = match route {
            Route::Direct => self.direct.provide_credentials().await?,
            Route::Proxy => self.load_through_proxy().await?,
        };
        *self.preferred.lock() = route;
        Ok(credentials)
    }

    async fn load_through_proxy(&self) -> provider::Result {
        let provider = unlogged(self.new_proxied_provider()).await;
        match &self.source {
            RemoteSource::Profile { name } => {
                self.proxied_rotation.load(name.as_deref(), provider).await
            }
            RemoteSource::WebIdentity => provider.provide_credentials().await,
        }
    }

    fn both_failed(
        &self,
        direct: &CredentialsError,
        proxied: &CredentialsError,
    ) -> CredentialsError {
        CredentialsError::provider_error(format!(
            "without the proxy: {}; through the proxy: {}",
            describe(direct),
            proxy::with_route(describe(proxied), &self.sts_url)
        ))
    }

    /// Each new provider reads the profile again, whose keys may have been rotated.
    async fn new_proxied_provider(&self) -> SharedCredentialsProvider {
        let direct = provider_settings(&self.config);
        let proxied = direct
            .clone()
            .with_http_client(self.proxied_client.clone())
            .with_use_fips(self.config.use_fips())
            .with_use_dual_stack(self.config.use_dual_stack());
        let RemoteSource::Profile { name } = &self.source else {
            // The profile can name the endpoint of STS, but this provider does not read it. The search for a region does.
            ProfileFileRegionProvider::builder()
                .configure(&proxied)
                .build()
                .region()
                .await;
            let builder = WebIdentityTokenCredentialsProvider::builder().configure(&proxied);
            return SharedCredentialsProvider::new(builder.build());
        };
        let container = EcsCredentialsProvider::builder().configure(&direct);
        let instance = ImdsCredentialsProvider::builder().configure(&direct);
        let mut builder = ProfileFileCredentialsProvider::builder()
            .configure(&proxied)
            .with_custom_provider("EcsContainer", container.build())
            .with_custom_provider("Ec2InstanceMetadata", instance.build());
        if let Some(name) = name {
            builder = builder.profile_name(name);
        }
        SharedCredentialsProvider::new(builder.build())
    }
}

impl ProvideCredentials for BothRoutes {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.load())
    }
}
