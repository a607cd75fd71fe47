//! Checks the values of flags and variables, and describes the invalid ones.
//!
//! The [`Checker`] collects all errors, so that one run shows every mistake. Its methods return a stand-in for an
//! invalid value, so no result may be used before [`Checker::finish`] has succeeded. Unsafe defaults are errors too,
//! such as a public address without a token. Messages must never repeat a secret.

use std::path::{Path, PathBuf};
use std::{fmt::Display, ops::RangeInclusive, str::FromStr, time::Duration};

use crate::api::{Allowed, RootToken};
use crate::cli::common::flags::{CommonArgs, ReportArgs, ServiceArgs};
use crate::cli::config::{
    ExpressStore, LogConfig, Lookup, Responses, ServiceConfig, Stores, TlsFiles,
};
use crate::engine::JournalOptions;
use crate::process::root_token::AuthConfig;
use crate::runtime::memory;
use crate::runtime::telemetry::{self, OutputFormat};
use crate::store::StoreUrl;
use crate::types::name::{BasinName, BucketName, ContainerName, StreamName};
use crate::types::{config::StorageClass, error::Invalid, limits::LOCATION_BYTES_MAX};
use crate::{engine, service};

pub(crate) const STORE_FOLDER_DEFAULT: &str = "./leat-data";

const FLUSH_MS: RangeInclusive<u64> = 0..=1_000;
const APPEND_TIMEOUT_MS: RangeInclusive<u64> = 100..=600_000;
const LONG_POLL_MS: RangeInclusive<u64> = 100..=20_000;
const SWEEP_INTERVAL_MS: RangeInclusive<u64> = 1_000..=86_400_000;
const USAGE_INTERVAL_MS: RangeInclusive<u64> = 1_000..=3_600_000;
const SWEEP_VISITS: RangeInclusive<usize> = 1..=1_000_000;
pub(crate) const MEMORY_MIB: RangeInclusive<usize> = 32..=1_048_576;
pub(crate) const MIB: usize = 1_024 * 1_024;
const DRAIN_TIMEOUT_MS: RangeInclusive<u64> = 0..=600_000;

/// Memory of the function in megabytes.
const LAMBDA_MEMORY: &str = "AWS_LAMBDA_FUNCTION_MEMORY_SIZE";
const LAMBDA_NAME: &str = "AWS_LAMBDA_FUNCTION_NAME";
/// Variables that the Lambda runtime client needs.
const LAMBDA_VARIABLES: [&str; 4] = [
    "AWS_LAMBDA_RUNTIME_API",
    LAMBDA_NAME,
    "AWS_LAMBDA_FUNCTION_VERSION",
    LAMBDA_MEMORY,
];

/// Variables whose values become a part of an address or a header.
const AWS_WORDS: [&str; 6] = [
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ACCESS_KEY_ID",
    "AWS_SESSION_TOKEN",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
];

/// What to do if a root token is needed.
const SET_TOKEN: &str = "set LEAT_ROOT_TOKEN, --root-token-file or --root-token-secret";

/// Collects errors about invalid values.
///
/// A method that finds one returns any valid value: [`Checker::finish`] then discards the configuration.
pub(crate) struct Checker<'a> {
    folder: &'a Path,
    lookup: Lookup<'a>,
    problems: Vec<String>,
    /// The raw value of `--webhook-hosts`. [`Checker::service`] leaves it here, because its public result cannot get
    /// another field.
    pub(crate) webhook_hosts: Option<String>,
    pub(crate) subscription_queues: Option<String>,
    /// Whether the command falls back to [`STORE_FOLDER_DEFAULT`].
    pub(crate) uses_default_store: bool,
}

impl<'a> Checker<'a> {
    pub(crate) fn new(folder: &'a Path, lookup: Lookup<'a>) -> Self {
        Self {
            folder,
            lookup,
            problems: Vec::new(),
            webhook_hosts: None,
            subscription_queues: None,
            uses_default_store: false,
        }
    }

    /// Returns the configuration, or all errors.
    pub(crate) fn finish<T>(self, config: T) -> Result<T, Vec<String>> {
        if self.problems.is_empty() {
            Ok(config)
        } else {
            Err(self.problems)
        }
    }

    pub(crate) fn problem(&mut self, line: impl Into<String>) {
        let line = line.into();
        if !self.problems.contains(&line) {
            self.problems.push(line);
        }
    }

