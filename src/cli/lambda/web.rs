//! Runs Leat as a Lambda Web Function.
//!
//! It listens on a socket like a server, but leaves sweeps and deliveries to other functions. AWS kills the process one
//! second after SIGTERM, so the shutdown has a fixed budget and may cut requests off. The process also exits when its
//! credentials expire, since it cannot renew them. See `docs/design/lambda.md`.

use std::{process::ExitCode, time::Duration};

use futures::future::OptionFuture;
use tokio::sync::mpsc;

use crate::api;
use crate::cli::common::output::exit_code;
use crate::cli::common::signals::Signals;
use crate::cli::common::subscriptions::SubscriptionConfig;
use crate::cli::config::Stores;
use crate::cli::lambda::start_function;
use crate::cli::lambda::web_flags::WebFunctionConfig;
use crate::lambda::{EmbeddedMetrics, WebFunction};
use crate::library::Process;
use crate::process::root_token;
use crate::process::stores::BoxError;
use crate::runtime::{telemetry::traces::Traces, timeout::until};
use crate::serve::{self, Ended, Limits, Peers, Shutdown};
use crate::store::credentials_expired;
use crate::types::time::Deadline;

/// Twice the requests that AWS sends at once. The rest of the 1,024 file descriptors is left for connections to S3 and SQS.
const CONNECTIONS_MAX: usize = 256;
/// Time that running requests have to finish after SIGTERM.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);
/// Time from SIGTERM to the end of the process. AWS kills it after a second.
const STOP_TIMEOUT: Duration = Duration::from_millis(800);

/// Why a Web Function stops.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StopCause {
    Signal,
    ExpiredCredentials,
}

/// Serves requests until a signal arrives or the credentials expire.
pub(crate) async fn run(
    config: WebFunctionConfig,
    stores: &Stores,
    subscriptions: &SubscriptionConfig,
    traces: Option<Traces>,
) -> Result<ExitCode, BoxError> {
    let signals = Signals::for_server()?;
    let metrics = EmbeddedMetrics::start(config.name)?;
    let start = start_function(config.service, stores, subscriptions, Process::WebFunction);
    let Some(started) = signals.during_start(Box::pin(start)).await else {
        return Ok(ExitCode::SUCCESS);
    };
    let (leat, options) = started?;
    tokio::spawn(root_token::maintain(options.auth.clone()));
    let service = leat.service();
    let function = WebFunction {
        service: service.clone(),
        metrics,
        timeout: config.timeout,
    };
    let app = function.wrap(api::router(service.clone(), options));
    let limits = Limits {
        connections_max: CONNECTIONS_MAX,
        memory: service.memory().clone(),
        ..Limits::default()
    };
    // Listen only when everything is ready, because AWS sends requests as soon as the port accepts a connection.
    let listener = serve::listen(&config.listen).await?;
    tracing::info!(
        address = %listener.local_addr()?,
        timeout_secs = config.timeout.as_secs(),
        request_memory_mib = limits.memory.bytes_max() >> 20,
        "running as a Lambda Web Function"
    );
    tokio::spawn(function.clone().maintain());

    let (stop, stopped) = mpsc::channel(1);
    let shutdown = Shutdown {
        signals: stopped,
        draining: leat.draining().clone(),
        drain_timeout: DRAIN_TIMEOUT,
    };
    let serving = serve::run_for(Peers::Proxy, listener, app, None, limits, shutdown);
    let stopping = async {
        let cause = wait_for_cause(&signals).await;
        let _ = stop.send(()).await;
        (cause, Deadline::after(STOP_TIMEOUT))
    };
    let (ended, (cause, deadline)) = tokio::join!(serving, stopping);
    if let Ended::TimedOut(connections) = ended {
        tracing::error!(connections, "some requests did not finish in time");
    }
    let send_traces = OptionFuture::from(traces.as_ref().map(Traces::flush));
    tokio::join!(function.finish(deadline), until(deadline, send_traces));
    Ok(exit_code(
        cause == StopCause::Signal && ended == Ended::Drained,
    ))
}

/// Waits for a signal, or for the credentials to expire. They are in environment variables, so only a new process gets
/// new ones.
async fn wait_for_cause(signals: &Signals) -> StopCause {
    tokio::select! {
        () = signals.first() => StopCause::Signal,
        code = credentials_expired() => {
            tracing::error!(code, "the AWS credentials have expired, so this process ends and AWS starts another one");
            StopCause::ExpiredCredentials
        }
    }
}
