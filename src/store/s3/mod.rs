//! Backend for Amazon S3 and S3-compatible services.
//!
//! This module configures the two clients of an [`Adapter`], one with retries and one without for conditional writes.
//! They share an HTTP client that slows down when S3 throttles, corrects misleading responses, and passes each `Date`
//! header to the process's clock. Building the store sends no request, so a wrong bucket, region or credential shows
//! only at its first use. See `docs/design/stores.md`.
//!
//! | file | content |
//! |---|---|
//! | `checksums` | wrapper that sends checksums to a bucket that demands them |
//! | `encryption` | server-side encryption that writes to a bucket request |
//! | `hazards` | versioning and lifecycle rules that the responses to a PUT and a GET reveal |
//! | `response` | responses of S3 whose status does not tell the outcome |
//! | `settings` | client of the AWS SDK for the settings of a bucket |

pub(super) mod checksums;
pub(super) mod encryption;
pub(super) mod hazards;
pub(super) mod response;
pub(super) mod settings;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use aws_credential_types::{Credentials, provider::SharedCredentialsProvider};
use aws_types::SdkConfig;
use http::StatusCode;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};

use crate::runtime::crypto::install_tls_provider;
use crate::runtime::freeze::RenewableClient;
use crate::runtime::priority::Priority;
use crate::store::Store;
use crate::store::adapter::{Adapter, ResponseDate, StoreClock};
use crate::store::aws::credentials::CredentialCache;
use crate::store::aws::partition::Partition;
use crate::store::aws::{DEFAULT_REGION, endpoint};
use crate::store::listing::Listing;
use crate::store::s3::checksums::ChecksumsOnDemand;
use crate::store::s3::encryption::ServerSideEncryption;
use crate::store::s3::hazards::Hazards;
use crate::store::s3::response::{RequestKind, correct};
use crate::store::transport::limiter::{Limiter, Unsent};
use crate::store::transport::pace::Verdict;
use crate::store::transport::renewing::{Connections, Sessions};
use crate::store::transport::retry_budget::{OverBudget, RetryBudget};
use crate::store::transport::silence::SilenceTimeout;
use crate::store::transport::sockets::Sockets;
use crate::store::transport::trouble::Trouble;
use crate::types::error::Invalid;
use crate::types::time::{Clock, http_date_ms};

/// Retries of one request.
const RETRIES_MAX: usize = 6;
/// No retry starts later than this after the first attempt.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// Suffix of the names of directory buckets (S3 Express One Zone).
pub(crate) const DIRECTORY_BUCKET_SUFFIX: &str = "--x-s3";

/// Connection settings for S3.
#[derive(Clone, Debug, Default)]
pub struct S3Options {
    /// URL of an S3-compatible server, `http://` or `https://`. Requests to it are path-style, unless it is a FIPS
    /// endpoint of AWS. Default: AWS.
    pub endpoint: Option<String>,
    /// Default: `us-east-1`.
    pub region: Option<String>,
    /// Credentials for signing requests. Required.
    pub credentials: Option<SharedCredentialsProvider>,
    /// Clock that each response of the store adjusts.
    pub clock: Option<Clock>,
}

impl S3Options {
    /// Takes the settings from the configuration of the AWS SDK.
    #[must_use]
    pub(crate) fn new(config: &SdkConfig) -> Self {
        Self {
            endpoint: endpoint(config, "s3"),
            region: config.region().map(ToString::to_string),
            credentials: config.credentials_provider(),
            clock: None,
        }
    }

    /// Settings for an S3-compatible server with a fixed access key.
    #[must_use]
    pub fn at(endpoint: &str, key_id: &str, secret_key: &str) -> Self {
        let key = Credentials::builder()
            .access_key_id(key_id)
            .secret_access_key(secret_key);
        Self {
            endpoint: Some(endpoint.to_owned()),
            region: None,
            credentials: Some(SharedCredentialsProvider::new(
                key.provider_name("fixed").build(),
            )),
            clock: None,
        }
    }

    /// URL that requests are sent to.
    pub(crate) fn endpoint_url(&self) -> String {
        self.endpoint
            .clone()
            .unwrap_or_else(|| format!("https://{}", self.aws_host()))
    }

