//! Finds the settings of a bucket that would keep erased data or delete live data.
//!
//! A server is usually not permitted to read the settings of its bucket. But the response to a PUT names the version of
//! the new object, and the lifecycle rule that will delete it. Only the HTTP client sees those headers, and the
//! `object_store` library lies between it and the consistency probe. So the HTTP client [notes](Hazards::note) them in a
//! task-local value, which exists while [`Hazards::observe`] runs the probe. Each erasure checks for versioning in the
//! same way.
//!
//! Other stores than AWS may name a version without keeping any, so Leat asks them for the setting. If they deny that
//! request, the response to a GET decides: MinIO names a version there only with versioning, and R2 never does.
//!
//! The probe writes only below `meta/`, so it misses a rule that is limited to other keys or to large objects.
//! `leat setup` reads all rules.

use std::{cell::RefCell, future::ready};

use aws_sdk_s3::types::BucketVersioningStatus;
use bytes::Bytes;
use futures::FutureExt;
use http::HeaderMap;
use percent_encoding::percent_decode_str;

use crate::store::aws::cli::bucket_options;
use crate::store::s3::{S3Options, response::RequestKind, settings::settings_config};
use crate::store::{BoxedError, ProbeError, Store, StoreUrl, sdk_config};
use crate::types::error::describe;

tokio::task_local! {
    static OBSERVED: RefCell<Hazards>;
}

/// A setting with which a bucket cannot hold a store.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UnsafeBucket {
    #[error(
        "the bucket `{bucket}` has versioning, so old versions would keep erased and deleted records, and S3 answers 503 \
         for objects with very many versions: use another bucket, or {}",
        versioning_remedy(cli_options)
    )]
    Versioning { bucket: String, cli_options: String },
    #[error(
        "the bucket `{bucket}` names the versions of its objects and denies the request for its setting, so it counts as \
         having versioning, whose old versions would keep erased and deleted records: if it has none, grant the permission \
         s3:GetBucketVersioning, and otherwise {}",
        versioning_remedy(cli_options)
    )]
    PresumedVersioning { bucket: String, cli_options: String },
    #[error(
        "the lifecycle rule `{rule}` of the bucket `{bucket}` deletes Leat's objects, so streams would lose data: limit \
         the rule to other prefixes, or use another prefix or bucket for Leat"
    )]
    Expiration { bucket: String, rule: String },
}

fn versioning_remedy(cli_options: &str) -> String {
    format!(
        "run `aws s3api put-bucket-versioning {cli_options} --versioning-configuration Status=Suspended`, and then \
         `leat setup`, which lets the old versions expire"
    )
}

impl UnsafeBucket {
    /// Whether the probe has failed because of such a setting.
    pub(crate) fn has_caused(error: &ProbeError) -> bool {
        matches!(error, ProbeError::Refused { error: crate::store::Error::Refused { source, .. } } if source.is::<Self>())
    }
}

/// What the responses to PUT and GET requests have shown.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Hazards {
    put_names_version: bool,
    get_names_version: bool,
    /// Id of a lifecycle rule that will delete a written object.
    expiring_rule: Option<String>,
}

impl Hazards {
    /// Runs a step, and also returns what the responses to its requests have shown. The step must read only objects that
    /// it has written, because older ones keep their versions when versioning is suspended.
    pub(crate) async fn observe<F: Future>(step: F) -> (F::Output, Self) {
        let observed = async { (step.await, OBSERVED.with(RefCell::take)) };
        OBSERVED.scope(RefCell::default(), observed).await
    }

    /// Notes the headers of a response. Does nothing outside of [`Hazards::observe`].
    pub(super) fn note(kind: RequestKind, headers: &HeaderMap) {
        let _unobserved = OBSERVED.try_with(|hazards| hazards.borrow_mut().add(kind, headers));
    }

    fn add(&mut self, kind: RequestKind, headers: &HeaderMap) {
        let text = |name: &str| headers.get(name)?.to_str().ok();
        // With suspended versioning, the id is `null`.
        let names_version = text("x-amz-version-id").is_some_and(|id| !matches!(id, "" | "null"));
        match kind {
            RequestKind::Put => {
                self.put_names_version |= names_version;
                if let Some(rule) = text("x-amz-expiration").and_then(expiring_rule) {
                    self.expiring_rule = Some(rule);
                }
            }
            RequestKind::Read => self.get_names_version |= names_version,
            RequestKind::List | RequestKind::Copy | RequestKind::Delete => {}
        }
    }

    /// Fails if the bucket that has sent the responses to a probe would delete Leat's objects, or keep old versions of them.
    pub(crate) async fn check(self, bucket: &str, options: &S3Options) -> Result<(), UnsafeBucket> {
        if let Some(rule) = self.expiring_rule {
            let bucket = bucket.to_owned();
            return Err(UnsafeBucket::Expiration { bucket, rule });
        }
        if !self.put_names_version {
            return Ok(());
        }
        // A store that fails now must not stop the start, because each erasure checks again.
        let found = find_versioning(bucket, options, ready(Ok(self.get_names_version))).await;
        found.ok().flatten().map_or(Ok(()), Err)
    }

