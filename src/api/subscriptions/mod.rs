//! The HTTP handlers that create, list, change and delete subscriptions.
//!
//! Subscriptions of buckets are created through the Durable Streams API, and only managed here. A subscription sends
//! records to an outside receiver, and a change can skip or resend events. So every change is authorized and written to
//! the audit log. The delivery itself is in `service/subscriptions`: see `docs/design/subscriptions.md`.

pub(super) mod requests;
pub(super) mod webhooks;

use axum::{Router, response::Response, routing::get};
use futures::FutureExt;
use http::{Extensions, StatusCode, Uri};
use serde::Serialize;
use serde_json::json;

use crate::api::destructive::{Deletion, check_query};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::request::uri::path_segment;
use crate::api::http::respond;
use crate::api::http::security::access::Access;
use crate::api::http::security::audit::Audit;
use crate::api::http::security::subscriptions::{audit, authorize, authorize_wakes, describe};
use crate::api::state::Api;
use crate::api::subscriptions::requests::{Create, Update, parse_history};
use crate::api::v1::error::{Code, Error, Result, from_durable};
use crate::api::v1::extract::{Json, Query};
use crate::service::{events::PageSize, s2::StreamRef, subscriptions};
use crate::types::limits::BATCH_METERED_BYTES_MAX;
use crate::types::name::{BasinName, ContainerName, StreamName};
use crate::types::{access::Operation, error::Invalid, event::Declined};
use crate::types::{stream::Provision, subscription::SubscriptionName};

/// Subscriptions, parked events or timers in a page of a listing.
const PAGE_MAX: usize = 100;

pub(super) fn routes() -> Router<Api> {
    let one = || get(show).patch(change).delete(delete);
    Router::new()
        .route("/v1/subscriptions/failing", get(list_failing))
        .route("/v1/basins/{basin}/subscriptions", get(list))
        .route("/v1/basins/{basin}/subscriptions/{name}", one().put(create))
        .route(
            "/v1/basins/{basin}/subscriptions/{name}/parked",
            get(list_parked),
        )
        .route(
            "/v1/basins/{basin}/subscriptions/{name}/timers",
            get(list_timers),
        )
        .route("/v1/buckets/{bucket}/subscriptions", get(list))
        .route("/v1/buckets/{bucket}/subscriptions/{name}", one())
}

fn segment<T: for<'a> TryFrom<&'a str, Error = Invalid>>(uri: &Uri, index: usize) -> Result<T> {
    let parsed = path_segment(uri.path(), index)
        .and_then(|text| T::try_from(&text).map_err(|Invalid(why)| why));
    parsed.map_err(|why| Error::new(Code::BadPath, why))
}

fn container(uri: &Uri) -> Result<ContainerName> {
    if uri.path().starts_with("/v1/basins/") {
        segment(uri, 2).map(ContainerName::Basin)
    } else {
        segment(uri, 2).map(ContainerName::Bucket)
    }
}

fn names(uri: &Uri) -> Result<(ContainerName, SubscriptionName)> {
    Ok((container(uri)?, segment(uri, 4)?))
}

fn page_size(limit: Option<u64>) -> usize {
    limit
        .and_then(|limit| usize::try_from(limit).ok())
        .filter(|limit| (1..=PAGE_MAX).contains(limit))
        .unwrap_or(PAGE_MAX)
}

/// The size of a page of parked events or timers, which must fit into a response of the request's gateway.
fn event_page_size(limit: Option<u64>, extensions: &Extensions) -> PageSize {
    let gateway_bytes_max = GatewayLimits::of(extensions)
        .and_then(|gateway| gateway.json_batch_bytes_max())
        .unwrap_or(u64::MAX);
    PageSize {
        events: page_size(limit),
        bytes: gateway_bytes_max.min(BATCH_METERED_BYTES_MAX),
    }
}

async fn list_failing(access: Access) -> Result<Response> {
    let manage = access
        .account(Operation::ListBasins)?
        .subscriptions()
        .manage();
    let page = manage
        .failing_subscriptions(|container| {
            authorize(&access, Operation::GetBasinConfig, container).is_ok()
        })
        .await?;
    let items: Vec<_> = page
        .items
        .iter()
        .map(|entry| json!({entry.container.kind(): entry.container.as_str(), "name": entry.name.as_str()}))
        .collect();
    Ok(respond::json(
        StatusCode::OK,
        &json!({"subscriptions": items, "is_complete": !page.has_more}),
    ))
}

async fn list_parked(
    access: Access,
    uri: Uri,
    extensions: Extensions,
    Query(query): Query,
) -> Result<Response> {
    // A struct instead of `json!`, whose `Value` would round large numbers in the data of events.
    #[derive(Serialize)]
    struct Body<T> {
        has_more: bool,
        parked: Vec<T>,
    }
    let (container, name) = names(&uri)?;
    let from = query
        .u64("start_after")?
        .map_or(0, |position| position.saturating_add(1));
    let size = event_page_size(query.u64("limit")?, &extensions);
    let subscriptions = authorize(&access, Operation::GetBasinConfig, &container)?.subscriptions();
    let doc = subscriptions
        .manage()
        .subscription(&container, &name)
        .await?;
    let page = subscriptions.parking().list(&doc, from, size).await?;
    Ok(respond::json(
        StatusCode::OK,
        &Body {
            has_more: page.has_more,
            parked: page.items,
        },
    ))
}

