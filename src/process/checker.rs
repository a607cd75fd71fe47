//! Checks settings, and describes the invalid ones.
//!
//! The [`Checker`] collects all errors, so that one run shows every mistake. Its methods return a stand-in for an
//! invalid value, so no result may be used before [`Checker::finish`] has succeeded. Messages must never repeat a secret.
//!
//! This file has the checks that the program and the library share. Each command checks its own flags.

use std::path::{Path, PathBuf};
use std::{fmt::Display, ops::RangeInclusive, str::FromStr, time::Duration};

use crate::process::stores::{ExpressStore, Stores};
use crate::runtime::memory;
use crate::store::StoreUrl;
use crate::types::error::Invalid;

pub(crate) const MEMORY_MIB: RangeInclusive<usize> = 32..=1_048_576;
pub(crate) const MIB: usize = 1_024 * 1_024;

/// Memory of the function in megabytes.
pub(crate) const LAMBDA_MEMORY: &str = "AWS_LAMBDA_FUNCTION_MEMORY_SIZE";

/// Variables whose values become a part of an address or a header.
const AWS_WORDS: [&str; 6] = [
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ACCESS_KEY_ID",
    "AWS_SESSION_TOKEN",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
];

/// Returns the value of an environment variable.
type Lookup<'a> = &'a (dyn Fn(&str) -> Option<String> + Sync);

/// Collects errors about invalid values.
pub(crate) struct Checker<'a> {
    /// The working directory, in which relative paths begin.
    folder: PathBuf,
    lookup: Lookup<'a>,
    problems: Vec<String>,
    /// Whether no setting names the store, so that the command falls back to the default folder.
    pub(crate) uses_default_store: bool,
}

impl<'a> Checker<'a> {
    pub(crate) fn new(folder: PathBuf, lookup: Lookup<'a>) -> Self {
        Self {
            folder,
            lookup,
            problems: Vec::new(),
            uses_default_store: false,
        }
    }

    /// A checker with the working directory and the environment of this process.
    #[allow(
        clippy::disallowed_methods,
        reason = "all settings are read through a checker"
    )]
    pub(crate) fn of_process() -> Self {
        let folder = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
        let lookup = &|name: &str| Some(std::env::var_os(name)?.to_string_lossy().into_owned());
        Self::new(folder, lookup)
    }

    /// The value of an environment variable.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        (self.lookup)(name)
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

    /// The default memory for clients and caches, in bytes.
    pub(crate) fn default_memory(&self) -> usize {
        let of_function = self
            .variable(LAMBDA_MEMORY)
            .and_then(|text| text.parse::<usize>().ok());
        let all = of_function.map(|mib| mib * MIB).or_else(memory::of_machine);
        (all.unwrap_or(1_024 * MIB) / 4).max(*MEMORY_MIB.start() * MIB)
    }

    /// Finds the value that a name stands for.
    pub(crate) fn choose<T: Copy>(&mut self, flag: &str, text: &str, options: [(&str, T); 2]) -> T {
        if let Some((_, value)) = options.iter().find(|(name, _)| *name == text) {
            return *value;
        }
        let [(first, default), (second, _)] = options;
        self.refuse(flag, text, &format!("`{first}` or `{second}`"));
        default
    }

    /// Adds an error that names the flag and the variable, because either can have set the value.
    pub(crate) fn refuse(&mut self, flag: &str, value: &str, allowed: &str) {
        let variable = flag
            .trim_start_matches('-')
            .replace('-', "_")
            .to_uppercase();
        self.problems.push(format!(
            "{flag} (LEAT_{variable}) is `{value}`; it must be {allowed}"
        ));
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

    pub(crate) fn millis(
        &mut self,
        flag: &str,
        text: &str,
        range: RangeInclusive<u64>,
    ) -> Duration {
        let millis = text.parse().ok().filter(|millis| range.contains(millis));
        if millis.is_none() {
            let (min, max) = range.into_inner();
            let allowed = format!("a number of milliseconds from {min} to {max}");
            self.refuse(flag, text, &allowed);
        }
        Duration::from_millis(millis.unwrap_or_default())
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
