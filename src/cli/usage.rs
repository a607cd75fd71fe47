//! The subcommands for backup, export, import, retention and repair, and their validated settings.
//!
//! Each submodule turns the flags of its command into a [`Tool`].

use clap::{Subcommand, error::ContextKind};

use crate::cli::common::flags::CommonArgs;
use crate::cli::config::{InspectConfig, SweepConfig};
use crate::cli::{backup::flags as backup, events::flags as events, repair::flags as repair};
use crate::cli::{retention::flags as retention, transfer::flags as transfer};
use crate::process::checker::Checker;

#[derive(Debug, Subcommand)]
pub(crate) enum ToolArgs {
    /// Write records as JSON Lines
    #[command(after_help = transfer::EXPORT_EXAMPLES)]
    Export(transfer::ExportArgs),
    /// Append records or events from JSON Lines, without duplicates
    #[command(after_help = transfer::IMPORT_EXAMPLES)]
    Import(transfer::ImportArgs),
    /// Change the retention of a basin's feed and all its streams, including future ones
    #[command(after_help = retention::EXAMPLES)]
    Retention(retention::RetentionArgs),
    /// Save the store as a new generation of a backup
    #[command(after_help = backup::BACKUP_EXAMPLES)]
    Backup(backup::BackupArgs),
    /// List, verify or prune the generations of a backup
    #[command(after_help = backup::GENERATIONS_EXAMPLES)]
    Generations(backup::GenerationsArgs),
    /// After a deletion, or the loss of the store: copy whole streams back from a backup
    #[command(after_help = backup::RESTORE_EXAMPLES)]
    Restore(backup::RestoreArgs),
    #[command(skip)]
    BackupFunction(backup::FunctionArgs),
    /// After damage or a wrong trim: fix streams in place, with or without a backup
    #[command(after_help = repair::EXAMPLES)]
    Repair(repair::RepairArgs),
}

/// A command with its settings. All values are valid.
#[derive(Debug)]
pub(crate) enum Tool {
    Backup(backup::BackupConfig),
    /// The script to print.
    Completions(Vec<u8>),
    Events(events::EventsConfig),
    Export(transfer::ExportConfig),
    Import(transfer::ImportConfig),
    /// `leat inspect --largest`, with the number of streams.
    LargestStreams(InspectConfig, usize),
    /// `leat sweep --orphans`.
    OrphanSweep(SweepConfig),
    Repair(repair::RepairConfig),
    Retention(retention::RetentionConfig),
}

impl ToolArgs {
    /// Checks the flags of the command, and returns those that all commands have.
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> (Tool, CommonArgs) {
        match self {
            Self::Backup(args) => args.check(checker),
            Self::Generations(args) => args.check(checker),
            Self::Restore(args) => args.check(checker),
            Self::BackupFunction(args) => args.check(checker),
            Self::Export(args) => args.check(checker),
            Self::Import(args) => args.check(checker),
            Self::Retention(args) => args.split(),
            Self::Repair(args) => args.check(checker),
        }
    }
}

/// Names the command for a word that people try. The parser only knows spellings, and would suggest `repair` for `read`.
pub(crate) fn advice(error: &clap::Error) -> Option<String> {
    let word = error
        .get(ContextKind::InvalidSubcommand)
        .or(error.get(ContextKind::InvalidArg))?
        .to_string();
    let advice = match word.as_str() {
        "read" | "get" | "cat" | "query" => {
            "`leat events read BASIN STREAM` prints events, and `leat export BASIN STREAM` records"
        }
        "tail" | "follow" => {
            "`leat events follow BASIN STREAM` prints events as they arrive, and `leat export BASIN STREAM --follow` records"
        }
        "append" | "write" | "put" | "migrate" => {
            "`leat events append BASIN STREAM` appends events, and `leat import BASIN STREAM` records"
        }
        "erase" => "`leat events erase BASIN STREAM` erases events",
        "timers" => "`leat events timers BASIN SUBSCRIPTION` prints the waiting timers",
        "list" | "ls" => "`leat inspect` lists basins, and `leat inspect BASIN` their streams",
        _ => return None,
    };
    Some(format!("there is no command `{word}`: {advice}"))
}
