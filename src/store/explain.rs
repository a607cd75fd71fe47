//! Explains failed requests to AWS: the reason, and what to do.
//!
//! The errors of the libraries quote raw XML and long chains of causes. These functions turn the common cases into
//! advice, such as a missing permission or the right region. They only choose the text, and pass on what they do not
//! recognise. `classify.rs` decides whether a write may have happened.
//!
//! The texts can name accounts, roles and keys. They are for the operator, and must not reach a client of the API.

use std::error::Error;

use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use object_store::client::{HttpError, HttpErrorKind};

use crate::runtime::crypto::explain_connection_error;
use crate::runtime::proxy::{describe_route, with_route};
use crate::store::aws::credentials::NoCredentials;
use crate::store::transport::limiter::Unsent;
use crate::store::transport::retry_budget::OverBudget;
use crate::store::transport::silence::Silent;
use crate::store::{BoxedError, Operation};
use crate::types::error::{describe, root_cause};

/// Reason for a failed request, complete without the text of the library.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Reason(String);

/// Reason for a request that was sent to another region than that of its bucket.
#[derive(Debug, thiserror::Error)]
#[error("{bucket} is in the region {region}: set AWS_REGION={region}")]
struct WrongRegion {
    bucket: String,
    region: String,
}

/// The region of the bucket, if the store has refused a request because it was meant for another region.
pub(crate) fn actual_region(error: &dyn Error) -> Option<&str> {
    let WrongRegion { region, .. } = error.source()?.downcast_ref::<WrongRegion>()?;
    // The region becomes part of a host name.
    let is_name = region
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    (is_name && !region.is_empty()).then_some(region.as_str())
}

/// Returns the reason why S3 rejected a request. `bucket` is the bucket as named in errors.
pub(crate) fn explain_refusal(
    bucket: &str,
    operation: Operation,
    error: object_store::Error,
) -> BoxedError {
    let error = match error {
        object_store::Error::Unauthenticated { source, .. } if source.is::<NoCredentials>() => {
            return source;
        }
        error => error,
    };
    let text = error.to_string();
    let Some(code) = xml_element(&text, "Code") else {
        return unexplained(error);
    };
    // The rest of the response can quote the session token.
    tracing::debug!(
        code,
        error = xml_element(&text, "Message"),
        store_request_id = xml_element(&text, "RequestId"),
        "the store refused a request"
    );
    Box::new(Reason(match (code, xml_element(&text, "Region")) {
        ("NoSuchBucket", _) => {
            format!("{bucket} does not exist: create it with `leat setup`, or check --store")
        }
        (_, Some(region)) => {
            return Box::new(WrongRegion {
                bucket: bucket.to_owned(),
                region: region.to_owned(),
            });
        }
        ("AccessDenied", _) => {
            let message =
                xml_element(&text, "Message").map(|message| message.replace("&quot;", "\""));
            explain_denial(bucket, message.as_deref(), permission(operation))
        }
        ("InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => format!(
            "{bucket} does not accept the credentials: check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the \
             profile in AWS_PROFILE ({code})"
        ),
        ("ExpiredToken", _) => "the AWS credentials have expired: renew them".to_owned(),
        ("RequestTimeTooSkewed", _) => "the clock of this machine is wrong: set it".to_owned(),
        _ => format!(
            "{bucket} answered {code}: {}",
            xml_element(&text, "Message").unwrap_or("no message")
        ),
    }))
}

/// Explains `AccessDenied` for a request that needs `permission`. Only the store's `message` tells whether that
/// permission is missing, or a bucket policy or KMS key is the cause.
pub(crate) fn explain_denial(bucket: &str, message: Option<&str>, permission: &str) -> String {
    let advice = format!("the credentials need the permission {permission}");
    match message {
        Some(message) => format!(
            "access to {bucket} was denied with the reason `{message}`; if that names no other cause, {advice}"
        ),
        None => format!("access to {bucket} was denied: {advice}"),
    }
}

/// Returns the reason why there was no usable response.
pub(crate) fn explain_failure(bucket: &str, error: object_store::Error) -> BoxedError {
    let mut cause = error.source();
    while let Some(found) = cause {
        if let Some(own) = own_cause(found) {
            return own;
        }
        if found
            .downcast_ref::<HttpError>()
            .is_some_and(|error| error.kind() == HttpErrorKind::Connect)
        {
            let text = error.to_string();
            let server = origin(&text).unwrap_or("the server");
            let why = format!(
                "cannot connect to {server} for {bucket}: {}",
                explain_connection_error(found)
            );
            return Box::new(Reason(with_route(why, server)));
        }
        cause = found.source();
    }
    unexplained(error)
}

