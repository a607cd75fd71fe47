//! The steps of `leat setup` for one S3 bucket.
//!
//! They create the bucket, block public access and install lifecycle rules. Each step changes only what is missing, so
//! the command is idempotent. No step deletes or hides the objects of others. Unsuitable versioning, Object Lock or
//! encryption is reported but not changed. A setting that an S3-compatible server does not support is skipped.

use std::{io, time::Duration};

use crate::cli::setup::client::{Client, Failure, Lifecycle, Result};
use crate::cli::setup::objects;
use crate::cli::setup::plan::{Encryption, Merge, State, Target, Uploads, Versioning};
use crate::cli::setup::report::{Report, SetupOutcome};
use crate::cli::setup::rule::ArchiveTier;
use crate::storage::key;
use crate::types::error::Invalid;

/// Attempts to find a new bucket, one per second. Some servers of AWS do not know it immediately.
const CREATION_CHECKS_MAX: usize = 30;
const CREATION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Result of a step, with its line of the report.
type SetupResult = Result<(SetupOutcome, String)>;

pub(crate) struct Bucket {
    pub(crate) client: Client,
    pub(crate) dry_run: bool,
}

impl Bucket {
    /// Runs all steps. If the place suits a store, continues after a failed step, so that the report lists all problems.
    pub(crate) async fn set_up(&self, report: &mut Report) -> io::Result<()> {
        match write(report, "bucket", self.ensure_exists().await)? {
            SetupOutcome::Ok | SetupOutcome::Done => {}
            SetupOutcome::Planned => return self.plan_new(report).await,
            SetupOutcome::Skipped | SetupOutcome::Failed => return Ok(()),
        }
        if write(report, "prefix", self.check_expiring_objects().await)? != SetupOutcome::Ok {
            return Ok(());
        }
        write(report, "public access", self.block_public_access().await)?;
        let versioning = self.client.versioning().await;
        let object_lock = self.client.has_object_lock().await;
        let encryption = self.client.encryption().await;
        let state = State {
            versioning: versioning.clone().unwrap_or_default(),
            object_lock: object_lock.clone().unwrap_or_default(),
            encryption: encryption.clone().unwrap_or_default(),
        };
        write(
            report,
            "lifecycle",
            self.ensure_rules(state.versioning).await,
        )?;
        let problems = self.client.target.problems(&state);
        for (step, setting) in [
            (
                "versioning",
                versioning.map(|versioning| versioning.as_str().to_owned()),
            ),
            ("object lock", object_lock.map(|_| "off".to_owned())),
            ("encryption", encryption.map(describe_encryption)),
        ] {
            let result = match problems.iter().find(|problem| problem.step == step) {
                Some(problem) => Err(Failure::Other(problem.description.clone())),
                None => setting.map(|setting| (SetupOutcome::Ok, setting)),
            };
            write(report, step, result)?;
        }
        Ok(())
    }

    /// Creates the bucket of an express store if it does not exist, and checks its lifecycle rules.
    pub(crate) async fn set_up_express(&self, report: &mut Report) -> io::Result<()> {
        let outcome = match self.client.target.zone() {
            Some(zone) => write(
                report,
                "express bucket",
                self.ensure_directory_bucket(zone).await,
            )?,
            None => write(report, "bucket", self.ensure_exists().await)?,
        };
        if outcome != SetupOutcome::Ok {
            return Ok(());
        }
        write(report, "express rules", self.check_express_rules().await)?;
        // A directory bucket cannot have versioning, and the permission to read that setting is optional.
        if !self.client.target.is_directory_bucket()
            && matches!(self.client.versioning().await, Ok(Versioning::Suspended))
        {
            write(report, "old versions", self.expire_express_versions().await)?;
        }
        Ok(())
    }

    async fn expire_express_versions(&self) -> SetupResult {
        let current = self.client.lifecycle().await?;
        self.check_old_versions(&current, &[key::EXPRESS])?;
        let merge = self.client.target.merge_for_versions(&current.rules);
        self.write_rules(&current, merge).await
    }

    fn check_old_versions(&self, lifecycle: &Lifecycle, folders: &[&str]) -> Result<()> {
        self.client
            .target
            .check_old_versions(&lifecycle.rules, folders)
            .map_err(|error| Failure::Other(error.0))
    }

