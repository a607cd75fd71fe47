//! `leat serve`: assembles a long-running server, and shuts it down.
//!
//! A server listens only after its store has passed the startup checks. On a signal, it drains its requests, stops its
//! background work, and then hands its deliveries and its journal over. A second signal or a crash skips those steps,
//! which loses no acknowledged record but can duplicate deliveries.

use std::{net::SocketAddr, process::ExitCode, time::Duration};

use metrics_exporter_prometheus::PrometheusHandle;
use tokio::task::JoinHandle;

use crate::api::{
    self, Allowed, ApiOptions, Auth, BrowserAccess, Forwarder, HintClient, Loopback, TrustedProxy,
};
use crate::cli::common::output::fail;
use crate::cli::common::signals::Signals;
use crate::cli::common::store_url;
use crate::cli::config::{ServeConfig, Stores};
use crate::library::{Leat, Process};
use crate::process::root_token::{self, AuthConfig};
use crate::process::stores::{self, BoxError, open};
use crate::runtime::telemetry::{self, exporter, output, traces::Traces};
use crate::serve::{self, Certificate, Ended, Shutdown};
use crate::service::feed::recheck_obstacles;
use crate::types::access::Mode;
use crate::types::display::count;
use crate::types::time::{Clock, Deadline};

/// How often the metrics recorder moves its samples into histogram buckets.
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn run(
    config: ServeConfig,
    process: Process,
    stores: &Stores,
    receivers: Vec<String>,
    traces: Option<Traces>,
) -> Result<ExitCode, BoxError> {
    let mut limits = serve::Limits::of_process();
    let metrics = telemetry::start_metrics(process.mode())?;
    let may_write = process.mode() == Mode::Write;
    if may_write && config.sweep_interval.is_none() {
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
            stores::check_need_no_recovery(stores)?;
        }
        let (store, opened) = open(stores, process.open_mode(), &clock).await?;
        if may_write {
            store_url::record(&*store, stores).await;
        }
        let listener = serve::listen(&config.listen).await?;
        Ok::<_, BoxError>((auth, certificate, store, opened, listener))
    };
    let Some(started) = signals.during_start(Box::pin(start)).await else {
        return Ok(ExitCode::SUCCESS);
    };
    let (auth, certificate, store, opened, listener) = started?;
    let tls = certificate
        .as_ref()
        .map(Certificate::acceptor)
        .transpose()?;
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
    let hints = HintClient::new(store_id.clone(), auth.clone());
    let forwarder =
        address.map(|address| Forwarder::new(address, store_id, &auth, engine.write_timeout));
    let forwarder = forwarder.transpose()?;
    let others = forwarder
        .clone()
        .map(|forwarder| tokio::spawn(forwarder.find_others(service.clone())));
    let hints_task = may_write.then(|| tokio::spawn(hints.run(service.clone())));
    let obstacles_task =
        may_write.then(|| tokio::spawn(recheck_obstacles(service.feeds().clone())));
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
    let mut app = api::router(service.clone(), options);
    if trusts_proxies {
        app = TrustedProxy::mark_requests(app);
    }
    let url = format!("{scheme}://{own_address}");
    let data = stores::describe(stores, opened.is_new());
    // The warnings of the start belong before the banner.
    output::flush().await;
    output::print(&serve::banner(process.mode(), &url, &data, &auth, &token));

    let metrics_task = tokio::spawn(maintain_metrics(metrics));
    let certificate_task = certificate.map(|certificate| tokio::spawn(certificate.maintain()));
    let token_task = tokio::spawn(root_token::maintain(auth));
    let shutdown = Shutdown {
        signals: signals.channel(),
        draining: leat.draining().clone(),
        drain_timeout: config.drain_timeout,
    };
    limits.memory = service.memory().clone();
    let drain_end = async {
        signals.first().await;
        leat.limit_deliveries(config.drain_timeout);
        Deadline::after(config.drain_timeout)
    };
    let (mut ended, drain_end) =
        tokio::join!(serve::run(listener, app, tls, limits, shutdown), drain_end);
    others.iter().for_each(JoinHandle::abort);
    hints_task.iter().for_each(JoinHandle::abort);
    obstacles_task.iter().for_each(JoinHandle::abort);
    let finish = async {
        leat.stop(config.drain_timeout).await;
        leat.hand_over(drain_end.remaining()).await;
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
    [metrics_task, token_task]
        .iter()
        .chain(&certificate_task)
        .for_each(JoinHandle::abort);
    Ok(report_end(ended))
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
