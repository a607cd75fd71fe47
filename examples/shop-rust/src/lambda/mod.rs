//! The three functions of `template.yaml`. Each opens the bucket itself, and calls no other function.

mod setup;

use std::env;

use aws_config::{BehaviorVersion, retry::RetryConfig};
use aws_sdk_secretsmanager::error::DisplayErrorContext;
use aws_smithy_http_client::tls::{Provider, rustls_provider::CryptoMode};
use axum::extract::State;
use axum::middleware::map_response_with_state;
use axum::response::Response;
use lambda_runtime::{Error, LambdaEvent, service_fn};
use leat::Leat;
use leat::reactions::SqsBatch;

use crate::events::shop_in;
use crate::mail::LogMailer;
use crate::{api, reactions};

pub async fn run(function: &str) -> Result<(), Error> {
    match function {
        "api" => serve_api().await,
        "reactions" => react().await,
        "setup" => setup::run().await,
        _ => Err(format!("SHOP_FUNCTION is `{function}`: use api, reactions or setup").into()),
    }
}

async fn serve_api() -> Result<(), Error> {
    let (leat, hash_key) = tokio::try_join!(open_store(), read_hash_key())?;
    let app = api::router(shop_in(&leat)?, &hash_key);
    lambda_http::run(app.layer(map_response_with_state(leat, wait_until_idle))).await
}

/// Lets Leat finish its background work, because Lambda freezes the process after the response.
async fn wait_until_idle(State(leat): State<Leat>, response: Response) -> Response {
    leat.wait_until_idle().await;
    response
}

async fn react() -> Result<(), Error> {
    let shop = shop_in(&open_store().await?)?;
    let handler = &reactions::handler(&shop, LogMailer).report_batch_item_failures();
    lambda_runtime::run(service_fn(|event: LambdaEvent<SqsBatch>| async move {
        let response = handler.handle_sqs(event.payload, event.context.deadline);
        response.await.map_err(Error::from)
    }))
    .await
}

async fn open_store() -> Result<Leat, Error> {
    let builder = Leat::builder(&variable("STORE")?)
        .delivery_queue(&variable("DELIVERY_QUEUE")?)
        .allow_receivers([variable("REACTIONS_QUEUE")?]);
    Ok(builder.open().await?)
}

async fn read_hash_key() -> Result<String, Error> {
    let http_client = aws_smithy_http_client::Builder::new()
        .tls_provider(Provider::Rustls(CryptoMode::Ring))
        .build_https();
    // The default of three attempts ends within 0.15 s, so a short outage would fail the start. Seven take up to 3 s.
    let config = aws_config::defaults(BehaviorVersion::latest())
        .retry_config(RetryConfig::standard().with_max_attempts(7))
        .http_client(http_client)
        .load()
        .await;
    let secret = aws_sdk_secretsmanager::Client::new(&config)
        .get_secret_value()
        .secret_id(variable("HASH_KEY_SECRET")?)
        .send()
        .await
        .map_err(|error| format!("cannot read the hash key: {}", DisplayErrorContext(error)))?;
    Ok(secret.secret_string.ok_or("the hash key is not a text")?)
}

fn variable(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}
