//! The entry point of the program: assembles the parts that each command needs, and runs it.
//!
//! The configuration is checked first, and a server listens only after its store has passed the startup checks. On a
//! signal, it drains its requests, stops its background work, and then hands its deliveries and its journal over. A
//! second signal or a crash skips those steps, which loses no acknowledged record but can duplicate deliveries.
//!
//! `main.rs` only calls [`main`], because async code would be compiled again for the program.
//!
//! Exit codes: 0 success, 1 the command failed, found a problem or was interrupted, 2 wrong usage.

mod backup;
mod events;
mod place;
mod repair;
mod retention;
mod transfer;
mod web_function;

use std::io::{self, Write};
use std::{net::SocketAddr, process::ExitCode, sync::Arc, time::Duration};

use metrics_exporter_prometheus::PrometheusHandle;
use tokio::task::JoinHandle;

use crate::api::{self, Allowed, ApiOptions, Auth, BrowserAccess, Forwarder, Loopback};
use crate::config::root_token;
use crate::config::stores::{
    self, BoxError, StorePair, check_is_lost, for_command, open, open_both,
};
use crate::config::{
    Command, InspectConfig, Invocation, LambdaConfig, LogConfig, RecoverConfig, Role, ServeConfig,
    ServiceConfig, SetupConfig, Stores, SweepConfig, UsageError, environment,
    subscriptions::SubscriptionConfig,
    tools::{Tool, advice},
};
use crate::lambda;
use crate::library::{Leat, Process};
use crate::runtime::priority::Priority;
use crate::runtime::progress::Progress;
use crate::runtime::telemetry::{self, OutputFormat, traces::Traces};
use crate::serve::{self, Certificate, Ended, Shutdown};
use crate::service::Service;
use crate::storage::placement::Placement;
use crate::storage::startup::{self, OpenMode};
use crate::store::{BoundedStore, Retrying};
use crate::sweeper::{self, Sweeper};
use crate::tools::inspect::{Inspector, Listing};
use crate::tools::recover;
use crate::tools::setup::Setup;
use crate::types::error::describe;
use crate::types::time::{Clock, Deadline};

/// How often the metrics recorder moves its samples into histogram buckets.
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the command that the arguments and variables of this process select.
#[must_use]
pub fn main() -> ExitCode {
    if let Err(why) = environment::clean() {
        return usage(&UsageError::Values(vec![why]));
    }
    let config = match Invocation::from_process() {
        Ok(config) => config,
        Err(UsageError::CommandLine(error)) => {
            return match advice(&error) {
                Some(line) => usage(&UsageError::Values(vec![line])),
                None => usage(&UsageError::CommandLine(error)),
            };
        }
        Err(error) => return usage(&error),
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(run(config)),
        Err(error) => Err(error.into()),
    };
    outcome.unwrap_or_else(|error| fail(&describe(&*error)))
}

async fn run(config: Invocation) -> Result<ExitCode, BoxError> {
    serve::install_crypto();
    let LogConfig {
        format,
        filter,
        otlp_endpoint,
    } = &config.log;
    let traces = telemetry::start_log(*format, filter, otlp_endpoint.as_deref())?;
    for line in environment::misspelled_variables() {
        tracing::warn!("{line}");
    }
    let stores = &config.stores;
    let subscriptions = config.subscriptions;
    let outcome = match config.command {
        Command::Role(role) => {
            let serves_clients = matches!(*role, Role::Serve(_) | Role::Lambda(_));
            let run = Box::pin(run_role(*role, stores, subscriptions, traces.clone()));
            if serves_clients {
                run.await
            } else {
                Priority::Background.scope(run).await
            }
        }
        Command::Tool(tool) => {
            Priority::Background
                .scope(Box::pin(run_tool(*tool, stores)))
                .await
        }
        Command::WebFunction(function) => {
            Box::pin(web_function::run(*function, stores, &subscriptions)).await
        }
    };
    if let Some(traces) = traces {
        traces.flush().await;
    }
    outcome
}

