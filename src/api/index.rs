//! The landing page of a server: the console for a browser, and otherwise a text that points to the APIs.
//!
//! It needs no token, so it must reveal nothing about the stored data.

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, header, request::Parts};

use crate::api::console;
use crate::api::http::request::uri::origin;
use crate::api::http::security::auth::Auth;
use crate::api::state::Api;

/// Paths of the page: the root, and the prefixes of both APIs.
pub(crate) const PATHS: [&str; 7] = [
    "/",
    "/v1",
    "/v1/",
    "/v1/stream",
    "/v1/stream/",
    "/ds",
    "/ds/",
];

/// `GET /`, and the other [`PATHS`].
pub(crate) async fn show(State(api): State<Api>, Parts { uri, headers, .. }: Parts) -> Response {
    if uri.path() == "/" && console::wants_page(&headers) {
        return with_vary(console::page(&headers));
    }
    let origin = origin(&uri, &headers, api.options.scheme);
    let (note, token) = match api.options.auth {
        Auth::Open => ("", ""),
        Auth::Token(_) => (
            "Requests need the root token. Set it as LEAT_ROOT_TOKEN in your shell for these examples.\n\n",
            " -H \"authorization: Bearer $LEAT_ROOT_TOKEN\"",
        ),
    };
    let text = format!(
        "Leat {version}\n\
         A serverless event store and stream store on an object-store bucket\n\
         \n\
         Console           {origin}/ in a browser\n\
         \n\
         {note}\
         S2 API            {origin}/v1\n\
         \x20 example         curl {origin}/v1/basins{token}\n\
         \x20 documentation   docs/streams/basics.md and docs/streams/s2-api.md\n\
         \n\
         Events            {origin}/v1/streams/{{stream}}/events\n\
         \x20 documentation   docs/events/http.md\n\
         \n\
         Durable Streams   {origin}/v1/stream/{{path}} and {origin}/ds/{{bucket}}/{{stream}}\n\
         \x20 example         curl -i -X PUT {origin}/v1/stream/hello -H 'content-type: text/plain'{token}\n\
         \x20 documentation   docs/streams/durable-streams.md\n\
         \n\
         Health            {origin}/health and {origin}/ready\n\
         Metrics           {origin}/metrics\n\
         \n\
         The documentation is part of the source code. Start with README.md.\n",
        version = env!("CARGO_PKG_VERSION"),
    );
    with_vary(
        (
            [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))],
            text,
        )
            .into_response(),
    )
}

/// Tells caches that the response depends on the header `accept`.
fn with_vary(mut response: Response) -> Response {
    response
        .headers_mut()
        .append(header::VARY, HeaderValue::from_static("accept"));
    response
}
