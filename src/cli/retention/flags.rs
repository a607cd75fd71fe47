//! Flags and settings of `leat retention`.
//!
//! A misread duration deletes records, so the parser demands an unambiguous unit and refuses zero. Doc comments on
//! flags are `--help` texts.

use clap::Args;

use crate::cli::common::flags::CommonArgs;
use crate::cli::usage::Tool;
use crate::types::{config::RetentionPolicy, error::Invalid, name::BasinName};

pub(crate) const EXAMPLES: &str = "\
Examples:
  Keep all records, as an event store should:
    leat retention demo-basin infinite

  Show how many streams would change, and how many would delete records sooner:
    leat retention demo-basin 30d --dry-run";

#[derive(Debug, Args)]
pub(crate) struct RetentionArgs {
    #[command(flatten)]
    config: RetentionConfig,

    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RetentionConfig {
    /// The basin
    #[arg(value_parser = |text: &str| BasinName::try_from(text))]
    pub(crate) basin: BasinName,

    /// How long records are kept: infinite, or seconds, hours or days such as 90s, 12h or 30d
    #[arg(value_parser = parse)]
    pub(crate) retention: RetentionPolicy,

    /// Show what would be done, but change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}

impl RetentionArgs {
    pub(crate) fn split(self) -> (Tool, CommonArgs) {
        (Tool::Retention(self.config), self.common)
    }
}

/// Parses a retention such as `30d`. There is no unit `m`, because someone who means months would lose records within
/// minutes.
fn parse(text: &str) -> Result<RetentionPolicy, Invalid> {
    if text == "infinite" {
        return Ok(RetentionPolicy::Infinite);
    }
    let secs = |(unit, secs)| {
        text.strip_suffix(unit)?
            .parse::<u64>()
            .ok()?
            .checked_mul(secs)
    };
    let age = [('s', 1), ('h', 3_600), ('d', 86_400)]
        .into_iter()
        .find_map(secs)
        .filter(|secs| *secs > 0);
    age.map(RetentionPolicy::Age).ok_or_else(|| {
        Invalid(
            "it must be `infinite`, or a number above 0 with the unit s, h or d, such as `30d`"
                .to_owned(),
        )
    })
}
