//! The flags and variables that servers and functions share.
//!
//! Unsafe defaults are errors, such as a public address without a token. `docs/reference/configuration.md` repeats the
//! help texts, which `cli/tests.rs` checks.

use std::{ops::RangeInclusive, time::Duration};

use clap::Args;

use crate::api::{Receivers, RootToken};
use crate::process::checker::{MEMORY_MIB, MIB, without_scheme};
use crate::process::{AllowedReceivers, Checker, root_token::AuthConfig};
use crate::store::queue_url;
use crate::types::{config::StorageClass, limits::LOCATION_BYTES_MAX};
use crate::{engine, service};

const FLUSH_MS: RangeInclusive<u64> = 0..=1_000;
const APPEND_TIMEOUT_MS: RangeInclusive<u64> = 100..=600_000;
const LONG_POLL_MS: RangeInclusive<u64> = 100..=20_000;
const USAGE_INTERVAL_MS: RangeInclusive<u64> = 1_000..=3_600_000;

/// What to do if a root token is needed.
const SET_TOKEN: &str = "set LEAT_ROOT_TOKEN, --root-token-file or --root-token-secret";

/// Flags of the commands that answer requests.
#[derive(Debug, Args)]
pub(crate) struct ServiceArgs {
    /// Who may send requests: token for clients with the root token, or none for anyone who can reach the process [default:
    /// token; none if no token is set and the address is a loopback address]
    #[arg(long, env = "LEAT_AUTH", value_name = "MODE", help_heading = "Access")]
    auth: Option<String>,

    /// File that contains the root token. You can also set the token itself in LEAT_ROOT_TOKEN
    #[arg(long, env = "LEAT_ROOT_TOKEN_FILE", value_name = "FILE")]
    #[arg(help_heading = "Access")]
    root_token_file: Option<String>,

    /// Name or ARN of the AWS Secrets Manager secret that contains the root token
    #[arg(long, env = "LEAT_ROOT_TOKEN_SECRET", value_name = "SECRET")]
    #[arg(help_heading = "Access")]
    root_token_secret: Option<String>,

    /// Comma-separated hosts, with optional ports, that subscriptions may call at private addresses and without TLS
    #[arg(long, env = "LEAT_WEBHOOK_HOSTS", value_name = "HOSTS")]
    #[arg(help_heading = "Access")]
    webhook_hosts: Option<String>,

    /// Comma-separated URLs or ARNs of the Amazon SQS queues to which subscriptions may send
    #[arg(long, env = "LEAT_SUBSCRIPTION_QUEUES", value_name = "QUEUES")]
    #[arg(help_heading = "Access")]
    subscription_queues: Option<String>,

    /// Storage class of new streams that do not set one: standard or express
    #[arg(long, env = "LEAT_DEFAULT_STORAGE_CLASS", value_name = "CLASS")]
    #[arg(help_heading = "Store", default_value = "standard")]
    default_storage_class: String,

    /// Location name reported to S2 API clients: 1 to 64 letters, digits, :, . or -
    #[arg(long, env = "LEAT_LOCATION", value_name = "NAME")]
    #[arg(help_heading = "Store", default_value = "local")]
    location: String,

    /// Memory in MiB for requests, responses and caches: 32 to 1048576 [default: a quarter of the memory of the machine,
    /// container, service or function]
    #[arg(long, env = "LEAT_MEMORY_MIB", value_name = "MIB")]
    #[arg(help_heading = "Limits")]
    pub(crate) memory_mib: Option<String>,

    /// Maximum time in milliseconds that a commit to a standard stream waits for more appends: 0 to 1000. A single append
    /// does not wait
    #[arg(long, env = "LEAT_FLUSH_STANDARD_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "20")]
    flush_standard_ms: String,

    /// Maximum time in milliseconds that a commit to an express stream waits for more appends: 0 to 1000
    #[arg(long, env = "LEAT_FLUSH_EXPRESS_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "2")]
    flush_express_ms: String,

    /// Time in milliseconds after which the outcome of an append is reported as unknown: 100 to 600000. The S2 SDKs time
    /// out after 5000. An append that creates its stream can take longer
    #[arg(long, env = "LEAT_APPEND_TIMEOUT_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "4500")]
    append_timeout_ms: String,

    /// Time in milliseconds that a Durable Streams long-poll waits for a message: 100 to 20000
    #[arg(long, env = "LEAT_LONG_POLL_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "20000")]
    long_poll_ms: String,

