//! Names STS in the errors of credentials that come from a role.
//!
//! The SDK reports only that a request has timed out, or could not connect. That sounds like a problem of the store,
//! although many networks reach S3 and lack a route to STS.

use aws_config::SdkConfig;
use aws_credential_types::provider::{
    self, ProvideCredentials, SharedCredentialsProvider, error::CredentialsError, future,
};

use crate::store::aws::profile_check::read_profile;
use crate::store::aws::proxied_credentials::RemoteSource;
use crate::types::error::ErrorWithCause;

/// Lets the errors of `config` name the URL of STS, if its credentials come from there. Without a name of a `profile`, the
/// environment selects their source.
pub(crate) async fn naming_sts(
    config: SdkConfig,
    profile: Option<&str>,
    sts_url: &str,
) -> SdkConfig {
    let (Some(source), Some(inner)) = (role_source(profile).await, config.credentials_provider())
    else {
        return config;
    };
    let failure = format!("cannot assume the role of {source} with STS at {sts_url}");
    let provider = SharedCredentialsProvider::new(RoleProvider { inner, failure });
    config.into_builder().credentials_provider(provider).build()
}

/// What selects the role, if the credentials are those of a role.
async fn role_source(profile: Option<&str>) -> Option<&'static str> {
    match RemoteSource::find(profile).await? {
        RemoteSource::WebIdentity => Some("the web identity"),
        RemoteSource::Profile { .. } => {
            let settings = read_profile(profile).await.ok()?;
            settings.get("role_arn").map(|_| "the AWS profile")
        }
    }
}

#[derive(Debug)]
struct RoleProvider {
    inner: SharedCredentialsProvider,
    /// The text before the cause of each error.
    failure: String,
}

impl RoleProvider {
    async fn load(&self) -> provider::Result {
        let loaded = self.inner.provide_credentials().await;
        loaded.map_err(|error| match error {
            // These arise before a request to STS.
            CredentialsError::CredentialsNotLoaded(_)
            | CredentialsError::InvalidConfiguration(_) => error,
            _ => {
                CredentialsError::provider_error(ErrorWithCause::new(self.failure.as_str(), error))
            }
        })
    }
}

impl ProvideCredentials for RoleProvider {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.load())
    }
}
