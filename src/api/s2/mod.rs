//! The S2 API: routes and handlers for basins, streams, records, access tokens and metrics.
//!
//! S2 is a hosted stream store, whose official clients must work against Leat unchanged. They depend on its paths,
//! statuses and error codes. `wire` has the formats, and `docs/streams/s2-api.md` lists the differences.
//!
//! A handler checks a request in this order: headers and path, query, combinations of parameters, body. Only then does
//! it call the service.

mod access_tokens;
mod append_body;
mod append_request;
mod append_session;
mod basins;
mod details;
mod forwarded_session;
mod locations;
mod metrics;
mod read_params;
mod read_session;
mod records;
mod respond;
mod streams;
mod trim_audit;
mod wire;

use axum::Router;
use axum::routing::{delete, get};
use http::HeaderName;

use crate::api::state::Api;

/// Response headers that scripts in a browser may read.
pub(crate) const EXPOSED_HEADERS: [HeaderName; 2] = [respond::PROVISION_RESULT, records::HINT];

pub(crate) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/basins", get(basins::list).post(basins::create))
        .route(
            "/v1/basins/{basin}",
            get(basins::config)
                .put(basins::ensure)
                .patch(basins::reconfigure)
                .delete(basins::delete),
        )
        .route(
            "/v1/access-tokens",
            get(access_tokens::list).post(access_tokens::issue),
        )
        .route("/v1/access-tokens/{id}", delete(access_tokens::revoke))
        .route("/v1/locations", get(locations::list))
        .route(
            "/v1/locations/default",
            get(locations::default).put(locations::set_default),
        )
        .route("/v1/metrics", get(metrics::account))
        .route("/v1/metrics/{basin}", get(metrics::basin))
        .route("/v1/metrics/{basin}/{stream}", get(metrics::stream))
        .route("/v1/streams", get(streams::list).post(streams::create))
        .route(
            "/v1/streams/{stream}",
            get(streams::config)
                .put(streams::ensure)
                .patch(streams::reconfigure)
                .delete(streams::delete),
        )
        .route("/v1/basins/{basin}/streams/{stream}", get(details::stream))
        .route("/v1/buckets", get(details::buckets))
        .route(
            "/v1/buckets/{bucket}/streams/{stream}",
            get(details::durable_stream),
        )
        .route(
            "/v1/buckets/{bucket}/streams/{stream}/records",
            get(details::records),
        )
        .route(
            "/v1/streams/{stream}/records",
            get(records::read).post(records::append),
        )
        .route(
            "/v1/streams/{stream}/records/tail",
            get(records::check_tail),
        )
}
