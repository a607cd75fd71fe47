//! The S2 API's handlers for locations, which say where a basin's data is kept.
//!
//! A store has one location, whose name the operator chooses, so these routes exist only for compatibility and change
//! nothing. Another name is refused, so that no client believes its data to be somewhere else.

use axum::{body::Body, extract::State, response::Response};
use http::{HeaderMap, StatusCode};

use crate::api::http::respond::json;
use crate::api::http::security::access::Access;
use crate::api::s2::wire::resources::LocationInfo;
use crate::api::state::Api;
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::{extract::body_bytes, headers};
use crate::types::text::parse_json;
use crate::types::{access::Operation, config::StorageClass};

/// `GET /v1/locations`
pub(crate) async fn list(State(api): State<Api>, access: Access) -> Result<Response> {
    access.account(Operation::ListLocations)?;
    Ok(json(StatusCode::OK, &[info(&api)]))
}

/// `GET /v1/locations/default`
pub(crate) async fn default(State(api): State<Api>, access: Access) -> Result<Response> {
    access.account(Operation::GetDefaultLocation)?;
    Ok(json(StatusCode::OK, &info(&api)))
}

/// `PUT /v1/locations/default`. The only location is the default, so no other name is accepted.
pub(crate) async fn set_default(
    State(api): State<Api>,
    access: Access,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    access.account(Operation::SetDefaultLocation)?;
    headers::check_json_content_type(&headers)?;
    let json_name = body_bytes(&api, &headers, body, Code::BadJson).await?;
    let name: String = parse_json(&json_name).map_err(|error| {
        Error::new(
            Code::BadJson,
            format!("the body must be the name of a location as a JSON string: {error}"),
        )
    })?;
    check(&api, &name)?;
    Ok(json(StatusCode::OK, &info(&api)))
}

/// Rejects the name of another location.
pub(crate) fn check(api: &Api, name: &str) -> Result<()> {
    let own = &api.options.location;
    if name == own {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "location must be `{own}`, the only one of this server, got `{name}`"
    )))
}

fn info(api: &Api) -> LocationInfo<'_> {
    // Without an express store, express streams are like all others.
    let classes = if api.service.has_express_store() {
        &StorageClass::ALL[..]
    } else {
        &[StorageClass::Standard]
    };
    LocationInfo::new(
        &api.options.location,
        classes,
        api.service.default_storage_class(),
    )
}