    /// Writes an empty object to find out whether the bucket of this URL keeps old versions. The caller must delete it.
    pub(crate) async fn find_versioning_by_write(
        store: &dyn Store,
        url: &StoreUrl,
        key: &str,
    ) -> Result<Option<UnsafeBucket>, BoxedError> {
        let (written, hazards) = Self::observe(store.put(key, Bytes::new())).await;
        written?;
        let Some((bucket, _prefix)) = url.bucket().filter(|_| hazards.put_names_version) else {
            return Ok(None);
        };
        let read_back = async {
            let (read, hazards) = Self::observe(store.get(key)).await;
            read?.ok_or("the object that was just written is missing")?;
            Ok(hazards.get_names_version)
        };
        let options = url.options(&S3Options::new(&sdk_config().await));
        find_versioning(bucket, &options, read_back).await
    }
}

/// Finds out whether a bucket that has named a version for a PUT keeps old versions. `get_names_version` runs only if the
/// bucket denies the request for its setting.
async fn find_versioning(
    bucket: &str,
    options: &S3Options,
    get_names_version: impl Future<Output = Result<bool, BoxedError>>,
) -> Result<Option<UnsafeBucket>, BoxedError> {
    let setting = if options.is_aws() {
        VersioningSetting::Enabled
    } else {
        load_versioning(bucket, options).boxed().await?
    };
    let cli_options = bucket_options(bucket, options.endpoint.as_deref());
    let bucket = bucket.to_owned();
    Ok(match setting {
        VersioningSetting::Enabled => Some(UnsafeBucket::Versioning {
            bucket,
            cli_options,
        }),
        VersioningSetting::Denied => {
            let presumed = UnsafeBucket::PresumedVersioning {
                bucket,
                cli_options,
            };
            get_names_version.await?.then_some(presumed)
        }
        VersioningSetting::Off => None,
    })
}

/// The rule in a header such as `expiry-date="Fri, 23 Dec 2012 00:00:00 GMT", rule-id="old"`. A directory bucket sends
/// `NotImplemented` instead.
fn expiring_rule(header: &str) -> Option<String> {
    if !header.contains("expiry-date=") {
        return None;
    }
    let (_, rest) = header.split_once("rule-id=\"").unwrap_or_default();
    let id = rest.split('"').next()?;
    Some(percent_decode_str(id).decode_utf8_lossy().into_owned())
}

/// What a bucket responds to the request for its versioning.
enum VersioningSetting {
    Enabled,
    /// Versioning is suspended or was never enabled, or the store has no such setting.
    Off,
    Denied,
}

async fn load_versioning(
    bucket: &str,
    options: &S3Options,
) -> Result<VersioningSetting, BoxedError> {
    let endpoint = options.endpoint.as_deref();
    let config = settings_config(bucket, options.region(), endpoint, None).await?;
    let client = aws_sdk_s3::Client::from_conf(config.build());
    let error = match client.get_bucket_versioning().bucket(bucket).send().await {
        Ok(found) if found.status == Some(BucketVersioningStatus::Enabled) => {
            return Ok(VersioningSetting::Enabled);
        }
        Ok(_) => return Ok(VersioningSetting::Off),
        Err(error) => error,
    };
    let setting = match error.raw_response().map(|raw| raw.status().as_u16()) {
        Some(401 | 403) => VersioningSetting::Denied,
        Some(400..=405 | 501) => VersioningSetting::Off,
        _ => return Err(error.into()),
    };
    tracing::info!(
        bucket,
        error = describe(&error),
        "the bucket names versions of objects, but does not say whether it keeps them"
    );
    Ok(setting)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a bucket on AWS that has sent this header. That needs no request.
    async fn check_on_aws(name: &'static str, value: &str) -> Result<(), UnsafeBucket> {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());
        let ((), hazards) = Hazards::observe(async {
            Hazards::note(RequestKind::Put, &headers);
            Hazards::note(RequestKind::Put, &HeaderMap::new());
        })
        .await;
        hazards.check("logs", &S3Options::default()).await
    }

    #[tokio::test]
    async fn on_aws_a_version_id_other_than_null_shows_versioning() {
        let bucket = "logs".to_owned();
        let cli_options = "--bucket logs".to_owned();
        assert_eq!(
            check_on_aws("x-amz-version-id", "3HL4kqtJlcpXroDTDmJ").await,
            Err(UnsafeBucket::Versioning {
                bucket,
                cli_options
            })
        );
        assert_eq!(check_on_aws("x-amz-version-id", "null").await, Ok(()));
    }

    #[tokio::test]
    async fn only_an_expiration_with_a_date_shows_a_rule() {
        let header = r#"expiry-date="Fri, 23 Dec 2012 00:00:00 GMT", rule-id="save%20money""#;
        let expected = UnsafeBucket::Expiration {
            bucket: "logs".to_owned(),
            rule: "save money".to_owned(),
        };
        assert_eq!(
            check_on_aws("x-amz-expiration", header).await,
            Err(expected)
        );
        assert_eq!(
            check_on_aws("x-amz-expiration", "NotImplemented").await,
            Ok(())
        );
    }
}
