//! The custom resource of CloudFormation that creates the stream and subscribes, at each deployment.

use std::time::Duration;

use lambda_runtime::{Error, LambdaEvent, service_fn};
use leat::reactions::Subscription;
use serde::Deserialize;
use serde_json::json;

use crate::events::shop_in;
use crate::lambda::open_store;
use crate::reactions;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct StackRequest {
    request_type: String,
    #[serde(rename = "ResponseURL")]
    response_url: String,
    stack_id: String,
    request_id: String,
    logical_resource_id: String,
    physical_resource_id: Option<String>,
    resource_properties: Properties,
}

/// CloudFormation passes numbers as text.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Properties {
    queue: String,
    seconds_to_pay: String,
}

pub async fn run() -> Result<(), Error> {
    // reqwest needs a provider for TLS. An error means that it has one already.
    #[allow(deprecated, reason = "Leat brings `ring`, and no other provider")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    lambda_runtime::run(service_fn(respond)).await
}

/// CloudFormation waits for a response at its URL, also after a failure.
async fn respond(event: LambdaEvent<StackRequest>) -> Result<(), Error> {
    let request = event.payload;
    let outcome = match request.request_type.as_str() {
        // The data outlasts the stack.
        "Delete" => Ok(()),
        _ => prepare_store(request.resource_properties).await,
    };
    let (status, reason) = match outcome {
        Ok(()) => ("SUCCESS", String::new()),
        Err(error) => ("FAILED", error.to_string().chars().take(1_000).collect()),
    };
    let response = json!({
        "Status": status,
        "Reason": reason,
        "StackId": request.stack_id,
        "RequestId": request.request_id,
        "LogicalResourceId": request.logical_resource_id,
        "PhysicalResourceId": request.physical_resource_id.as_deref().unwrap_or("shop"),
    });
    reqwest::Client::new()
        .put(request.response_url)
        .body(response.to_string())
        .send()
        .await?
        .error_for_status()?;
    Ok(())
}

async fn prepare_store(properties: Properties) -> Result<(), Error> {
    let time_to_pay = Duration::from_secs(properties.seconds_to_pay.parse()?);
    let leat = open_store().await?;
    let shop = shop_in(&leat)?;
    shop.set_up().await?;
    reactions::subscribe(&shop, Subscription::to_queue(properties.queue), time_to_pay).await?;
    leat.close().await;
    Ok(())
}
