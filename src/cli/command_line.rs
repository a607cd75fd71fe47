//! The commands of the program, and how the arguments or the environment select one.
//!
//! clap derives the parser from these types, and prints their doc comments in `--help`. Without a subcommand, `leat`
//! runs a server. Skipped variants cannot be typed: the environment of AWS Lambda selects them. Scripts depend on
//! the commands, so their names must stay.

use std::{ffi::OsString, io::Write, process::ExitCode};

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::cli::common::flags::{LogConfig, from_environment};
use crate::cli::common::job::Job;
use crate::cli::common::{output::Stdout, service_flags::is_web_function};
use crate::cli::short_help::with_short_help;
use crate::cli::{backup, events, health, inspect, lambda, recover, repair};
use crate::cli::{retention, serve, setup, sweep, transfer};
use crate::process::Checker;
use crate::types::access::Mode;

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  source <(leat completions bash)     in ~/.bashrc
  source <(leat completions zsh)      in ~/.zshrc, after compinit
  leat completions fish | source      in ~/.config/fish/config.fish";

/// The version of the crate, followed by its commit if `build.rs` has found one.
const VERSION: &str = match option_env!("LEAT_VERSION") {
    Some(with_commit) => with_commit,
    None => env!("CARGO_PKG_VERSION"),
};

/// A serverless event store and stream store on an object-store bucket
#[derive(Debug, Parser)]
#[command(name = "leat", version = VERSION, after_help = serve::flags::EXAMPLES, args_conflicts_with_subcommands = true)]
pub(super) struct CommandLine {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: serve::flags::ServeArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a server (default)
    #[command(after_help = serve::flags::EXAMPLES)]
    Serve(serve::flags::ServeArgs),
    /// Run as an AWS Lambda function (default inside AWS Lambda)
    Lambda(lambda::flags::LambdaArgs),
    #[command(skip)]
    WebFunction(lambda::flags::LambdaArgs),
    /// Create or check a bucket, install its lifecycle rules and test the store
    #[command(after_help = setup::command::EXAMPLES)]
    Setup(setup::command::SetupArgs),
    /// Check whether the server on this machine is healthy
    Health(health::HealthArgs),
    /// Clean up expired and deleted data, then exit
    Sweep(sweep::SweepArgs),
    #[command(skip)]
    SweepFunction(sweep::SweepArgs),
    /// Show what the store contains
    #[command(after_help = inspect::command::EXAMPLES)]
    Inspect(inspect::command::InspectArgs),
    /// Read, follow, append or erase events, drop saved states, or list timers, through a server or function
    #[command(after_help = events::flags::EXAMPLES)]
    Events(events::flags::EventsArgs),
    /// Write records as JSON Lines
    #[command(after_help = transfer::flags::EXPORT_EXAMPLES)]
    Export(transfer::flags::ExportArgs),
    /// Append records or events from JSON Lines; safe to run again
    #[command(after_help = transfer::flags::IMPORT_EXAMPLES)]
    Import(transfer::flags::ImportArgs),
    /// Change the retention of a basin's feed and all its streams, including future ones
    #[command(after_help = retention::command::EXAMPLES)]
    Retention(retention::command::RetentionArgs),
    /// Save the store as a new generation of a backup
    #[command(after_help = backup::flags::BACKUP_EXAMPLES)]
    Backup(backup::flags::BackupArgs),
    /// List, verify or prune the generations of a backup
    #[command(after_help = backup::flags::GENERATIONS_EXAMPLES)]
    Generations(backup::flags::GenerationsArgs),
    /// After a deletion, or the loss of the store: copy whole streams back from a backup
    #[command(after_help = backup::flags::RESTORE_EXAMPLES)]
    Restore(backup::flags::RestoreArgs),
    #[command(skip)]
    BackupFunction(backup::flags::FunctionArgs),
    /// After damage or a wrong trim: fix streams in place, with or without a backup
    #[command(after_help = repair::flags::EXAMPLES)]
    Repair(repair::flags::RepairArgs),
    /// After the loss of the express store: continue its streams from the main store
    #[command(after_help = recover::command::EXAMPLES)]
    Recover(recover::command::RecoverArgs),
    /// Print a shell completion script
    #[command(after_help = COMPLETIONS_EXAMPLES)]
    Completions {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
}

impl CommandLine {
    /// Parses the arguments of a process, which begin with the name of the program.
    pub(super) fn from_arguments(arguments: Vec<OsString>) -> Result<Self, clap::Error> {
        let mut command = Self::command();
        if arguments.iter().any(|argument| argument == "-h") {
            command = with_short_help(command);
        }
        Self::from_arg_matches(&command.try_get_matches_from(arguments)?)
    }