    /// Whether requests go to Amazon S3, at its usual endpoint or at another one, such as that of a VPC.
    pub(super) fn is_aws(&self) -> bool {
        let url = self.endpoint_url().to_ascii_lowercase();
        let Ok(url) = url.parse::<http::Uri>() else {
            return false;
        };
        let domain = format!(".{}", Partition::of(self.region()).domain);
        let labels = url.host().and_then(|host| host.strip_suffix(&domain));
        labels.is_some_and(|labels| labels.split('.').any(|label| label.starts_with("s3")))
    }

    fn region(&self) -> &str {
        self.region.as_deref().unwrap_or(DEFAULT_REGION)
    }

    fn aws_host(&self) -> String {
        format!(
            "s3.{}.{}",
            self.region(),
            Partition::of(self.region()).domain
        )
    }

    /// Builder for a client with the address of this bucket.
    fn builder(&self, bucket: &str) -> Result<AmazonS3Builder, Invalid> {
        let region = self.region();
        let builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_region(region);
        if let Some(endpoint) = &self.endpoint {
            check_endpoint(endpoint)?;
            Ok(match fips_bucket_url(endpoint, bucket) {
                Some(url) => builder
                    .with_endpoint(url)
                    .with_virtual_hosted_style_request(true),
                None => builder.with_endpoint(endpoint),
            })
        } else if bucket.ends_with(DIRECTORY_BUCKET_SUFFIX) {
            // `object_store` would request S3 Express sessions from the standard AWS domain, which does not serve this
            // region.
            if Partition::of(region).domain != Partition::STANDARD.domain {
                return Err(Invalid(format!(
                    "`{bucket}` is a directory bucket, which Leat does not support in {region}: use a general purpose bucket"
                )));
            }
            Ok(builder.with_s3_express(true))
        } else if bucket.contains('.') {
            // Use path-style URLs. In a host name, a bucket name with dots would not match the wildcard certificate.
            Ok(builder.with_endpoint(self.endpoint_url()))
        } else {
            let url = format!("https://{bucket}.{}", self.aws_host());
            Ok(builder
                .with_endpoint(url)
                .with_virtual_hosted_style_request(true))
        }
    }
}

/// The URL of a bucket, if the endpoint is a FIPS endpoint of S3. Those do not support path-style requests.
fn fips_bucket_url(endpoint: &str, bucket: &str) -> Option<String> {
    let host = endpoint.strip_prefix("https://")?.trim_end_matches('/');
    let is_fips = host.starts_with("s3-fips.") && host.ends_with(Partition::STANDARD.domain);
    (is_fips && !bucket.contains('.')).then(|| format!("https://{bucket}.{host}"))
}

/// Checks the URL of an S3-compatible server.
fn check_endpoint(endpoint: &str) -> Result<(), Invalid> {
    match endpoint.parse::<http::Uri>() {
        Ok(url) if matches!(url.scheme_str(), Some("http" | "https")) => Ok(()),
        _ => Err(Invalid(format!(
            "the S3 endpoint `{endpoint}` is neither `http://host[:port]` nor `https://host[:port]`"
        ))),
    }
}

/// Creates a store for a bucket. Sends no request, so the bucket may not exist.
pub(super) fn s3(
    bucket: &str,
    prefix: &str,
    encryption: Option<&ServerSideEncryption>,
    options: &S3Options,
) -> Result<Arc<dyn Store>, Invalid> {
    install_tls_provider();
    let network = Arc::new(Sockets);
    s3_over(network, bucket, prefix, encryption, options)
}

/// Like [`s3`], with the connections of `network`, which tests replace.
pub(super) fn s3_over(
    network: Arc<dyn HttpConnector>,
    bucket: &str,
    prefix: &str,
    encryption: Option<&ServerSideEncryption>,
    options: &S3Options,
) -> Result<Arc<dyn Store>, Invalid> {
    let Some(provider) = options.credentials.clone() else {
        return Err(Invalid(format!(
            "cannot talk to bucket `{bucket}`: there are no credentials"
        )));
    };
    let client =
        ClientOptions::new().with_allow_http(options.endpoint_url().starts_with("http://"));
    let mut builder = options
        .builder(bucket)?
        .with_credentials(Arc::new(CredentialCache::new(provider, Clock::system())))
        .with_http_connector(SharedConnector {
            network,
            clock: options.clock.clone(),
            client: Arc::default(),
        })
        // Some S3-compatible services do not support bulk deletes.
        .with_disable_bulk_delete(true)
        .with_client_options(client);
    if let Some(encryption) = encryption {
        builder = encryption.configure(builder);
    }
    let clock = options.clock.clone().unwrap_or_else(Clock::system);
    build_store(builder, bucket, prefix, clock)
}

