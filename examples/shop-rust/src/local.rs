//! Runs the API, the event store and the reactions in one process. Several instances can share a store.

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

    let store = env::var("STORE").unwrap_or_else(|_| "./leat-data".to_owned());
    let leat = Leat::open(&store).await?;
    let shop = shop_in(&leat)?;
    shop.set_up().await?;
    reactions::subscribe(&shop, Subscription::to_handler(), time_to_pay).await?;

    // Listen for signals before any work begins, so that an early one also closes the store.
    let mut ctrl_c = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    reactions::handler(&shop, LogMailer).start().await?;
    let app = api::router(shop, "a local hash key");
    tokio::spawn(axum::serve(listener, app).into_future());
    tracing::info!("The shop is open at {url}");

    tokio::select! {
        _ = ctrl_c.recv() => {}
        _ = terminate.recv() => {}
    }
    // This waits for the running reactions. Other instances continue with the next event.
    leat.close().await;
    Ok(())
}

fn number_in(variable: &str) -> Result<Option<u64>, String> {
    let number = env::var(variable).ok().map(|text| text.parse()).transpose();
    number.map_err(|error| format!("{variable} must be a whole number: {error}"))
}
