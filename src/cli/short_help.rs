//! The short help, which `-h` prints.
//!
//! The short help of clap has all flags, variables and headings of the long one, and so would not fit on a screen.
//! This module reduces the *settings*, which are the flags under a heading such as "Store" or "Timing", to one line for
//! each that most users need. A command's own flags have no heading, and keep their text. Hidden flags still work.

use clap::{Arg, Command};

/// The settings that most users need, each with its line, in the order of the help.
const SUMMARIES: [(&str, &str); 11] = [
    (
        "store",
        "Folder, s3://bucket or memory: [default: leat-data]",
    ),
    ("express-store", "Faster store for streams of class express"),
    ("listen", "Address and port"),
    ("tls-cert", "Certificate chain for HTTPS, in PEM"),
    ("tls-key", "Private key for HTTPS, in PEM"),
    ("responses", "stream or buffer, as the gateway expects"),
    (
        "root-token-file",
        "File with the root token, or set LEAT_ROOT_TOKEN",
    ),
    (
        "cors-origin",
        "Origins of web pages that may use a server without a token",
    ),
    ("webhook-hosts", "Private hosts that subscriptions may call"),
    (
        "memory-mib",
        "Memory for requests and caches [default: a quarter of all]",
    ),
    ("log", "Log level, such as warn or debug"),
];
/// Display order of the first setting, which puts the settings behind a command's own flags.
const SETTINGS_ORDER: usize = 100;
/// The settings that `leat -h` shows below the commands.
const FIRST_START: [&str; 3] = ["store", "listen", "log"];

/// Shortens the help of `leat` and of its commands.
pub(super) fn with_short_help(program: Command) -> Command {
    let for_first_start = |flag: Arg| match flag.get_long() {
        Some(name) if FIRST_START.contains(&name) => shorten_setting(flag),
        _ => flag.hide(true),
    };
    program
        .mut_args(for_first_start)
        .mut_subcommands(shorten_command)
        .next_line_help(false)
        .after_help("`leat --help` shows all flags, their variables, and examples.")
}

fn shorten_command(command: Command) -> Command {
    let command = command.next_line_help(false);
    if !command.get_arguments().any(is_setting) {
        return command;
    }
    let name = command.get_name();
    let last_line = format!("`leat {name} --help` shows all flags and their variables.");
    let ending = match command.get_after_help() {
        Some(examples) => format!("{examples}\n\n{last_line}"),
        None => last_line,
    };
    command.mut_args(shorten_setting).after_help(ending)
}

fn is_setting(flag: &Arg) -> bool {
    flag.get_help_heading().is_some()
}

/// Reduces a setting to one line, or hides it. Other flags stay as they are.
fn shorten_setting(flag: Arg) -> Arg {
    if !is_setting(&flag) {
        return flag;
    }
    let mut summaries = SUMMARIES.into_iter().zip(SETTINGS_ORDER..);
    match summaries.find(|((name, _), _)| flag.get_long() == Some(name)) {
        Some(((_, summary), order)) => flag
            .help(summary)
            .help_heading(None)
            .hide_env(true)
            .display_order(order),
        None => flag.hide(true),
    }
}
