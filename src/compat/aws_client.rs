//! A client that sends signed requests to AWS.
//!
//! Leat itself uses the AWS SDK for all requests that are not about objects, and so should new code.

use std::time::Duration;

use http::{HeaderMap, Request};
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpConnector as _, HttpRequest, ReqwestConnector};
use object_store::{ClientOptions, CredentialProvider as _};

use crate::store::aws::partition::Partition;
use crate::store::{CredentialCache, DEFAULT_REGION, endpoint, sdk_config, xml_element};
use crate::types::{error::root_cause, time::Clock};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Attempts to send a request that gets no response, or a temporary error.
const ATTEMPTS_MAX: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Client of one AWS service, or of a server that is compatible with it.
#[derive(Debug)]
pub struct AwsClient {
    http: HttpClient,
    credentials: CredentialCache,
    service: &'static str,
    /// First part of the host name at AWS.
    host: &'static str,
    region: String,
    endpoint: Option<String>,
}

/// Response of a service. Its status can be an error.
#[derive(Clone, Debug)]
pub struct AwsResponse {
    /// HTTP status.
    pub status: u16,
    /// HTTP headers.
    pub headers: HeaderMap,
    /// Body in XML or JSON.
    pub body: String,
}

/// Error when a request got no response, or was not sent.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct AwsError(String);

impl AwsClient {
    /// Creates a client with the credentials, region and endpoint of this process.
    ///
    /// `service` is the name in signatures and host names, `service_id` the name in the AWS configuration.
    pub async fn new(service: &'static str, service_id: &str) -> Result<Self, AwsError> {
        let config = sdk_config().await;
        let provider = config
            .credentials_provider()
            .ok_or_else(|| AwsError("no AWS credentials".to_owned()))?;
        let options = ClientOptions::new()
            .with_connect_timeout(CONNECT_TIMEOUT)
            .with_timeout(REQUEST_TIMEOUT)
            .with_allow_http(true);
        Ok(Self {
            http: ReqwestConnector::default()
                .connect(&options)
                .map_err(|error| AwsError(error.to_string()))?,
            credentials: CredentialCache::new(provider, Clock::system()),
            service,
            host: service,
            region: config
                .region()
                .map_or_else(|| DEFAULT_REGION.to_owned(), ToString::to_string),
            endpoint: endpoint(&config, service_id),
        })
    }

    /// Uses another host name than that of the service.
    #[must_use]
    pub fn at_host(self, host: &'static str) -> Self {
        Self { host, ..self }
    }

    /// Address of the service, without a slash at the end.
    #[must_use]
    pub fn url(&self) -> String {
        match &self.endpoint {
            Some(endpoint) => endpoint.trim_end_matches('/').to_owned(),
            None => format!("https://{}", self.host()),
        }
    }

    /// Host name of the service at AWS, or `None` if there is an endpoint.
    #[must_use]
    pub fn aws_host(&self) -> Option<String> {
        self.endpoint.is_none().then(|| self.host())
    }

    fn host(&self) -> String {
        format!(
            "{}.{}.{}",
            self.host,
            self.region,
            Partition::of(&self.region).domain
        )
    }

    /// Signs and sends a request. Repeats it after temporary errors.
    pub async fn send(&self, request: Request<String>) -> Result<AwsResponse, AwsError> {
        let credential = self
            .credentials
            .get_credential()
            .await
            .map_err(|error| match error {
                object_store::Error::Unauthenticated { source, .. } => AwsError(source.to_string()),
                error => AwsError(error.to_string()),
            })?;
        let mut attempt = 1;
        loop {
            let outcome = self.send_once(&request, &credential).await;
            let is_temporary = outcome.as_ref().map_or(true, |response| {
                matches!(response.status, 429 | 500 | 502..=504)
            });
            if !is_temporary || attempt == ATTEMPTS_MAX {
                return outcome;
            }
            tokio::time::sleep(RETRY_PAUSE * attempt).await;
            attempt += 1;
        }
    }

    async fn send_once(
        &self,
        request: &Request<String>,
        credential: &AwsCredential,
    ) -> Result<AwsResponse, AwsError> {
        let (parts, body) = request.clone().into_parts();
        let mut request = HttpRequest::from_parts(parts, body.into());
        let signer = AwsAuthorizer::new(credential, self.service, &self.region);
        signer
            .try_authorize(&mut request, None)
            .map_err(|error| AwsError(error.to_string()))?;
        let failed = |error: object_store::client::HttpError| {
            AwsError(format!(
                "no response from {}: {}",
                self.url(),
                root_cause(&error)
            ))
        };
        let (parts, body) = self
            .http
            .execute(request)
            .await
            .map_err(failed)?
            .into_parts();
        let body = body.bytes().await.map_err(failed)?;
        let body = String::from_utf8_lossy(&body).into_owned();
        Ok(AwsResponse {
            status: parts.status.as_u16(),
            headers: parts.headers,
            body,
        })
    }
}

impl AwsResponse {
    /// Content of the first XML element with this name.
    #[must_use]
    pub fn element(&self, name: &str) -> Option<&str> {
        xml_element(&self.body, name)
    }
}
