//! Finds the mistakes for which the SDK ignores or misreads an AWS profile.
//!
//! The SDK treats a file that it cannot read as empty, and then uses another region, endpoint or identity. Such a
//! process may still work with its variables or its role, so these mistakes are warnings. But a store or
//! backup is not opened without the profile that the user has named, because it could be that of another account. No text
//! quotes a line of a file, because it could contain a secret key.

use std::{env, fs, io::ErrorKind, iter::successors, path::PathBuf};

use aws_config::profile::{self, Profile, ProfileFileLoadError, ProfileSet};
use tracing::{Dispatch, instrument::WithSubscriber as _};

use crate::runtime::notice::warn_once;
use crate::types::error::{Invalid, describe};

pub(crate) const KEY_ID: &str = "aws_access_key_id";
const SECRET_KEY: &str = "aws_secret_access_key";
const SESSION_TOKEN: &str = "aws_session_token";
/// Settings other than keys whose values become a part of a request.
const OTHER_SETTINGS: [&str; 3] = ["region", "endpoint_url", "role_arn"];
/// Bounds a chain of source profiles, which may be a loop.
const CHAIN_MAX: usize = 16;

/// Runs a call in which the SDK reads the profiles, without its log. The SDK quotes a malformed file with its secret
/// keys, and a program that uses the library has a log that Leat cannot filter.
pub(crate) fn unlogged<F: Future>(call: F) -> impl Future<Output = F::Output> {
    Box::pin(call).with_subscriber(Dispatch::none())
}

/// Reads the profiles without logging. Without a `name`, the environment selects one of them.
pub(crate) async fn read_profile(name: Option<&str>) -> Result<ProfileSet, ProfileFileLoadError> {
    let files = Default::default();
    let selected = name.map(|name| name.to_owned().into());
    unlogged(profile::load(
        &Default::default(),
        &Default::default(),
        &files,
        selected,
    ))
    .await
}

/// Fails if the profile with this name, or else the one in `AWS_PROFILE`, is not defined. The profile `default` need not be.
pub(crate) async fn check_profile(name: Option<&str>) -> Result<(), Invalid> {
    #[allow(
        clippy::disallowed_methods,
        reason = "the SDK reads this variable, but does not tell its value if a file is malformed"
    )]
    let variable = env::var("AWS_PROFILE").unwrap_or_default();
    let selected = name.unwrap_or(&variable);
    if ["", "default"].contains(&selected) {
        return Ok(());
    }
    let profiles = read_profile(name).await;
    let is_defined = |profiles: &ProfileSet| profiles.get_profile(selected).is_some();
    if profiles.as_ref().is_ok_and(is_defined) {
        return Ok(());
    }
    let origin = if name.is_none() {
        " in AWS_PROFILE"
    } else {
        ""
    };
    let mut text = format!(
        "the AWS profile `{selected}` is not defined: check its name{origin}, and the files in ~/.aws"
    );
    for mistake in file_mistakes(selected).chain(profiles.as_ref().err().map(syntax_mistake)) {
        text = format!("{text}; {mistake}");
    }
    Err(Invalid(text))
}

/// Logs the mistakes in the two files and in the selected profile.
pub(crate) async fn warn_of_mistakes(name: Option<&str>) {
    let profiles = read_profile(name).await;
    let selected = profiles
        .as_ref()
        .map_or("default", ProfileSet::selected_profile);
    let in_profile = match &profiles {
        Ok(profiles) => profile_mistake(profiles),
        Err(error) => Some(syntax_mistake(error)),
    };
    for mistake in file_mistakes(selected).chain(in_profile) {
        warn_once(&mistake);
    }
}

fn file_mistakes(profile: &str) -> impl Iterator<Item = String> {
    [File::Config, File::Credentials]
        .into_iter()
        .filter_map(move |file| file.mistake(profile))
}

fn syntax_mistake(error: &ProfileFileLoadError) -> String {
    format!(
        "all AWS profiles are ignored: {}; write each setting as `name = value`, without indentation",
        describe(error)
    )
}

#[derive(Clone, Copy)]
enum File {
    Config,
    Credentials,
}

