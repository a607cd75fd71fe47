//! Flags and settings of `leat backup`, `leat generations` and `leat restore`.
//!
//! The backup function takes the same settings from variables. All become a [`BackupConfig`], and only their form is
//! checked here. `location.rs` checks whether the backup's location is safe. Doc comments on flags are `--help`
//! texts.

use std::{ops::RangeInclusive, time::Duration};

use clap::Args;

use crate::backup::{Copies, Expired, FeedUse, Mode, Schedule, Selection};
use crate::cli::common::flags::{CommonArgs, ReportArgs, check_container, check_stream};
use crate::process::Checker;
use crate::runtime::telemetry::OutputFormat;
use crate::store::StoreUrl;
use crate::types::{name::ContainerName, time::rfc3339_ms};

pub(crate) const BACKUP_EXAMPLES: &str = "\
Examples:
  leat backup --to ./leat-backup
  leat backup --store s3://my-bucket/leat --to s3://my-backup/leat --keep-days 90
  leat backup --store s3://my-bucket/leat --to s3://my-backup/leat --backup-profile other-account

Each stream is saved in a consistent state, but not all streams at the same instant.
Exit codes: 0 success, 1 the command failed, or the store is damaged or has lost records, 2 wrong usage.";

pub(crate) const GENERATIONS_EXAMPLES: &str = "\
Examples:
  leat generations --from ./leat-backup                             list them
  leat generations --from ./leat-backup --verify                    read all their data
  leat generations --from ./leat-backup --keep-days 90 --dry-run    show what pruning would remove

Exit codes: 0 success, 1 the command failed or found errors, 2 wrong usage.";

pub(crate) const RESTORE_EXAMPLES: &str = "\
Examples:
  leat restore --from ./leat-backup --store s3://new/leat           everything, into an empty store
  leat restore --from ./leat-backup demo-basin                      what a basin has lost
  leat restore --from ./leat-backup --at 2026-11-30 demo-basin a    a stream from an earlier day

If the basin still has its feed, a stream also gets its records after the backup from there. Otherwise they are lost.
Streams that exist are never changed, so the command is safe to run again.
Exit codes: 0 success, 1 something was not restored or not confirmed, 2 wrong usage.";

const HOUR_MS: u64 = 60 * 60 * 1_000;
const KEEP_DAYS: RangeInclusive<u64> = 0..=36_500;
const INTERVAL_HOURS: RangeInclusive<u64> = 1..=720;

/// Flags of all three commands.
#[derive(Debug, Args)]
struct SharedArgs {
    /// The AWS profile with the credentials, region and endpoint for the backup [default: the same as for the store]
    #[arg(long, env = "LEAT_BACKUP_PROFILE", value_name = "NAME")]
    backup_profile: Option<String>,

    #[command(flatten)]
    report: ReportArgs,

    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct BackupArgs {
    /// Save only this basin (or bucket, with --bucket)
    #[arg(value_name = "BASIN")]
    container: Option<String>,

    /// Where the backup is written; same syntax as --store
    #[arg(long, env = "LEAT_BACKUP", value_name = "URL")]
    to: String,

    /// Treat the first argument as a Durable Streams bucket instead of a basin
    #[arg(long)]
    bucket: bool,

    /// Copy everything instead of reusing earlier generations
    #[arg(long)]
    full: bool,

    /// Stop keeping and reporting the records that the store has lost
    #[arg(long)]
    accept_losses: bool,

    /// Continue the backup from the store's new URL, even if it may still exist at the old one
    #[arg(long)]
    moved: bool,

    /// Remove generations older than this: 0 to 36500. The newest is kept, as are any that a restore may need after damage
    /// or data loss
    #[arg(long, value_name = "DAYS")]
    keep_days: Option<String>,

    #[command(flatten)]
    shared: SharedArgs,
}

/// Variables of the function that makes backups.
#[derive(Debug, Args)]
pub(crate) struct FunctionArgs {
    #[arg(long, env = "LEAT_BACKUP")]
    to: String,

