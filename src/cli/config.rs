//! Configuration from flags and environment variables, checked before anything starts.
//!
//! No other module reads the environment. If a setting has a flag and a variable, the flag wins. All invalid values are
//! reported together. An empty flag is invalid: `--store "$UNSET"` must not select the default store.
//! `environment.rs` says which empty variables count as unset.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::CommandFactory as _;

use crate::api::Allowed;
use crate::cli::command_line::{CommandLine, RoleArgs};
use crate::cli::common::flags::{
    CommonArgs, InspectArgs, LambdaArgs, RecoverArgs, ServeArgs, SetupArgs, SweepArgs,
};
use crate::cli::common::subscriptions::SubscriptionConfig;
use crate::cli::common::{flags as args, read_only};
use crate::cli::lambda::web_flags::WebFunctionConfig;
use crate::cli::usage::{Tool, ToolArgs};
use crate::cli::{environment, lambda::web_flags as web_function};
use crate::process::checker as check;
use crate::process::checker::Checker;
use crate::process::root_token::AuthConfig;
use crate::runtime::telemetry::OutputFormat;
use crate::service;
use crate::store::StoreUrl;
use crate::types::name::{ContainerName, StreamName};

/// Configuration of a process. All values are valid.
#[derive(Debug)]
pub(crate) struct Config {
    pub(crate) command: Command,
    pub(crate) stores: Stores,
    pub(crate) log: LogConfig,
    pub(crate) subscriptions: SubscriptionConfig,
}

/// Where the data is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stores {
    /// `LEAT_STORE`; default the folder `leat-data` in the working directory.
    pub(crate) main: StoreUrl,
    /// `LEAT_EXPRESS_STORE`; default [`ExpressStore::Main`].
    pub(crate) express: ExpressStore,
}

impl Stores {
    /// The express store, if there is one.
    #[must_use]
    pub(crate) fn separate_express(&self) -> Option<&StoreUrl> {
        match &self.express {
            ExpressStore::Separate(url) => Some(url),
            ExpressStore::Main | ExpressStore::Refused => None,
        }
    }
}

/// Where appends to streams of class `express` are stored first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExpressStore {
    /// In the main store, like those of class `standard`.
    Main,
    /// In a store of their own.
    Separate(StoreUrl),
    /// Nowhere: such streams are refused.
    Refused,
}

/// What a process does, with the settings for it.
#[derive(Debug)]
pub(crate) enum Command {
    /// `leat serve`, or no subcommand.
    Serve(ServeConfig),
    /// `leat serve --read-only`.
    ReadOnlyServer(ServeConfig),
    /// `leat lambda`, or no subcommand inside a Lambda environment.
    Lambda(LambdaConfig),
    /// `leat setup`.
    Setup(SetupConfig),
    /// `leat health`: address of the server.
    Health(String),
    /// `leat sweep`.
    Sweep(SweepConfig),
    /// `leat recover`.
    Recover(RecoverConfig),
    /// `leat inspect`.
    Inspect(InspectConfig),
    /// No subcommand inside a Lambda environment, and `LEAT_ROLE` is `sweep`: one sweep per invocation.
    SweepFunction(SweepConfig),
    /// No subcommand inside a Lambda Web Function.
    WebFunction(WebFunctionConfig),
    Tool(Box<Tool>),
}

/// Settings of a server.
#[derive(Debug)]
pub(crate) struct ServeConfig {
    /// `LEAT_LISTEN`, host and port; default `127.0.0.1:4437`. Port 0 selects a free port.
    pub(crate) listen: String,
    /// `LEAT_TLS_CERT` and `LEAT_TLS_KEY`; default `None`: plain HTTP.
    pub(crate) tls: Option<TlsFiles>,
    /// `LEAT_HOST`: other names of a server without a token on a loopback address.
    pub(crate) hosts: Vec<String>,
    /// `LEAT_CORS_ORIGIN`: other origins whose web pages may send requests to a server without a token.
    pub(crate) origins: Allowed,
    /// `LEAT_SWEEP_INTERVAL_MS`; default 10 min. `None`: never sweep.
    pub(crate) sweep_interval: Option<Duration>,
    /// `LEAT_DRAIN_TIMEOUT_MS`; default 10 s.
    pub(crate) drain_timeout: Duration,
    /// Settings shared with Lambda functions.
    pub(crate) service: ServiceConfig,
}

/// Settings of a Lambda function.
#[derive(Debug)]
pub(crate) struct LambdaConfig {
    /// `AWS_LAMBDA_FUNCTION_NAME`.
    pub(crate) name: String,
    /// `LEAT_RESPONSES`; default `stream`.
    pub(crate) responses: Responses,
    /// `AWS_LAMBDA_MAX_CONCURRENCY`: largest number of concurrent requests in this environment; default 1.
    pub(crate) concurrency_max: u32,
    /// Settings shared with servers.
    pub(crate) service: ServiceConfig,
}

