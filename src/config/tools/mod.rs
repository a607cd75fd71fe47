//! Flags and settings of the commands that copy and repair data.
//!
//! They are no variants of [`Role`](crate::config::Role), because programs that match on it must keep compiling.

use clap::Subcommand;

use crate::config::{args::CommonArgs, check::Checker};

#[derive(Debug, Subcommand)]
pub(crate) enum ToolArgs {}

/// A command with its settings. All values are valid.
#[derive(Debug)]
pub(crate) enum Tool {}

impl ToolArgs {
    /// Checks the flags of the command, and returns those that all commands have.
    pub(super) fn check(self, checker: &mut Checker<'_>) -> (Tool, CommonArgs) {
        match self {}
    }
}
