//! Connects `leat export` and `leat import` to their store, files and pipes.
//!
//! An incomplete export exits with 1, and leaves an earlier output file in place. An
//! import prints its summary even if it fails, because the lines before the error stay stored.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Read, Write};
use std::process::ExitCode;

use crate::cli::common::job::{Job, Outcome};
use crate::cli::common::{output::Stdout, signals::Signals};
use crate::cli::transfer::flags::{ExportArgs, ExportConfig, ImportArgs, ImportConfig};
use crate::cli::transfer::{export::Export, import, output::Output};
use crate::process::command::{open_for_command, transfer_options};
use crate::process::{BoxError, Checker, Stores, write_last_usage};
use crate::runtime::progress::Progress;
use crate::service::{Options, Service};
use crate::storage::startup::OpenMode;
use crate::types::access::Mode;

/// Size of each cache. It only has to hold what is read ahead.
const CACHE_BYTES: u64 = 32 * 1024 * 1024;

pub(crate) fn export_job(args: ExportArgs, checker: &mut Checker<'_>) -> Job {
    let (config, common) = args.check(checker);
    let (stores, log) = common.check(checker);
    // Following a feed collects its changes, which needs write access.
    let mode = if config.follow {
        Mode::Write
    } else {
        Mode::Read
    };
    Job::command(log, mode, export(config, stores))
}

pub(crate) fn import_job(args: ImportArgs, checker: &mut Checker<'_>) -> Job {
    let (config, common) = args.check(checker);
    let (stores, log) = common.check(checker);
    Job::command(log, Mode::Write, import(config, stores))
}

/// A service for a command that goes through many streams.
pub(crate) async fn service(stores: &Stores, mode: OpenMode) -> Result<Service, BoxError> {
    let (stores, opened) = open_for_command(stores, mode).await?;
    if opened.is_new() {
        writeln!(Stdout, "Created a store at `{}`.", stores.urls.main)?;
    }
    let mut engine = transfer_options();
    engine.streams_bytes_max = CACHE_BYTES;
    engine.cache_bytes_max = CACHE_BYTES;
    Ok(stores.service(Options {
        engine,
        ..Options::default()
    }))
}

async fn export(config: ExportConfig, stores: Stores) -> Outcome {
    let mode = if config.follow {
        OpenMode::Existing
    } else {
        OpenMode::ReadOnly
    };
    let service = service(&stores, mode).await?;
    let export = Export::open(&service, &config).await?;
    let cannot_write = |error: &io::Error| match &config.output {
        Some(path) => format!("cannot write `{}`: {error}", path.display()),
        None => format!("cannot write the export: {error}"),
    };
    let create = if config.follow && config.after.is_some() {
        Output::at_end
    } else if config.follow {
        Output::in_place
    } else {
        Output::create
    };
    let output = config.output.as_deref().map(create).transpose();
    let output = output.map_err(|why| cannot_write(&why))?;
    let out: Box<dyn Write> = match &output {
        Some(output) => Box::new(&output.file),
        None => Box::new(io::stdout()),
    };
    let shows_records = config.output.is_none() && io::stdout().is_terminal();
    let progress = if shows_records {
        Progress::default()
    } else {
        Progress::show("Exporting", "records")
    };
    let mut out = BufWriter::new(out);
    let exported = match &config.scope.stream {
        Some(stream) if config.follow => {
            export
                .follow(stream, &mut out, progress, Signals::for_command()?.first())
                .await
        }
        _ => export.run(&mut out, progress).await,
    };
    let summary = match exported {
        Ok(summary) => summary,
        Err(error) => match error.downcast_ref::<io::Error>() {
            // The reader has closed the pipe, as in `leat export … | head`, which is not a failure.
            Some(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                return Ok(ExitCode::SUCCESS);
            }
            Some(error) => return Err(cannot_write(error).into()),
            None => return Err(error),
        },
    };
    if summary.is_complete() {
        output
            .iter()
            .try_for_each(Output::finish)
            .map_err(|why| cannot_write(&why))?;
        let _ = write!(io::stderr(), "{summary}");
        return Ok(ExitCode::SUCCESS);
    }
    let _ = write!(io::stderr(), "{summary}");
    if let Some(partial) = output.as_ref().and_then(Output::partial) {
        let partial = partial.display();
        writeln!(io::stderr(), "The incomplete export is in `{partial}`.")?;
    }
    Ok(ExitCode::FAILURE)
}

async fn import(config: ImportConfig, stores: Stores) -> Outcome {
    let mut reader: Box<dyn Read> = match &config.input {
        Some(path) => {
            let file = File::open(path)
                .map_err(|error| format!("cannot read `{}`: {error}", path.display()))?;
            Box::new(file)
        }
        None if io::stdin().is_terminal() => {
            return Err("there is no input: use --input FILE, or a pipe".into());
        }
        None => Box::new(io::stdin().lock()),
    };
    let service = service(&stores, OpenMode::ReuseProbe).await?;
    let progress = Progress::show("Importing", "records");
    let (summary, outcome) = import::run(&service, &config, &mut reader, progress).await;
    write!(Stdout, "{summary}")?;
    write_last_usage(&service).await;
    outcome.map(|()| ExitCode::SUCCESS)
}
