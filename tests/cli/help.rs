//! `-h`, `--help` and `--version`.

use crate::{leat, stdout, variables};

/// The help that these arguments print at 100 columns.
fn help(args: &[&str]) -> String {
    let output = leat(args, &variables([("COLUMNS", "100")]));
    assert_eq!(output.status.code(), Some(0), "{args:?}");
    stdout(&output)
}

/// The names and descriptions of the commands that a help lists, except for `help` itself.
pub(crate) fn commands(help: &str) -> Vec<(&str, &str)> {
    help.lines()
        .skip_while(|line| *line != "Commands:")
        .take_while(|line| !line.is_empty())
        .filter_map(|line| line.strip_prefix("  ")?.split_once(' '))
        .filter(|(name, _)| !["", "help"].contains(name))
        .collect()
}

#[test]
fn help_and_version_are_printed_to_stdout() {
    let help = leat(&["--help"], &[]);
    assert_eq!(help.status.code(), Some(0));
    for word in [
        "LEAT_STORE",
        "LEAT_LISTEN",
        "127.0.0.1:4437",
        "Examples:",
        "AWS_ENDPOINT_URL",
    ] {
        assert!(stdout(&help).contains(word), "{word}");
    }
    let version = leat(&["--version"], &[]);
    assert_eq!(version.status.code(), Some(0));
    let expected = option_env!("LEAT_VERSION").unwrap_or(env!("CARGO_PKG_VERSION"));
    assert_eq!(stdout(&version), format!("leat {expected}\n"));
}

#[test]
fn the_short_help_has_the_commands_and_the_flags_of_a_first_start_on_one_screen() {
    let output = leat(&["-h"], &[]);
    let help = stdout(&output);
    assert_eq!(output.status.code(), Some(0));
    assert!(help.lines().count() <= 35, "{help}");
    for word in ["serve", "restore", "--store", "--listen", "leat --help"] {
        assert!(help.contains(word), "{word} in {help}");
    }
    assert!(!help.contains("--tls-cert"), "{help}");
    assert!(stdout(&leat(&["--help"], &[])).contains("--tls-cert"));
    assert!(stdout(&leat(&["sweep", "-h"], &[])).contains("--dry-run"));
}

#[test]
fn the_short_help_of_each_command_has_at_most_50_lines() {
    let program = help(&["-h"]);
    let events = help(&["events", "-h"]);
    let mut all = Vec::new();
    all.extend(commands(&program).iter().map(|(name, _)| vec![*name]));
    all.extend(
        commands(&events)
            .iter()
            .map(|(name, _)| vec!["events", *name]),
    );
    assert!(all.len() > 20, "{all:?}");
    for mut args in all {
        args.push("-h");
        let short = help(&args);
        assert!(short.lines().count() <= 50, "{short}");
    }
}

#[test]
fn the_short_help_of_a_command_has_the_common_flags_and_points_to_the_others() {
    for (command, common, rare) in [
        ("serve", "--tls-cert <FILE>", "--flush-standard-ms"),
        ("lambda", "--responses <MODE>", "--long-poll-ms"),
        ("recover", "--express-store <URL>", "--log-format"),
        ("restore", "--undo-erasures", "--log-format"),
    ] {
        let short = help(&[command, "-h"]);
        assert!(short.contains(common) && !short.contains(rare), "{short}");
        let last_line = format!("`leat {command} --help` shows all flags and their variables.");
        assert_eq!(short.lines().last(), Some(last_line.as_str()));
        let long = help(&[command, "--help"]);
        assert!(long.contains(common) && long.contains(rare), "{long}");
        // A flag that the short help leaves out is still accepted beside `-h`.
        assert_eq!(help(&[command, rare, "1", "-h"]), short);
    }
}

#[test]
fn restore_repair_and_recover_are_listed_together_with_their_occasions() {
    let program = help(&["-h"]);
    let listed = commands(&program);
    let first = listed
        .iter()
        .position(|(name, _)| *name == "restore")
        .unwrap();
    let expected = [
        ("restore", "After a deletion"),
        ("repair", "After damage"),
        ("recover", "After the loss of the express store"),
    ];
    for (offset, (command, occasion)) in expected.into_iter().enumerate() {
        let (name, description) = listed[first + offset];
        assert_eq!(name, command, "{program}");
        assert!(description.contains(occasion), "{program}");
    }
}