    async fn check_express_rules(&self) -> SetupResult {
        // The permissions to read the settings are optional, because an express store needs no rule for its data.
        let lifecycle = match self.client.lifecycle().await {
            Err(Failure::Other(reason)) => return Ok((SetupOutcome::Skipped, reason)),
            lifecycle => lifecycle?,
        };
        let tiers = self.client.archive_tiers(&lifecycle.rules).await;
        self.check_rules(&lifecycle, tiers.as_deref().unwrap_or_default())?;
        let default_tiers = self.client.default_archive_tiers().await;
        self.check_default_tiers(default_tiers.as_deref().unwrap_or_default())?;
        match tiers.and(default_tiers) {
            Err(Failure::Other(reason)) => Ok((SetupOutcome::Skipped, reason)),
            tiers => tiers.map(|_| (SetupOutcome::Ok, "no rule removes data".to_owned())),
        }
    }

    /// Reports the steps for a bucket that a dry run has not created.
    async fn plan_new(&self, report: &mut Report) -> io::Result<()> {
        report.step(
            "public access",
            SetupOutcome::Planned,
            "block public access",
        )?;
        let rules = self
            .install_rules(&Lifecycle::default(), Versioning::Off, Uploads::Abort)
            .await;
        write(report, "lifecycle", rules)?;
        report.step(
            "checks",
            SetupOutcome::Skipped,
            "a new bucket has the right settings",
        )
    }

    async fn ensure_exists(&self) -> SetupResult {
        let Target {
            bucket,
            region,
            endpoint,
            ..
        } = &self.client.target;
        let server = endpoint
            .as_ref()
            .map(|endpoint| format!(" at {endpoint}"))
            .unwrap_or_default();
        let exists = (SetupOutcome::Ok, format!("`{bucket}` exists{server}"));
        match self.client.head().await {
            Err(Failure::NotFound) => {}
            found => return found.map(|()| exists),
        }
        if self.dry_run {
            return Ok((
                SetupOutcome::Planned,
                format!("create `{bucket}` in {region}{server}"),
            ));
        }
        match self.create().await {
            Ok(()) => Ok((
                SetupOutcome::Done,
                format!("created `{bucket}` in {region}{server}"),
            )),
            // Another process has created it in the meantime.
            Err(_) if self.client.head().await.is_ok() => Ok(exists),
            Err(Failure::NotFound | Failure::Unsupported) => Err(Failure::Other(
                "the store does not support creating buckets".to_owned(),
            )),
            Err(failure) => Err(failure),
        }
    }

    async fn ensure_directory_bucket(&self, zone: &str) -> SetupResult {
        let bucket = &self.client.target.bucket;
        if self.dry_run {
            return Ok((
                SetupOutcome::Planned,
                format!("create `{bucket}` in zone {zone} if it is missing"),
            ));
        }
        match self.client.create().await {
            Err(Failure::Exists) => Ok((SetupOutcome::Ok, format!("`{bucket}` exists"))),
            created => created.map(|()| {
                (
                    SetupOutcome::Done,
                    format!("created `{bucket}` in zone {zone}"),
                )
            }),
        }
    }

    async fn create(&self) -> Result<()> {
        self.client.create().await?;
        for _ in 0..CREATION_CHECKS_MAX {
            if self.client.head().await.is_ok() {
                return Ok(());
            }
            tokio::time::sleep(CREATION_CHECK_INTERVAL).await;
        }
        Err(Failure::Exists)
    }

    /// Fails if the lifecycle rules of Leat would delete objects of others.
    async fn check_expiring_objects(&self) -> SetupResult {
        let Target { bucket, prefix, .. } = &self.client.target;
        for rule in self.client.target.expiring_rules() {
            if let Some(key) = objects::foreign_below(&self.client, rule.prefix()).await? {
                return Err(Failure::Other(format!(
                    "`{}` does not belong to this store, but the lifecycle rule `{}` of Leat would delete everything \
                     under `{}`: give a new store a prefix of its own, such as `{bucket}/{prefix}leat`, or move such \
                     objects away",
                    key.escape_debug(),
                    rule.id(),
                    rule.prefix(),
                )));
            }
        }
        Ok((
            SetupOutcome::Ok,
            "the rules of Leat delete no objects of others".to_owned(),
        ))
    }

