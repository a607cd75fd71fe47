//! `leat lambda`: assembles a Lambda function that serves requests or delivers the events of subscriptions.
//!
//! A function has no listener and no banner, because it fetches its invocations from AWS Lambda.

pub(super) mod flags;
pub(super) mod web;

use std::{process::ExitCode, sync::Arc};

use futures::FutureExt;

use crate::api::{self, ApiOptions, Loopback};
use crate::cli::common::job::{Job, Outcome};
use crate::cli::lambda::flags::{FunctionConfig, LambdaArgs, LambdaConfig};
use crate::lambda;
use crate::process::{BoxError, Checker, Process, ProcessKind, root_token, stores};
use crate::runtime::{priority::Priority, telemetry::traces::Traces};
use crate::service::subscriptions::{DeliveryOptions, DeliveryRole, record_store_url};
use crate::types::{access::Mode, time::Clock};

pub(super) fn job(args: LambdaArgs, checker: &mut Checker<'_>) -> Job {
    let (config, log) = args.check(checker);
    Job::service(log, Mode::Write, |traces| run(config, traces))
}

async fn run(config: LambdaConfig, traces: Option<Traces>) -> Outcome {
    let metrics = lambda::EmbeddedMetrics::start(config.name)?;
    let function = config.function;
    let own_queue = function
        .queue
        .clone()
        .filter(|_| function.is_delivery_function);
    let (process, options) = start(ProcessKind::Function, function).boxed_local().await?;
    let service = process.service.clone();
    if let Some(queue) = own_queue {
        let deliveries = lambda::run_deliveries(service, queue, &metrics);
        Priority::Background.scope(deliveries.boxed_local()).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let app = api::router(service.clone(), options);
    let options = lambda::Options {
        responses: config.responses,
        concurrency_max: config.concurrency_max,
        metrics,
        traces: traces.clone(),
    };
    let outcome = lambda::run(app, service, options).await;
    if let Some(traces) = traces {
        traces.flush().await;
    }
    outcome?;
    Ok(ExitCode::SUCCESS)
}

/// Opens the store of a classic function or a Web Function, and loads the root token at the same time.
async fn start(
    kind: ProcessKind,
    config: FunctionConfig,
) -> Result<(Process, ApiOptions), BoxError> {
    let clock = Clock::system();
    let auth = async { Ok(root_token::load(config.service.auth).await?) };
    let open = stores::open(&config.stores, kind.open_mode(), &clock);
    let (auth, (stores, _)) = tokio::try_join!(auth.boxed(), open.boxed())?;
    let role = if config.is_delivery_function {
        record_store_url(&*stores.combined, &config.stores.main).await;
        Some(DeliveryRole::Deliverer)
    } else {
        config.queue.is_none().then_some(DeliveryRole::WithoutQueue)
    };
    let mut options = config.service.options;
    options.deliveries = DeliveryOptions {
        role,
        queue: Some(Arc::new(lambda::Queue(config.queue))),
        webhooks: Some(config.receivers.webhooks(&auth, Loopback::Never)),
        allowed_queues: config.receivers.queues,
        url_check: None,
    };
    let process = Process::start(kind, stores, options);
    let options = ApiOptions {
        location: config.service.location,
        auth,
        long_poll: config.service.long_poll,
        ..process.api_options()
    };
    Ok((process, options))
}
