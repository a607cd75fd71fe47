//! `leat setup`: creates, configures and tests a bucket.
//!
//! It catches settings that would lose data later, such as a foreign lifecycle rule or a store that ignores conditional
//! writes. The command is idempotent, and continues after a failed step to report all problems.
//!
//! `bucket.rs` has the steps, `client.rs` sends their requests, `objects.rs` finds the objects of others, `plan.rs`
//! decides what to change, and `report.rs` prints the result. `command.rs` has the flags, and runs the
//! consistency probe.

mod bucket;
mod client;
pub(crate) mod command;
mod objects;
mod plan;
mod report;
mod rule;

use std::error::Error;
use std::io::{self, Write};

use crate::cli::setup::client::{Client, Failure};
use crate::cli::setup::report::{Report, SetupOutcome};
use crate::cli::setup::{bucket::Bucket, plan::Target};
use crate::process::Stores;
use crate::runtime::telemetry::OutputFormat;
use crate::storage::startup::{OpenedStore, StartupError};
use crate::store::{BoxedError, ProbeError, S3Options, StoreUrl, UnsafeBucket, profile_config};
use crate::types::error::describe;

/// Settings of `leat setup`.
#[derive(Debug)]
pub(crate) struct SetupConfig {
    pub(crate) dry_run: bool,
    pub(crate) format: OutputFormat,
    stores: Stores,
}

/// A run of `leat setup`.
pub(crate) struct Setup {
    store_url: String,
    /// The S3 bucket to prepare, or `None` if the store is a folder or in memory.
    target: Option<Target>,
    dry_run: bool,
    report: Report,
}

impl Setup {
    /// Prepares a run that writes its report to `out`.
    async fn new(config: &SetupConfig, out: Box<dyn Write + Send>) -> Self {
        let url = &config.stores.main;
        let target = target(url, None).await;
        let report = Report::new(out, config.format);
        Self {
            store_url: url.to_string(),
            target,
            dry_run: config.dry_run,
            report,
        }
    }

    /// Creates or checks the bucket, its access settings and its lifecycle rules.
    ///
    /// Failed steps appear in the report. An error means that the report cannot be written.
    pub(crate) async fn bucket(&mut self) -> io::Result<()> {
        let Some(target) = self.target.clone() else {
            let what = "the store is not in a bucket";
            return self.report.step("bucket", SetupOutcome::Skipped, what);
        };
        if target.is_directory_bucket() {
            let what = format!(
                "`{}` is a directory bucket, which is not meant for a whole store: use it for --express-store, and a general \
                 purpose bucket for --store",
                target.bucket,
            );
            return self.report.step("bucket", SetupOutcome::Failed, &what);
        }
        match Client::new(target, None).await {
            Ok(client) => {
                Bucket {
                    client,
                    dry_run: self.dry_run,
                }
                .set_up(&mut self.report)
                .await
            }
            Err(error) => self
                .report
                .step("bucket", SetupOutcome::Failed, &error.to_string()),
        }
    }

    /// Creates the bucket of the express store if it does not exist. After a failed step, it only plans that.
    pub(crate) async fn express_bucket(&mut self, url: &StoreUrl) -> io::Result<()> {
        let Some(target) = target(url, None).await else {
            return Ok(());
        };
        match Client::new(target, None).await {
            Ok(client) => {
                Bucket {
                    client,
                    dry_run: self.dry_run || !self.report.is_ok(),
                }
                .set_up_express(&mut self.report)
                .await
            }
            Err(error) => {
                self.report
                    .step("express bucket", SetupOutcome::Failed, &error.to_string())
            }
        }
    }

    /// Whether to run the consistency probe now. If not, the report says why.
    pub(crate) fn should_probe(&mut self) -> io::Result<bool> {
        if !self.report.is_ok() {
            self.report.step(
                "probe",
                SetupOutcome::Skipped,
                "fix the problems above first",
            )?;
        } else if self.dry_run {
            let what = format!(
                "test conditional writes with an object in {}",
                self.store_url
            );
            self.report.step("probe", SetupOutcome::Planned, &what)?;
        } else {
            return Ok(true);
        }
        Ok(false)
    }

