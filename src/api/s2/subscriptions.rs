//! Handlers for the subscriptions of basins, and for the operators of those of buckets.

use std::collections::BTreeSet;

use axum::{Router, response::Response, routing::get};
use http::{StatusCode, Uri};
use serde::Deserialize;
use serde_json::json;

use crate::api::http::subscriptions::{audit, authorize, authorize_wakes, describe, within};
use crate::api::http::{access::Access, respond, uri::path_segment};
use crate::api::s2::details::from_durable;
use crate::api::s2::error::{Code, Error, Result};
use crate::api::s2::extract::{Json, Query};
use crate::api::state::Api;
use crate::service::subscriptions::{self, Change, Delivery, Settings, TIMEOUT_MS_MAX};
use crate::types::name::{ContainerName, NamePart, StreamNamePart};
use crate::types::{access::Operation, error::Invalid, feed::EventKind, limits::BATCH_RECORDS_MAX};
use crate::types::{query, stream::Provision, subscription::SubscriptionName};

/// Subscriptions in a page of a listing.
const PAGE_MAX: usize = 100;

pub(super) fn routes() -> Router<Api> {
    let one = || get(show).patch(change).delete(delete);
    Router::new()
        .route("/v1/basins/{basin}/subscriptions", get(list))
        .route("/v1/basins/{basin}/subscriptions/{name}", one().put(create))
        .route("/v1/buckets/{bucket}/subscriptions", get(list))
        .route("/v1/buckets/{bucket}/subscriptions/{name}", one())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Create {
    url: String,
    prefix: Option<String>,
    types: Option<BTreeSet<String>>,
    query: Option<query::Query>,
    position: Option<u64>,
    batch_events: Option<u64>,
    timeout_ms: Option<u64>,
}

impl Create {
    fn settings(self) -> Result<Settings> {
        let (prefix, types) = (self.prefix.unwrap_or_default(), self.types.unwrap_or_default());
        StreamNamePart::parse(&prefix, "prefix").map_err(|Invalid(why)| Error::invalid(why))?;
        for name in &types {
            name.parse::<EventKind>().map_err(|why| Error::invalid(format!("`types`: {why}")))?;
        }
        let query = self.query.unwrap_or_default();
        query.check().map_err(|Invalid(why)| Error::invalid(why))?;
        check_limits(self.batch_events, self.timeout_ms)?;
        Ok(Settings {
            delivery: Delivery::Events.into(),
            url: Some(self.url),
            prefix,
            types: types.into_iter().collect(),
            query: query.items().iter().cloned().map(Into::into).collect(),
            batch_events: self.batch_events.unwrap_or(BATCH_RECORDS_MAX as u64),
            timeout_ms: self.timeout_ms.unwrap_or(TIMEOUT_MS_MAX),
            ..Settings::default()
        })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Patch {
    paused: Option<bool>,
    position: Option<u64>,
    url: Option<String>,
    batch_events: Option<u64>,
    timeout_ms: Option<u64>,
}

fn check_limits(batch_events: Option<u64>, timeout_ms: Option<u64>) -> Result<()> {
    within("batch_events", batch_events.unwrap_or(1), 1..=BATCH_RECORDS_MAX as u64)?;
    within("timeout_ms", timeout_ms.unwrap_or(TIMEOUT_MS_MAX), 1_000..=TIMEOUT_MS_MAX)?;
    Ok(())
}

fn segment<T: for<'a> TryFrom<&'a str, Error = Invalid>>(uri: &Uri, index: usize) -> Result<T> {
    let parsed =
        path_segment(uri.path(), index).and_then(|text| T::try_from(&text).map_err(|Invalid(why)| why));
    parsed.map_err(|why| Error::new(Code::BadPath, why))
}

fn container(uri: &Uri) -> Result<ContainerName> {
    match uri.path().starts_with("/v1/basins/") {
        true => segment(uri, 2).map(ContainerName::Basin),
        false => segment(uri, 2).map(ContainerName::Bucket),
    }
}

fn names(uri: &Uri) -> Result<(ContainerName, SubscriptionName)> {
    Ok((container(uri)?, segment(uri, 4)?))
}

async fn list(access: Access, uri: Uri, Query(query): Query) -> Result<Response> {
    let container = container(&uri)?;
    let after = query.text("start_after")?.unwrap_or_default();
    let limit = query.u64("limit")?.and_then(|limit| usize::try_from(limit).ok());
    let limit = limit.filter(|limit| (1..=PAGE_MAX).contains(limit)).unwrap_or(PAGE_MAX);
    let service = authorize(&access, Operation::GetBasinConfig, &container)?;
    let page = service.subscriptions().manage().list_subscriptions(&container, &after, limit).await?;
    let mut items: Vec<_> = page.items.iter().map(describe).collect();
    // Each may have 1,000 of them.
    items.iter_mut().for_each(|item| drop(item.remove("streams")));
    Ok(respond::json(StatusCode::OK, &json!({"subscriptions": items, "has_more": page.has_more})))
}

async fn create(access: Access, uri: Uri, Json(body): Json<Create>) -> Result<Response> {
    let (container, name) = names(&uri)?;
    let service = authorize(&access, Operation::ReconfigureBasin, &container)?;
    let (position, settings) = (body.position, body.settings()?);
    let create = Box::pin(service.subscriptions().manage().subscribe(&container, &name, settings, position));
    let (status, provision) = audit(&access, "create-subscription", &container, &name).run(create).await?;
    let code = if provision == Provision::Created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(respond::json(code, &describe(&status)))
}

async fn show(access: Access, uri: Uri) -> Result<Response> {
    let (container, name) = names(&uri)?;
    let service = authorize(&access, Operation::GetBasinConfig, &container)?;
    let manage = service.subscriptions().manage();
    let status = manage.subscription_status(manage.subscription(&container, &name).await?).await?;
    Ok(respond::json(StatusCode::OK, &describe(&status)))
}

async fn change(
    access: Access,
    uri: Uri,
    Json(Patch { paused, position, url, batch_events, timeout_ms }): Json<Patch>,
) -> Result<Response> {
    let (container, name) = names(&uri)?;
    let service = authorize(&access, Operation::ReconfigureBasin, &container)?;
    let doc = service.subscriptions().manage().subscription(&container, &name).await?;
    authorize_wakes(&access, &doc.settings)?;
    let detail =
        json!({"name": name.as_str(), "paused": paused, "position": position, "new_url": url.is_some()});
    let audit = audit(&access, "change-subscription", &container, &name).detail(detail.to_string());
    check_limits(batch_events, timeout_ms)?;
    let change = Change { paused, position, url, batch_events, timeout_ms, ..Change::default() };
    let status =
        audit.run(Box::pin(service.subscriptions().manage().change_subscription(&doc, &change))).await?;
    Ok(respond::json(StatusCode::OK, &describe(&status)))
}

async fn delete(access: Access, uri: Uri) -> Result<StatusCode> {
    let (container, name) = names(&uri)?;
    let service = authorize(&access, Operation::ReconfigureBasin, &container)?;
    audit(&access, "delete-subscription", &container, &name)
        .run(service.subscriptions().manage().unsubscribe(&container, &name))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

impl From<subscriptions::Error> for Error {
    fn from(error: subscriptions::Error) -> Self {
        use subscriptions::Error as E;
        let code = match error {
            E::Other(error) => return from_durable(error),
            E::NotFound(_) => Code::SubscriptionNotFound,
            E::NoFeed(_) => Code::FeedNotFound,
            E::Taken(_) => Code::ResourceAlreadyExists,
            E::UrlRejected(_) | E::InvalidToken | E::Fenced | E::Claimed { .. } | E::NoWork => Code::Invalid,
        };
        Self::new(code, error.to_string())
    }
}
