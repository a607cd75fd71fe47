//! `leat lambda`: assembles a Lambda function that serves requests or delivers the events of subscriptions.
//!
//! A function has no listener and no banner, because it fetches its invocations from AWS Lambda.

pub(crate) mod web;
pub(crate) mod web_flags;

use std::{process::ExitCode, sync::Arc};

use crate::api::{self, ApiOptions, Loopback};
use crate::cli::common::store_url;
use crate::cli::common::subscriptions::SubscriptionConfig;
use crate::cli::config::{LambdaConfig, ServiceConfig, Stores};
use crate::lambda;
use crate::library::{Leat, Process};
use crate::process::root_token;
use crate::process::stores::{BoxError, open};
use crate::runtime::{priority::Priority, telemetry::traces::Traces};
use crate::service::subscriptions::DeliveryRole;
use crate::types::time::Clock;

pub(crate) async fn run(
    config: LambdaConfig,
    stores: &Stores,
    subscriptions: SubscriptionConfig,
    traces: Option<Traces>,
) -> Result<ExitCode, BoxError> {
    let metrics = lambda::EmbeddedMetrics::start(config.name)?;
    let start = start_function(config.service, stores, &subscriptions, Process::Function);
    let (leat, options) = Box::pin(start).await?;
    let service = leat.service().clone();
    let clock = options.clock.clone();
    if subscriptions.is_delivery_function
        && let Some(queue) = subscriptions.queue
    {
        let deliveries = Box::pin(lambda::run_deliveries(service, queue, clock, &metrics));
        Priority::Background.scope(deliveries).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let app = api::router(service.clone(), options);
    let options = lambda::Options {
        responses: config.responses,
        concurrency_max: config.concurrency_max,
        metrics,
        traces: traces.clone(),
    };
    let outcome = lambda::run(app, service, clock, options).await;
    if let Some(traces) = traces {
        traces.flush().await;
    }
    outcome?;
    Ok(ExitCode::SUCCESS)
}

/// Opens the store of a classic function or a Web Function, and loads the root token at the same time.
pub(crate) async fn start_function(
    config: ServiceConfig,
    stores: &Stores,
    subscriptions: &SubscriptionConfig,
    process: Process,
) -> Result<(Leat, ApiOptions), BoxError> {
    let clock = Clock::system();
    let auth = async { root_token::load(config.auth).await.map_err(BoxError::from) };
    let open = Box::pin(open(stores, process.open_mode(), &clock));
    let (auth, (store, _)) = tokio::try_join!(Box::pin(auth), open)?;
    if subscriptions.is_delivery_function {
        store_url::record(&*store, stores).await;
    }
    let leat = Leat::start(store, stores, clock, config.options, process);
    let copy_check = leat.service().subscriptions().copy_check();
    if subscriptions.is_delivery_function {
        copy_check.set_role(DeliveryRole::Deliverer);
    } else if subscriptions.queue.is_none() {
        copy_check.set_role(DeliveryRole::WithoutQueue);
    }
    leat.allow_receivers(&auth, subscriptions.receivers.clone(), Loopback::Never);
    let queue = Arc::new(lambda::Queue(subscriptions.queue.clone()));
    leat.service().subscriptions().set_delivery_queue(queue);
    let options = ApiOptions {
        location: config.location,
        auth,
        long_poll: config.long_poll,
        ..leat.api_options()
    };
    Ok((leat, options))
}
