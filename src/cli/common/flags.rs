//! Command-line flags with their environment variables, defaults and help texts.
//!
//! The doc comments of the fields are the output of `--help`. Values stay strings here, and `check.rs` validates them.
//! Deployments depend on the names of flags and variables, so those must stay.
//!
//! `docs/reference/configuration.md` repeats the texts of servers and functions, which `config/tests.rs` checks.

use clap::{Args, Command};

// Values are parsed in `check.rs` and not by clap, which would report only the first wrong one.

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct ServeArgs {
    /// Never write to the store, run no background work, and refuse all changes. LEAT_READ_ONLY=true does the same
    #[arg(long)]
    pub(crate) read_only: bool,

    /// Address and port for HTTP/1.1 and HTTP/2; port 0 selects a free port
    #[arg(long, env = "LEAT_LISTEN", value_name = "HOST:PORT")]
    #[arg(help_heading = "Network", default_value = "127.0.0.1:4437")]
    pub(crate) listen: String,

    /// Path to a PEM file with the certificate chain; requires --tls-key. Without both, the server speaks plain HTTP
    #[arg(long, env = "LEAT_TLS_CERT", value_name = "FILE")]
    #[arg(help_heading = "Network")]
    pub(crate) tls_cert: Option<String>,

    /// Path to a PEM file with the private key
    #[arg(long, env = "LEAT_TLS_KEY", value_name = "FILE")]
    #[arg(help_heading = "Network")]
    pub(crate) tls_key: Option<String>,

    /// Comma-separated host names that a server accepts when it listens on a loopback address without a root token, in
    /// addition to localhost and loopback addresses; it then also accepts requests that a proxy forwards from other machines
    #[arg(long, env = "LEAT_HOST", value_name = "NAMES", help_heading = "Access")]
    pub(crate) host: Option<String>,

    /// Comma-separated origins whose web pages may send requests to a server without a root token, in addition to those on
    /// localhost and loopback addresses; * allows all
    #[arg(long, env = "LEAT_CORS_ORIGIN", value_name = "ORIGINS")]
    #[arg(help_heading = "Access")]
    pub(crate) cors_origin: Option<String>,

    /// Address at which other servers that share the store reach this one to forward appends, such as http://10.0.0.7:4437
    /// [default: the address of --listen, or that of the network interface if it is 0.0.0.0; none with a certificate]
    #[arg(long, env = "LEAT_ADVERTISE", value_name = "URL")]
    #[arg(help_heading = "Network")]
    pub(crate) advertise: Option<String>,

    /// Whether a busy server commits small appends to many streams together, to save writes: auto or off
    #[arg(long, env = "LEAT_JOURNAL", value_name = "MODE")]
    #[arg(help_heading = "Store", default_value = "auto")]
    pub(crate) journal: String,

    #[command(flatten)]
    pub(crate) service: ServiceArgs,

    /// Average time in milliseconds between sweeps: 1000 to 86400000, or 0 to disable sweeping
    #[arg(long, env = "LEAT_SWEEP_INTERVAL_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "600000")]
    pub(crate) sweep_interval_ms: String,

    /// Time in milliseconds that in-flight requests and deliveries are given to finish after SIGTERM or Ctrl-C: 0 to 600000
    #[arg(long, env = "LEAT_DRAIN_TIMEOUT_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "10000")]
    pub(crate) drain_timeout_ms: String,

    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct LambdaArgs {
    /// How responses to Function URLs and REST APIs are sent: stream or buffer. It must match the gateway
    #[arg(long, env = "LEAT_RESPONSES", value_name = "MODE")]
    #[arg(help_heading = "Network", default_value = "stream")]
    pub(crate) responses: String,

    #[command(flatten)]
    pub(crate) service: ServiceArgs,

    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct HealthArgs {
    /// Address and port of the server
    #[arg(long, env = "LEAT_LISTEN", value_name = "HOST:PORT")]
    #[arg(default_value = "127.0.0.1:4437")]
    pub(crate) listen: String,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct RecoverArgs {
    /// Show what would be done, but change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,

    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Flags of all commands.
#[derive(Debug, Args)]
pub(crate) struct CommonArgs {
    /// Where data is stored: ./folder, file:///folder, s3://bucket/prefix, or memory:, which loses everything when the
    /// process ends [default: the folder leat-data in the working directory]
    #[arg(long, env = "LEAT_STORE", value_name = "URL")]
    #[arg(help_heading = "Store", display_order = 0)]
    pub(crate) store: Option<String>,

    /// Faster store that receives appends to streams of class express, before they move to the main store. Use an S3
    /// Express One Zone directory bucket, such as s3://NAME--x-s3/prefix. The value none refuses streams of this class
    /// [default: the main store, where express streams differ only by their shorter flush interval]
    #[arg(long, env = "LEAT_EXPRESS_STORE", value_name = "URL")]
    #[arg(help_heading = "Store", display_order = 1)]
    pub(crate) express_store: Option<String>,

    /// Log format on stderr: text or json
    #[arg(long, env = "LEAT_LOG_FORMAT", value_name = "FORMAT")]
    #[arg(help_heading = "Log", default_value = "text")]
    pub(crate) log_format: String,

    /// Log level: off, error, warn, info, debug or trace; or levels by module, such as info,leat::engine=debug
    #[arg(long = "log", env = "LEAT_LOG", value_name = "LEVEL")]
    #[arg(help_heading = "Log", default_value = "info")]
    pub(crate) log: String,
}

/// Flags of the commands that print a report.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct ReportArgs {
    /// Report format on stdout: text or json
    #[arg(long, env = "LEAT_FORMAT", value_name = "FORMAT")]
    #[arg(default_value = "text")]
    pub(crate) format: String,
}

/// Flags of the commands that answer requests.
#[derive(Debug, Args)]
pub(crate) struct ServiceArgs {
    /// Who may send requests: token for clients with the root token, or none for anyone who can reach the process [default:
    /// token; none if no token is set and the address is a loopback address]
    #[arg(long, env = "LEAT_AUTH", value_name = "MODE", help_heading = "Access")]
    pub(crate) auth: Option<String>,

    /// File that contains the root token. You can also set the token itself in LEAT_ROOT_TOKEN
    #[arg(long, env = "LEAT_ROOT_TOKEN_FILE", value_name = "FILE")]
    #[arg(help_heading = "Access")]
    pub(crate) root_token_file: Option<String>,

    /// Name or ARN of the AWS Secrets Manager secret that contains the root token
    #[arg(long, env = "LEAT_ROOT_TOKEN_SECRET", value_name = "SECRET")]
    #[arg(help_heading = "Access")]
    pub(crate) root_token_secret: Option<String>,

    /// Comma-separated hosts, with optional ports, that subscriptions may call at private addresses and without TLS
    #[arg(long, env = "LEAT_WEBHOOK_HOSTS", value_name = "HOSTS")]
    #[arg(help_heading = "Access")]
    pub(crate) webhook_hosts: Option<String>,

    /// Comma-separated URLs or ARNs of the Amazon SQS queues to which subscriptions may send
    #[arg(long, env = "LEAT_SUBSCRIPTION_QUEUES", value_name = "QUEUES")]
    #[arg(help_heading = "Access")]
    pub(crate) subscription_queues: Option<String>,

    /// Storage class of new streams that do not set one: standard or express
    #[arg(long, env = "LEAT_DEFAULT_STORAGE_CLASS", value_name = "CLASS")]
    #[arg(help_heading = "Store", default_value = "standard")]
    pub(crate) default_storage_class: String,

    /// Location name reported to S2 API clients: 1 to 64 letters, digits, :, . or -
    #[arg(long, env = "LEAT_LOCATION", value_name = "NAME")]
    #[arg(help_heading = "Store", default_value = "local")]
    pub(crate) location: String,

    /// Memory in MiB for requests, responses and caches: 32 to 1048576 [default: a quarter of the memory of the machine,
    /// container, service or function]
    #[arg(long, env = "LEAT_MEMORY_MIB", value_name = "MIB")]
    #[arg(help_heading = "Limits")]
    pub(crate) memory_mib: Option<String>,

    /// Maximum time in milliseconds that a commit to a standard stream waits for more appends: 0 to 1000. A single append
    /// does not wait
    #[arg(long, env = "LEAT_FLUSH_STANDARD_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "20")]
    pub(crate) flush_standard_ms: String,

    /// Maximum time in milliseconds that a commit to an express stream waits for more appends: 0 to 1000
    #[arg(long, env = "LEAT_FLUSH_EXPRESS_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "2")]
    pub(crate) flush_express_ms: String,

    /// Time in milliseconds after which the outcome of an append is reported as unknown: 100 to 600000. The S2 SDKs time
    /// out after 5000. An append that creates its stream can take longer
    #[arg(long, env = "LEAT_APPEND_TIMEOUT_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "4500")]
    pub(crate) append_timeout_ms: String,

    /// Time in milliseconds that a Durable Streams long-poll waits for a message: 100 to 20000
    #[arg(long, env = "LEAT_LONG_POLL_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "20000")]
    pub(crate) long_poll_ms: String,

    /// Interval in milliseconds at which a process saves its usage metrics: 1000 to 3600000
    #[arg(long, env = "LEAT_USAGE_INTERVAL_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "60000")]
    pub(crate) usage_interval_ms: String,

    /// Address of an OpenTelemetry collector that receives traces over HTTP, such as http://localhost:4318
    #[arg(long, env = "LEAT_OTLP_ENDPOINT", value_name = "URL")]
    #[arg(help_heading = "Log")]
    pub(crate) otlp_endpoint: Option<String>,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct SetupArgs {
    /// Show what would be done, but change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    #[command(flatten)]
    pub(crate) report: ReportArgs,

    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct SweepArgs {
    /// Show what would be done, but change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Also search every stream for objects that it no longer uses
    #[arg(long, conflicts_with = "dry_run")]
    pub(crate) orphans: bool,

    /// Maximum streams to process: 1 to 1000000. The next sweep handles the rest
    #[arg(long, env = "LEAT_SWEEP_VISITS_MAX", value_name = "COUNT")]
    #[arg(default_value = "1000000")]
    pub(crate) visits_max: String,

    #[command(flatten)]
    pub(crate) report: ReportArgs,

    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct InspectArgs {
    /// Show this basin (or bucket, with --bucket) and its streams
    #[arg(value_name = "BASIN")]
    pub(crate) container: Option<String>,

    /// Show this stream
    pub(crate) stream: Option<String>,

    /// Treat the first argument as a Durable Streams bucket instead of a basin
    #[arg(long)]
    pub(crate) bucket: bool,

    /// List only this many of the largest streams
    #[arg(long, value_name = "COUNT", requires = "container", conflicts_with_all = ["stream", "verify"])]
    pub(crate) largest: Option<std::num::NonZeroUsize>,

    /// Read all data and report errors
    #[arg(long)]
    pub(crate) verify: bool,

    #[command(flatten)]
    pub(crate) report: ReportArgs,

    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Reads the settings of a command from environment variables only.
pub(crate) fn from_environment<A: Args>() -> Result<A, clap::Error> {
    let matches = A::augment_args(Command::new("leat"))
        .no_binary_name(true)
        .try_get_matches_from([""; 0])?;
    A::from_arg_matches(&matches)
}
