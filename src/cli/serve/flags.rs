//! Flags and settings of `leat serve`. Doc comments on flags are `--help` texts.

use std::{net::IpAddr, ops::RangeInclusive, path::PathBuf, time::Duration};

use clap::Args;

use crate::api::Allowed;
use crate::cli::common::flags::{CommonArgs, LogConfig, check_listen};
use crate::cli::common::read_only;
use crate::cli::common::service_flags::{ServiceArgs, ServiceConfig, check_delivery_queue};
use crate::engine::JournalOptions;
use crate::process::{AllowedReceivers, Checker, ProcessKind, Stores};
use crate::process::{checker::without_scheme, root_token::AuthConfig};

pub(crate) const EXAMPLES: &str = "\
Examples:
  Store the data in the folder ./leat-data:
    leat
  Store the data in memory, for tests:
    leat --store memory:
  Prepare a bucket, then store the data in it:
    leat setup --store s3://my-bucket/leat
    leat --store s3://my-bucket/leat
  Use an S3-compatible store:
    AWS_ENDPOINT_URL=http://127.0.0.1:9000 leat --store s3://my-bucket/leat
  Accept HTTPS requests from other machines:
    LEAT_ROOT_TOKEN=... leat --listen 0.0.0.0:443 --tls-cert cert.pem --tls-key key.pem

The `s2` command line manages basins, streams and access tokens. Set S2_ACCOUNT_ENDPOINT and
S2_BASIN_ENDPOINT to the address of the server, and S2_ACCESS_TOKEN to your token.

For an s3:// store, Leat finds credentials, region and endpoint like the AWS command line: in the
variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL, in the profile
AWS_PROFILE, or in the role of the machine or container.";

const SWEEP_INTERVAL_MS: RangeInclusive<u64> = 1_000..=86_400_000;
const DRAIN_TIMEOUT_MS: RangeInclusive<u64> = 0..=600_000;

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct ServeArgs {
    /// Never write to the store, run no background work, and refuse all changes. LEAT_READ_ONLY=true does the same
    #[arg(long)]
    pub(crate) read_only: bool,

    /// Address and port for HTTP/1.1 and HTTP/2; port 0 selects a free port
    #[arg(long, env = "LEAT_LISTEN", value_name = "HOST:PORT")]
    #[arg(help_heading = "Network", default_value = "127.0.0.1:4437")]
    listen: String,

    /// Path to a PEM file with the certificate chain; requires --tls-key. Without both, the server speaks plain HTTP
    #[arg(long, env = "LEAT_TLS_CERT", value_name = "FILE")]
    #[arg(help_heading = "Network")]
    tls_cert: Option<String>,

    /// Path to a PEM file with the private key
    #[arg(long, env = "LEAT_TLS_KEY", value_name = "FILE")]
    #[arg(help_heading = "Network")]
    tls_key: Option<String>,

    /// Comma-separated host names that a server accepts when it listens on a loopback address without a root token, in
    /// addition to localhost and loopback addresses; it then also accepts requests that a proxy forwards from other machines
    #[arg(long, env = "LEAT_HOST", value_name = "NAMES", help_heading = "Access")]
    host: Option<String>,

    /// Comma-separated origins whose web pages may send requests to a server without a root token, in addition to those on
    /// localhost and loopback addresses; * allows all
    #[arg(long, env = "LEAT_CORS_ORIGIN", value_name = "ORIGINS")]
    #[arg(help_heading = "Access")]
    cors_origin: Option<String>,

    /// Address at which other servers that share the store reach this one to forward appends, such as http://10.0.0.7:4437
    /// [default: the address of --listen, or that of the network interface if it is 0.0.0.0; none with a certificate]
    #[arg(long, env = "LEAT_ADVERTISE", value_name = "URL")]
    #[arg(help_heading = "Network")]
    advertise: Option<String>,

    /// Whether a busy server commits small appends to many streams together, to save writes: auto or off
    #[arg(long, env = "LEAT_JOURNAL", value_name = "MODE")]
    #[arg(help_heading = "Store", default_value = "auto")]
    journal: String,

    #[command(flatten)]
    service: ServiceArgs,

    /// Average time in milliseconds between sweeps: 1000 to 86400000, or 0 to disable sweeping
    #[arg(long, env = "LEAT_SWEEP_INTERVAL_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "600000")]
    sweep_interval_ms: String,

    /// Time in milliseconds that in-flight requests and deliveries are given to finish after SIGTERM or Ctrl-C: 0 to 600000
    #[arg(long, env = "LEAT_DRAIN_TIMEOUT_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "10000")]
    drain_timeout_ms: String,

    #[command(flatten)]
    common: CommonArgs,
}

/// Settings of a server.
#[derive(Debug)]
pub(crate) struct ServeConfig {
    /// A server with the interval of its sweeps, or a read-only server.
    pub(crate) kind: ProcessKind,
    pub(crate) stores: Stores,
    pub(crate) listen: String,
    pub(crate) tls: Option<TlsFiles>,
    /// Other names of a server without a token on a loopback address.
    pub(crate) hosts: Vec<String>,
    /// Other origins whose web pages may send requests to a server without a token.
    pub(crate) origins: Allowed,
    pub(crate) drain_timeout: Duration,
    pub(crate) receivers: AllowedReceivers,
    pub(crate) service: ServiceConfig,
}