/// Passes on an error of the library. Without an error code of S3, it may come from the proxy, which is then named.
fn unexplained(error: object_store::Error) -> BoxedError {
    let text = error.to_string();
    if xml_element(&text, "Code").is_none()
        && let Some(server) = origin(&text)
        && let Some(route) = describe_route(server)
    {
        return Box::new(Reason(format!(
            "a request to {server} failed: {}; {route}",
            root_cause(&error)
        )));
    }
    Box::new(error)
}

/// A copy of the cause, if this process has itself ended the request. Retries depend on the type of such a cause.
fn own_cause(cause: &(dyn Error + 'static)) -> Option<BoxedError> {
    if cause.is::<Unsent>() {
        Some(Box::new(Unsent))
    } else if let Some(silent) = cause.downcast_ref::<Silent>() {
        Some(Box::new(*silent))
    } else {
        Some(Box::new(*cause.downcast_ref::<OverBudget>()?))
    }
}

/// Copies the cause of a store error. Of a foreign type, only the text is kept.
pub(crate) fn copy_of_source(source: &BoxedError) -> BoxedError {
    own_cause(&**source).unwrap_or_else(|| Box::new(Reason(describe(&**source))))
}

/// Returns the reason why a call of the AWS SDK failed. `server` is the name in errors of the service at `url`.
pub(crate) fn explain_sdk_error<E>(server: &str, url: &str, error: &SdkError<E>) -> String
where
    E: ProvideErrorMetadata + Error + 'static,
{
    let why = match (
        error.code(),
        error.raw_response().map(|response| response.status()),
    ) {
        (Some(code), _) => return format!("{code}: {}", error.message().unwrap_or("no message")),
        (None, Some(status)) if status.is_success() => {
            format!(
                "cannot read the response of {server}: {}",
                root_cause(error)
            )
        }
        (None, Some(status)) => format!("{server} answered with status {status}"),
        (None, None) => format!(
            "no response from {server}: {}",
            explain_connection_error(error)
        ),
    };
    with_route(why, url)
}

/// Content of the first XML element with this name and without attributes.
pub(crate) fn xml_element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, after) = xml.split_once(&format!("<{name}>"))?;
    after.split_once('<').map(|(content, _)| content)
}

/// Scheme and host of the first URL in a text.
fn origin(text: &str) -> Option<&str> {
    let url = text.get(text.find("http://").or_else(|| text.find("https://"))?..)?;
    url.match_indices('/')
        .nth(2)
        .and_then(|(end, _)| url.get(..end))
}

fn permission(operation: Operation) -> &'static str {
    match operation {
        Operation::Get | Operation::GetRange => "s3:GetObject",
        Operation::Put | Operation::Create | Operation::Replace | Operation::Copy => "s3:PutObject",
        Operation::Delete => "s3:DeleteObject",
        Operation::List => "s3:ListBucket",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(body: &str) -> String {
        let source =
            format!("Server returned non-2xx status code: 400 Bad Request: <Error>{body}</Error>")
                .into();
        let error = object_store::Error::Generic {
            store: "S3",
            source,
        };
        explain_refusal("bucket `logs`", Operation::Create, error).to_string()
    }

    #[test]
    fn a_refusal_says_what_to_do() {
        for (body, advice) in [
            ("<Code>NoSuchBucket</Code>", "`leat setup`"),
            (
                "<Code>PermanentRedirect</Code><Region>eu-west-1</Region>",
                "set AWS_REGION=eu-west-1",
            ),
            ("<Code>AccessDenied</Code>", "s3:PutObject"),
            (
                "<Code>SignatureDoesNotMatch</Code>",
                "AWS_SECRET_ACCESS_KEY",
            ),
            ("<Code>ExpiredToken</Code>", "renew"),
            (
                "<Code>Other</Code><Message>Something else</Message>",
                "Other: Something else",
            ),
        ] {
            let text = refusal(body);
            assert!(text.contains(advice) && !text.contains('<'), "{text}");
        }
    }
}