    /// Interval in milliseconds at which a process saves its usage metrics: 1000 to 3600000
    #[arg(long, env = "LEAT_USAGE_INTERVAL_MS", value_name = "MS")]
    #[arg(help_heading = "Timing", default_value = "60000")]
    usage_interval_ms: String,

    /// Address of an OpenTelemetry collector that receives traces over HTTP, such as http://localhost:4318
    #[arg(long, env = "LEAT_OTLP_ENDPOINT", value_name = "URL")]
    #[arg(help_heading = "Log")]
    otlp_endpoint: Option<String>,
}

/// Settings of the commands that answer requests.
#[derive(Debug)]
pub(crate) struct ServiceConfig {
    /// The location name that is reported to clients.
    pub(crate) location: String,
    pub(crate) options: service::Options,
    /// How long a long poll waits. Some gateways stop waiting after 29 s.
    pub(crate) long_poll: Duration,
    pub(crate) auth: AuthConfig,
}

impl ServiceArgs {
    /// `default_auth` applies if neither a mode nor a token is set.
    pub(crate) fn check(
        &self,
        checker: &mut Checker<'_>,
        default_auth: Option<AuthConfig>,
    ) -> ServiceConfig {
        let token = self.check_token(checker);
        ServiceConfig {
            location: self.check_location(checker),
            options: self.check_options(checker),
            long_poll: checker.millis("--long-poll-ms", &self.long_poll_ms, LONG_POLL_MS),
            auth: check_auth(checker, self.auth.as_deref(), token, default_auth),
        }
    }

    pub(crate) fn check_otlp_endpoint(&self, checker: &mut Checker<'_>) -> Option<String> {
        let url = self.otlp_endpoint.as_ref()?;
        let rest = without_scheme(url);
        if rest.is_none_or(|rest| rest.is_empty() || !rest.bytes().all(|b| b.is_ascii_graphic())) {
            let allowed = "a URL such as `http://localhost:4318`";
            checker.refuse("--otlp-endpoint", url, allowed);
        }
        Some(url.clone())
    }

    pub(crate) fn check_receivers(&self, checker: &mut Checker<'_>) -> AllowedReceivers {
        let hosts = Receivers::parse_hosts(self.webhook_hosts.as_deref().unwrap_or_default());
        if let Err(why) = &hosts {
            checker.problem(format!("--webhook-hosts (LEAT_WEBHOOK_HOSTS) {why}"));
        }
        let hosts = hosts.unwrap_or_default();
        let listed = self.subscription_queues.as_deref().unwrap_or_default();
        let listed = listed.split(',').map(str::trim);
        let mut queues = Vec::new();
        for queue in listed.filter(|queue| !queue.is_empty()) {
            let why = "which is not the URL or ARN of a queue";
            match queue_url(queue) {
                Some(url) => queues.push(url),
                None => checker.problem(format!(
                    "--subscription-queues (LEAT_SUBSCRIPTION_QUEUES) contains {queue:?}, {why}"
                )),
            }
        }
        AllowedReceivers { hosts, queues }
    }