/// How responses are sent to gateways that support both ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Responses {
    /// In parts, as they are produced: for a Function URL with `RESPONSE_STREAM` or a REST API with response transfer
    /// mode `STREAM`.
    Stream,
    /// As a whole, at most 6 MB.
    Buffer,
}

/// Settings of `leat setup`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SetupConfig {
    /// `--dry-run`: print what would be done and change nothing.
    pub(crate) dry_run: bool,
    /// `LEAT_FORMAT`; default `text`.
    pub(crate) format: OutputFormat,
}

/// Settings of `leat sweep`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SweepConfig {
    /// `--dry-run`: print what would be done and change nothing.
    pub(crate) dry_run: bool,
    /// `LEAT_SWEEP_VISITS_MAX`; default 1,000,000.
    pub(crate) visits_max: usize,
    /// `LEAT_FORMAT`; default `text`.
    pub(crate) format: OutputFormat,
}

/// Settings of `leat recover`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoverConfig {
    /// `--dry-run`: print what would be done and change nothing.
    pub dry_run: bool,
    /// `--yes`: do not ask.
    pub yes: bool,
}

/// Settings of `leat inspect`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InspectConfig {
    /// Basin to show, or bucket with `--bucket`; default: the store.
    pub(crate) container: Option<ContainerName>,
    /// Stream to show; default: all streams of the container.
    pub(crate) stream: Option<StreamName>,
    /// `--verify`: read all data and report errors.
    pub(crate) verify: bool,
    /// `LEAT_FORMAT`; default `text`.
    pub(crate) format: OutputFormat,
}

/// Settings of the roles that answer requests.
#[derive(Debug)]
pub(crate) struct ServiceConfig {
    /// `LEAT_LOCATION`, the location name reported to clients; default `local`.
    pub(crate) location: String,
    /// How streams are written: `LEAT_DEFAULT_STORAGE_CLASS`, `LEAT_FLUSH_STANDARD_MS`, `LEAT_FLUSH_EXPRESS_MS`,
    /// `LEAT_APPEND_TIMEOUT_MS`, and for servers `LEAT_JOURNAL` and `LEAT_ADVERTISE`.
    pub(crate) options: service::Options,
    /// `LEAT_LONG_POLL_MS`; default 20 s. Some gateways stop waiting after 29 s.
    pub(crate) long_poll: Duration,
    /// Who may send requests.
    pub(crate) auth: AuthConfig,
}

/// Paths of a certificate chain and its key, both in PEM.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    /// Certificate chain, starting with the certificate of the server.
    pub(crate) cert: PathBuf,
    /// Private key.
    pub(crate) key: PathBuf,
}

/// What is logged, and in which format.
#[derive(Debug)]
pub(crate) struct LogConfig {
    /// `LEAT_LOG_FORMAT`; default `text`.
    pub(crate) format: OutputFormat,
    /// `LEAT_LOG`; default `info`. Accepted by [`crate::runtime::telemetry::start_log`].
    pub(crate) filter: String,
    /// `LEAT_OTLP_ENDPOINT`: URL of the collector for traces.
    pub(crate) otlp_endpoint: Option<String>,
}

/// Returns the value of an environment variable.
pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Reason to exit without running a command: wrong usage, `--help` or `--version`.
#[derive(Debug)]
pub(crate) enum UsageError {
    /// Unknown or incomplete flags, `--help` or `--version`.
    CommandLine(Box<clap::Error>),
    /// All invalid values, one line each.
    Values(Vec<String>),
}

impl UsageError {
    /// Exit code: 0 for `--help` and `--version`, otherwise 2.
    #[must_use]
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::CommandLine(error) if !error.use_stderr() => 0,
            Self::CommandLine(_) | Self::Values(_) => 2,
        }
    }

    /// Prints help and version to stdout, errors to stderr.
    pub(crate) fn print(&self) -> io::Result<()> {
        match self {
            Self::CommandLine(error) => error.print(),
            Self::Values(lines) => {
                let mut stderr = io::stderr().lock();
                for line in lines {
                    writeln!(stderr, "error: {line}")?;
                }
                for line in environment::misspelled_variables() {
                    writeln!(stderr, "warning: {line}")?;
                }
                writeln!(stderr, "\nFor more information, try 'leat --help'.")
            }
        }
    }
}

/// A command with the settings that all commands have.
pub(crate) type Checked = (Command, Stores, LogConfig);

impl Config {
    /// Reads the flags and environment variables of this process.
    pub(crate) fn from_process() -> Result<Self, UsageError> {
        let command_line = CommandLine::from_arguments(std::env::args_os().collect())
            .map_err(|error| UsageError::CommandLine(Box::new(error)))?;
        Self::check(command_line, &working_folder(), &variable)
    }