async fn run_role(
    role: Role,
    stores: &Stores,
    subscriptions: SubscriptionConfig,
    traces: Option<Traces>,
) -> Result<ExitCode, BoxError> {
    match role {
        Role::Serve(serve) => run_server(serve, stores, subscriptions.receivers)
            .await
            .map(|ended| match ended {
                Ended::Drained => ExitCode::SUCCESS,
                Ended::TimedOut(connections) => fail(&format!(
                    "the requests of {connections} connections did not finish in time"
                )),
                Ended::Interrupted(connections) => fail(&format!(
                    "stopped by a second signal, with {connections} open connections"
                )),
            }),
        Role::Lambda(lambda) => Box::pin(run_lambda(lambda, stores, subscriptions, traces)).await,
        Role::Health(address) => {
            serve::check_health(&address).await?;
            Ok(ExitCode::SUCCESS)
        }
        Role::Setup(setup) => run_setup(setup, stores).await,
        Role::Sweep(sweep) => run_sweep(sweep, stores).await,
        Role::Recover(recover) => run_recover(recover, stores).await,
        Role::Inspect(inspect) => run_inspect(&inspect, Listing::All, stores).await,
        Role::SweepFunction(sweep) => run_sweep_function(sweep, stores, subscriptions.queue).await,
    }
}

