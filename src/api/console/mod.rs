//! The web console: static files in the binary, which use the public API only.
//!
//! The files need no token, and contain no data. The page holds the user's token and shows records that anyone may have
//! written, so a strict content security policy guards against cross-site scripting. A new file is served only if it is
//! added to [`OTHERS`].

use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};

use crate::api::http::{accept::accepted_values, error::HttpError};
use crate::api::unknown_path;

/// Prefix of the paths of the files.
pub(crate) const FILES: &str = "/console/";

/// Scripts and styles come from this server only, and the browser refuses to parse any text as HTML. So stored content
/// cannot become part of the page.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
     require-trusted-types-for 'script'; trusted-types 'none'",
);

struct File {
    name: &'static str,
    content_type: &'static str,
    content: &'static str,
}

macro_rules! files {
    ($($name:literal $content_type:literal,)*) => {
        [$(File { name: $name, content_type: $content_type, content: include_str!($name) },)*]
    };
}

/// The console's only HTML page, which loads the other files.
const PAGE: File = File {
    name: "index.html",
    content_type: "text/html; charset=utf-8",
    content: include_str!("index.html"),
};

static OTHERS: [File; 43] = files! {
    "access.js" "text/javascript; charset=utf-8",
    "api.js" "text/javascript; charset=utf-8",
    "app.js" "text/javascript; charset=utf-8",
    "append.js" "text/javascript; charset=utf-8",
    "body.js" "text/javascript; charset=utf-8",
    "changes.js" "text/javascript; charset=utf-8",
    "column.js" "text/javascript; charset=utf-8",
    "console.css" "text/css; charset=utf-8",
    "containers.js" "text/javascript; charset=utf-8",
    "dom.js" "text/javascript; charset=utf-8",
    "download.js" "text/javascript; charset=utf-8",
    "erase.js" "text/javascript; charset=utf-8",
    "event.js" "text/javascript; charset=utf-8",
    "events.js" "text/javascript; charset=utf-8",
    "facts.js" "text/javascript; charset=utf-8",
    "feed.js" "text/javascript; charset=utf-8",
    "forms.js" "text/javascript; charset=utf-8",
    "icon.svg" "image/svg+xml",
    "json.js" "text/javascript; charset=utf-8",
    "live.js" "text/javascript; charset=utf-8",
    "losses.js" "text/javascript; charset=utf-8",
    "matches-from.js" "text/javascript; charset=utf-8",
    "matches.js" "text/javascript; charset=utf-8",
    "move.js" "text/javascript; charset=utf-8",
    "outcome.js" "text/javascript; charset=utf-8",
    "parked.js" "text/javascript; charset=utf-8",
    "plot.js" "text/javascript; charset=utf-8",
    "protection.js" "text/javascript; charset=utf-8",
    "query.js" "text/javascript; charset=utf-8",
    "read-only.js" "text/javascript; charset=utf-8",
    "record.js" "text/javascript; charset=utf-8",
    "records.js" "text/javascript; charset=utf-8",
    "scan.js" "text/javascript; charset=utf-8",
    "search.js" "text/javascript; charset=utf-8",
    "snippets.js" "text/javascript; charset=utf-8",
    "store.js" "text/javascript; charset=utf-8",
    "stored.js" "text/javascript; charset=utf-8",
    "stream.js" "text/javascript; charset=utf-8",
    "subscriptions.js" "text/javascript; charset=utf-8",
    "timers.js" "text/javascript; charset=utf-8",
    "versions.js" "text/javascript; charset=utf-8",
    "waiting.js" "text/javascript; charset=utf-8",
    "watcher.js" "text/javascript; charset=utf-8",
};

impl File {
    fn respond(&self, headers: &HeaderMap) -> Response {
        let tag = format!("\"{:08x}\"", crc32c::crc32c(self.content.as_bytes()));
        let known = headers
            .get(header::IF_NONE_MATCH)
            .and_then(|tags| tags.to_str().ok());
        let is_known = known.is_some_and(|tags| tags.contains(&tag));
        let mut response = if is_known {
            StatusCode::NOT_MODIFIED.into_response()
        } else {
            self.content.into_response()
        };
        let own = response.headers_mut();
        own.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static(self.content_type),
        );
        own.insert(header::CONTENT_SECURITY_POLICY, POLICY);
        own.insert(
            header::REFERRER_POLICY,
            HeaderValue::from_static("no-referrer"),
        );
        // Browsers must revalidate, because an upgrade changes the files but not their names.
        own.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        own.extend(HeaderValue::try_from(tag).map(|tag| (header::ETAG, tag)));
        response
    }
}

/// Whether a client wants to show a page to a person. `curl` accepts everything and gets a text.
pub(crate) fn wants_page(headers: &HeaderMap) -> bool {
    accepted_values(headers, &header::ACCEPT).any(|accepted| accepted == "text/html")
}

/// The page, which is the same for everyone and contains no data.
pub(crate) fn page(headers: &HeaderMap) -> Response {
    PAGE.respond(headers)
}

/// `GET /console/{file}`
pub(crate) async fn file(uri: Uri, headers: HeaderMap) -> Result<Response, HttpError> {
    let name = uri.path().strip_prefix(FILES).unwrap_or_default();
    match OTHERS.iter().find(|file| file.name == name) {
        Some(file) => Ok(file.respond(&headers)),
        None => Err(unknown_path(&uri)),
    }
}