    #[arg(long, env = "LEAT_BACKUP_INTERVAL_HOURS", default_value = "24")]
    interval_hours: String,

    #[arg(long, env = "LEAT_BACKUP_KEEP_DAYS")]
    keep_days: Option<String>,

    #[command(flatten)]
    shared: SharedArgs,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
#[command(mut_arg("store", |arg| arg.hide(true)), mut_arg("express_store", |arg| arg.hide(true)))]
pub(crate) struct GenerationsArgs {
    /// Backup location; same syntax as --store
    #[arg(long, env = "LEAT_BACKUP", value_name = "URL")]
    from: String,

    /// Read all data and report errors
    #[arg(long, conflicts_with = "keep_days")]
    verify: bool,

    /// Remove generations older than this: 0 to 36500. The newest is kept, as are any that a restore may need after damage
    /// or data loss
    #[arg(long, value_name = "DAYS")]
    keep_days: Option<String>,

    /// Show what would be done, but change nothing
    #[arg(long, requires = "keep_days")]
    dry_run: bool,

    #[command(flatten)]
    shared: SharedArgs,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct RestoreArgs {
    /// Restore only this basin (or bucket, with --bucket)
    #[arg(value_name = "BASIN")]
    container: Option<String>,

    /// Restore only this stream
    stream: Option<String>,

    /// Backup location; same syntax as --store
    #[arg(long, env = "LEAT_BACKUP", value_name = "URL")]
    from: String,

    /// Use the generation with this name, or the latest one completed by this time, such as 2026-11-30T12:00:00Z, or on
    /// this day in UTC
    #[arg(long, value_name = "TIME")]
    at: Option<String>,

    /// Treat the first argument as a Durable Streams bucket instead of a basin
    #[arg(long)]
    bucket: bool,

    /// Remove the time limits of streams whose records have expired since the backup
    #[arg(long)]
    keep_expired: bool,

    /// Bring back records that were erased after the backup, instead of erasing them again
    ///
    /// If a later backup names their stream as damaged, a restore from that backup needs this flag, too.
    #[arg(long)]
    undo_erasures: bool,
    /// Restore a stream even if its feed cannot supply all records that it got after the backup
    #[arg(long, conflicts_with = "no_feed")]
    accept_difference: bool,
    /// Go back to the backup, instead of taking the later records from the feed
    #[arg(long)]
    no_feed: bool,

    /// Show what would be done, but change nothing
    #[arg(long)]
    dry_run: bool,

    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    shared: SharedArgs,
}

/// A command that uses a backup.
#[derive(Debug)]
pub(crate) struct BackupConfig {
    pub(crate) url: StoreUrl,
    pub(crate) profile: Option<String>,
    pub(crate) format: OutputFormat,
    pub(crate) action: Action,
}

#[derive(Debug)]
pub(crate) enum Action {
    Save {
        scope: Option<ContainerName>,
        copies: Copies,
        keep_ms: Option<u64>,
        accepts_losses: bool,
        has_moved: bool,
    },
    Function(Schedule),
    List,
    Verify,
    Prune {
        keep_ms: u64,
        mode: Mode,
    },
    Restore(RestoreConfig),
}

#[derive(Debug)]
pub(crate) struct RestoreConfig {
    pub(crate) selection: Selection,
    pub(crate) at_ms: Option<u64>,
    pub(crate) expired: Expired,
    pub(crate) undoes_erasures: bool,
    pub(crate) feed_use: FeedUse,
    pub(crate) dry_run: bool,
    pub(crate) yes: bool,
}

/// The settings of a command, and its flags for the stores and the log, which are not checked yet.
pub(crate) type Settings = (BackupConfig, CommonArgs);

impl SharedArgs {
    fn check(self, checker: &mut Checker<'_>, flag: &str, url: &str, action: Action) -> Settings {
        let url = backup_url(checker, &format!("{flag} (LEAT_BACKUP)"), url);
        let config = BackupConfig {
            url,
            profile: self.backup_profile,
            format: self.report.check(checker),
            action,
        };
        (config, self.common)
    }
}

impl BackupArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> Settings {
        let action = Action::Save {
            scope: check_container(checker, self.container.as_deref(), self.bucket),
            copies: if self.full {
                Copies::Everything
            } else {
                Copies::Changes
            },
            keep_ms: keep_ms(checker, "--keep-days", self.keep_days),
            accepts_losses: self.accept_losses,
            has_moved: self.moved,
        };
        self.shared.check(checker, "--to", &self.to, action)
    }
}

impl FunctionArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> Settings {
        let name = "LEAT_BACKUP_INTERVAL_HOURS";
        let hours = checker.number(name, &self.interval_hours, INTERVAL_HOURS);
        let keep_ms = keep_ms(checker, "LEAT_BACKUP_KEEP_DAYS", self.keep_days);
        let schedule = Schedule {
            interval: Duration::from_millis(hours * HOUR_MS),
            keep_ms,
        };
        self.shared
            .check(checker, "--to", &self.to, Action::Function(schedule))
    }
}

impl GenerationsArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> Settings {
        let action = match keep_ms(checker, "--keep-days", self.keep_days) {
            Some(keep_ms) => Action::Prune {
                keep_ms,
                mode: if self.dry_run {
                    Mode::DryRun
                } else {
                    Mode::Apply
                },
            },
            None if self.verify => Action::Verify,
            None => Action::List,
        };
        self.shared.check(checker, "--from", &self.from, action)
    }
}

