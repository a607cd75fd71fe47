//! Keeps an erasure from succeeding in a bucket that keeps old versions of its objects.
//!
//! The probe refuses such a bucket, but versioning can be enabled later, and functions never probe again. So each
//! request that completes an erasure writes an empty object, whose response shows the current setting. The check comes
//! last, because the records must become unreadable in any case. Each check has its own key, because some stores accept
//! only one write a second to a key.

use std::sync::Arc;

use futures::FutureExt;

use crate::service::context::Context;
use crate::service::error::{Error, Result};
use crate::storage::key;
use crate::store::{Hazards, PROBE_PREFIX, StoreUrl, UnsafeBucket};
use crate::types::id::random_hex;

/// Fails if old versions in a bucket keep what an erasure has just removed, or if that is unknown.
pub(super) async fn check_versioning(context: &Context) -> Result<()> {
    let can_have_versions = |url: &&StoreUrl| url.bucket().is_some() && !url.is_directory_bucket();
    for (url, prefix) in [
        (&context.store_url, ""),
        (&context.express_url, key::EXPRESS),
    ] {
        let Some(url) = url.as_ref().filter(can_have_versions) else {
            continue;
        };
        let key = format!("{prefix}{PROBE_PREFIX}{}", random_hex());
        let found = Hazards::find_versioning_by_write(context.store(), url, &key)
            .boxed()
            .await;
        context.remove_unused(&key).await;
        if let Some(setting) = found.map_err(|error| unchecked(error.into()))? {
            return Err(keeps_versions(setting));
        }
    }
    Ok(())
}

/// The error for a client. Only its source, which goes to the log, names the bucket.
fn keeps_versions(setting: UnsafeBucket) -> Error {
    let alternative = match setting {
        UnsafeBucket::PresumedVersioning { .. } => {
            "; if the bucket only names versions and keeps none, grant Leat the permission s3:GetBucketVersioning"
        }
        UnsafeBucket::Versioning { .. } | UnsafeBucket::Expiration { .. } => "",
    };
    // Deleting the old versions once is not enough: each current version becomes one when Leat deletes it.
    let message = format!(
        "the records can no longer be read, but the bucket has versioning, so old versions of its objects keep their \
         content: suspend versioning, and run `leat setup`, which lets the old versions expire{alternative}"
    );
    Error::Indefinite {
        message,
        source: Arc::new(setting),
    }
}

fn unchecked(source: Arc<dyn std::error::Error + Send + Sync>) -> Error {
    let message = "the records are erased, but the check for versioning of the bucket has failed: repeat the request";
    Error::Indefinite {
        message: message.to_owned(),
        source,
    }
}
