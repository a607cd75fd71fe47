//! A ticket shop whose event store runs inside its own process, on a folder or on a bucket.

mod api;
mod commands;
mod events;
mod lambda;
mod local;
mod mail;
mod models;
mod reactions;
#[cfg(test)]
mod tests;

use std::env;
use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).init();
    let outcome = match env::var("SHOP_FUNCTION") {
        Ok(function) => lambda::run(&function).await,
        Err(_) => local::run().await,
    };
    if let Err(error) = outcome {
        tracing::error!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}