impl RestoreArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> Settings {
        let container = check_container(checker, self.container.as_deref(), self.bucket);
        let selection = match (container, check_stream(checker, self.stream.as_deref())) {
            (Some(container), Some(stream)) => Selection::Stream(container, stream),
            (Some(container), None) => Selection::Container(container),
            (None, _) => Selection::Store,
        };
        let at_ms = self.at.as_deref().and_then(last_ms_of);
        if let Some(text) = self.at
            && at_ms.is_none()
        {
            checker.problem(format!(
                "--at is `{text}`; it must be a day such as 2026-11-30, or a time with a zone such as 2026-11-30T12:00:00Z"
            ));
        }
        let expired = if self.keep_expired {
            Expired::Keep
        } else {
            Expired::Remove
        };
        let feed_use = if self.no_feed {
            FeedUse::Ignore
        } else if self.accept_difference {
            FeedUse::AcceptDifference
        } else {
            FeedUse::Complete
        };
        let config = RestoreConfig {
            feed_use,
            selection,
            at_ms,
            expired,
            undoes_erasures: self.undo_erasures,
            dry_run: self.dry_run,
            yes: self.yes,
        };
        self.shared
            .check(checker, "--from", &self.from, Action::Restore(config))
    }
}

/// Checks the value of a flag that names a backup.
pub(crate) fn backup_url(checker: &mut Checker<'_>, flag: &str, url: &str) -> StoreUrl {
    if url.starts_with("memory:") {
        checker.problem(format!(
            "{flag}: a backup in memory would end with the command; name a folder or a bucket"
        ));
    }
    let url = checker.store(flag, url);
    if url.bucket().is_some() {
        checker.aws();
    }
    url
}

/// Parses `--at`: a time in RFC 3339, or a date, which stands for its last millisecond in UTC.
fn last_ms_of(text: &str) -> Option<u64> {
    rfc3339_ms(text).or_else(|| rfc3339_ms(&format!("{text}T23:59:59.999Z")))
}

fn keep_ms(checker: &mut Checker<'_>, name: &str, days: Option<String>) -> Option<u64> {
    Some(checker.number(name, &days?, KEEP_DAYS) * 24 * HOUR_MS)
}
