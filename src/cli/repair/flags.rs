//! Flags and settings of `leat repair`.
//!
//! Without a basin, the command covers the whole store. `--yes` accepts every loss in its plans unseen, and
//! `--new-history` invalidates the positions of all readers in its scope. Doc comments on flags are `--help` texts.

use clap::Args;

use crate::backup::{Gaps, Untrim};
use crate::cli::backup::flags::{Action, BackupConfig, backup_url};
use crate::cli::common::flags::{CommonArgs, LogConfig, check_container, check_stream};
use crate::process::{Checker, Stores};
use crate::runtime::telemetry::OutputFormat;
use crate::types::name::{ContainerName, StreamName};

pub(crate) const EXAMPLES: &str = "\
Examples:
  Show what is damaged, what can be saved and what is lost:
    leat repair --store s3://my-bucket/leat --dry-run

  Restore what the store has lost, and keep everything newer:
    leat repair --store s3://my-bucket/leat --from s3://my-backup/leat

  Repair one stream:
    leat repair --store s3://my-bucket/leat my-basin orders/42

  After a wrong trim or retention, make all records of a stream readable again:
    leat repair --store s3://my-bucket/leat --from s3://my-backup/leat --untrim 0 my-basin orders

  After an earlier copy of the store was restored:
    leat repair --store s3://my-bucket/leat --new-history";

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct RepairArgs {
    /// Repair only this basin (or bucket, with --bucket)
    #[arg(value_name = "BASIN")]
    container: Option<String>,

    /// Repair only this stream
    stream: Option<String>,

    /// Backup location; same syntax as --store
    #[arg(long, value_name = "URL")]
    from: Option<String>,

    /// The AWS profile with the credentials, region and endpoint for the backup [default: the same as for the store]
    #[arg(long, env = "LEAT_BACKUP_PROFILE", value_name = "NAME")]
    backup_profile: Option<String>,

    /// Treat the first argument as a Durable Streams bucket instead of a basin
    #[arg(long, requires = "container")]
    bucket: bool,

    /// Make the trimmed or expired records of one stream readable again, from this position on. They come from the store,
    /// the backup or the feed
    #[arg(long, value_name = "POSITION", requires = "stream", conflicts_with_all = ["bucket", "new_history", "accept_feed"])]
    untrim: Option<u64>,
    /// With --untrim: put placeholders in the place of records that are lost, so that the older ones can return
    #[arg(long, requires = "untrim")]
    fill_gaps: bool,
    /// Also give the streams a new history, so that all readers detect that an earlier copy was restored
    #[arg(long)]
    new_history: bool,

    /// Repair nothing, but let models and views use the basin's feed, even though it may lack events after a restore or
    /// repair
    #[arg(long, requires = "container", conflicts_with_all = ["stream", "bucket", "new_history", "dry_run"])]
    accept_feed: bool,

    /// Show what would be done, but change nothing
    #[arg(long)]
    dry_run: bool,

    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    common: CommonArgs,
}

/// Settings of `leat repair`.
#[derive(Debug)]
pub(crate) struct RepairConfig {
    pub(crate) stores: Stores,
    pub(crate) container: Option<ContainerName>,
    pub(crate) stream: Option<StreamName>,
    /// The backup that has the lost data. It is only read, as for a listing.
    pub(crate) backup: Option<BackupConfig>,
    /// The request of `--untrim`, without its backup, which is not open yet.
    pub(crate) untrim: Option<Untrim>,
    pub(crate) new_history: bool,
    pub(crate) accept_feed: bool,
    pub(crate) dry_run: bool,
    pub(crate) yes: bool,
}

impl RepairArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> (RepairConfig, LogConfig) {
        let container = check_container(checker, self.container.as_deref(), self.bucket);
        let stream = check_stream(checker, self.stream.as_deref());
        let untrim = match (self.untrim, &container, &stream) {
            (Some(position), Some(ContainerName::Basin(basin)), Some(stream)) => Some(Untrim {
                basin: basin.clone(),
                stream: stream.clone(),
                position,
                backup: None,
                gaps: if self.fill_gaps {
                    Gaps::Fill
                } else {
                    Gaps::Stop
                },
            }),
            _ => None,
        };
        let backup = self.from.map(|url| BackupConfig {
            url: backup_url(checker, "--from", &url),
            profile: self.backup_profile,
            format: OutputFormat::Text,
            action: Action::List,
        });
        let (stores, log) = self.common.check(checker);
        let config = RepairConfig {
            stores,
            container,
            stream,
            untrim,
            backup,
            new_history: self.new_history,
            accept_feed: self.accept_feed,
            dry_run: self.dry_run,
            yes: self.yes,
        };
        (config, log)
    }
}