    /// The command that the arguments name, or else the one for this environment.
    pub(super) fn select(self, checker: &mut Checker<'_>) -> Result<Command, clap::Error> {
        Ok(match self.command {
            Some(command) => command,
            // A function would ignore the flag, and write.
            None if self.serve.read_only => Command::Serve(self.serve),
            None if is_web_function(checker) => Command::WebFunction(from_environment()?),
            None if checker.variable("AWS_LAMBDA_RUNTIME_API").is_some() => {
                Command::of_function(checker)?
            }
            None => Command::Serve(self.serve),
        })
    }
}

impl Command {
    /// Selects the command of a Lambda function by `LEAT_ROLE`, since all functions run the same binary without arguments.
    fn of_function(checker: &mut Checker<'_>) -> Result<Self, clap::Error> {
        Ok(match checker.variable("LEAT_ROLE").as_deref() {
            None | Some("lambda" | "deliver") => Self::Lambda(from_environment()?),
            Some("sweep") => Self::SweepFunction(from_environment()?),
            Some("backup") => Self::BackupFunction(from_environment()?),
            Some(other) => {
                checker.problem(format!(
                    "LEAT_ROLE is `{other}`; it must be `lambda`, `sweep`, `backup` or `deliver`"
                ));
                Self::Lambda(from_environment()?)
            }
        })
    }

    /// Lets the command check its settings, and returns its job.
    pub(super) fn job(self, checker: &mut Checker<'_>) -> Result<Job, clap::Error> {
        Ok(match self {
            Self::Serve(args) => serve::job(args, checker),
            Self::Lambda(args) => lambda::job(args, checker),
            Self::WebFunction(args) => lambda::web::job(args, checker),
            Self::Setup(args) => setup::command::job(args, checker),
            Self::Health(args) => health::job(args, checker)?,
            Self::Sweep(args) => sweep::job(args, checker),
            Self::SweepFunction(args) => sweep::function_job(args, checker),
            Self::Inspect(args) => inspect::command::job(args, checker),
            Self::Events(args) => events::command::job(args, checker),
            Self::Export(args) => transfer::command::export_job(args, checker),
            Self::Import(args) => transfer::command::import_job(args, checker),
            Self::Retention(args) => retention::command::job(args, checker),
            Self::Backup(args) => backup::job(args.check(checker), checker),
            Self::Generations(args) => backup::job(args.check(checker), checker),
            Self::Restore(args) => backup::job(args.check(checker), checker),
            Self::BackupFunction(args) => backup::job(args.check(checker), checker),
            Self::Repair(args) => repair::command::job(args, checker),
            Self::Recover(args) => recover::command::job(&args, checker),
            Self::Completions { shell } => completions_job(shell),
        })
    }
}

fn completions_job(shell: clap_complete::Shell) -> Job {
    let print = async move {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut CommandLine::command(), "leat", &mut script);
        Stdout.write_all(&script)?;
        Ok(ExitCode::SUCCESS)
    };
    // A shell runs this command at each start, so no variable may make it fail or warn.
    Job::command(LogConfig::with_filter("off"), Mode::Read, print)
}