fn build_store(
    builder: AmazonS3Builder,
    bucket: &str,
    prefix: &str,
    clock: Clock,
) -> Result<Arc<dyn Store>, Invalid> {
    if !bucket.ends_with(DIRECTORY_BUCKET_SUFFIX) {
        let plain = adapter(&builder, bucket, prefix)?;
        // The signature of a request needs this hash anyway.
        let builder = builder.with_checksum_algorithm(Checksum::SHA256);
        let with_checksums = adapter(&builder, bucket, prefix)?;
        return Ok(Arc::new(ChecksumsOnDemand::new(plain, with_checksums)));
    }
    let bucket = bucket.to_owned();
    let prefix = prefix.to_owned();
    Ok(Arc::new(Sessions(RenewableClient::new(
        clock,
        move || adapter(&builder, &bucket, &prefix),
    )?)))
}

fn adapter(builder: &AmazonS3Builder, bucket: &str, prefix: &str) -> Result<Adapter, Invalid> {
    // The two clients share credentials and connections, but each opens its own session with a directory bucket.
    let build = |retry| {
        let client = builder.clone().with_retry(retry).build();
        client
            .map(Arc::new)
            .map_err(|error| Invalid(format!("cannot talk to bucket `{bucket}`: {error}")))
    };
    let backoff = BackoffConfig {
        init_backoff: Duration::from_millis(50),
        // All retries end within 3 s, so that their error reaches the caller before its timeout does.
        max_backoff: Duration::from_millis(600),
        // Each pause is random, up to this multiple of the previous one. With 2, the pauses would hardly grow.
        base: 6.0,
    };
    let retrying = build(RetryConfig {
        backoff,
        max_retries: RETRIES_MAX,
        retry_timeout: RETRY_TIMEOUT,
    })?;
    let single_attempt = build(RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    })?;
    let listing = Listing::new(retrying.clone(), !bucket.ends_with(DIRECTORY_BUCKET_SUFFIX));
    let bucket = format!("bucket `{bucket}`");
    let prefix = prefix.to_owned();
    let clock = StoreClock::Server;
    Ok(Adapter {
        bucket,
        prefix,
        retrying,
        single_attempt,
        listing,
        clock,
    })
}

/// Creates one HTTP client and returns it again, so that all clients of a bucket share their connections.
#[derive(Clone, Debug)]
struct SharedConnector {
    network: Arc<dyn HttpConnector>,
    clock: Option<Clock>,
    client: Arc<OnceLock<HttpClient>>,
}

impl HttpConnector for SharedConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }
        let clock = self.clock.clone();
        let connections = Connections::new(
            self.network.clone(),
            options.clone(),
            clock.clone().unwrap_or_else(Clock::system),
        )?;
        let client = HttpClient::new(ResponseReader {
            client: SilenceTimeout::around(connections),
            clock,
            limiter: Limiter::new(),
            budget: RetryBudget::default(),
        });
        Ok(self.client.get_or_init(|| client).clone())
    }
}

/// HTTP client that corrects misleading responses and preserves their date, which the library drops. It sends fewer requests
/// while the store throttles.
#[derive(Debug)]
struct ResponseReader {
    client: HttpClient,
    clock: Option<Clock>,
    limiter: Limiter,
    budget: RetryBudget,
}

/// Whether a store that responds with this status asks for fewer requests.
pub(super) fn is_throttling(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
    )
}

/// An error that the library does not retry.
fn final_error(cause: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, cause)
}

impl ResponseReader {
    /// Tells the limiter and the budget of a response to a request that began with this priority.
    async fn count(&self, status: StatusCode, priority: Priority) -> Result<(), OverBudget> {
        if is_throttling(status) {
            self.limiter.count_response(Verdict::Refused);
            self.budget.pay(priority, status).await?;
        } else if status.is_server_error() {
            Trouble::Failed.note();
            // Background work does not wait long for a store that fails, so a pause would cost it its retries.
            if priority.serves_client() && status != StatusCode::NOT_IMPLEMENTED {
                self.budget.pay(priority, status).await?;
            }
        } else {
            self.limiter.count_response(Verdict::Accepted);
            self.budget.count_success();
        }
        Ok(())
    }
}

