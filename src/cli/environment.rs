//! Finds mistakes in the environment of the process: line ends, empty variables and misspelled names.
//!
//! All are hard to see. A trailing newline changes a secret or a path, and Docker Compose passes a variable that is not
//! set as an empty one. So the program re-executes itself without either.
//! A misspelled variable silently leaves a default in effect, so it gets a warning. If that default is the local folder
//! in place of a bucket, it is an error.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt as _;
use std::{env, path::Path, process::Command};

use clap::CommandFactory as _;

use crate::cli::{command_line::CommandLine, common::read_only, lambda::web};
use crate::types::spelling::correction;

/// Beginnings of the names of variables that Leat or its libraries read.
const PREFIXES: [&str; 8] = [
    "LEAT_",
    "AWS_",
    "OTEL_",
    "SSL_CERT_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
];
/// Variables that have no flag.
const WITHOUT_FLAG: [&str; 9] = [
    "LEAT_ROOT_TOKEN",
    "LEAT_TOKEN",
    "LEAT_ROLE",
    "LEAT_DELIVERY_QUEUE",
    "LEAT_BACKUP_INTERVAL_HOURS",
    "LEAT_BACKUP_KEEP_DAYS",
    read_only::VARIABLE,
    web::TIMEOUT,
    web::NAME,
];
/// Variables whose absence can select another store, or turn off TLS or authentication. An empty value may be a secret
/// or an address that failed to load, so it stays for the checks of the command.
const KEPT_IF_EMPTY: [&str; 11] = [
    "LEAT_STORE",
    "LEAT_EXPRESS_STORE",
    "LEAT_BACKUP",
    "LEAT_BACKUP_PROFILE",
    "LEAT_URL",
    "LEAT_TLS_CERT",
    "LEAT_TLS_KEY",
    "LEAT_AUTH",
    "LEAT_ROOT_TOKEN",
    "LEAT_ROOT_TOKEN_FILE",
    "LEAT_ROOT_TOKEN_SECRET",
];

/// Removes empty optional variables, and line ends from the end of arguments and variables. Files from Windows and secrets
/// made with `echo` leave such line ends.
///
/// If there are any, the program starts again in the same process, and this function does not return. The AWS SDK reads
/// variables by itself, and safe Rust cannot change those of a running program.
pub(super) fn clean() -> Result<(), String> {
    let given: Vec<_> = env::args_os().skip(1).collect();
    let mut args = given.clone();
    // After `--` there may be the name of a stream, which can end with anything.
    for arg in args.iter_mut().take_while(|arg| *arg != "--") {
        *arg = trimmed(arg)?;
    }
    let mut changed = Vec::new();
    let mut empty = Vec::new();
    for (name, given) in env::vars_os().filter(|(name, _)| is_setting(name)) {
        let value = trimmed(&given)?;
        if value.is_empty() && is_unset_if_empty(&name) {
            empty.push(name);
        } else if value != given {
            changed.push((name, value));
        }
    }
    let has_line_ends = args != given || !changed.is_empty();
    if !has_line_ends && empty.is_empty() {
        return Ok(());
    }
    let (Ok(error) | Err(error)) = env::current_exe().map(|program| {
        let mut command = Command::new(program);
        for name in empty {
            command.env_remove(name);
        }
        command.args(args).envs(changed).exec()
    });
    if !has_line_ends {
        // Some settings can be empty, and the command reports the others.
        return Ok(());
    }
    Err(format!(
        "a setting ends with a line end, and Leat cannot start again without it: {error}"
    ))
}

/// Whether a variable counts as unset if it is empty. The libraries for AWS and proxies have their own rules, but the SDK
/// would take an empty `AWS_PROFILE` for a name, and ignore the default profile.
fn is_unset_if_empty(name: &OsStr) -> bool {
    let name = name.to_string_lossy();
    let is_own = name.starts_with("LEAT_") && !KEPT_IF_EMPTY.contains(&&*name);
    is_own || name.starts_with("SSL_CERT_") || name == "AWS_PROFILE"
}

fn is_setting(name: &OsStr) -> bool {
    let name = name.to_string_lossy().to_ascii_uppercase();
    PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// A value without line ends at its end. Fails if that would hide a store which was created with them.
fn trimmed(value: &OsStr) -> Result<OsString, String> {
    let Some(text) = value.to_str().filter(|text| text.ends_with(['\r', '\n'])) else {
        return Ok(value.to_owned());
    };
    if let Some(folder) = text
        .split_once("file:")
        .map(|(_, url)| url.trim_prefix("//"))
        && Path::new(folder).is_dir()
    {
        return Err(format!(
            "the name of the folder {folder:?} ends with a line end, which Leat removes from settings: rename it to \
             {:?} to use its data, or move it away",
            folder.trim_end_matches(['\r', '\n'])
        ));
    }
    Ok(text.trim_end_matches(['\r', '\n']).into())
}

/// One line for each variable whose name is almost that of a setting.
pub(super) fn misspelled_variables() -> Vec<String> {
    let describe = |Misspelling { name, setting }| {
        format!(
            "the variable {} is ignored: did you mean {setting}?",
            name.escape_debug()
        )
    };
    misspellings().into_iter().map(describe).collect()
}

/// The name of a variable that was probably meant to be `LEAT_STORE`.
pub(super) fn misspelled_store_variable() -> Option<String> {
    // Kubernetes sets `LEAT_STORE_SERVICE_HOST` and `LEAT_STORE_PORT` for a service with the name `leat-store`.
    let is_of_kubernetes = |name: &str| name.contains("_SERVICE_") || name.contains("_PORT");
    misspellings()
        .into_iter()
        .find(|found| found.setting == "LEAT_STORE" && !is_of_kubernetes(&found.name))
        .map(|found| found.name)
}

/// A variable whose name is almost that of a setting.
struct Misspelling {
    name: String,
    setting: String,
}

/// Finds the misspelled variables of this process. Other names with `LEAT_` are no mistake: clients have `LEAT_BASIN`, and
/// Kubernetes sets `LEAT_PORT` for a service with the name `leat`.
fn misspellings() -> Vec<Misspelling> {
    let command = CommandLine::command();
    let flags = command
        .get_subcommands()
        .flat_map(clap::Command::get_arguments);
    let known: Vec<_> = flags
        .filter_map(|flag| flag.get_env()?.to_str())
        .chain(WITHOUT_FLAG)
        .collect();
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let correct = |name: String| {
        let extends = |long: &str, short: &str| {
            long.strip_prefix(short)
                .is_some_and(|rest| rest.starts_with('_'))
        };
        let has_other_words =
            |known: &&str| name.contains('_') && (extends(&name, known) || extends(known, &name));
        let right = correction(&name, known.iter().copied()).or_else(|| {
            known
                .iter()
                .copied()
                .filter(has_other_words)
                .min_by_key(|known| known.len().abs_diff(name.len()))
        })?;
        let setting = right.to_owned();
        Some(Misspelling { name, setting })
    };
    names
        .filter(|name| !known.contains(&name.as_str()))
        .filter_map(correct)
        .collect()
}
