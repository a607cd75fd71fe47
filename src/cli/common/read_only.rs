//! The variable `LEAT_READ_ONLY`.
//!
//! Unlike the flag `--read-only`, a variable reaches every command in a shell or container. Only a server has a read-only
//! mode, so any other command that would write refuses to start.

use crate::backup::Mode;
use crate::cli::backup::flags as backup;
use crate::cli::config::{Command, Lookup};
use crate::cli::events::flags as events;
use crate::cli::usage::Tool;
use crate::process::checker::Checker;

pub(crate) const VARIABLE: &str = "LEAT_READ_ONLY";

/// Reads the variable. An unknown value is a problem, because it may have been meant to forbid writes.
pub(crate) fn check_variable(checker: &mut Checker<'_>, lookup: Lookup<'_>) -> bool {
    let value = lookup(VARIABLE).unwrap_or_default();
    match value.trim().to_ascii_lowercase().as_str() {
        "true" | "1" => true,
        "false" | "0" | "" => false,
        _ => {
            checker.problem(format!(
                "{VARIABLE} is {value:?}; it must be `true`, `1`, `false` or `0`"
            ));
            false
        }
    }
}

/// Refuses a command that would write, if the variable forbids that.
pub(crate) fn check_command(checker: &mut Checker<'_>, command: &Command, lookup: Lookup<'_>) {
    let would_write = match command {
        // A server follows the variable itself.
        Command::Serve(_) | Command::ReadOnlyServer(_) => false,
        Command::Health(_) | Command::Inspect(_) => false,
        Command::Setup(config) => !config.dry_run,
        Command::Sweep(config) => !config.dry_run,
        Command::Lambda(_) | Command::SweepFunction(_) | Command::WebFunction(_) => true,
        // Even the dry run of a recovery probes the new express store.
        Command::Recover(_) => true,
        Command::Tool(tool) => tool_writes(tool),
    };
    if would_write && check_variable(checker, lookup) {
        checker.problem(format!(
            "{VARIABLE} forbids writes, but this command or function would write: unset the variable to run it"
        ));
    }
}

fn tool_writes(tool: &Tool) -> bool {
    match tool {
        Tool::Completions(_) | Tool::LargestStreams(..) => false,
        Tool::Import(_) | Tool::OrphanSweep(_) => true,
        // A follower collects the changes of a feed.
        Tool::Export(config) => config.follow,
        Tool::Repair(config) => !config.dry_run,
        Tool::Retention(config) => !config.dry_run,
        Tool::Backup(config) => match &config.action {
            backup::Action::List | backup::Action::Verify => false,
            backup::Action::Save { .. } | backup::Action::Function(_) => true,
            backup::Action::Prune { mode, .. } => !matches!(mode, Mode::DryRun),
            backup::Action::Restore(config) => !config.dry_run,
        },
        Tool::Events(config) => match &config.action {
            events::Action::Read { .. } | events::Action::Follow(_) | events::Action::Timers(_) => {
                false
            }
            events::Action::Append(_) | events::Action::DropStates(_) => true,
            events::Action::Erase(args) => !args.dry_run,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::Parser as _;

    use super::*;
    use crate::cli::{command_line::CommandLine, config::Config};

    const REFUSAL: &str = "LEAT_READ_ONLY forbids writes";

    fn check(words: &str, variables: &[(&str, &str)]) -> Result<Command, String> {
        let args = std::iter::once("leat").chain(words.split_whitespace());
        let command_line = CommandLine::try_parse_from(args).expect(words);
        let lookup = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        Config::check(command_line, Path::new("/somewhere"), &lookup)
            .map(|config| config.command)
            .map_err(|error| format!("{error:?}"))
    }

    #[test]
    fn the_variable_makes_a_server_read_only() {
        for (words, value, expected) in [
            ("", "true", true),
            ("serve", "1", true),
            ("serve", "True", true),
            ("serve --read-only", "false", true),
            ("serve", "false", false),
            ("", "0", false),
        ] {
            let command = check(words, &[(VARIABLE, value)]).unwrap();
            assert_eq!(
                matches!(command, Command::ReadOnlyServer(_)),
                expected,
                "{words} {value}"
            );
        }
        let error = check("serve", &[(VARIABLE, "yes")]).unwrap_err();
        assert_eq!(error.matches("it must be `true`").count(), 1, "{error}");
    }

    #[test]
    fn only_commands_that_would_write_are_refused() {
        let run = |words: &str| check(words, &[(VARIABLE, "true")]);
        for words in [
            "setup",
            "sweep",
            "repair",
            "restore --from ./backup",
            "retention demo-basin infinite",
            "events erase demo-basin s --tag a",
        ] {
            assert!(run(words).unwrap_err().contains(REFUSAL), "{words}");
            run(&format!("{words} --dry-run")).unwrap();
        }
        for words in [
            "sweep --orphans",
            "import demo-basin",
            "export demo-basin s --follow",
            "backup --to ./backup",
            "recover --express-store ./fast",
            "events append demo-basin s",
            "events drop-states demo-basin s",
        ] {
            assert!(run(words).unwrap_err().contains(REFUSAL), "{words}");
        }
        for words in [
            "health",
            "inspect --verify",
            "export demo-basin",
            "events read demo-basin s",
        ] {
            run(words).unwrap();
        }
    }

    #[test]
    fn a_function_refuses_to_start() {
        for kind in [
            ("LEAT_ROLE", "lambda"),
            ("LEAT_ROLE", "deliver"),
            ("LEAT_ROLE", "sweep"),
            ("AWS_LAMBDA_INITIALIZATION_TYPE", "native-http"),
        ] {
            let variables = [
                kind,
                (VARIABLE, "1"),
                ("AWS_LAMBDA_RUNTIME_API", "127.0.0.1:9001"),
            ];
            assert!(
                check("", &variables).unwrap_err().contains(REFUSAL),
                "{kind:?}"
            );
        }
    }
}
