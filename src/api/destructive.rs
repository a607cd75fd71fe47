//! Refuses unknown input in requests that destroy data.
//!
//! Many routes ignore parameters that they do not know. On a deletion or an erasure, such a parameter could be meant as
//! a filter or a dry run, and ignoring it would destroy more than the client intended. Handlers must call these checks
//! before they change anything.

use axum::extract::{FromRequest, Request};
use http::{Uri, request::Parts};

use crate::api::http::error::{Code, HttpError};
use crate::api::http::request::body;
use crate::api::http::request::foreign_names::{self, Write};
use crate::api::http::request::uri::{Query, echo};
use crate::api::state::Api;
use crate::types::name::BasinName;

/// Bodies that ask for nothing. Some HTTP clients send one of them with every request.
const EMPTY_BODIES: [&[u8]; 3] = [b"", b"{}", b"null"];
/// Room for such a body and white space.
const EMPTY_BODY_BYTES_MAX: usize = 64;

/// Extracts a `DELETE` request. It rejects nothing itself, so the handler must call one of its checks.
pub(crate) struct Deletion {
    pub(crate) parts: Parts,
    has_body: bool,
}

impl FromRequest<Api> for Deletion {
    type Rejection = !;

    async fn from_request(request: Request, api: &Api) -> Result<Self, !> {
        let (parts, body) = request.into_parts();
        let body = body::read(
            &parts.headers,
            body,
            api.options.body_limits(EMPTY_BODY_BYTES_MAX),
        )
        .await;
        let is_empty = body.is_ok_and(|bytes| EMPTY_BODIES.contains(&bytes.trim_ascii()));
        Ok(Self {
            parts,
            has_body: !is_empty,
        })
    }
}

impl Deletion {
    /// Refuses all query parameters, a body, and a condition in the headers.
    pub(crate) fn check_is_bare(&self) -> Result<(), HttpError> {
        check_query(&self.parts.uri, &[])?;
        self.check_no_body()?;
        foreign_names::check_headers(&self.parts.headers, Write::Deletion)
            .map_err(|why| HttpError::new(Code::BadHeader, why.to_string()))
    }

    pub(crate) fn check_no_body(&self) -> Result<(), HttpError> {
        if self.has_body {
            let why = "a `DELETE` takes no body, so nothing was deleted: it has neither a filter nor a dry run";
            return Err(HttpError::new(Code::BadJson, why));
        }
        Ok(())
    }
}

/// Refuses all query parameters but these, and the signed link that authenticates a request.
pub(crate) fn check_query(uri: &Uri, known: &[&str]) -> Result<(), HttpError> {
    let query = Query::new(uri.query().unwrap_or_default());
    let mut names = query.pairs().map(|(name, _)| name);
    let Some(unknown) = names.find(|name| name != "link" && !known.contains(&name.as_ref())) else {
        return Ok(());
    };
    let taken = if known.is_empty() {
        "none".to_owned()
    } else {
        format!("only `{}`", known.join("`, `"))
    };
    let why = format!(
        "unknown query parameter `{}`: this request can destroy data, and takes {taken}",
        echo(&unknown)
    );
    Err(HttpError::new(Code::BadQuery, why))
}

/// Like [`check_query`], for a stream of this basin. The parameter `basin` must not contradict the header `s2-basin`.
pub(crate) fn check_query_in(
    basin: &BasinName,
    uri: &Uri,
    known: &[&str],
) -> Result<(), HttpError> {
    check_query(uri, &[known, &["basin"]].concat())?;
    let named = Query::new(uri.query().unwrap_or_default()).text("basin");
    let named = named.map_err(|why| HttpError::new(Code::BadQuery, why.to_string()))?;
    match named.filter(|named| named != basin.as_str()) {
        Some(other) => {
            let why = format!(
                "query parameter `basin` is `{}`, but the header `s2-basin` is `{basin}`",
                echo(&other)
            );
            Err(HttpError::new(Code::BadQuery, why))
        }
        None => Ok(()),
    }
}