    /// Settings of all roles.
    pub(crate) fn common(&mut self, args: CommonArgs) -> (Stores, LogConfig) {
        self.uses_default_store = args.store.is_none();
        let main = args.store.as_deref().unwrap_or(STORE_FOLDER_DEFAULT);
        let names = [
            "--store (LEAT_STORE)",
            "--express-store (LEAT_EXPRESS_STORE)",
        ];
        let stores = self.stores(names, main, args.express_store.as_deref());
        let log = LogConfig {
            format: self.format("--log-format", &args.log_format),
            filter: self.log_filter(args.log),
            otlp_endpoint: None,
        };
        (stores, log)
    }

    /// The main store and the express store. `names` are those of their settings.
    pub(crate) fn stores(&mut self, names: [&str; 2], main: &str, express: Option<&str>) -> Stores {
        let main = self.store(names[0], main);
        let express = match express {
            None => ExpressStore::Main,
            Some("none") => ExpressStore::Refused,
            Some(url) => {
                let url = self.store(names[1], url);
                // Two `memory:` URLs open two separate stores.
                if url.has_location_of(&main) && url.to_string() != "memory:" {
                    let [main, express] = names.map(|name| name.split(' ').next().unwrap_or(name));
                    self.problem(format!("{express} is the same as {main}: leave it out"));
                }
                ExpressStore::Separate(url)
            }
        };
        let stores = Stores { main, express };
        let is_bucket = |url: &StoreUrl| url.bucket().is_some();
        if is_bucket(&stores.main) || stores.separate_express().is_some_and(is_bucket) {
            self.aws();
        }
        stores
    }

    /// Settings of the roles that answer requests. `default_auth` applies if neither a mode nor a token is set.
    pub(crate) fn service(
        &mut self,
        args: ServiceArgs,
        default_auth: Option<AuthConfig>,
    ) -> ServiceConfig {
        let token = self.token(&args);
        let config = ServiceConfig {
            location: self.location(&args.location),
            options: self.service_options(&args),
            long_poll: self.millis("--long-poll-ms", &args.long_poll_ms, LONG_POLL_MS),
            auth: self.auth(args.auth.as_deref(), token, default_auth),
        };
        self.webhook_hosts = args.webhook_hosts;
        self.subscription_queues = args.subscription_queues;
        config
    }

    fn service_options(&mut self, args: &ServiceArgs) -> service::Options {
        let class = &args.default_storage_class;
        let classes = StorageClass::ALL.map(|class| (class.as_str(), class));
        service::Options {
            default_storage_class: self.choose("--default-storage-class", class, classes),
            usage_interval: self.millis(
                "--usage-interval-ms",
                &args.usage_interval_ms,
                USAGE_INTERVAL_MS,
            ),
            engine: self.engine_options(args),
            ..service::Options::default()
        }
    }

    fn engine_options(&mut self, args: &ServiceArgs) -> engine::Options {
        let options = engine::Options {
            flush_standard: self.millis("--flush-standard-ms", &args.flush_standard_ms, FLUSH_MS),
            flush_express: self.millis("--flush-express-ms", &args.flush_express_ms, FLUSH_MS),
            write_timeout: self.millis(
                "--append-timeout-ms",
                &args.append_timeout_ms,
                APPEND_TIMEOUT_MS,
            ),
            ..engine::Options::default()
        };
        options.with_memory(self.memory(args.memory_mib.as_deref()))
    }

    /// Memory for clients and caches, in bytes.
    pub(crate) fn memory(&mut self, text: Option<&str>) -> usize {
        if let Some(text) = text {
            return self.number("--memory-mib (LEAT_MEMORY_MIB)", text, MEMORY_MIB) * MIB;
        }
        let of_function = (self.lookup)(LAMBDA_MEMORY).and_then(|text| text.parse::<usize>().ok());
        let all = of_function.map(|mib| mib * MIB).or_else(memory::of_machine);
        (all.unwrap_or(1_024 * MIB) / 4).max(*MEMORY_MIB.start() * MIB)
    }

