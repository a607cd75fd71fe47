//! Runs the API, the event store and the reactions in one process on your machine.

use std::env;
use std::time::Duration;

use axum::BoxError;
use leat::Leat;
use leat::reactions::Subscription;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::events::shop_in;
use crate::mail::LogMailer;
use crate::{api, reactions};

pub async fn run() -> Result<(), BoxError> {
    let port = number_in("PORT")?.unwrap_or(3000);
    let time_to_pay = Duration::from_secs(number_in("SECONDS_TO_PAY")?.unwrap_or(900));
    let listener = TcpListener::bind(format!("127.0.0.1:{port}"))
        .await
        .map_err(|error| format!("cannot listen on port {port}, so set PORT: {error}"))?;
    let url = format!("http://{}", listener.local_addr()?);

    let leat = Leat::builder("./leat-data")
        .deliver_locally()
        .open()
        .await?;
    let shop = shop_in(&leat)?;
    shop.set_up().await?;
    let webhook = Subscription::to_url(format!("{url}/reactions"));
    reactions::subscribe(&shop, webhook, time_to_pay).await?;

    let handler = reactions::handler(&shop, LogMailer);
    let app = api::router(shop, "a local hash key").route("/reactions", handler.route());
    // Listen for Ctrl-C before serving a request, so that an early signal also closes the store.
    let mut ctrl_c = signal(SignalKind::interrupt())?;
    tokio::spawn(axum::serve(listener, app).into_future());
    tracing::info!("The shop is open at {url}");

    ctrl_c.recv().await;
    leat.close().await;
    Ok(())
}

fn number_in(variable: &str) -> Result<Option<u64>, String> {
    let number = env::var(variable).ok().map(|text| text.parse()).transpose();
    number.map_err(|error| format!("{variable} must be a whole number: {error}"))
}