    fn check_location(&self, checker: &mut Checker<'_>) -> String {
        let text = &self.location;
        let is_valid = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b':' | b'.' | b'-');
        if !(1..=LOCATION_BYTES_MAX).contains(&text.len()) || !text.bytes().all(is_valid) {
            let allowed = "1 to 64 letters, digits, `:`, `.` or `-`";
            checker.refuse("--location", text, allowed);
        }
        text.clone()
    }

    fn check_options(&self, checker: &mut Checker<'_>) -> service::Options {
        let class = &self.default_storage_class;
        let classes = StorageClass::ALL.map(|class| (class.as_str(), class));
        let interval = &self.usage_interval_ms;
        service::Options {
            default_storage_class: checker.choose("--default-storage-class", class, classes),
            usage_interval: checker.millis("--usage-interval-ms", interval, USAGE_INTERVAL_MS),
            engine: self.check_engine_options(checker),
            ..service::Options::default()
        }
    }

    fn check_engine_options(&self, checker: &mut Checker<'_>) -> engine::Options {
        let standard = &self.flush_standard_ms;
        let timeout = &self.append_timeout_ms;
        let options = engine::Options {
            flush_standard: checker.millis("--flush-standard-ms", standard, FLUSH_MS),
            flush_express: checker.millis("--flush-express-ms", &self.flush_express_ms, FLUSH_MS),
            write_timeout: checker.millis("--append-timeout-ms", timeout, APPEND_TIMEOUT_MS),
            ..engine::Options::default()
        };
        options.with_memory(match &self.memory_mib {
            Some(text) => checker.number("--memory-mib (LEAT_MEMORY_MIB)", text, MEMORY_MIB) * MIB,
            None => checker.default_memory(),
        })
    }

    /// Where the root token comes from.
    fn check_token(&self, checker: &mut Checker<'_>) -> Option<AuthConfig> {
        // The token has no flag, because other users of the machine can see the command line.
        let text = checker.variable("LEAT_ROOT_TOKEN");
        let mut sources =
            [&text, &self.root_token_file, &self.root_token_secret].map(Option::as_deref);
        // An empty source counts as unset only if another setting decides who may send requests.
        let has_token = sources.iter().flatten().any(|source| !source.is_empty());
        if has_token || self.auth.as_deref() == Some("none") {
            sources = sources.map(|source| source.filter(|source| !source.is_empty()));
        }
        let [text, file, secret] = sources;
        if sources.iter().flatten().count() > 1 && has_token {
            checker.problem(
                "more than one root token is set: use only one of LEAT_ROOT_TOKEN, --root-token-file and \
                 --root-token-secret",
            );
        }
        if let Some(text) = text {
            return match RootToken::new(text) {
                Ok(token) => Some(AuthConfig::Token(token)),
                Err(error) => {
                    checker.problem(format!("LEAT_ROOT_TOKEN: {error}"));
                    Some(AuthConfig::Open)
                }
            };
        }
        for (flag, value) in [("--root-token-file", file), ("--root-token-secret", secret)] {
            if value == Some("") {
                checker.refuse(flag, "", "the name of a file or secret, or not set");
            }
        }
        file.map(|file| AuthConfig::TokenFile(file.into()))
            .or(secret.map(|id| AuthConfig::TokenSecret(id.to_owned())))
    }
}

fn check_auth(
    checker: &mut Checker<'_>,
    mode: Option<&str>,
    token: Option<AuthConfig>,
    default_auth: Option<AuthConfig>,
) -> AuthConfig {
    match (mode, token) {
        (None | Some("" | "token"), Some(token)) => return token,
        (Some("none"), None) => return AuthConfig::Open,
        (Some("none"), Some(_)) => {
            checker.problem(
                "--auth (LEAT_AUTH) is `none`, but a root token is set: remove one of the two settings",
            );
        }
        (Some("token"), None) => checker.problem(format!(
            "--auth (LEAT_AUTH) is `token`, but there is no root token: {SET_TOKEN}"
        )),
        (None, None) => match default_auth {
            Some(auth) => return auth,
            None => checker.problem(format!(
                "clients on other machines need a root token: {SET_TOKEN}; or set --auth none to allow requests \
                 from everyone"
            )),
        },
        (Some(other), _) => checker.refuse("--auth", other, "`token` or `none`"),
    }
    AuthConfig::Open
}

/// Whether the process runs in a Web Function, which also has most variables of a classic function.
pub(crate) fn is_web_function(checker: &Checker<'_>) -> bool {
    let kind = checker.variable("AWS_LAMBDA_INITIALIZATION_TYPE");
    kind.is_some_and(|kind| kind == "native-http")
}

/// Whether the process gets the messages of the delivery queue instead of requests.
pub(crate) fn is_delivery_function(checker: &Checker<'_>) -> bool {
    checker.variable("LEAT_ROLE").as_deref() == Some("deliver")
}

/// The URL of the delivery function's queue. Outside AWS Lambda, its variable is ignored. Some commands that use no queue
/// call this, too, and so refuse a malformed value as a function does.
pub(crate) fn check_delivery_queue(checker: &mut Checker<'_>) -> Option<String> {
    if checker.variable("AWS_LAMBDA_RUNTIME_API").is_none() && !is_web_function(checker) {
        return None;
    }
    let queue = checker.variable("LEAT_DELIVERY_QUEUE");
    let is_needed = queue.is_some() || is_delivery_function(checker);
    if is_needed && queue.as_deref().and_then(without_scheme).is_none() {
        checker.problem(
            "LEAT_DELIVERY_QUEUE must be the URL of a queue of Amazon SQS, not its name or ARN",
        );
    }
    queue
}
