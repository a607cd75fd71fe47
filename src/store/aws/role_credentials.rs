//! Retries the requests for the credentials of a role, and names STS in their errors.
//!
//! The SDK's own client for STS ignores our behaviour version, and gives up after a fraction of a second. It also reports
//! only that a request has timed out, or could not connect. That sounds like a problem of the store, although many networks
//! reach S3 and lack a route to STS.

use std::{error::Error, iter::successors, time::Duration};

use aws_config::SdkConfig;
use aws_credential_types::provider::{
    self, ProvideCredentials, SharedCredentialsProvider, error::CredentialsError, future,
};

use crate::runtime::backoff::Backoff;
use crate::store::aws::profile_check::read_profile;
use crate::store::aws::proxied_credentials::RemoteSource;
use crate::types::{error::ErrorWithCause, time::Deadline};

/// Time after which no further attempt begins.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);
/// Half of the longest pause before the first retry.
const RETRY_UNIT: Duration = Duration::from_millis(200);

/// Lets `config` retry and name the URL of STS in errors, if its credentials come from there. Without a name of a `profile`,
/// the environment selects their source.
pub(crate) async fn with_role_provider(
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
        let mut backoff = Backoff::new(RETRY_UNIT, Deadline::after(RETRY_TIMEOUT));
        let mut loaded = self.inner.provide_credentials().await;
        while loaded.as_ref().is_err_and(may_be_transient) && backoff.may_retry().await {
            loaded = self.inner.provide_credentials().await;
        }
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

/// Whether a retry can succeed. The provider of a profile wraps a denial by STS in an error of its own.
fn may_be_transient(error: &CredentialsError) -> bool {
    let causes = successors(error.source(), |&cause| cause.source());
    let mut wrapped = causes.filter_map(<dyn Error>::downcast_ref::<CredentialsError>);
    matches!(error, CredentialsError::ProviderError(_))
        && !wrapped.any(CredentialsError::is_non_recoverable)
}

impl ProvideCredentials for RoleProvider {
    fn provide_credentials<'a>(&'a self) -> future::ProvideCredentials<'a>
    where
        Self: 'a,
    {
        future::ProvideCredentials::new(self.load())
    }
}
