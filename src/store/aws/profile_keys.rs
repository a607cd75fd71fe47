//! Reloads the access keys of an AWS profile, which an agent may rotate while the process runs.
//!
//! The SDK reads `~/.aws/credentials` and `~/.aws/config` once, and the files do not say when their keys expire. So
//! [`ProfileKeys`] asks a new provider of the SDK each time, and gives the keys a short lifetime, after which caches ask
//! again. While the profile is missing, incomplete or blank, the former keys stay in use. The SDK's default chain
//! would fall back to the role of the machine, which is another identity.

use std::time::{Duration, UNIX_EPOCH};

use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::{SdkConfig, provider_config::ProviderConfig};
use aws_credential_types::Credentials;
use aws_credential_types::provider::{
    self, ProvideCredentials, SharedCredentialsProvider, error::CredentialsError, future,
};
use parking_lot::Mutex;

use crate::store::aws::behavior_version;
use crate::store::aws::profile_check::{KEY_ID, key_mistake, read_profile, source_of, unlogged};
use crate::types::{error::describe, time::Clock};

/// How long keys from a file may be cached.
const KEYS_LIFETIME: Duration = Duration::from_secs(2);

/// Lets `config` follow changes of its profile, if that has keys or takes them from a source profile. The SDK renews other
/// credentials by itself. Without a `name`, the environment selects the profile.
pub(crate) async fn with_reloaded_keys(config: SdkConfig, name: Option<&str>) -> SdkConfig {
    if !uses_keys(name).await {
        return config;
    }
    let keys = ProfileKeys {
        config: config.clone(),
        name: name.map(str::to_owned),
        rotation: Rotation::default(),
    };
    config
        .into_builder()
        .credentials_provider(SharedCredentialsProvider::new(keys))
        .build()
}

async fn uses_keys(name: Option<&str>) -> bool {
    let Ok(profiles) = read_profile(name).await else {
        return false;
    };
    let Some(profile) = profiles.get_profile(profiles.selected_profile()) else {
        return false;
    };
    let has = |key| profile.get(key).is_some();
    // The SDK prefers a process to the keys beside it.
    source_of(profile).is_some() || has(KEY_ID) && !has("credential_process")
}

/// New settings for a provider, which then reads the profile again. Clones of a [`ProviderConfig`] share the parsed files.
pub(crate) fn provider_settings(config: &SdkConfig) -> ProviderConfig {
    let mut settings = ProviderConfig::default()
        .with_behavior_version(Some(behavior_version()))
        .with_region(config.region().cloned());
    if let Some(client) = config.http_client() {
        settings = settings.with_http_client(client);
    }
    if let Some(timeouts) = config.timeout_config() {
        settings = settings.with_timeout_config(timeouts.clone());
    }
    if let Some(retries) = config.retry_config() {
        settings = settings.with_retry_config(retries.clone());
    }
    settings
}

/// Provider of the credentials that a profile yields at the time of each call.
#[derive(Debug)]
struct ProfileKeys {
    /// Settings for the requests with which a profile assumes a role.
    config: SdkConfig,
    name: Option<String>,
    rotation: Rotation,
}

impl ProfileKeys {
    async fn load(&self) -> provider::Result {
        let provider = SharedCredentialsProvider::new(self.new_provider());
        let keys = self.rotation.load(self.name.as_deref(), provider).await?;
        if keys.expiry().is_some() {
            return Ok(keys);
        }
        let now = UNIX_EPOCH + Duration::from_millis(Clock::system().local_ms());
        let mut expiring = Credentials::builder()
            .access_key_id(keys.access_key_id())
            .secret_access_key(keys.secret_access_key())
            .expiry(now + KEYS_LIFETIME)
            .provider_name("profile");
        // A blank token would be sent as an empty header, which the AWS command line leaves out.
        let token = keys.session_token().filter(|token| !token.is_empty());
        expiring.set_session_token(token.map(str::to_owned));
        Ok(expiring.build())
    }

    fn new_provider(&self) -> ProfileFileCredentialsProvider {
        let settings = provider_settings(&self.config);
        let mut builder = ProfileFileCredentialsProvider::builder().configure(&settings);
        if let Some(name) = &self.name {
            builder = builder.profile_name(name);
        }
        builder.build()
    }
}

impl ProvideCredentials for ProfileKeys {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.load())
    }
}

/// Remembers the last provider of a profile that has worked. A provider reads the files only once, so it still has the
/// former keys, and can also assume a role with them.
#[derive(Debug, Default)]
pub(crate) struct Rotation(Mutex<Option<WorkingProvider>>);

#[derive(Debug)]
struct WorkingProvider {
    provider: SharedCredentialsProvider,
    /// Whether a failed reload was logged since this provider has read the files.
    has_warned: bool,
}

impl Rotation {
    /// Gets credentials from a `new` provider of the profile, or from the former provider if that fails.
    pub(crate) async fn load(
        &self,
        name: Option<&str>,
        new: SharedCredentialsProvider,
    ) -> provider::Result {
        let is_reload = self.0.lock().is_some();
        let loaded = if is_reload {
            unlogged(reload(name, &new)).await
        } else {
            unlogged(new.provide_credentials()).await
        };
        match loaded {
            Ok(credentials) => {
                *self.0.lock() = Some(WorkingProvider {
                    provider: new,
                    has_warned: false,
                });
                Ok(credentials)
            }
            Err(error) => {
                let former = self.former_or(error)?;
                unlogged(former.provide_credentials()).await
            }
        }
    }

    fn former_or(
        &self,
        error: CredentialsError,
    ) -> Result<SharedCredentialsProvider, CredentialsError> {
        let mut former = self.0.lock();
        let Some(former) = former.as_mut() else {
            return Err(error);
        };
        if !former.has_warned {
            former.has_warned = true;
            tracing::warn!(
                error = describe(&error),
                "cannot reload the AWS profile; its former keys stay in use"
            );
        }
        Ok(former.provider.clone())
    }
}

/// Fails for keys that cannot work, such as the blank ones that a failed script leaves. The SDK accepts any text.
async fn reload(name: Option<&str>, new: &SharedCredentialsProvider) -> provider::Result {
    check_keys(name).await?;
    let credentials = new.provide_credentials().await?;
    // The provider reads the files by itself, and they may have changed since the first check.
    check_keys(name).await?;
    Ok(credentials)
}

async fn check_keys(name: Option<&str>) -> Result<(), CredentialsError> {
    let profiles = read_profile(name)
        .await
        .map_err(CredentialsError::invalid_configuration)?;
    match key_mistake(&profiles) {
        Some(mistake) => Err(CredentialsError::invalid_configuration(mistake)),
        None => Ok(()),
    }
}
