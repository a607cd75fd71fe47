//! The server-side encryption that writes to a bucket request: SSE-S3 or SSE-KMS.
//!
//! S3 applies the default encryption of a bucket by itself, but some bucket policies deny a write that does not name
//! one. The setting is the query of the store's URL, because a KMS key belongs to one region and account: the main
//! store, the express store and a backup may each need another one.

use std::str::FromStr;

use object_store::aws::AmazonS3Builder;

use crate::types::error::Invalid;

/// The encryption that each PUT and copy requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServerSideEncryption {
    /// SSE-S3, with keys that S3 manages.
    S3,
    /// SSE-KMS. Without a key, S3 uses the AWS managed key `aws/s3`.
    Kms { key_id: Option<String> },
}

impl ServerSideEncryption {
    /// Makes a client send the headers of this encryption.
    pub(crate) fn configure(&self, builder: AmazonS3Builder) -> AmazonS3Builder {
        let algorithm = "aws_server_side_encryption"
            .parse()
            .expect("`object_store` has this setting");
        let Self::Kms { key_id } = self else {
            return builder.with_config(algorithm, "AES256");
        };
        // Without an S3 Bucket Key, each request would also need a paid and rate-limited request to KMS.
        let builder = builder.with_bucket_key(true);
        match key_id {
            Some(key_id) => builder.with_sse_kms_encryption(key_id),
            None => builder.with_config(algorithm, "aws:kms"),
        }
    }
}

impl FromStr for ServerSideEncryption {
    type Err = Invalid;

    /// Parses the query of a store's URL. Its parameters have the names of the flags of `aws s3 cp`.
    fn from_str(query: &str) -> Result<Self, Invalid> {
        let mut parameters: Vec<_> = query.split('&').map(|text| text.split_once('=')).collect();
        parameters.sort_unstable();
        match parameters.as_slice() {
            [Some(("sse", "AES256"))] => Ok(Self::S3),
            [Some(("sse", "aws:kms"))] => Ok(Self::Kms { key_id: None }),
            [Some(("sse", "aws:kms")), Some(("sse-kms-key-id", key_id))] if is_key_id(key_id) => {
                let key_id = Some((*key_id).to_owned());
                Ok(Self::Kms { key_id })
            }
            // The query is not repeated, because other programs take credentials there.
            _ => Err(Invalid(
                "the query of a bucket's URL must be `?sse=AES256`, `?sse=aws:kms` or `?sse=aws:kms&sse-kms-key-id=KEY`, \
                 where KEY is the id, alias or ARN of a KMS key, without percent-encoding"
                    .to_owned(),
            )),
        }
    }
}

fn is_key_id(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b":/._-".contains(&byte);
    !text.is_empty() && text.bytes().all(is_valid)
}