/// Paths of a certificate chain and its key, both in PEM.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// Certificate chain, starting with the certificate of the server.
    pub(crate) cert: PathBuf,
    /// Private key.
    pub(crate) key: PathBuf,
}

impl ServeArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> (ServeConfig, LogConfig) {
        let is_read_only = self.read_only || read_only::check_variable(checker);
        check_listen(checker, &self.listen);
        let default_auth = is_loopback(&self.listen).then_some(AuthConfig::Local);
        let (stores, mut log) = self.common.check(checker);
        log.otlp_endpoint = self.service.check_otlp_endpoint(checker);
        let drain_ms = &self.drain_timeout_ms;
        let mut config = ServeConfig {
            stores,
            listen: self.listen,
            tls: check_tls(checker, self.tls_cert, self.tls_key),
            hosts: check_hosts(checker, self.host.as_deref()),
            origins: check_origins(checker, self.cors_origin.as_deref()),
            kind: ProcessKind::Server {
                sweep_interval: check_sweep_interval(checker, &self.sweep_interval_ms),
            },
            drain_timeout: checker.millis("--drain-timeout-ms", drain_ms, DRAIN_TIMEOUT_MS),
            service: self.service.check(checker, default_auth),
            receivers: AllowedReceivers::default(),
        };
        let journal = check_journal(checker, &self.journal, self.advertise);
        if is_read_only {
            // Without a journal, a server has no address for others, and forwards nothing.
            config.kind = ProcessKind::ReadOnlyServer;
        } else {
            config.service.options.engine.journal = journal;
            check_delivery_queue(checker);
            config.receivers = self.service.check_receivers(checker);
        }
        (config, log)
    }
}

/// Whether `address` (`host:port`) can be reached from this machine only.
fn is_loopback(address: &str) -> bool {
    // An invalid address is reported elsewhere, without an additional error about the missing token.
    let Some((host, _)) = address.rsplit_once(':') else {
        return true;
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn check_tls(
    checker: &mut Checker<'_>,
    cert: Option<String>,
    key: Option<String>,
) -> Option<TlsFiles> {
    match (cert, key) {
        (None, None) => None,
        (Some(cert), Some(key)) if !cert.is_empty() && !key.is_empty() => Some(TlsFiles {
            cert: cert.into(),
            key: key.into(),
        }),
        _ => {
            let text = "TLS needs two files: set both --tls-cert (LEAT_TLS_CERT) and --tls-key (LEAT_TLS_KEY), or none";
            checker.problem(text);
            None
        }
    }
}

fn check_hosts(checker: &mut Checker<'_>, text: Option<&str>) -> Vec<String> {
    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
    };
    let allowed = "names without port, separated by commas, such as leat.test";
    check_list(checker, "--host", text, is_name, allowed)
}

fn check_origins(checker: &mut Checker<'_>, text: Option<&str>) -> Allowed {
    if text == Some("*") {
        return Allowed::All;
    }
    let is_origin = |origin: &str| {
        let authority = without_scheme(origin);
        origin == "null"
            || authority.is_some_and(|rest| !rest.is_empty() && !rest.contains(['/', '*', ' ']))
    };
    let allowed = "`*`, or origins without path, separated by commas, such as https://app.example";
    Allowed::LocalAnd(check_list(
        checker,
        "--cors-origin",
        text,
        is_origin,
        allowed,
    ))
}

/// Splits a list of values and checks each of them.
fn check_list(
    checker: &mut Checker<'_>,
    flag: &str,
    text: Option<&str>,
    is_valid: impl Fn(&str) -> bool,
    allowed: &str,
) -> Vec<String> {
    let values: Vec<_> = text
        .iter()
        .flat_map(|text| text.split(','))
        .map(str::trim)
        .collect();
    if values.iter().any(|value| !is_valid(value)) {
        checker.refuse(flag, text.unwrap_or_default(), allowed);
    }
    values.into_iter().map(str::to_owned).collect()
}

fn check_sweep_interval(checker: &mut Checker<'_>, text: &str) -> Option<Duration> {
    (text != "0").then(|| checker.millis("--sweep-interval-ms", text, SWEEP_INTERVAL_MS))
}

/// Settings of the journal, unless it is turned off.
fn check_journal(
    checker: &mut Checker<'_>,
    mode: &str,
    address: Option<String>,
) -> Option<JournalOptions> {
    if let Some(address) = &address
        && without_scheme(address).is_none_or(|host| host.is_empty() || host.contains('/'))
    {
        let allowed = "`http://HOST:PORT` or `https://HOST:PORT`";
        checker.refuse("--advertise", address, allowed);
    }
    let is_used = checker.choose("--journal", mode, [("auto", true), ("off", false)]);
    is_used.then(|| JournalOptions {
        address,
        ..JournalOptions::default()
    })
}