async fn run_tool(tool: Tool, stores: &Stores) -> Result<ExitCode, BoxError> {
    match tool {
        Tool::Backup(config) => return Box::pin(backup::run(config, stores)).await,
        Tool::Export(config) => return Box::pin(transfer::export(config, stores)).await,
        Tool::LargestStreams(config, count) => {
            return Box::pin(run_inspect(&config, Listing::Largest(count), stores)).await;
        }
        Tool::OrphanSweep(config) => return Box::pin(run_orphan_sweep(config, stores)).await,
        Tool::Completions(script) => Stdout.write_all(&script)?,
        Tool::Events(config) => Box::pin(events::run(&config)).await?,
        Tool::Import(config) => Box::pin(transfer::import(config, stores)).await?,
        Tool::Retention(config) => Box::pin(retention::run(config, stores)).await?,
        Tool::Repair(config) => Box::pin(repair::run(config, stores)).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_server(
    config: ServeConfig,
    stores: &Stores,
    receivers: Vec<String>,
) -> Result<Ended, BoxError> {
    let mut limits = serve::Limits::of_process();
    let metrics = telemetry::start_metrics()?;
    let signals = serve::signals()?;
    // A second listener for the same signals, for the shutdown work after the last request.
    let mut later_signals = serve::signals()?;
    let token = config.service.auth.in_shell();
    let auth = root_token::load(config.service.auth).await?;

    let clock = Clock::system();
    let certificate = config
        .tls
        .map(|files| Certificate::load(files.cert, files.key, clock.clone()));
    let certificate = certificate.transpose()?;
    let tls = certificate
        .as_ref()
        .map(Certificate::acceptor)
        .transpose()?;
    let process = Process::Server {
        sweep_interval: config.sweep_interval,
    };
    let (store, opened) = open(stores, process.open_mode(), &clock).await?;
    place::warn_if_copied(&*store, stores).await;
    let listener = serve::listen(&config.listen).await?;
    let own_address = listener.local_addr()?;
    let mut options = config.service.options;
    if let Some(journal) = &mut options.engine.journal
        && stores.main.bucket().is_some()
    {
        journal.address = journal
            .address
            .take()
            .or_else(|| address_for_others(own_address, tls.is_some()));
    }
    let leat = Leat::start(store, stores, clock, options, process);
    let loopback = if matches!(auth, Auth::Open) && own_address.ip().is_loopback() {
        Loopback::Allowed
    } else {
        Loopback::IfNamed
    };
    leat.allow_receivers(&auth, receivers, loopback);
    let service = leat.service();
    let engine = service.engine().options();
    let address = engine
        .journal
        .as_ref()
        .and_then(|journal| journal.address.clone());
    let store_id = opened.record.id.to_string();
    let forwarder =
        address.map(|address| Forwarder::new(address, store_id, &auth, engine.write_timeout));
    let forwarder = forwarder.transpose()?;
    let others = forwarder
        .clone()
        .map(|forwarder| tokio::spawn(forwarder.find_others(service.clone())));
    let scheme = if tls.is_some() { "https" } else { "http" };
    let options = ApiOptions {
        metrics: Some(metrics.clone()),
        location: config.service.location,
        auth: auth.clone(),
        browsers: browser_access(&auth, own_address, config.hosts, config.origins),
        scheme,
        long_poll: config.service.long_poll,
        forwarder,
        ..leat.api_options()
    };
    let app = api::router(service.clone(), options);
    let url = format!("{scheme}://{own_address}");
    let data = stores::describe(stores, opened.is_new());
    // A server without a working stdout still serves requests.
    let _ = Stdout.write_all(serve::banner(&url, &data, &auth, &token).as_bytes());

    let metrics_task = tokio::spawn(maintain_metrics(metrics));
    let certificate_task = certificate.map(|certificate| tokio::spawn(certificate.maintain()));
    let token_task = tokio::spawn(root_token::maintain(auth));
    let shutdown = Shutdown {
        signals,
        draining: leat.draining().clone(),
        drain_timeout: config.drain_timeout,
    };
    limits.memory = service.memory().clone();
    let drain_end = async {
        later_signals.recv().await;
        leat.limit_deliveries(config.drain_timeout);
        Deadline::after(config.drain_timeout)
    };
    let (mut ended, drain_end) =
        tokio::join!(serve::run(listener, app, tls, limits, shutdown), drain_end);
    others.iter().for_each(JoinHandle::abort);
    leat.stop(config.drain_timeout).await;
    if !matches!(ended, Ended::Interrupted(_)) {
        tokio::select! {
            () = leat.hand_over(drain_end.remaining()) => {}
            Some(()) = later_signals.recv() => ended = Ended::Interrupted(0),
        }
    }
    [metrics_task, token_task]
        .iter()
        .chain(&certificate_task)
        .for_each(JoinHandle::abort);
    Ok(ended)
}

/// The URL at which other servers reach this one. With a certificate, they need the name in it, so it must be configured.
fn address_for_others(own: SocketAddr, has_certificate: bool) -> Option<String> {
    if has_certificate {
        return None;
    }
    let address = serve::reachable_address(own)?;
    Some(format!("http://{address}"))
}

/// Which web pages may send requests. A server without a token restricts origins and hosts, since any page in the
/// user's browser could otherwise read and change its streams.
fn browser_access(
    auth: &Auth,
    address: SocketAddr,
    hosts: Vec<String>,
    origins: Allowed,
) -> BrowserAccess {
    match auth {
        Auth::Token(_) => BrowserAccess::default(),
        Auth::Open if address.ip().is_loopback() => BrowserAccess {
            hosts: Allowed::LocalAnd(hosts),
            origins,
        },
        // Allow every `Host`, because the names under which the network reaches this server are unknown.
        Auth::Open => BrowserAccess {
            hosts: Allowed::All,
            origins,
        },
    }
}

/// Runs without listener and banner: AWS Lambda passes the requests.
async fn run_lambda(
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
        traces,
    };
    lambda::run(app, service, clock, options).await?;
    Ok(ExitCode::SUCCESS)
}

/// Opens the store of a classic function or a Web Function, and loads the root token at the same time.
async fn start_function(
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
        place::warn_if_copied(&*store, stores).await;
    }
    let leat = Leat::start(store, stores, clock, config.options, process);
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

async fn run_sweep_function(
    config: SweepConfig,
    stores: &Stores,
    queue: Option<String>,
) -> Result<ExitCode, BoxError> {
    let queue = Some(lambda::Queue(queue));
    // The sweep can run before the first request creates the store.
    let sweeper = sweeper(config, stores, OpenMode::ReuseProbe, queue).await?;
    lambda::run_sweeps(sweeper).await?;
    Ok(ExitCode::SUCCESS)
}

async fn run_setup(config: SetupConfig, stores: &Stores) -> Result<ExitCode, BoxError> {
    let mut setup = Setup::new(&stores.main, config, Box::new(Stdout)).await;
    setup.bucket().await?;
    if let Some(express) = stores.separate_express() {
        setup.express_bucket(express).await?;
    }
    if setup.should_probe()? {
        let modes = [OpenMode::Probe; 2];
        let opened = open_both(stores, modes, &Clock::system()).await;
        match opened.and_then(|both| Ok((both.express.transpose()?, both.main, both.opened))) {
            Ok((express, main, opened)) => {
                let known = startup::check_express(&main, express.as_ref(), modes[0]).await;
                setup.probed(Ok(opened))?;
                setup.express_store(known)?;
            }
            Err(error) => setup.probed(Err(error))?,
        }
    }
    Ok(exit_code(setup.end()?))
}

async fn run_sweep(config: SweepConfig, stores: &Stores) -> Result<ExitCode, BoxError> {
    let sweeper = sweeper(config, stores, open_mode(config.dry_run), None).await?;
    let done = sweeper.sweep_once(None).await?;
    report(config.format, &done)?;
    Ok(exit_code(done.is_successful()))
}

async fn run_orphan_sweep(config: SweepConfig, stores: &Stores) -> Result<ExitCode, BoxError> {
    let sweeper = sweeper(config, stores, open_mode(config.dry_run), None).await?;
    let failures = sweeper.request_orphan_searches().await?;
    let mut done = sweeper.sweep_once(None).await?;
    done.failures += failures;
    report(config.format, &done)?;
    Ok(exit_code(done.is_successful()))
}

async fn run_recover(config: RecoverConfig, stores: &Stores) -> Result<ExitCode, BoxError> {
    let StorePair {
        store,
        main,
        express,
        ..
    } = open_both(stores, [OpenMode::ReuseProbe; 2], &Clock::system()).await?;
    let express = express.transpose()?;
    if let Some(express) = &express {
        main.claim(express, &express.record)?;
        check_is_lost(&main, express).await?;
    }
    let is_dry_run = config.dry_run;
    let outcome = recover::run(store, config, &mut Stdout).await?;
    if outcome == recover::Outcome::Cancelled {
        return Ok(ExitCode::FAILURE);
    }
    if !is_dry_run && let Some(express) = express {
        // The express store may be a new one.
        startup::join_express(&main, &express).await?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_inspect(
    config: &InspectConfig,
    listing: Listing,
    stores: &Stores,
) -> Result<ExitCode, BoxError> {
    let container = config.container.as_ref();
    let stream = config.stream.as_ref();
    let clock = Clock::system();
    let (store, opened) = open(stores, OpenMode::ReadOnly, &clock).await?;
    let store = Arc::new(Retrying::without_timeouts(store));
    let inspector = Inspector::with_clock(Arc::new(Placement::new(store)), opened.record, clock);
    if config.verify {
        let progress = Progress::show("Verifying", "streams");
        let verification = inspector
            .verify_with_progress(container, stream, progress)
            .await?;
        report(config.format, &verification)?;
        return Ok(exit_code(verification.problems.is_empty()));
    }
    let progress = match (container, stream) {
        (Some(_), None) => Progress::show("Loading", "streams"),
        _ => Progress::default(),
    };
    let overview = inspector
        .overview(container, stream, listing, progress)
        .await?;
    report(config.format, &overview)?;
    Ok(ExitCode::SUCCESS)
}

/// How a command with `--dry-run` opens the store.
fn open_mode(is_dry_run: bool) -> OpenMode {
    if is_dry_run {
        OpenMode::ReadOnly
    } else {
        OpenMode::Existing
    }
}

fn exit_code(is_successful: bool) -> ExitCode {
    if is_successful {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Writes a report to stdout.
fn report<R: std::fmt::Display + serde::Serialize>(
    format: OutputFormat,
    report: &R,
) -> io::Result<()> {
    let text = match format {
        OutputFormat::Text => report.to_string(),
        OutputFormat::Json => serde_json::to_string(report)? + "\n",
    };
    Stdout.write_all(text.as_bytes())
}

/// Standard output. Ignores that the reader has closed the pipe, as `leat inspect | head` does.
struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match io::stdout()
            .write_all(bytes)
            .and_then(|()| io::stdout().flush())
        {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => Ok(bytes.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn sweeper(
    config: SweepConfig,
    stores: &Stores,
    mode: OpenMode,
    queue: Option<lambda::Queue>,
) -> Result<Sweeper, BoxError> {
    let clock = Clock::system();
    let (store, _) = open(stores, mode, &clock).await?;
    let store = Arc::new(Retrying::without_timeouts(store));
    // The sweeper limits its own requests, but catalogs, journals, basins and erasures go through the service.
    let store = Arc::new(BoundedStore::new(store, sweeper::REQUESTS_MAX));
    let service = Service::new(store, clock, for_command(stores));
    if let Some(queue) = queue {
        service.subscriptions().set_delivery_queue(Arc::new(queue));
    }
    let options = sweeper::Options {
        dry_run: config.dry_run,
        visits_max: config.visits_max,
        ..sweeper::Options::default()
    };
    Ok(Sweeper::new(service, options))
}

async fn maintain_metrics(metrics: PrometheusHandle) {
    let mut ticks = tokio::time::interval(METRICS_INTERVAL);
    loop {
        ticks.tick().await;
        metrics.run_upkeep();
    }
}

fn usage(error: &UsageError) -> ExitCode {
    // An error of stdout or stderr cannot be reported.
    let _ = error.print();
    ExitCode::from(error.exit_code())
}

fn fail(line: &str) -> ExitCode {
    let _ = writeln!(io::stderr(), "error: {line}");
    ExitCode::FAILURE
}
