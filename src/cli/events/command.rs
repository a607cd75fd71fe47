//! Runs `leat events`, and handles signals and closed pipes.
//!
//! Ctrl-C during an append or an erasure leaves its outcome unknown, so it ends the command with an error that says how
//! to retry. For a follower it is a normal end, as is a pipe whose reader has gone.

use std::{io, os::fd::AsFd, process::ExitCode};

use tokio::{io::Interest, net::unix::pipe};

use crate::cli::common::job::{Job, Outcome, mode_of};
use crate::cli::common::{flags::LogConfig, signals::Signals};
use crate::cli::events::flags::{Action, EventsArgs, EventsConfig, TimeArgs};
use crate::cli::events::read::{self, Mode, ResumePoint};
use crate::cli::events::{append::Append, client::Client, erase, states, timers};
use crate::process::{BoxError, Checker};
use crate::types::{access, display::printable, error::describe};

const INTERRUPTED: &str = "the command was interrupted";

pub(crate) fn job(args: EventsArgs, checker: &mut Checker<'_>) -> Job {
    let config = args.check(checker);
    let mode = match &config.action {
        Action::Read { .. } | Action::Follow(_) | Action::Timers(_) => access::Mode::Read,
        Action::Append(_) | Action::DropStates(_) => access::Mode::Write,
        Action::Erase(args) => mode_of(args.dry_run),
    };
    // The command opens no store, and ignores the variables for stores and for the log.
    Job::command(LogConfig::with_filter("leat=warn"), mode, run(config))
}

async fn run(config: EventsConfig) -> Outcome {
    let mut reached = ResumePoint::default();
    let Err(error) = run_action(&config, &mut reached).await else {
        reached.report();
        return Ok(ExitCode::SUCCESS);
    };
    match error.downcast_ref::<io::Error>() {
        // The reader has closed the pipe, as in `leat events read … | head`, which is not a failure.
        Some(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(ExitCode::SUCCESS),
        Some(error) => Err(format!("cannot write the output: {error}").into()),
        // Escape control characters, because an error of the server can quote text that other users wrote.
        None => Err(printable(&describe(&*error)).into()),
    }
}

/// Runs the subcommand. Signal handlers are installed only after stdin was read, so that Ctrl-C still ends a command
/// that waits for input.
async fn run_action(config: &EventsConfig, reached: &mut ResumePoint) -> Result<(), BoxError> {
    let client = &Client::new(config)?;
    match &config.action {
        Action::Read {
            args,
            times,
            backwards,
        } => {
            let mode = if *backwards {
                Mode::Backwards
            } else {
                Mode::Forwards
            };
            read::run(client, args, *times, mode, reached).await
        }
        Action::Follow(args) => {
            let signals = Signals::for_command()?;
            tokio::select! {
                outcome = read::run(client, args, TimeArgs::default(), Mode::Follow, reached) => outcome,
                () = signals.first() => Ok(()),
                Ok(()) = closed_stdout() => Err(io::Error::from(io::ErrorKind::BrokenPipe).into()),
            }
        }
        Action::Append(args) => {
            let append = Append::new(args)?;
            append.check_versions(client).await?;
            let signals = Signals::for_command()?;
            tokio::select! {
                outcome = append.send(client) => outcome,
                () = signals.first() => Err(append.unknown(INTERRUPTED)),
            }
        }
        Action::DropStates(_) => states::drop_all(client).await,
        Action::Timers(args) => timers::list(client, args).await,
        Action::Erase(args) => {
            erase::preview(client, args).await?;
            if args.dry_run {
                return Ok(());
            }
            let signals = Signals::for_command()?;
            tokio::select! {
                outcome = erase::run(client, args) => outcome,
                () = signals.first() => Err(erase::unknown(INTERRUPTED)),
            }
        }
    }
}

/// Waits until the reader has closed the pipe, which a follower of a quiet stream would not learn by writing. Fails for a file.
async fn closed_stdout() -> io::Result<()> {
    let stdout = io::stdout().as_fd().try_clone_to_owned()?;
    // The checking constructor would make stdout non-blocking.
    let pipe = pipe::Sender::from_owned_fd_unchecked(stdout)?;
    pipe.ready(Interest::ERROR).await.map(drop)
}