#[async_trait]
impl HttpService for ResponseReader {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let priority = Priority::of_task();
        let kind = RequestKind::of(&request);
        let is_new_write = priority == Priority::New && kind == RequestKind::Put;
        if is_new_write && self.budget.has_starving_commits() {
            return Err(final_error(Unsent::counted()));
        }
        // All requests to a directory bucket wait for its session, so the priority of the first one must not delay it.
        if request.uri().query() != Some("session") {
            self.limiter.wait().await.map_err(final_error)?;
        }
        let observe = self.clock.as_ref().map(Clock::expect_date);
        let mut response = correct(kind, self.client.execute(request).await?).await?;
        Hazards::note(kind, response.headers());
        let date = response
            .headers()
            .get(http::header::DATE)
            .and_then(|date| date.to_str().ok());
        if let Some(ms) = date.and_then(http_date_ms) {
            response.extensions_mut().insert(ResponseDate { ms });
            if let Some(observe) = observe {
                observe(ms);
            }
        }
        self.count(response.status(), priority)
            .await
            .map_err(final_error)?;
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use aws_sdk_s3::config::endpoint::{DefaultResolver, Params, ResolveEndpoint};
    use object_store::signer::Signer as _;

    use super::*;

    fn options(region: &str) -> S3Options {
        S3Options {
            region: Some(region.to_owned()),
            ..S3Options::default()
        }
    }

    #[tokio::test]
    async fn a_bucket_has_the_same_url_as_in_the_sdk_in_every_partition() {
        install_tls_provider();
        let regions = "eu-west-1 cn-north-1 eusc-de-east-1 us-gov-west-1 us-iso-east-1 us-isob-east-1 eu-isoe-west-1 \
            us-isof-south-1";
        for (region, bucket) in regions
            .split(' ')
            .flat_map(|region| [(region, "logs"), (region, "my.logs")])
        {
            let params = Params::builder()
                .region(region)
                .bucket(bucket)
                .build()
                .unwrap();
            let expected = ResolveEndpoint::resolve_endpoint(&DefaultResolver::new(), &params)
                .await
                .unwrap();
            assert_eq!(bucket_url(&options(region), bucket).await, expected.url());
        }
    }

    #[tokio::test]
    async fn a_bucket_at_a_fips_or_dual_stack_endpoint_has_the_same_url_as_in_the_sdk() {
        install_tls_provider();
        let logs = || Params::builder().region("us-east-1").bucket("logs");
        for (name, params) in [
            ("s3-fips", logs().use_fips(true)),
            (
                "s3-fips.dualstack",
                logs().use_fips(true).use_dual_stack(true),
            ),
            (
                "s3.dualstack",
                logs().use_dual_stack(true).force_path_style(true),
            ),
        ] {
            let params = params.build().unwrap();
            let expected = ResolveEndpoint::resolve_endpoint(&DefaultResolver::new(), &params)
                .await
                .unwrap();
            let endpoint = format!("https://{name}.us-east-1.amazonaws.com");
            let options = S3Options::at(&endpoint, "id", "hush");
            assert_eq!(bucket_url(&options, "logs").await, expected.url());
        }
    }

    #[test]
    fn every_endpoint_of_amazon_s3_counts_as_aws() {
        assert!(options("eusc-de-east-1").is_aws());
        for (host, is_aws) in [
            ("s3-fips.us-east-1.amazonaws.com", true),
            ("bucket.vpce-1a2b.s3.us-east-1.vpce.amazonaws.com", true),
            ("ec2-192-0-2-1.compute-1.amazonaws.com:9000", false),
            ("s3.example.com", false),
        ] {
            let options = S3Options::at(&format!("https://{host}"), "id", "hush");
            assert_eq!(options.is_aws(), is_aws, "{host}");
        }
    }

    /// Finds the URL of a bucket without a request.
    async fn bucket_url(options: &S3Options, bucket: &str) -> String {
        let builder = options.builder(bucket).unwrap();
        let client = builder
            .with_access_key_id("id")
            .with_secret_access_key("hush")
            .build()
            .unwrap();
        let url = client
            .signed_url(http::Method::GET, &"k".into(), RETRY_TIMEOUT)
            .await
            .unwrap();
        url.as_str().split_once("/k?").unwrap().0.to_owned()
    }

