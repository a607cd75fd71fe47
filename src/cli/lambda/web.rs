//! Runs Leat as a Lambda Web Function.
//!
//! It listens on a socket like a server, but leaves sweeps and deliveries to other functions. AWS kills the process one
//! second after SIGTERM, so the shutdown has a fixed budget and may cut requests off. The process also exits when its
//! credentials expire, since it cannot renew them. See `docs/design/lambda.md`.

use std::{ops::RangeInclusive, process::ExitCode, time::Duration};

use futures::{FutureExt, future::OptionFuture};
use tokio::sync::watch;

use crate::api;
use crate::cli::common::job::{Job, Outcome};
use crate::cli::common::{output::exit_code, signals::Signals};
use crate::cli::lambda::flags::{FunctionConfig, LambdaArgs};
use crate::cli::lambda::start;
use crate::lambda::{EmbeddedMetrics, WebFunction};
use crate::process::{Checker, ProcessKind, root_token};
use crate::runtime::{telemetry::traces::Traces, timeout::until};
use crate::serve::{self, Ended, Limits, Peers, Shutdown};
use crate::store::credentials_expired;
use crate::types::{access::Mode, time::Deadline};

/// The address on which AWS expects the server.
const ENDPOINT: &str = "AWS_LAMBDA_HTTP_ENDPOINT";
/// The timeout of the function, which AWS does not tell the process. If it is too high, AWS cuts responses off before
/// Leat ends them.
pub(crate) const TIMEOUT: &str = "LEAT_WEB_TIMEOUT_SECS";
/// The name of the function, which AWS does not tell the process.
pub(crate) const NAME: &str = "LEAT_WEB_FUNCTION_NAME";

const TIMEOUT_SECS: RangeInclusive<u64> = 1..=900;
/// The timeout that AWS uses if the function sets none.
const TIMEOUT_SECS_DEFAULT: u64 = 30;
const NAME_DEFAULT: &str = "leat-web";
/// The default memory budget. It is small because AWS bills the memory in use even while the process is idle, and
/// caches fill half of the budget and then stay full.
const MEMORY_MIB_DEFAULT: &str = "256";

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

/// Settings of a Web Function.
struct WebFunctionConfig {
    listen: String,
    /// Time after which AWS cuts a response.
    timeout: Duration,
    /// Name of the function in its metrics.
    name: String,
    function: FunctionConfig,
}

/// Checks the variables of a Web Function. It takes those of a classic function, and always streams its responses.
pub(crate) fn job(mut args: LambdaArgs, checker: &mut Checker<'_>) -> Job {
    if let Some(role) = checker
        .variable("LEAT_ROLE")
        .filter(|role| role != "lambda")
    {
        checker.problem(format!(
            "LEAT_ROLE is `{role}`, but a Web Function only answers requests: remove the variable, or use a classic function"
        ));
    }
    let listen = checker.variable(ENDPOINT).unwrap_or_default();
    if listen.is_empty() {
        checker.problem(format!(
            "{ENDPOINT} is not set: a Web Function listens on this address, such as 0.0.0.0:3000"
        ));
    }
    let name = checker
        .variable(NAME)
        .unwrap_or_else(|| NAME_DEFAULT.to_owned());
    let timeout_secs = checker
        .variable(TIMEOUT)
        .map_or(TIMEOUT_SECS_DEFAULT, |text| {
            checker.number(TIMEOUT, &text, TIMEOUT_SECS)
        });
    let (stores, mut log) = args.common.check(checker);
    log.otlp_endpoint = args.service.check_otlp_endpoint(checker);
    let memory_mib = &mut args.service.memory_mib;
    memory_mib.get_or_insert_with(|| MEMORY_MIB_DEFAULT.to_owned());
    let config = WebFunctionConfig {
        listen,
        timeout: Duration::from_secs(timeout_secs),
        name,
        function: FunctionConfig::check(checker, &args.service, stores),
    };
    Job::service(log, Mode::Write, |traces| run(config, traces))
}

/// Serves requests until a signal arrives or the credentials expire.
async fn run(config: WebFunctionConfig, traces: Option<Traces>) -> Outcome {
    let signals = Signals::for_server()?;
    let metrics = EmbeddedMetrics::start(config.name)?;
    let start = start(ProcessKind::WebFunction, config.function);
    let Some(started) = signals.during_start(start.boxed_local()).await else {
        return Ok(ExitCode::SUCCESS);
    };
    let (process, options) = started?;
    tokio::spawn(root_token::maintain(options.auth.clone()));
    let service = &process.service;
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

    let (stop, stopped) = watch::channel(0);
    let shutdown = Shutdown {
        signals: stopped,
        draining: process.draining.clone(),
        drain_timeout: DRAIN_TIMEOUT,
    };
    let serving = serve::run(Peers::Proxy, listener, app, None, limits, shutdown);
    let stopping = async {
        let cause = wait_for_cause(&signals).await;
        stop.send_replace(1);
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