    /// Checks all values. The error has one line for each invalid value.
    pub(crate) fn check(
        command_line: CommandLine,
        folder: &Path,
        lookup: Lookup<'_>,
    ) -> Result<Self, UsageError> {
        let mut checker = Checker::new(folder, lookup);
        let args = match command_line.role {
            Some(args) => args,
            // A function would ignore the flag, and write.
            None if command_line.serve.read_only => RoleArgs::Serve(command_line.serve),
            None if is_web_function(lookup) => RoleArgs::WebFunction(variables_only()?),
            None if lookup("AWS_LAMBDA_RUNTIME_API").is_some() => {
                function_args(&mut checker, lookup)?
            }
            None => RoleArgs::Serve(command_line.serve),
        };
        let (command, stores, log) = check_args(&mut checker, args, lookup)?;
        let subscriptions = match command {
            Command::ReadOnlyServer(_) | Command::Inspect(_) | Command::Tool(_) => {
                SubscriptionConfig::default()
            }
            _ => SubscriptionConfig::check(&mut checker, lookup),
        };
        read_only::check_command(&mut checker, &command, lookup);
        if checker.uses_default_store
            && let Some(name) = environment::misspelled_store_variable()
        {
            checker.problem(format!(
                "{} is set, but LEAT_STORE is not, so Leat would use the folder {}: rename the variable to LEAT_STORE, \
                 or set --store",
                name.escape_debug(),
                check::STORE_FOLDER_DEFAULT,
            ));
        }
        let config = Self {
            command,
            stores,
            log,
            subscriptions,
        };
        checker.finish(config).map_err(UsageError::Values)
    }
}

fn check_args(
    checker: &mut Checker<'_>,
    args: RoleArgs,
    lookup: Lookup<'_>,
) -> Result<Checked, UsageError> {
    let tool = |tool| Command::Tool(Box::new(tool));
    let (command, common) = match args {
        RoleArgs::Serve(args) => return Ok(serve(checker, args, lookup)),
        RoleArgs::Lambda(args) => return Ok(lambda(checker, args)),
        RoleArgs::WebFunction(args) => return Ok(web_function::check(checker, args, lookup)),
        RoleArgs::Setup(args) => return Ok(setup(checker, args)),
        RoleArgs::Recover(args) => return Ok(recover(checker, args)),
        RoleArgs::Inspect(args) => return Ok(inspect(checker, args)),
        RoleArgs::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut CommandLine::command(), "leat", &mut script);
            // A shell runs this command at each start, so no variable may make it fail or warn.
            return Ok(without_store(checker, Tool::Completions(script), "off"));
        }
        RoleArgs::Events(args) => {
            let events = Tool::Events(args.check(checker, lookup));
            return Ok(without_store(checker, events, "leat=warn"));
        }
        RoleArgs::Health(args) => {
            let mut common: CommonArgs = variables_only()?;
            // This command opens no store, and does not know the flags of the server.
            common.store.get_or_insert_with(|| "memory:".to_owned());
            let (stores, log) = checker.common(common);
            let address = checker.address("--listen", args.listen);
            return Ok((Command::Health(address), stores, log));
        }
        RoleArgs::Tool(args) => {
            let (checked, common) = args.check(checker);
            (tool(checked), common)
        }
        RoleArgs::Sweep(args) if args.orphans => {
            (tool(Tool::OrphanSweep(sweep(checker, &args))), args.common)
        }
        RoleArgs::Sweep(args) => (Command::Sweep(sweep(checker, &args)), args.common),
        RoleArgs::SweepFunction(args) => {
            (Command::SweepFunction(sweep(checker, &args)), args.common)
        }
    };
    let (stores, log) = checker.common(common);
    Ok((command, stores, log))
}

/// A command that opens no store, and ignores the variables for stores and for the log.
fn without_store(checker: &mut Checker<'_>, tool: Tool, log_filter: &str) -> Checked {
    let stores = checker.stores([""; 2], "memory:", None);
    let log = LogConfig {
        format: OutputFormat::Text,
        filter: log_filter.to_owned(),
        otlp_endpoint: None,
    };
    (Command::Tool(Box::new(tool)), stores, log)
}

/// Whether the process runs in a Web Function, which also has most variables of a classic function.
pub(crate) fn is_web_function(lookup: Lookup<'_>) -> bool {
    lookup("AWS_LAMBDA_INITIALIZATION_TYPE").is_some_and(|kind| kind == "native-http")
}

