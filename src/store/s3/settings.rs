//! Configures the AWS SDK for requests about the settings of a bucket, which the `object_store` library cannot send.

use aws_sdk_s3::config::endpoint::{Endpoint, EndpointFuture, Params, ResolveEndpoint};
use aws_sdk_s3::config::{Builder, Region};

use crate::store::BoxedError;
use crate::store::aws::service_config;
use crate::store::s3::{check_endpoint, fips_bucket_url};

/// Configuration of a short-lived client for one bucket, with the credentials of a profile. `endpoint` is `None` for AWS.
pub(crate) async fn settings_config(
    bucket: &str,
    region: &str,
    endpoint: Option<&str>,
    profile: Option<&str>,
) -> Result<Builder, BoxedError> {
    let mut config = Builder::from(&service_config(profile).await?);
    config.set_endpoint_url(None);
    config.set_region(Some(Region::new(region.to_owned())));
    let Some(endpoint) = endpoint else {
        return Ok(config);
    };
    check_endpoint(endpoint)?;
    let url = fips_bucket_url(endpoint, bucket)
        .unwrap_or_else(|| format!("{}/{bucket}", endpoint.trim_end_matches('/')));
    Ok(config.endpoint_resolver(BucketUrl(url)))
}

/// URL of a bucket on an S3-compatible server, the same as for its objects. The SDK would put the name of a directory bucket
/// into the host, even with `force_path_style`.
#[derive(Debug)]
struct BucketUrl(String);

impl ResolveEndpoint for BucketUrl {
    fn resolve_endpoint<'a>(&'a self, _: &'a Params) -> EndpointFuture<'a> {
        EndpointFuture::ready(Ok(Endpoint::builder().url(self.0.clone()).build()))
    }
}