impl File {
    #[allow(
        clippy::disallowed_methods,
        reason = "the SDK reads these variables, but does not tell the paths of its files"
    )]
    fn mistake(self, profile: &str) -> Option<String> {
        let (variable, default) = match self {
            Self::Config => ("AWS_CONFIG_FILE", "~/.aws/config"),
            Self::Credentials => ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials"),
        };
        let named = env::var(variable).ok();
        let path = named.as_deref().unwrap_or(default);
        let path = match path.strip_prefix("~/") {
            Some(in_home) => PathBuf::from(env::var_os("HOME")?).join(in_home),
            None => PathBuf::from(path),
        };
        let why = match fs::read(&path) {
            Ok(content) => self.content_mistake(&content, profile)?,
            Err(error) if error.kind() != ErrorKind::NotFound => format!("cannot be read: {error}"),
            Err(_) if named.is_some() => format!("does not exist: check {variable}"),
            Err(_) => return None,
        };
        Some(format!("the AWS profile file `{}` {why}", path.display()))
    }

    fn content_mistake(self, content: &[u8], profile: &str) -> Option<String> {
        let text = match str::from_utf8(content) {
            Ok(text) if !text.starts_with('\u{feff}') && !text.contains('\0') => text,
            _ => return Some("is ignored: save it as UTF-8, without a byte order mark".to_owned()),
        };
        if text.lines().any(|line| line.trim_end().contains('\r')) {
            return Some("has lines that end with CR alone: save it with LF or CRLF".to_owned());
        }
        let plain = format!("[{profile}]");
        let prefixed = format!("[profile {profile}]");
        let (wrong, right) = match self {
            Self::Config if profile == "default" => return None,
            Self::Config => (plain, prefixed),
            Self::Credentials => (prefixed, plain),
        };
        text.lines()
            .any(|line| line.starts_with(&wrong))
            .then(|| format!("has the section `{wrong}`, which is ignored: write `{right}`"))
    }
}

fn profile_mistake(profiles: &ProfileSet) -> Option<String> {
    let name = profiles.selected_profile();
    let Some(selected) = profiles.get_profile(name) else {
        return (name != "default").then(|| {
            format!("the AWS profile `{name}` is not defined, so it has no effect: check its name, and the files in ~/.aws")
        });
    };
    key_mistake(profiles).or_else(|| value_mistake(selected, &OTHER_SETTINGS))
}

/// The mistake in the keys of the selected profile, or in the keys with which it assumes its role.
pub(crate) fn key_mistake(profiles: &ProfileSet) -> Option<String> {
    let selected = profiles.get_profile(profiles.selected_profile())?;
    let chain = successors(Some(selected), |profile| {
        // The SDK prefers the keys of a source profile to its role.
        if profile.name() != selected.name() && profile.get(KEY_ID).is_some() {
            return None;
        }
        profiles.get_profile(source_of(profile)?)
    });
    let last = chain.take(CHAIN_MAX).last()?;
    if last.get(KEY_ID).is_none()
        && let Some(source) = source_of(last)
        && profiles.get_profile(source).is_none()
    {
        return Some(format!(
            "`source_profile` in the AWS profile `{}` names no defined profile",
            last.name()
        ));
    }
    // Tools leave a blank token beside long-term keys. The ids of temporary keys, which need one, have this prefix.
    let is_temporary = last.get(KEY_ID).is_some_and(|id| id.starts_with("ASIA"));
    if last.get(SESSION_TOKEN) == Some("") && !is_temporary {
        return value_mistake(last, &[KEY_ID, SECRET_KEY]);
    }
    value_mistake(last, &[KEY_ID, SECRET_KEY, SESSION_TOKEN])
}

/// The name of the profile with whose credentials a profile assumes its role. Without a role, `source_profile` is a
/// leftover that AWS tools ignore.
pub(crate) fn source_of(profile: &Profile) -> Option<&str> {
    profile.get("role_arn").and(profile.get("source_profile"))
}

fn value_mistake(profile: &Profile, settings: &[&str]) -> Option<String> {
    settings.iter().find_map(|&setting| {
        let value = profile.get(setting)?;
        let is_quoted_with = |quote: char| value.starts_with(quote) && value.ends_with(quote);
        let why = if value.trim().is_empty() {
            "is blank"
        } else if is_quoted_with('"') || is_quoted_with('\'') {
            "is in quotes, which become a part of its value"
        } else if value.contains('\n') {
            "is followed by an indented line, which becomes a part of its value"
        } else if value.trim() != value {
            "begins or ends with an invisible character, such as a no-break space"
        } else if !value.is_ascii() && setting != SECRET_KEY {
            // On an S3-compatible server, the secret key can be any password.
            "contains a character that is not ASCII"
        } else {
            return None;
        };
        Some(format!(
            "`{setting}` in the AWS profile `{}` {why}",
            profile.name()
        ))
    })
}