    async fn block_public_access(&self) -> SetupResult {
        if self.client.is_public_access_blocked().await? {
            return Ok((SetupOutcome::Ok, "public access is blocked".to_owned()));
        }
        if let Some(key) = objects::foreign_in_bucket(&self.client).await? {
            return Err(Failure::Other(format!(
                "public access is not blocked, and blocking it would also affect other objects, such as `{}`: use \
                 another bucket, or, if nothing in this one must be public, run `aws s3api put-public-access-block \
                 {} --public-access-block-configuration \
                 BlockPublicAcls=true,IgnorePublicAcls=true,BlockPublicPolicy=true,RestrictPublicBuckets=true`",
                key.escape_debug(),
                self.client.target.cli_options(),
            )));
        }
        if self.dry_run {
            return Ok((SetupOutcome::Planned, "block public access".to_owned()));
        }
        self.client.block_public_access().await?;
        Ok((SetupOutcome::Done, "blocked public access".to_owned()))
    }

    fn check_rules(&self, lifecycle: &Lifecycle, tiers: &[ArchiveTier]) -> Result<()> {
        self.client
            .target
            .check_rules(&lifecycle.rules, tiers)
            .map_err(|error| Failure::Other(error.0))
    }

    fn check_default_tiers(&self, tiers: &[ArchiveTier]) -> Result<()> {
        let target = &self.client.target;
        target
            .check_default_tiers(tiers, &target.expiring_rules(), &key::FOLDERS)
            .map_err(|error| Failure::Other(error.0))
    }

    async fn ensure_rules(&self, versioning: Versioning) -> SetupResult {
        let current = self.client.lifecycle().await?;
        let tiers = self.client.archive_tiers(&current.rules).await?;
        self.check_rules(&current, &tiers)?;
        self.check_default_tiers(&self.client.default_archive_tiers().await?)?;
        if versioning == Versioning::Suspended {
            self.check_old_versions(&current, &key::FOLDERS)?;
        }
        match self
            .install_rules(&current, versioning, Uploads::Abort)
            .await
        {
            Err(Failure::Invalid(_)) => {
                self.install_rules(&current, versioning, Uploads::LeaveToStore)
                    .await
            }
            installed => installed,
        }
    }

    /// Adds the missing lifecycle rules.
    async fn install_rules(
        &self,
        current: &Lifecycle,
        versioning: Versioning,
        uploads: Uploads,
    ) -> SetupResult {
        let merge = self
            .client
            .target
            .merge(&current.rules, versioning, uploads);
        self.write_rules(current, merge).await
    }

    /// Replaces the `current` rules by the merged ones, if they differ.
    async fn write_rules(
        &self,
        current: &Lifecycle,
        merge: std::result::Result<Merge, Invalid>,
    ) -> SetupResult {
        let Merge {
            rules,
            installed,
            foreign,
        } = merge.map_err(|error| Failure::Other(error.0))?;
        if installed.is_empty() {
            return Ok((
                SetupOutcome::Ok,
                format!("all rules of Leat exist, with {foreign} other rules"),
            ));
        }
        let installed = installed.join(", ");
        if let Some(extension) = &current.extension {
            let what = format!(
                "another rule would lose its `{extension}`, which is not part of S3: add the rules {installed} with the \
                 tools of the store"
            );
            return Ok((SetupOutcome::Failed, what));
        }
        if self.dry_run {
            return Ok((
                SetupOutcome::Planned,
                format!("install the rules {installed}; keep {foreign} other rules"),
            ));
        }
        self.client.replace_rules(current, rules).await?;
        Ok((
            SetupOutcome::Done,
            format!("installed the rules {installed}; kept {foreign} other rules"),
        ))
    }
}

fn describe_encryption(encryption: Option<Encryption>) -> String {
    match encryption {
        None => "default of the store".to_owned(),
        Some(Encryption {
            algorithm,
            bucket_key: true,
        }) => format!("{algorithm} with a bucket key"),
        Some(Encryption { algorithm, .. }) => algorithm,
    }
}

/// Writes the line of a step and returns its outcome.
fn write(report: &mut Report, name: &str, step: SetupResult) -> io::Result<SetupOutcome> {
    let (outcome, what) = step.unwrap_or_else(|failure| match failure {
        Failure::NotFound => (
            SetupOutcome::Failed,
            "the bucket was deleted while this command ran".to_owned(),
        ),
        Failure::Exists => (
            SetupOutcome::Failed,
            "the bucket was created, but it is not available yet: try again".to_owned(),
        ),
        Failure::Unsupported => (
            SetupOutcome::Skipped,
            "the store does not support this setting".to_owned(),
        ),
        Failure::Invalid(reason) | Failure::Other(reason) => (SetupOutcome::Failed, reason),
    });
    report.step(name, outcome, &what).map(|()| outcome)
}
