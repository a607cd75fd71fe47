//! `leat serve`: assembles a long-running server, and shuts it down.
//!
//! A server listens only after its store has passed the startup checks. On a signal, it drains its requests, stops its
//! background work, and then hands its deliveries and its journal over. A second signal or a crash skips those steps,
//! which loses no acknowledged record but can duplicate deliveries.

pub(super) mod flags;

use std::{net::SocketAddr, process::ExitCode, time::Duration};

use futures::FutureExt;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::task::JoinSet;

use crate::api::{
    self, Allowed, ApiOptions, Auth, BrowserAccess, Forwarder, HintClient, Loopback, TrustedProxy,
};
use crate::cli::common::job::{Job, Outcome};
use crate::cli::common::{output::fail, signals::Signals};
use crate::cli::serve::flags::{ServeArgs, ServeConfig};
use crate::process::root_token::{self, AuthConfig};
use crate::process::stores::{self, ExpressStore};
use crate::process::{BoxError, Checker, Process, ProcessKind, Stores};
use crate::runtime::telemetry::{self, exporter, output, traces::Traces};
use crate::serve::{self, Certificate, Ended, Peers, Shutdown};
use crate::service::feed::recheck_obstacles;
use crate::service::subscriptions::{DeliveryOptions, DeliveryRole, record_store_url};
use crate::types::access::Mode;
use crate::types::display::count;
use crate::types::time::{Clock, Deadline};

/// How often the metrics recorder moves its samples into histogram buckets.
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn job(args: ServeArgs, checker: &mut Checker<'_>) -> Job {
    let (config, log) = args.check(checker);
    Job::service(log, config.kind.mode(), |traces| run(config, traces))
}