    /// Where the root token comes from.
    fn token(&mut self, args: &ServiceArgs) -> Option<AuthConfig> {
        // The token has no flag, because other users of the machine can see the command line.
        let text = (self.lookup)("LEAT_ROOT_TOKEN");
        let mut sources =
            [&text, &args.root_token_file, &args.root_token_secret].map(Option::as_deref);
        // An empty source counts as unset only if another setting decides who may send requests.
        let has_token = sources.iter().flatten().any(|source| !source.is_empty());
        if has_token || args.auth.as_deref() == Some("none") {
            sources = sources.map(|source| source.filter(|source| !source.is_empty()));
        }
        let [text, file, secret] = sources;
        if sources.iter().flatten().count() > 1 && has_token {
            self.problem(
                "more than one root token is set: use only one of LEAT_ROOT_TOKEN, --root-token-file and \
                 --root-token-secret",
            );
        }
        if let Some(text) = text {
            return match RootToken::new(text) {
                Ok(token) => Some(AuthConfig::Token(token)),
                Err(error) => {
                    self.problem(format!("LEAT_ROOT_TOKEN: {error}"));
                    Some(AuthConfig::Open)
                }
            };
        }
        for (flag, value) in [("--root-token-file", file), ("--root-token-secret", secret)] {
            if value == Some("") {
                self.refuse(flag, "", "the name of a file or secret, or not set");
            }
        }
        file.map(|file| AuthConfig::TokenFile(file.into()))
            .or(secret.map(|id| AuthConfig::TokenSecret(id.to_owned())))
    }

    fn auth(
        &mut self,
        mode: Option<&str>,
        token: Option<AuthConfig>,
        default_auth: Option<AuthConfig>,
    ) -> AuthConfig {
        match (mode, token) {
            (None | Some("" | "token"), Some(token)) => return token,
            (Some("none"), None) => return AuthConfig::Open,
            (Some("none"), Some(_)) => {
                self.problem(
                    "--auth (LEAT_AUTH) is `none`, but a root token is set: remove one of the two settings",
                );
            }
            (Some("token"), None) => self.problem(format!(
                "--auth (LEAT_AUTH) is `token`, but there is no root token: {SET_TOKEN}"
            )),
            (None, None) => match default_auth {
                Some(auth) => return auth,
                None => self.problem(format!(
                    "clients on other machines need a root token: {SET_TOKEN}; or set --auth none to allow requests \
                     from everyone"
                )),
            },
            (Some(other), _) => self.refuse("--auth", other, "`token` or `none`"),
        }
        AuthConfig::Open
    }

    /// Finds the value that a name stands for.
    fn choose<T: Copy>(&mut self, flag: &str, text: &str, options: [(&str, T); 2]) -> T {
        if let Some((_, value)) = options.iter().find(|(name, _)| *name == text) {
            return *value;
        }
        let [(first, default), (second, _)] = options;
        self.refuse(flag, text, &format!("`{first}` or `{second}`"));
        default
    }

    pub(crate) fn responses(&mut self, text: &str) -> Responses {
        let modes = [("stream", Responses::Stream), ("buffer", Responses::Buffer)];
        self.choose("--responses", text, modes)
    }

    pub(crate) fn report_format(&mut self, args: &ReportArgs) -> OutputFormat {
        self.format("--format", &args.format)
    }

    fn format(&mut self, flag: &str, text: &str) -> OutputFormat {
        let formats = [("text", OutputFormat::Text), ("json", OutputFormat::Json)];
        self.choose(flag, text, formats)
    }

    pub(crate) fn container(
        &mut self,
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
            .map_err(|error| self.problem(format!("{error}{advice}")))
            .ok()
    }

    pub(crate) fn stream(&mut self, text: Option<&str>) -> Option<StreamName> {
        StreamName::try_from(text?)
            .map_err(|error| self.problem(error.to_string()))
            .ok()
    }

    pub(crate) fn sweep_interval(&mut self, text: &str) -> Option<Duration> {
        (text != "0").then(|| self.millis("--sweep-interval-ms", text, SWEEP_INTERVAL_MS))
    }

    pub(crate) fn visits_max(&mut self, text: &str) -> usize {
        self.number("--visits-max (LEAT_SWEEP_VISITS_MAX)", text, SWEEP_VISITS)
    }

    /// Name of the function; [`Self::lambda_environment`] checks that there is one.
    pub(crate) fn function_name(&self) -> String {
        (self.lookup)(LAMBDA_NAME).unwrap_or_default()
    }

    /// Checks the variables of AWS Lambda and returns the largest number of concurrent requests.
    pub(crate) fn lambda_environment(&mut self) -> u32 {
        for name in LAMBDA_VARIABLES {
            if (self.lookup)(name).is_none() {
                self.problem(format!(
                    "{name} is not set: `leat lambda` only runs inside AWS Lambda"
                ));
            }
        }
        if let Some(text) = (self.lookup)(LAMBDA_MEMORY)
            && text.parse::<u16>().is_err()
        {
            self.problem(format!(
                "{LAMBDA_MEMORY} is `{text}`; it must be a number of megabytes"
            ));
        }
        let concurrency_max =
            (self.lookup)("AWS_LAMBDA_MAX_CONCURRENCY").and_then(|text| text.parse().ok());
        concurrency_max.unwrap_or(1).max(1)
    }

