//! Lists an S3 bucket, and reads and writes its settings with the AWS SDK, for `leat setup`.
//!
//! Errors become a [`Failure`], which names a missing permission or the right region. S3 replaces all lifecycle rules
//! at once, so a rule that was read incompletely would be destroyed when the rules are written back. The client
//! therefore checks the raw response for truncation, and for elements that the SDK drops.

use std::sync::Arc;

use aws_sdk_s3::config::interceptors::{
    AfterDeserializationInterceptorContextRef, BeforeTransmitInterceptorContextMut,
};
use aws_sdk_s3::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_sdk_s3::error::{BoxError, ProvideErrorMetadata, SdkError};
use aws_sdk_s3::types::{
    BucketDefaultStorageClass, BucketInfo, BucketLifecycleConfiguration, BucketNamespace,
    BucketType, CreateBucketConfiguration, DataRedundancy, LocationInfo, LocationType,
    ObjectLockEnabled, PublicAccessBlockConfiguration, TransitionDefaultMinimumObjectSize,
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures::FutureExt;
use md5::{Digest as _, Md5};
use parking_lot::Mutex;

use crate::cli::setup::plan::{Encryption, Target, Versioning};
use crate::cli::setup::rule::{ArchiveTier, Rule, unknown_element};
use crate::store::aws::partition::Partition;
use crate::store::{
    BoxedError, DEFAULT_REGION, explain_denial, explain_sdk_error, root_element, settings_config,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The bucket does not exist, or the setting is not set.
    NotFound,
    /// The bucket to create exists in this account.
    Exists,
    /// The store does not support the setting.
    Unsupported,
    /// The store does not accept the content of the request, for this reason.
    Invalid(String),
    Other(String),
}

pub(crate) type Result<T> = std::result::Result<T, Failure>;

#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    pub(crate) rules: Vec<Rule>,
    /// An extension of the store that the rules use. The SDK drops it, so writing the rules back would change them.
    pub(crate) extension: Option<String>,
    /// S3 replaces this setting together with the rules.
    minimum_size: Option<TransitionDefaultMinimumObjectSize>,
}

/// One page of a listing.
#[derive(Debug)]
pub(crate) struct Page {
    /// Keys of the objects, without the empty ones that consoles create for folders.
    pub(crate) keys: Vec<String>,
    /// The last key that was listed, which may be that of a folder.
    pub(crate) last: Option<String>,
    pub(crate) is_truncated: bool,
}

/// Client for the settings of one bucket.
pub(crate) struct Client {
    s3: aws_sdk_s3::Client,
    pub(crate) target: Target,
}

impl Client {
    pub(crate) async fn new(
        target: Target,
        profile: Option<&str>,
    ) -> std::result::Result<Self, BoxedError> {
        let endpoint = target.endpoint.as_deref();
        let mut config = settings_config(&target.bucket, &target.region, endpoint, profile).await?;
        if endpoint.is_some() {
            config = config.interceptor(ContentMd5);
        }
        Ok(Self {
            s3: aws_sdk_s3::Client::from_conf(config.build()),
            target,
        })
    }

    pub(crate) async fn head(&self) -> Result<()> {
        let request = self.s3.head_bucket().bucket(&self.target.bucket);
        self.call("ListBucket", || request.send()).await.map(drop)
    }

    pub(crate) async fn create(&self) -> Result<()> {
        let Target { bucket, region, .. } = &self.target;
        let settings = CreateBucketConfiguration::builder();
        let settings = match self.target.zone() {
            Some(zone) => {
                let location = LocationInfo::builder()
                    .r#type(LocationType::AvailabilityZone)
                    .name(zone);
                let kind = BucketInfo::builder().r#type(BucketType::Directory);
                let kind = kind.data_redundancy(DataRedundancy::SingleAvailabilityZone);
                Some(
                    settings
                        .location(location.build())
                        .bucket(kind.build())
                        .build(),
                )
            }
            // S3 rejects its default region as a location constraint.
            None if region == DEFAULT_REGION => None,
            None => Some(settings.location_constraint(region.as_str().into()).build()),
        };
        let namespace = self
            .target
            .is_account_regional()
            .then_some(BucketNamespace::AccountRegional);
        let request = self
            .s3
            .create_bucket()
            .bucket(bucket)
            .set_bucket_namespace(namespace)
            .set_create_bucket_configuration(settings);
        self.call("CreateBucket", || request.send()).await.map(drop)
    }