    /// Reports the result of the consistency probe.
    pub(crate) fn probed(
        &mut self,
        opened: Result<OpenedStore, Box<dyn Error + Send + Sync>>,
    ) -> io::Result<()> {
        let (outcome, what) = match opened {
            Ok(OpenedStore {
                was_recorded,
                record,
                ..
            }) => (
                if was_recorded {
                    SetupOutcome::Done
                } else {
                    SetupOutcome::Ok
                },
                format!(
                    "the store passed the consistency probe; store id {}",
                    record.id
                ),
            ),
            Err(error) => {
                let target = self
                    .target
                    .as_ref()
                    .filter(|_| may_lack_permissions(&*error));
                let needed = target.map(|target| {
                    format!(
                        "; Leat needs the permissions {}",
                        target.object_permissions()
                    )
                });
                (
                    SetupOutcome::Failed,
                    format!("{}{}", describe(&*error), needed.unwrap_or_default()),
                )
            }
        };
        self.report.step("probe", outcome, &what)
    }

    /// Reports whether the store uses this express store.
    pub(crate) fn express_store(&mut self, known: Result<(), StartupError>) -> io::Result<()> {
        match known {
            Ok(()) => Ok(()),
            // Not a failure: the operator may be preparing the replacement of a lost express store.
            Err(error @ StartupError::OtherExpressStore(_)) => self.report.step(
                "express store",
                SetupOutcome::Skipped,
                &format!("not used yet, because {error}"),
            ),
            Err(error) => {
                self.report
                    .step("express store", SetupOutcome::Failed, &describe(&error))
            }
        }
    }

    /// Writes the summary and returns whether all steps succeeded.
    pub(crate) fn end(self) -> io::Result<bool> {
        self.report.end()
    }
}

/// Fails if a lifecycle rule or the default storage class deletes or archives objects in these folders of a backup.
pub(crate) async fn check_kept(
    url: &StoreUrl,
    profile: Option<&str>,
    region: Option<String>,
    folders: &[&str],
) -> Result<(), BoxedError> {
    let Some(mut target) = target(url, profile).await else {
        return Ok(());
    };
    target.region = region.unwrap_or(target.region);
    let client = Client::new(target, profile).await?;
    let default_tiers = or_warn(client.default_archive_tiers().await);
    let target = &client.target;
    target.check_default_tiers(&default_tiers, &[], folders)?;
    let rules = or_warn(client.lifecycle().await).rules;
    let tiers = or_warn(client.archive_tiers(&rules).await);
    match rules.iter().find_map(|rule| target.harm(rule, &tiers, &[], folders)) {
        Some(harm) => Err(format!(
            "{harm}, but new generations need old objects: limit the rule to other prefixes, and use --keep-days"
        )
        .into()),
        None => Ok(()),
    }
}

/// Treats a setting of a backup's bucket that cannot be read as absent: a backup that may expire is better than none.
fn or_warn<T: Default>(setting: Result<T, Failure>) -> T {
    if let Err(Failure::Invalid(why) | Failure::Other(why)) = &setting {
        tracing::warn!(
            why,
            "cannot check that no lifecycle rule removes the backup, and that its storage class does not archive it"
        );
    }
    setting.unwrap_or_default()
}

/// The bucket that [`crate::store::open`] uses for this URL; `None` if the store is not in a bucket.
async fn target(url: &StoreUrl, profile: Option<&str>) -> Option<Target> {
    let (bucket, prefix) = url.bucket()?;
    let S3Options {
        endpoint, region, ..
    } = url.options(&S3Options::new(&profile_config(profile).await));
    Some(Target {
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
        region: region.unwrap_or_default(),
        endpoint,
    })
}

/// Whether missing permissions can explain why a store was not opened. They cannot if the probe got wrong responses or none.
fn may_lack_permissions(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref() {
        Some(StartupError::Probe(why)) => {
            matches!(why, ProbeError::Refused { .. }) && !UnsafeBucket::has_caused(why)
        }
        _ => true,
    }
}