    /// Settings of the journal, unless it is turned off.
    pub(crate) fn journal(
        &mut self,
        mode: &str,
        address: Option<String>,
    ) -> Option<JournalOptions> {
        if let Some(address) = &address
            && without_scheme(address).is_none_or(|host| host.is_empty() || host.contains('/'))
        {
            let allowed = "`http://HOST:PORT` or `https://HOST:PORT`";
            self.refuse("--advertise", address, allowed);
        }
        let is_used = self.choose("--journal", mode, [("auto", true), ("off", false)]);
        is_used.then(|| JournalOptions {
            address,
            ..JournalOptions::default()
        })
    }

    /// URL of the collector for traces.
    pub(crate) fn otlp_endpoint(&mut self, url: Option<&str>) -> Option<String> {
        let url = url?;
        let rest = without_scheme(url);
        if rest.is_none_or(|rest| rest.is_empty() || !rest.bytes().all(|b| b.is_ascii_graphic())) {
            let allowed = "a URL such as `http://localhost:4318`";
            self.refuse("--otlp-endpoint", url, allowed);
        }
        Some(url.to_owned())
    }

    pub(crate) fn drain_timeout(&mut self, text: &str) -> Duration {
        self.millis("--drain-timeout-ms", text, DRAIN_TIMEOUT_MS)
    }

    /// Adds an error that names the flag and the variable, because either can have set the value.
    fn refuse(&mut self, flag: &str, value: &str, allowed: &str) {
        let variable = flag
            .trim_start_matches('-')
            .replace('-', "_")
            .to_uppercase();
        self.problems.push(format!(
            "{flag} (LEAT_{variable}) is `{value}`; it must be {allowed}"
        ));
    }

    pub(crate) fn address(&mut self, flag: &str, text: String) -> String {
        let valid = text
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
        if !valid {
            let allowed = "an address and a port, such as 127.0.0.1:4437 or [::1]:4437";
            self.refuse(flag, &text, allowed);
        }
        text
    }

    pub(crate) fn hosts(&mut self, text: Option<&str>) -> Vec<String> {
        let is_name = |name: &str| {
            !name.is_empty()
                && name
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
        };
        let allowed = "names without port, separated by commas, such as leat.test";
        self.list("--host", text, is_name, allowed)
    }

    pub(crate) fn origins(&mut self, text: Option<&str>) -> Allowed {
        if text == Some("*") {
            return Allowed::All;
        }
        let is_origin = |origin: &str| {
            let authority = without_scheme(origin);
            origin == "null"
                || authority.is_some_and(|rest| !rest.is_empty() && !rest.contains(['/', '*', ' ']))
        };
        let allowed =
            "`*`, or origins without path, separated by commas, such as https://app.example";
        Allowed::LocalAnd(self.list("--cors-origin", text, is_origin, allowed))
    }