    /// Lists one page. Unlike a [`Store`](crate::store::Store), this accepts any key.
    pub(crate) async fn list(&self, prefix: &str, start_after: Option<&str>) -> Result<Page> {
        let text = ResponseText::default();
        let request = self
            .s3
            .list_objects_v2()
            .bucket(&self.target.bucket)
            .prefix(prefix);
        let request = request.set_start_after(start_after.map(str::to_owned));
        let request = request.customize().interceptor(text.clone());
        let found = match self.call("ListBucket", || request.send()).await {
            // A listing is not a setting that a step can skip.
            Err(Failure::Unsupported) => {
                return Err(Failure::Other(
                    "the store does not support ListObjectsV2, which Leat needs".to_owned(),
                ));
            }
            found => found?,
        };
        if !text.is_complete("List") {
            return Err(Failure::Other(
                "the store did not send a complete listing: try again".to_owned(),
            ));
        }
        let objects = found.contents.unwrap_or_default();
        let last = objects.last().and_then(|object| object.key.clone());
        let keys = objects.into_iter().filter_map(|object| {
            let is_empty = object.size == Some(0);
            object.key.filter(|key| !(is_empty && key.ends_with('/')))
        });
        Ok(Page {
            keys: keys.collect(),
            last,
            is_truncated: found.is_truncated == Some(true),
        })
    }

    pub(crate) async fn is_public_access_blocked(&self) -> Result<bool> {
        let request = self
            .s3
            .get_public_access_block()
            .bucket(&self.target.bucket);
        let found = optional(
            self.call("GetBucketPublicAccessBlock", || request.send())
                .await,
        )?;
        Ok(found.and_then(|found| found.public_access_block_configuration) == Some(all_blocks()))
    }

    pub(crate) async fn block_public_access(&self) -> Result<()> {
        let request = self
            .s3
            .put_public_access_block()
            .bucket(&self.target.bucket);
        let request = request.public_access_block_configuration(all_blocks());
        self.call("PutBucketPublicAccessBlock", || request.send())
            .await
            .map(drop)
    }

    pub(crate) async fn lifecycle(&self) -> Result<Lifecycle> {
        let text = ResponseText::default();
        let request = self
            .s3
            .get_bucket_lifecycle_configuration()
            .bucket(&self.target.bucket);
        let request = request.customize().interceptor(text.clone());
        let found = optional(
            self.call("GetLifecycleConfiguration", || request.send())
                .await,
        )?;
        let Some(found) = found else {
            return Ok(Lifecycle::default());
        };
        // Writing a truncated list back would delete the missing rules.
        if !text.is_complete("Lifecycle") {
            return Err(Failure::Other(
                "the store did not send its complete rules: try again".to_owned(),
            ));
        }
        let text = text.0.lock();
        Ok(Lifecycle {
            rules: found.rules.into_iter().flatten().map(Rule).collect(),
            extension: unknown_element(&text).map(str::to_owned),
            minimum_size: found.transition_default_minimum_object_size,
        })
    }

    /// The archive tiers to which these rules can lead. Sends no request unless a rule uses Intelligent-Tiering.
    pub(crate) async fn archive_tiers(&self, rules: &[Rule]) -> Result<Vec<ArchiveTier>> {
        if !rules
            .iter()
            .any(|rule| self.target.moves_to_intelligent_tiering(rule))
        {
            return Ok(Vec::new());
        }
        self.list_archive_tiers().await
    }

    /// The archive tiers that new objects reach without a rule, because the bucket's default storage class is
    /// Intelligent-Tiering.
    pub(crate) async fn default_archive_tiers(&self) -> Result<Vec<ArchiveTier>> {
        match self.has_intelligent_tiering_by_default().await {
            Ok(false) => Ok(Vec::new()),
            Ok(true) => self.list_archive_tiers().await,
            // The class does not matter in a bucket without archive tiers.
            Err(failure) => match self.list_archive_tiers().await {
                Ok(tiers) if tiers.is_empty() => Ok(tiers),
                _ => Err(failure),
            },
        }
    }

