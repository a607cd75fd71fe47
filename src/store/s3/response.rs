//! Corrects responses of S3 whose status does not tell the outcome.
//!
//! The `object_store` library mostly goes by the status. But S3 sends the 200 of a long request before it knows the outcome,
//! and a proxy may answer with a page of its own. The library would take that for a finished copy, an empty listing or a
//! missing object, and the sweeper deletes data because of such answers.
//!
//! So a success counts only if its body or headers confirm the request. Otherwise it becomes a 5xx error.

use http::{HeaderMap, Method, StatusCode, header::ETAG};
use object_store::client::{HttpError, HttpRequest, HttpResponse};

use crate::store::explain::xml_element;

/// Characters of an unexpected body that an error quotes.
const QUOTED_CHARS_MAX: usize = 200;

/// Kind of request, which decides what confirms its success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// The body of the response is passed on unread. Its reader checks it: stored formats have checksums.
    Read,
    List,
    Put,
    Copy,
    Delete,
}

impl RequestKind {
    pub(crate) fn of(request: &HttpRequest) -> Self {
        match *request.method() {
            Method::PUT if request.headers().contains_key("x-amz-copy-source") => Self::Copy,
            Method::PUT => Self::Put,
            Method::DELETE => Self::Delete,
            _ if request
                .uri()
                .query()
                .is_some_and(|query| query.contains("list-type=")) =>
            {
                Self::List
            }
            _ => Self::Read,
        }
    }

    fn is_confirmed_by(self, headers: &HeaderMap, body: &str) -> bool {
        let has = |element| xml_element(body, element).is_some_and(|content| !content.is_empty());
        // Compare only the start of the root element's name, which stores end with `Result`, `Response` or `Output`.
        let is_document = |name| root_element(body).is_some_and(|root| root.starts_with(name));
        match self {
            Self::Read => true,
            Self::List => {
                let is_last_page = xml_element(body, "IsTruncated") != Some("true");
                is_document("List") && (is_last_page || has("NextContinuationToken"))
            }
            Self::Put => {
                headers.contains_key(ETAG) && (body.is_empty() || is_document("PutObject"))
            }
            Self::Copy => is_document("CopyObject") && has("ETag"),
            Self::Delete => body.is_empty() || is_document("DeleteObject"),
        }
    }
}

/// Gives a response the status that its content stands for, so that the library retries and reports it accordingly.
pub(crate) async fn correct(
    kind: RequestKind,
    response: HttpResponse,
) -> Result<HttpResponse, HttpError> {
    let may_mislead = match response.status().as_u16() {
        200..=299 => kind != RequestKind::Read,
        status => matches!(status, 301 | 400 | 404),
    };
    if !may_mislead {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let mut body = body.bytes().await?;
    let corrected = correction(
        kind,
        head.status,
        &head.headers,
        String::from_utf8_lossy(&body).trim(),
    );
    if let Some((status, text)) = corrected {
        head.status = status;
        body = text.into();
    }
    Ok(HttpResponse::from_parts(head, body.into()))
}

/// Status and body that replace those of a response, if any.
fn correction(
    kind: RequestKind,
    status: StatusCode,
    headers: &HeaderMap,
    body: &str,
) -> Option<(StatusCode, String)> {
    let corrected = match (status.as_u16(), xml_element(body, "Code")) {
        (200..=299, _) if kind.is_confirmed_by(headers, body) => return None,
        (200..=299, Some("SlowDown")) => StatusCode::SERVICE_UNAVAILABLE,
        (200..=299, _) => StatusCode::BAD_GATEWAY,
        // A 404 whose body has no S3 error code does not prove absence. Some proxies send it while the store restarts.
        (404, None) if !body.is_empty() => StatusCode::BAD_GATEWAY,
        // The request was valid, but its connection stalled or broke.
        (400, Some("RequestTimeout" | "IncompleteBody")) => StatusCode::REQUEST_TIMEOUT,
        // `object_store` drops the headers of a redirect, so move the region into the body. S3 itself responds in that
        // form if only the signature has the wrong region.
        (301, _) | (400, Some("IllegalLocationConstraintException")) => {
            let region = headers.get("x-amz-bucket-region")?.to_str().ok()?;
            let body =
                format!("<Error><Code>PermanentRedirect</Code><Region>{region}</Region></Error>");
            return Some((StatusCode::BAD_REQUEST, body));
        }
        _ => return None,
    };
    let quoted: String = body.chars().take(QUOTED_CHARS_MAX).collect();
    Some((
        corrected,
        format!("the actual answer was {status}, without a result: `{quoted}`"),
    ))
}

/// Name of the root element of an XML document; `None` if the document is cut off.
pub(crate) fn root_element(xml: &str) -> Option<&str> {
    let mut tags = xml
        .split('<')
        .skip(1)
        .filter(|tag| !tag.starts_with(['?', '!']));
    let first = tags.next()?;
    let name = first.split(|c: char| !c.is_ascii_alphanumeric()).next()?;
    let is_complete = match tags.next() {
        Some(_) => xml.ends_with(&format!("</{name}>")),
        None => first.ends_with("/>"),
    };
    is_complete.then_some(name)
}
