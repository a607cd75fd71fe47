//! Reloads the access keys of an AWS profile, which an agent may rotate while the process runs.
//!
//! The SDK reads `~/.aws/credentials` and `~/.aws/config` once, and the files do not say when their keys expire. So
//! [`ProfileKeys`] asks a new provider of the SDK each time, and gives the keys a short lifetime, after which caches ask
//! again. While the profile is missing or incomplete, the former keys stay in use. The SDK's default chain would fall
//! back to the role of the machine, which is another identity.

use std::time::{Duration, UNIX_EPOCH};

use aws_config::profile::{self, ProfileFileCredentialsProvider, ProfileSet};
use aws_config::{BehaviorVersion, SdkConfig, provider_config::ProviderConfig};
use aws_credential_types::Credentials;
use aws_credential_types::provider::{
    self, ProvideCredentials, SharedCredentialsProvider, error::CredentialsError, future,
};
use parking_lot::Mutex;
use tracing::{Dispatch, instrument::WithSubscriber as _};

use crate::types::{error::describe, time::Clock};

/// How long keys from a file may be cached.
const KEYS_LIFETIME: Duration = Duration::from_secs(2);

/// Lets `config` follow changes of its profile, if that has keys or takes them from a source profile. The SDK renews other
/// credentials by itself. Without a `name`, the environment selects the profile.
pub(super) async fn with_reloaded_keys(config: SdkConfig, name: Option<&str>) -> SdkConfig {
    if !uses_keys(name).await {
        return config;
    }
    let keys = ProfileKeys {
        config: config.clone(),
        name: name.map(str::to_owned),
        last: Mutex::default(),
    };
    config
        .into_builder()
        .credentials_provider(SharedCredentialsProvider::new(keys))
        .build()
}

async fn uses_keys(name: Option<&str>) -> bool {
    let settings = read_profile(name).await;
    let has = |key| {
        settings
            .as_ref()
            .is_some_and(|profile| profile.get(key).is_some())
    };
    // The SDK prefers a process to the keys beside it.
    has("source_profile") || has("aws_access_key_id") && !has("credential_process")
}

/// Reads a profile without logging. The provider of credentials reports why the files cannot be read.
pub(super) async fn read_profile(name: Option<&str>) -> Option<ProfileSet> {
    let files = Default::default();
    let selected = name.map(|name| name.to_owned().into());
    profile::load(&Default::default(), &Default::default(), &files, selected)
        .with_subscriber(Dispatch::none())
        .await
        .ok()
}

/// New settings for a provider, which then reads the profile again. Clones of a [`ProviderConfig`] share the parsed files.
pub(super) fn provider_settings(config: &SdkConfig) -> ProviderConfig {
    let mut settings = ProviderConfig::default()
        .with_behavior_version(Some(BehaviorVersion::latest()))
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
    last: Mutex<Option<LastKeys>>,
}

#[derive(Debug)]
struct LastKeys {
    keys: Credentials,
    /// Whether a failed reload was logged since these keys were read.
    has_warned: bool,
}

impl ProfileKeys {
    async fn load(&self) -> provider::Result {
        let provider = self.new_provider();
        let load = provider.provide_credentials();
        let is_reload = self.last.lock().is_some();
        let loaded = if is_reload {
            // The SDK would repeat its remarks about the files every second.
            load.with_subscriber(Dispatch::none()).await
        } else {
            load.await
        };
        let mut keys = match loaded {
            Ok(of_role) if of_role.expiry().is_some() => {
                *self.last.lock() = None;
                return Ok(of_role);
            }
            Ok(keys) => {
                *self.last.lock() = Some(LastKeys {
                    keys: keys.clone(),
                    has_warned: false,
                });
                keys
            }
            Err(error) => self.last_keys_or(error)?,
        };
        let now = UNIX_EPOCH + Duration::from_millis(Clock::system().local_ms());
        *keys.expiry_mut() = Some(now + KEYS_LIFETIME);
        Ok(keys)
    }

    fn last_keys_or(&self, error: CredentialsError) -> provider::Result {
        let mut last = self.last.lock();
        let Some(last) = last.as_mut() else {
            return Err(error);
        };
        if !last.has_warned {
            last.has_warned = true;
            tracing::warn!(
                error = describe(&error),
                "cannot reload the AWS profile; its former keys stay in use"
            );
        }
        Ok(last.keys.clone())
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