    async fn has_intelligent_tiering_by_default(&self) -> Result<bool> {
        if self.target.is_directory_bucket() {
            return Ok(false);
        }
        let text = ResponseText::default();
        let request = self
            .s3
            .get_bucket_default_storage_class()
            .bucket(&self.target.bucket);
        let request = request.customize().interceptor(text.clone());
        let found = self
            .call("GetBucketDefaultStorageClass", || request.send())
            .await;
        match found {
            Ok(found) => Ok(found.default_storage_class_configuration.is_some_and(|it| {
                it.default_storage_class == BucketDefaultStorageClass::IntelligentTiering
            })),
            Err(Failure::NotFound | Failure::Unsupported | Failure::Invalid(_)) => Ok(false),
            // A store that does not know the setting may take the request for a listing.
            Err(_) if text.is_complete("List") => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    async fn list_archive_tiers(&self) -> Result<Vec<ArchiveTier>> {
        let mut tiers = Vec::new();
        let mut token = None;
        loop {
            let request = self.s3.list_bucket_intelligent_tiering_configurations();
            let request = request
                .bucket(&self.target.bucket)
                .set_continuation_token(token);
            let page = match self
                .call("GetIntelligentTieringConfiguration", || request.send())
                .await
            {
                Err(Failure::NotFound | Failure::Unsupported) => return Ok(tiers),
                page => page?,
            };
            let configurations = page.intelligent_tiering_configuration_list();
            tiers.extend(configurations.iter().filter_map(ArchiveTier::of));
            token = page.next_continuation_token;
            if page.is_truncated != Some(true) || token.is_none() {
                return Ok(tiers);
            }
        }
    }

    pub(crate) async fn replace_rules(&self, current: &Lifecycle, rules: Vec<Rule>) -> Result<()> {
        let rules = rules.into_iter().map(|rule| rule.0).collect();
        let rules = BucketLifecycleConfiguration::builder().set_rules(Some(rules));
        let request = self
            .s3
            .put_bucket_lifecycle_configuration()
            .bucket(&self.target.bucket)
            .lifecycle_configuration(rules.build().expect("the rules are set"))
            .set_transition_default_minimum_object_size(current.minimum_size.clone());
        self.call("PutLifecycleConfiguration", || request.send())
            .await
            .map(drop)
    }

    pub(crate) async fn versioning(&self) -> Result<Versioning> {
        let request = self.s3.get_bucket_versioning().bucket(&self.target.bucket);
        let found = self.call("GetBucketVersioning", || request.send()).await?;
        Ok(match found.status().map(|status| status.as_str()) {
            Some("Enabled") => Versioning::Enabled,
            Some("Suspended") => Versioning::Suspended,
            _ => Versioning::Off,
        })
    }

    pub(crate) async fn has_object_lock(&self) -> Result<bool> {
        let request = self
            .s3
            .get_object_lock_configuration()
            .bucket(&self.target.bucket);
        let found = optional(
            self.call("GetBucketObjectLockConfiguration", || request.send())
                .await,
        )?;
        let enabled = found.and_then(|found| found.object_lock_configuration?.object_lock_enabled);
        Ok(enabled == Some(ObjectLockEnabled::Enabled))
    }

    pub(crate) async fn encryption(&self) -> Result<Option<Encryption>> {
        let request = self.s3.get_bucket_encryption().bucket(&self.target.bucket);
        let found = optional(
            self.call("GetEncryptionConfiguration", || request.send())
                .await,
        )?;
        let settings = found.and_then(|found| found.server_side_encryption_configuration);
        Ok(settings
            .into_iter()
            .flat_map(|settings| settings.rules)
            .find_map(|rule| {
                let algorithm = rule
                    .apply_server_side_encryption_by_default?
                    .sse_algorithm
                    .to_string();
                Some(Encryption {
                    algorithm,
                    bucket_key: rule.bucket_key_enabled == Some(true),
                })
            }))
    }

    /// Sends a request that needs the permission for this action.
    async fn call<T, E, F>(&self, action: &str, send: impl FnOnce() -> F) -> Result<T>
    where
        E: ProvideErrorMetadata + std::error::Error + 'static,
        F: Future<Output = std::result::Result<T, SdkError<E>>>,
    {
        // The futures of the SDK are large.
        let error = match send().boxed_local().await {
            Ok(output) => return Ok(output),
            Err(error) => error,
        };
        let Target {
            bucket,
            region,
            endpoint,
            ..
        } = &self.target;
        let on_aws = format!(
            "https://{bucket}.s3.{region}.{}",
            Partition::of(region).domain
        );
        let url = endpoint.as_deref().unwrap_or(&on_aws);
        let reason = explain_sdk_error(endpoint.as_deref().unwrap_or("S3"), url, &error);
        let Some(response) = error.raw_response() else {
            return Err(Failure::Other(reason));
        };
        let actual_region = response
            .headers()
            .get("x-amz-bucket-region")
            .unwrap_or(region);
        Err(
            match (error.code().unwrap_or_default(), response.status().as_u16()) {
                ("NotImplemented" | "MethodNotAllowed", _) | (_, 405 | 501) => Failure::Unsupported,
                ("AccessDenied", 403) => Failure::Other(explain_denial(
                    &format!("`{bucket}`"),
                    error.message(),
                    &self.target.permission(action),
                )),
                // The response to a HEAD request has no error code.
                ("", 403) => Failure::Other(format!(
                    "access denied: this step needs valid credentials with the permission {}",
                    self.target.permission(action)
                )),
                ("NoSuchBucket", _) => Failure::Other(format!("`{bucket}` does not exist")),
                ("BucketAlreadyOwnedByYou", _) => Failure::Exists,
                ("BucketAlreadyExists", _) => Failure::Other(format!(
                    "`{bucket}` belongs to another AWS account: choose another name"
                )),
                (_, 404) => Failure::NotFound,
                (_, 301 | 400) if actual_region != region => Failure::Other(format!(
                    "`{bucket}` is in the region {actual_region}, not in {region}: set AWS_REGION={actual_region}"
                )),
                ("InvalidArgument" | "InvalidRequest" | "MalformedXML", _) => {
                    Failure::Invalid(reason)
                }
                _ => Failure::Other(reason),
            },
        )
    }
}

/// Returns `None` for a setting that the bucket does not have.
fn optional<T>(answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Err(Failure::NotFound) => Ok(None),
        answer => answer.map(Some),
    }
}

fn all_blocks() -> PublicAccessBlockConfiguration {
    PublicAccessBlockConfiguration::builder()
        .block_public_acls(true)
        .ignore_public_acls(true)
        .block_public_policy(true)
        .restrict_public_buckets(true)
        .build()
}

/// Adds `Content-MD5`. Older S3-compatible servers require it, and do not know the checksums of the SDK.
#[derive(Debug)]
struct ContentMd5;

impl Intercept for ContentMd5 {
    fn name(&self) -> &'static str {
        "ContentMd5"
    }

    fn modify_before_signing(
        &self,
        context: &mut BeforeTransmitInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> std::result::Result<(), BoxError> {
        let request = context.request_mut();
        if let Some(digest) = request
            .body()
            .bytes()
            .filter(|body| !body.is_empty())
            .map(Md5::digest)
        {
            request
                .headers_mut()
                .insert("content-md5", BASE64_STANDARD.encode(digest));
        }
        Ok(())
    }
}

/// Keeps the body of the last response.
#[derive(Clone, Debug, Default)]
struct ResponseText(Arc<Mutex<String>>);

impl ResponseText {
    /// Whether the body is a whole document with this word in the name of its root. The SDK accepts truncated XML.
    fn is_complete(&self, word: &str) -> bool {
        root_element(self.0.lock().trim()).is_some_and(|root| root.contains(word))
    }
}

impl Intercept for ResponseText {
    fn name(&self) -> &'static str {
        "ResponseText"
    }

    fn read_after_deserialization(
        &self,
        context: &AfterDeserializationInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> std::result::Result<(), BoxError> {
        let body = context.response().body().bytes().unwrap_or_default();
        *self.0.lock() = String::from_utf8_lossy(body).into_owned();
        Ok(())
    }
}