    /// Splits a list of values and checks each of them.
    fn list(
        &mut self,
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
            self.refuse(flag, text.unwrap_or_default(), allowed);
        }
        values.into_iter().map(str::to_owned).collect()
    }

    pub(crate) fn tls(&mut self, cert: Option<String>, key: Option<String>) -> Option<TlsFiles> {
        match (cert, key) {
            (None, None) => None,
            (Some(cert), Some(key)) if !cert.is_empty() && !key.is_empty() => Some(TlsFiles {
                cert: cert.into(),
                key: key.into(),
            }),
            _ => {
                let text = "TLS needs two files: set both --tls-cert (LEAT_TLS_CERT) and --tls-key (LEAT_TLS_KEY), or none";
                self.problems.push(text.to_owned());
                None
            }
        }
    }

    /// Parses a number within a range. `name` is that of its setting.
    pub(crate) fn number<N>(&mut self, name: &str, text: &str, range: RangeInclusive<N>) -> N
    where
        N: Display + FromStr + PartialOrd,
    {
        let number = text.parse().ok().filter(|number| range.contains(number));
        let (min, max) = range.into_inner();
        if number.is_none() {
            self.problem(format!(
                "{name} is `{text}`; it must be a number from {min} to {max}"
            ));
        }
        number.unwrap_or(min)
    }

    fn millis(&mut self, flag: &str, text: &str, range: RangeInclusive<u64>) -> Duration {
        let millis = text.parse().ok().filter(|millis| range.contains(millis));
        if millis.is_none() {
            let (min, max) = range.into_inner();
            let allowed = format!("a number of milliseconds from {min} to {max}");
            self.refuse(flag, text, &allowed);
        }
        Duration::from_millis(millis.unwrap_or_default())
    }

    fn location(&mut self, text: &str) -> String {
        let is_valid = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b':' | b'.' | b'-');
        if !(1..=LOCATION_BYTES_MAX).contains(&text.len()) || !text.bytes().all(is_valid) {
            let allowed = "1 to 64 letters, digits, `:`, `.` or `-`";
            self.refuse("--location", text, allowed);
        }
        text.to_owned()
    }

    fn log_filter(&mut self, text: String) -> String {
        if !telemetry::is_filter(&text) {
            self.refuse(
                "--log",
                &text,
                "a level (off, error, warn, info, debug or trace) or levels by module, such as \
                 info,leat::engine=debug",
            );
        }
        text
    }

    pub(crate) fn store(&mut self, flag: &str, url: &str) -> StoreUrl {
        // A bare name is not taken as a path, because the user could mean a bucket.
        let is_path = ["/", ".", ".."]
            .iter()
            .any(|start| Path::new(url).starts_with(start));
        let folder: PathBuf = self.folder.join(url).components().collect();
        let parsed = if is_path {
            // Stores and backups record this path as text.
            StoreUrl::of_folder(folder.to_string_lossy().into_owned().into())
        } else {
            url.parse()
        };
        let refused = if url.is_empty() {
            "the value is empty: name a store, or remove the setting".to_owned()
        } else if url
            .strip_prefix("s3://")
            .is_some_and(|rest| rest.contains('@'))
        {
            // The URL is not repeated, so that the credentials do not appear in logs.
            "the URL contains credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead"
                .to_owned()
        } else {
            match parsed.and_then(check_new_folder) {
                Ok(url) => return url,
                Err(Invalid(why))
                    if url.starts_with(char::is_alphanumeric) && !url.contains(':') =>
                {
                    format!("{why}; for a folder in the working directory, write `./{url}`")
                }
                Err(Invalid(why)) => why,
            }
        };
        self.problems.push(format!("{flag}: {refused}"));
        "memory:".parse().expect("the URL is valid")
    }

    /// Reports AWS settings that the SDK would ignore silently, or cannot send.
    pub(crate) fn aws(&mut self) {
        let lookup = self.lookup;
        // The SDK treats an empty variable as unset.
        let get = |name: &str| lookup(name).filter(|value| !value.is_empty());
        let together = [
            ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
            ("AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"),
            // `AWS_ROLE_ARN` alone is valid.
            ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
        ];
        for (name, other) in together {
            if get(name).is_some() && get(other).is_none() {
                self.problem(format!(
                    "{name} is set, but {other} is not: set both or none"
                ));
            }
        }
        for name in AWS_WORDS {
            let is_wrong = |sign: &char| !sign.is_ascii_graphic() || matches!(sign, '"' | '\'');
            if let Some(sign) = get(name).and_then(|value| value.chars().find(is_wrong)) {
                self.problem(format!("{name} contains the character {sign:?}: remove it"));
            }
        }
        for name in ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"] {
            let Some(endpoint) = get(name) else { continue };
            if without_scheme(&endpoint).is_none() {
                self.problem(format!(
                    "{name} is `{endpoint}`; it must start with http:// or https://"
                ));
            }
        }
    }
}

/// Refuses a folder that does not exist, if its name has text that is hardly meant as a part of it. Leat would start on
/// an empty store. Trimming the name could select a wrong store, too.
fn check_new_folder(url: StoreUrl) -> Result<StoreUrl, Invalid> {
    let Some(folder) = url.folder() else {
        return Ok(url);
    };
    let stray_text = folder
        .ancestors()
        .take_while(|folder| matches!(folder.try_exists(), Ok(false)))
        .find_map(|folder| describe_stray_text(folder.file_name()?.to_str()?));
    if let Some(stray_text) = stray_text {
        return Err(Invalid(format!(
            "the folder `{}` does not exist, and a name in it ends with {stray_text}: remove that from the setting, or \
             create the folder yourself if the name is right",
            folder.display()
        )));
    }
    Ok(url)
}

fn describe_stray_text(name: &str) -> Option<&'static str> {
    // `docker run --env-file` makes both a part of the value.
    if name
        .split('#')
        .any(|part| part.ends_with(char::is_whitespace))
    {
        return Some("white space or a `#` comment");
    }
    let (_, query) = name.split_once('?')?;
    query
        .contains('=')
        .then_some("a query, but only a bucket can request server-side encryption")
}

/// What follows `http://` or `https://`; `None` if a text begins with neither.
pub(crate) fn without_scheme(url: &str) -> Option<&str> {
    url.strip_prefix("http://").or(url.strip_prefix("https://"))
}