/// Selects the command of a Lambda function by `LEAT_ROLE`, since all functions run the same binary without arguments.
fn function_args(checker: &mut Checker<'_>, lookup: Lookup<'_>) -> Result<RoleArgs, UsageError> {
    Ok(match lookup("LEAT_ROLE").as_deref() {
        None | Some("lambda" | "deliver") => RoleArgs::Lambda(variables_only()?),
        Some("sweep") => RoleArgs::SweepFunction(variables_only()?),
        Some("backup") => RoleArgs::Tool(ToolArgs::BackupFunction(variables_only()?)),
        Some(other) => {
            checker.problem(format!(
                "LEAT_ROLE is `{other}`; it must be `lambda`, `sweep`, `backup` or `deliver`"
            ));
            RoleArgs::Lambda(variables_only()?)
        }
    })
}

#[allow(
    clippy::disallowed_methods,
    reason = "no other code reads the environment"
)]
pub(crate) fn variable(name: &str) -> Option<String> {
    Some(std::env::var_os(name)?.to_string_lossy().into_owned())
}

pub(crate) fn working_folder() -> PathBuf {
    std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"))
}

fn serve(checker: &mut Checker<'_>, args: ServeArgs, lookup: Lookup<'_>) -> Checked {
    let is_read_only = args.read_only || read_only::check_variable(checker, lookup);
    let listen = checker.address("--listen", args.listen);
    let local = is_loopback(&listen).then_some(AuthConfig::Local);
    let (stores, mut log) = checker.common(args.common);
    log.otlp_endpoint = checker.otlp_endpoint(args.service.otlp_endpoint.as_deref());
    let mut config = ServeConfig {
        listen,
        tls: checker.tls(args.tls_cert, args.tls_key),
        hosts: checker.hosts(args.host.as_deref()),
        origins: checker.origins(args.cors_origin.as_deref()),
        sweep_interval: checker.sweep_interval(&args.sweep_interval_ms),
        drain_timeout: checker.drain_timeout(&args.drain_timeout_ms),
        service: checker.service(args.service, local),
    };
    config.service.options.engine.journal = checker.journal(&args.journal, args.advertise);
    if !is_read_only {
        return (Command::Serve(config), stores, log);
    }
    config.sweep_interval = None;
    // Without a journal, a server has no address for others, and forwards nothing.
    config.service.options.engine.journal = None;
    (Command::ReadOnlyServer(config), stores, log)
}

fn lambda(checker: &mut Checker<'_>, args: LambdaArgs) -> Checked {
    let (stores, mut log) = checker.common(args.common);
    log.otlp_endpoint = checker.otlp_endpoint(args.service.otlp_endpoint.as_deref());
    let command = Command::Lambda(LambdaConfig {
        name: checker.function_name(),
        responses: checker.responses(&args.responses),
        concurrency_max: checker.lambda_environment(),
        service: checker.service(args.service, None),
    });
    (command, stores, log)
}

fn setup(checker: &mut Checker<'_>, args: SetupArgs) -> Checked {
    let (stores, log) = checker.common(args.common);
    let command = Command::Setup(SetupConfig {
        dry_run: args.dry_run,
        format: checker.report_format(&args.report),
    });
    (command, stores, log)
}

fn sweep(checker: &mut Checker<'_>, args: &SweepArgs) -> SweepConfig {
    SweepConfig {
        dry_run: args.dry_run,
        visits_max: checker.visits_max(&args.visits_max),
        format: checker.report_format(&args.report),
    }
}

fn recover(checker: &mut Checker<'_>, args: RecoverArgs) -> Checked {
    let (stores, log) = checker.common(args.common);
    if stores.separate_express().is_none() {
        checker.problem(
            "set --express-store to the new express store, or to the one that has lost data",
        );
    }
    let command = Command::Recover(RecoverConfig {
        dry_run: args.dry_run,
        yes: args.yes,
    });
    (command, stores, log)
}

fn inspect(checker: &mut Checker<'_>, args: InspectArgs) -> Checked {
    let (stores, log) = checker.common(args.common);
    let config = InspectConfig {
        container: checker.container(args.container.as_deref(), args.bucket),
        stream: checker.stream(args.stream.as_deref()),
        verify: args.verify,
        format: checker.report_format(&args.report),
    };
    let command = match args.largest {
        Some(count) => Command::Tool(Box::new(Tool::LargestStreams(config, count.get()))),
        None => Command::Inspect(config),
    };
    (command, stores, log)
}

/// Reads the settings of a role from variables only.
fn variables_only<A: clap::Args>() -> Result<A, UsageError> {
    args::from_environment().map_err(|error| UsageError::CommandLine(Box::new(error)))
}

/// Whether `address` (`host:port`) can be reached from this machine only.
fn is_loopback(address: &str) -> bool {
    // An invalid address is reported elsewhere, without an additional error about the missing token.
    let Some((host, _)) = address.rsplit_once(':') else {
        return true;
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost"
        || host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
