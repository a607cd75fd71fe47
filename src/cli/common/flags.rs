//! The flags that most commands have: the stores, the log, the format of reports, and the names of streams.
//!
//! Here and in the commands, the doc comments of flags are the output of `--help`. Deployments depend on the names of
//! flags and variables, so those must stay. Values stay strings until a [`Checker`] validates them, because clap would
//! report only the first wrong one.

use clap::{Args, Command};

use crate::process::{Checker, Stores};
use crate::runtime::telemetry::{self, OutputFormat};
use crate::types::error::Invalid;
use crate::types::name::{BasinName, BucketName, ContainerName, StreamName};

pub(crate) const STORE_FOLDER_DEFAULT: &str = "./leat-data";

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
    express_store: Option<String>,

    /// Log format on stderr: text or json
    #[arg(long, env = "LEAT_LOG_FORMAT", value_name = "FORMAT")]
    #[arg(help_heading = "Log", default_value = "text")]
    log_format: String,

    /// Log level: off, error, warn, info, debug or trace; or levels by module, such as info,leat::engine=debug
    #[arg(long = "log", env = "LEAT_LOG", value_name = "LEVEL")]
    #[arg(help_heading = "Log", default_value = "info")]
    log: String,
}

impl CommonArgs {
    pub(crate) fn check(&self, checker: &mut Checker<'_>) -> (Stores, LogConfig) {
        checker.uses_default_store = self.store.is_none();
        let main = self.store.as_deref().unwrap_or(STORE_FOLDER_DEFAULT);
        let names = [
            "--store (LEAT_STORE)",
            "--express-store (LEAT_EXPRESS_STORE)",
        ];
        let stores = checker.stores(names, main, self.express_store.as_deref());
        let format = check_format(checker, "--log-format", &self.log_format);
        if !telemetry::is_filter(&self.log) {
            let allowed = "a level (off, error, warn, info, debug or trace) or levels by module, such as \
                           info,leat::engine=debug";
            checker.refuse("--log", &self.log, allowed);
        }
        let log = LogConfig {
            format,
            ..LogConfig::with_filter(&self.log)
        };
        (stores, log)
    }
}

/// What is logged, and in which format.
#[derive(Debug)]
pub(crate) struct LogConfig {
    pub(crate) format: OutputFormat,
    /// A filter that [`telemetry::start_log`] accepts.
    pub(crate) filter: String,
    /// URL of the collector for traces.
    pub(crate) otlp_endpoint: Option<String>,
}

impl LogConfig {
    /// A log in text, without traces.
    pub(crate) fn with_filter(filter: &str) -> Self {
        Self {
            format: OutputFormat::Text,
            filter: filter.to_owned(),
            otlp_endpoint: None,
        }
    }
}

/// Flags of the commands that print a report.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct ReportArgs {
    /// Report format on stdout: text or json
    #[arg(long, env = "LEAT_FORMAT", value_name = "FORMAT")]
    #[arg(default_value = "text")]
    format: String,
}

impl ReportArgs {
    pub(crate) fn check(&self, checker: &mut Checker<'_>) -> OutputFormat {
        check_format(checker, "--format", &self.format)
    }
}

fn check_format(checker: &mut Checker<'_>, flag: &str, text: &str) -> OutputFormat {
    let formats = [("text", OutputFormat::Text), ("json", OutputFormat::Json)];
    checker.choose(flag, text, formats)
}

pub(crate) fn check_container(
    checker: &mut Checker<'_>,
    text: Option<&str>,
    is_bucket: bool,
) -> Option<ContainerName> {
    let container = match text {
        None if is_bucket => Err(Invalid("--bucket needs the name of a bucket".to_owned())),
        None => return None,
        Some(text) if is_bucket => BucketName::try_from(text).map(ContainerName::Bucket),
        Some(text) => BasinName::try_from(text).map(ContainerName::Basin),
    };
    let advice = match text {
        Some(text) if !is_bucket && BucketName::try_from(text).is_ok() => {
            format!("; for a bucket of Durable Streams, write `--bucket {text}`")
        }
        _ => String::new(),
    };
    container
        .map_err(|error| checker.problem(format!("{error}{advice}")))
        .ok()
}

pub(crate) fn check_stream(checker: &mut Checker<'_>, text: Option<&str>) -> Option<StreamName> {
    StreamName::try_from(text?)
        .map_err(|error| checker.problem(error.to_string()))
        .ok()
}

pub(crate) fn check_listen(checker: &mut Checker<'_>, address: &str) {
    let is_valid = address
        .rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    if !is_valid {
        let allowed = "an address and a port, such as 127.0.0.1:4437 or [::1]:4437";
        checker.refuse("--listen", address, allowed);
    }
}

/// Reads the settings of a command from environment variables only.
pub(crate) fn from_environment<A: Args>() -> Result<A, clap::Error> {
    let matches = A::augment_args(Command::new("leat"))
        .no_binary_name(true)
        .try_get_matches_from([""; 0])?;
    A::from_arg_matches(&matches)
}