async fn list_timers(
    access: Access,
    uri: Uri,
    extensions: Extensions,
    Query(query): Query,
) -> Result<Response> {
    #[derive(Serialize)]
    struct Body<T> {
        timers: Vec<T>,
        has_more: bool,
        cursor: Option<String>,
    }
    let (container, name) = names(&uri)?;
    // An ignored filter would make the list look like that of one entity.
    query.check_known(&["cursor", "limit", "link"])?;
    let cursor = query.text("cursor")?;
    let size = event_page_size(query.u64("limit")?, &extensions);
    let service = authorize(&access, Operation::GetBasinConfig, &container)?;
    let manage = service.subscriptions().manage();
    let doc = manage.subscription(&container, &name).await?;
    let page = manage.list_timers(doc, cursor.as_deref(), size).await?;
    let body = Body {
        timers: page.timers,
        has_more: page.cursor.is_some(),
        cursor: page.cursor,
    };
    Ok(respond::json(StatusCode::OK, &body))
}

async fn list(access: Access, uri: Uri, Query(query): Query) -> Result<Response> {
    let container = container(&uri)?;
    let after = query.text("start_after")?.unwrap_or_default();
    let limit = page_size(query.u64("limit")?);
    let service = authorize(&access, Operation::GetBasinConfig, &container)?;
    let page = service
        .subscriptions()
        .manage()
        .list_subscriptions(&container, &after, limit)
        .await?;
    let mut items: Vec<_> = page.items.iter().map(describe).collect();
    // A list leaves out the streams, because each subscription may have 1,000.
    for item in &mut items {
        item.remove("streams");
    }
    Ok(respond::json(
        StatusCode::OK,
        &json!({"subscriptions": items, "has_more": page.has_more}),
    ))
}

async fn create(access: Access, uri: Uri, Json(body): Json<Create>) -> Result<Response> {
    let (container, name) = names(&uri)?;
    let service = authorize(&access, Operation::ReconfigureBasin, &container)?;
    let position = body.position;
    let history = parse_history(body.history.as_deref())?;
    let (mut settings, tuning) = body.check()?;
    tuning.apply(service.subscriptions(), &mut settings).await?;
    let manage = service.subscriptions().manage();
    if let ContainerName::Basin(basin) = &container
        && let Some(stream) = manage
            .stream_to_index(&container, &name, &settings)
            .boxed()
            .await?
    {
        // A request that will be refused must not change the stream.
        manage
            .check_will_be_delivered(&container, &name, &settings)
            .boxed()
            .await?;
        index(&access, basin, &stream).boxed().await?;
    }
    let create = Box::pin(manage.subscribe(&container, &name, settings, position, history));
    let (status, provision) = audit(&access, "create-subscription", &container, &name)
        .run(create)
        .await?;
    let code = if provision == Provision::Created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok(respond::json(code, &describe(&status)))
}

/// Gives a stream the event index that timers need. This takes the same permission as `PUT …/index`.
async fn index(access: &Access, basin: &BasinName, name: &StreamName) -> Result<()> {
    let (service, name) = access.stream(&[Operation::ReconfigureStream], basin, name)?;
    let audit = Audit::stream(access, Operation::ReconfigureStream, basin, &name)
        .detail("index".to_owned());
    let stream = StreamRef::new(basin.clone(), name);
    audit
        .in_steps()
        .run(service.events().build_index(&stream))
        .await?;
    Ok(())
}

async fn show(access: Access, uri: Uri) -> Result<Response> {
    let (container, name) = names(&uri)?;
    let service = authorize(&access, Operation::GetBasinConfig, &container)?;
    let manage = service.subscriptions().manage();
    let status = manage
        .subscription_status(manage.subscription(&container, &name).await?)
        .await?;
    Ok(respond::json(StatusCode::OK, &describe(&status)))
}

async fn change(access: Access, uri: Uri, Json(body): Json<Update>) -> Result<Response> {
    let (container, name) = names(&uri)?;
    let service = authorize(&access, Operation::ReconfigureBasin, &container)?;
    check_query(&uri, &[])?;
    let doc = service
        .subscriptions()
        .manage()
        .subscription(&container, &name)
        .await?;
    authorize_wakes(&access, &doc.settings)?;
    let audit =
        audit(&access, "change-subscription", &container, &name).detail(body.for_audit(&name));
    body.check_keeps_receiver(&doc.settings)?;
    body.check_keeps_when(&doc.settings)?;
    let change = body.check()?;
    let status = audit
        .run(Box::pin(
            service
                .subscriptions()
                .manage()
                .change_subscription(&doc, &change),
        ))
        .await?;
    Ok(respond::json(StatusCode::OK, &describe(&status)))
}

async fn delete(access: Access, uri: Uri, deletion: Deletion) -> Result<StatusCode> {
    let (container, name) = names(&uri)?;
    let service = authorize(&access, Operation::ReconfigureBasin, &container)?;
    deletion.check_is_bare()?;
    audit(&access, "delete-subscription", &container, &name)
        .run(
            service
                .subscriptions()
                .manage()
                .unsubscribe(&container, &name),
        )
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

impl From<subscriptions::Error> for Error {
    fn from(error: subscriptions::Error) -> Self {
        use subscriptions::Error as E;
        let code = match error {
            E::Other(error) => return from_durable(error),
            E::OtherHistory => return Declined::OtherHistory.into(),
            E::NotFound(_) => Code::SubscriptionNotFound,
            E::NoFeed(_) => Code::FeedNotFound,
            E::Taken(_) => Code::ResourceAlreadyExists,
            E::UrlRejected(_) | E::InvalidToken | E::Fenced | E::Claimed { .. } | E::NoWork => {
                Code::Invalid
            }
        };
        Self::new(code, error.to_string())
    }
}
