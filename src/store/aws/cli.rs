//! Parts of the commands for the AWS CLI that messages print (*pure*).

/// The options by which a printed `aws s3api` command finds the bucket. Without its endpoint, the command would change the
/// bucket of that name on AWS.
pub(crate) fn bucket_options(bucket: &str, endpoint: Option<&str>) -> String {
    match endpoint {
        Some(endpoint) => format!("--bucket {bucket} --endpoint-url {endpoint}"),
        None => format!("--bucket {bucket}"),
    }
}