    /// Refuses every request after 50 ms.
    #[derive(Debug)]
    struct Throttling;

    #[async_trait]
    impl HttpService for Throttling {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            tokio::time::sleep(Duration::from_millis(50)).await;
            Ok(http::Response::builder()
                .status(503)
                .body(String::new().into())
                .unwrap())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_throttling_store_gets_few_requests() {
        let client = ResponseReader {
            client: HttpClient::new(Throttling),
            clock: None,
            limiter: Limiter::new(),
            budget: RetryBudget::default(),
        };
        let sent = std::cell::Cell::new(0);
        let senders = (0..300).map(|_| async {
            while client
                .call(HttpRequest::new(String::new().into()))
                .await
                .is_ok()
            {
                sent.set(sent.get() + 1);
            }
        });
        tokio::time::timeout(Duration::from_secs(2), futures::future::join_all(senders))
            .await
            .unwrap_err();
        // Without the limit, there are 12,000.
        assert!((400..900).contains(&sent.get()), "{sent:?} requests");
    }

    /// A store with the time of a clock. Each response needs 1.5 s for its way back.
    #[derive(Debug)]
    struct Distant(Clock);

    #[async_trait]
    impl HttpService for Distant {
        async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
            let date = format!(
                "Thu, 01 Jan 1970 00:00:{:02} GMT",
                self.0.local_ms() / 1_000
            );
            self.0.advance_ms(1_500);
            Ok(http::Response::builder()
                .header("date", date)
                .body(String::new().into())
                .unwrap())
        }
    }

    #[tokio::test]
    async fn late_responses_do_not_set_a_right_clock_back() {
        let clock = Clock::manual(10_650);
        let client = HttpClient::new(Distant(clock.clone()));
        let client = ResponseReader {
            client,
            clock: Some(clock.clone()),
            limiter: Limiter::new(),
            budget: RetryBudget::default(),
        };
        for _ in 0..3 {
            client
                .call(HttpRequest::new(String::new().into()))
                .await
                .unwrap();
            assert_eq!((clock.follows_dates(), clock.offset_ms()), (true, 0));
        }
    }

    #[test]
    fn a_directory_bucket_outside_of_the_standard_domain_is_refused() {
        assert!(options("us-east-1").builder("fast--use1-az4--x-s3").is_ok());
        let error = options("cn-north-1")
            .builder("fast--cnn1-az1--x-s3")
            .unwrap_err();
        assert!(
            error.0.contains("does not support in cn-north-1"),
            "{error}"
        );
    }

    /// A directory bucket in place of the network. It counts its sessions.
    #[derive(Debug)]
    struct DirectoryBucket(Arc<AtomicUsize>);

    #[async_trait]
    impl HttpService for DirectoryBucket {
        async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
            self.0.fetch_add(
                usize::from(request.uri().query() == Some("session")),
                Ordering::SeqCst,
            );
            let session = "<CreateSessionResult><Credentials><SessionToken>t</SessionToken><AccessKeyId>i</AccessKeyId>\
                <SecretAccessKey>k</SecretAccessKey><Expiration>2100-01-01T00:00:00Z</Expiration></Credentials>\
                </CreateSessionResult>";
            Ok(HttpResponse::new(session.to_owned().into()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_directory_bucket_gets_a_new_session_after_a_freeze() {
        let bucket = "b--use1-az4--x-s3";
        let clock = Clock::manual(0);
        let sessions = Arc::<AtomicUsize>::default();
        let client = Arc::new(HttpClient::new(DirectoryBucket(sessions.clone())).into());
        let builder = AmazonS3Builder::new()
            .with_bucket_name(bucket)
            .with_access_key_id("id")
            .with_secret_access_key("key")
            .with_s3_express(true)
            .with_disable_bulk_delete(true)
            .with_http_connector(SharedConnector {
                network: Arc::new(Sockets),
                clock: None,
                client,
            });
        let store = build_store(builder, bucket, "", clock.clone()).unwrap();
        for (frozen_ms, expected) in [(0, 1), (1_000, 1), (300_000, 2), (0, 2)] {
            clock.step_ms(frozen_ms);
            store.delete("k").await.unwrap();
            assert_eq!(sessions.load(Ordering::SeqCst), expected);
        }
    }
}