async fn run(config: ServeConfig, traces: Option<Traces>) -> Outcome {
    let kind = config.kind;
    let urls = &config.stores;
    let mut limits = serve::Limits::of_process();
    let metrics = telemetry::start_metrics(kind.mode())?;
    let may_write = kind.mode() == Mode::Write;
    if let ProcessKind::Server { sweep_interval } = kind
        && sweep_interval.is_none()
    {
        exporter::note_sweeps_are_off();
    }
    let signals = Signals::for_server()?;
    let token = config.service.auth.in_shell();
    let trusts_proxies = matches!(config.service.auth, AuthConfig::Open);
    let clock = Clock::system();
    let start = async {
        let auth = root_token::load(config.service.auth).await?;
        let certificate = config
            .tls
            .map(|files| Certificate::load(files.cert, files.key, clock.clone()));
        let certificate = certificate.transpose()?;
        if !may_write {
            stores::check_need_no_recovery(urls)?;
        }
        let (stores, opened) = stores::open(urls, kind.open_mode(), &clock).await?;
        if may_write {
            record_store_url(&*stores.combined, &urls.main).await;
        }
        let listener = serve::listen(&config.listen).await?;
        Ok::<_, BoxError>((auth, certificate, stores, opened, listener))
    };
    let Some(started) = signals.during_start(start.boxed_local()).await else {
        return Ok(ExitCode::SUCCESS);
    };
    let (auth, certificate, stores, opened, listener) = started?;
    let tls = certificate
        .as_ref()
        .map(Certificate::acceptor)
        .transpose()?;
    let own_address = listener.local_addr()?;
    let mut options = config.service.options;
    if let Some(journal) = &mut options.engine.journal
        && urls.main.bucket().is_some()
    {
        journal.address = journal
            .address
            .take()
            .or_else(|| address_for_others(own_address, tls.is_some()));
    }
    let loopback = match auth {
        _ if !may_write => Loopback::Never,
        Auth::Open if own_address.ip().is_loopback() => Loopback::Allowed,
        _ => Loopback::IfNamed,
    };
    options.deliveries = DeliveryOptions {
        role: may_write.then_some(DeliveryRole::Deliverer),
        webhooks: Some(config.receivers.webhooks(&auth, loopback)),
        allowed_queues: config.receivers.queues,
        ..DeliveryOptions::default()
    };
    let process = Process::start(kind, stores, options);
    let service = &process.service;
    let engine = service.engine().options();
    let address = engine
        .journal
        .as_ref()
        .and_then(|journal| journal.address.clone());
    let store_id = opened.record.id.to_string();
    let hints = HintClient::new(store_id.clone(), auth.clone());
    let forwarder =
        address.map(|address| Forwarder::new(address, store_id, &auth, engine.write_timeout));
    let forwarder = forwarder.transpose()?;
    let mut serving_tasks = JoinSet::new();
    if let Some(forwarder) = forwarder.clone() {
        serving_tasks.spawn(forwarder.find_others(service.clone()));
    }
    if may_write {
        serving_tasks.spawn(hints.run(service.clone()));
        serving_tasks.spawn(recheck_obstacles(service.feeds().clone()));
    }
    let scheme = if tls.is_some() { "https" } else { "http" };
    let options = ApiOptions {
        metrics: Some(metrics.clone()),
        location: config.service.location,
        auth: auth.clone(),
        browsers: browser_access(&auth, own_address, config.hosts, config.origins),
        scheme,
        long_poll: config.service.long_poll,
        forwarder,
        ..process.api_options()
    };
    let mut app = api::router(service.clone(), options);
    if trusts_proxies {
        app = TrustedProxy::mark_requests(app);
    }
    let url = format!("{scheme}://{own_address}");
    let data = describe(urls, opened.is_new());
    // The warnings of the start belong before the banner.
    output::flush().await;
    output::print(&serve::banner(kind.mode(), &url, &data, &auth, &token));

    // Unlike the serving tasks, these go on during the shutdown.
    let mut upkeep = JoinSet::new();
    upkeep.spawn(maintain_metrics(metrics));
    upkeep.spawn(root_token::maintain(auth));
    if let Some(certificate) = certificate {
        upkeep.spawn(certificate.maintain());
    }
    let shutdown = Shutdown {
        signals: signals.count(),
        draining: process.draining.clone(),
        drain_timeout: config.drain_timeout,
    };
    limits.memory = service.memory().clone();
    let drain_end = async {
        signals.first().await;
        process.limit_deliveries(config.drain_timeout);
        Deadline::after(config.drain_timeout)
    };
    let serving = serve::run(Peers::Clients, listener, app, tls, limits, shutdown);
    let (mut ended, drain_end) = tokio::join!(serving, drain_end);
    serving_tasks.abort_all();
    let finish = async {
        process.stop(config.drain_timeout).await;
        process.hand_over(drain_end.remaining()).await;
        if let Some(traces) = traces {
            traces.flush().await;
        }
    };
    if !matches!(ended, Ended::Interrupted(_)) {
        tokio::select! {
            () = finish => {}
            () = signals.second() => ended = Ended::Interrupted(0),
        }
    }
    Ok(report_end(ended))
}

/// Describes the stores for the startup banner. A new store is marked as such, which reveals a mistyped URL.
fn describe(Stores { main, express }: &Stores, is_new: bool) -> String {
    let main_url = format!("{main}{}", if is_new { " (new, empty)" } else { "" });
    match express {
        ExpressStore::Separate(express) => format!("{main_url}\nexpress: {express}"),
        // Only a bucket gets this note. In a folder or in memory, an express store would gain nothing.
        ExpressStore::Main if main.bucket().is_some() => {
            format!(
                "{main_url}\nexpress: streams of this class only have a shorter flush interval, because --express-store is not set"
            )
        }
        ExpressStore::Main | ExpressStore::Refused => main_url,
    }
}

fn report_end(ended: Ended) -> ExitCode {
    match ended {
        Ended::Drained => ExitCode::SUCCESS,
        Ended::TimedOut(connections) => fail(&format!(
            "the requests of {} did not finish in time",
            count(connections as u64, "connection")
        )),
        Ended::Interrupted(connections) => fail(&format!(
            "stopped by a second signal, with {}",
            count(connections as u64, "open connection")
        )),
    }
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

async fn maintain_metrics(metrics: PrometheusHandle) {
    let mut ticks = tokio::time::interval(METRICS_INTERVAL);
    loop {
        ticks.tick().await;
        metrics.run_upkeep();
    }
}
