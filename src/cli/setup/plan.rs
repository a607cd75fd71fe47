//! Decides which lifecycle rules to write and finds problems of a bucket (*pure*).
//!
//! Leat's own rules delete what the sweeper has missed. A bucket may be shared, so other rules are kept when these are
//! merged in. But a rule that would delete or archive objects which streams still need is an error, because it would
//! lose records without any warning.

use crate::cli::setup::rule::{Action, ArchiveTier, Form, Loss, Rule, overlap};
use crate::storage::key::{self, DataClass};
use crate::store::aws::{cli::bucket_options, partition::Partition};
use crate::types::error::Invalid;

/// Largest number of lifecycle rules in a bucket. AWS does not raise this limit.
const RULES_MAX: usize = 1_000;
/// Suffix of the names of directory buckets.
const DIRECTORY_BUCKET_SUFFIX: &str = "--x-s3";
/// Suffix of the names in the regional namespace of an account.
const ACCOUNT_REGIONAL_SUFFIX: &str = "-an";
const ACCOUNT_ID_DIGITS: usize = 12;
/// Days after which unused inbox objects, unfinished uploads and old versions are deleted.
const UNUSED_DAYS: i32 = 1;

/// Bucket and prefix of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) bucket: String,
    /// Prefix of all keys: empty, or a text that ends with `/`.
    pub(crate) prefix: String,
    pub(crate) region: String,
    /// URL of the server; `None` for AWS.
    pub(crate) endpoint: Option<String>,
}

impl Target {
    pub(crate) fn is_directory_bucket(&self) -> bool {
        self.bucket.ends_with(DIRECTORY_BUCKET_SUFFIX)
    }

    /// Whether the name is in the regional namespace of an account, like `logs-111122223333-us-east-1-an`.
    pub(crate) fn is_account_regional(&self) -> bool {
        let is_account = |part: &str| {
            part.len() == ACCOUNT_ID_DIGITS && part.bytes().all(|digit| digit.is_ascii_digit())
        };
        self.bucket.ends_with(ACCOUNT_REGIONAL_SUFFIX) && self.bucket.split('-').any(is_account)
    }

    /// Zone in the name of a directory bucket, such as `use1-az4` in `fast--use1-az4--x-s3`.
    pub(crate) fn zone(&self) -> Option<&str> {
        let (_, zone) = self
            .bucket
            .strip_suffix(DIRECTORY_BUCKET_SUFFIX)?
            .rsplit_once("--")?;
        Some(zone)
    }

    pub(crate) fn arn(&self) -> String {
        format!(
            "arn:{}:s3:::{}",
            Partition::of(&self.region).name,
            self.bucket
        )
    }

    /// Permission for an action on the bucket, such as `CreateBucket`.
    pub(crate) fn permission(&self, action: &str) -> String {
        if self.is_directory_bucket() {
            format!("s3express:{action} on `{}`", self.bucket)
        } else {
            format!("s3:{action} on {}", self.arn())
        }
    }

    /// Permissions that a server needs.
    pub(crate) fn object_permissions(&self) -> String {
        let arn = self.arn();
        format!(
            "s3:GetObject, s3:PutObject and s3:DeleteObject on {arn}/{}*, and s3:ListBucket on {arn}",
            self.prefix
        )
    }

    /// A rule of Leat for the objects `below` the prefix.
    fn rule(&self, name: &str, below: &str, action: Action, form: Form) -> Rule {
        // The id of a rule includes the prefix, because several stores can share a bucket.
        let store = self.prefix.trim_end_matches('/');
        let id = if store.is_empty() {
            format!("leat-{name}")
        } else {
            format!("leat-{name}:{store}")
        };
        Rule::new(&id, &format!("{}{below}", self.prefix), action, form)
    }

    /// The rules that Leat needs in a bucket with suspended versioning.
    fn rules_for_versions(&self) -> Vec<Rule> {
        let rule = |name, action| self.rule(name, "", action, Form::Filter);
        // Each deletion leaves an S3 delete marker, and those slow listings down.
        let mut rules = vec![rule("delete-markers", Action::RemoveDeleteMarkers)];
        // Old versions keep erased records. But without a prefix, this rule would delete the versions of others, too.
        if !self.prefix.is_empty() {
            let action = Action::ExpireOldVersions { days: UNUSED_DAYS };
            rules.push(rule("old-versions", action));
        }
        rules
    }

    /// For a bucket with suspended versioning: fails if the store has no prefix, and no existing rule expires the old
    /// versions in one of these folders.
    pub(crate) fn check_old_versions(
        &self,
        existing: &[Rule],
        folders: &[&str],
    ) -> Result<(), Invalid> {
        let is_covered = |folder: &str| {
            let mut rules = existing.iter();
            rules.any(|rule| rule.expires_old_versions_below(folder))
        };
        let mut uncovered = folders.to_vec();
        uncovered.retain(|folder| !is_covered(folder));
        if !self.prefix.is_empty() || uncovered.is_empty() {
            return Ok(());
        }
        let rule = format!(
            r#"{{"ID":"old-versions","Status":"Enabled","Filter":{{"Prefix":""}},"NoncurrentVersionExpiration":{{"NoncurrentDays":{UNUSED_DAYS}}}}}"#
        );
        Err(Invalid(format!(
            "versioning is suspended, but old versions still keep erased and deleted records, and without a prefix for the \
             store, a rule of Leat could delete the versions of others: add `{rule}` to the lifecycle rules of the bucket, or, \
             if it has other versions that must stay, one such rule for each of the prefixes {}",
            uncovered.join(", ")
        )))
    }

    /// Lifecycle rules that Leat needs.
    ///
    /// The rules for `data/` delete what the sweeper has missed. A chunk is in a class that keeps it at least two days
    /// longer than its retention period, so no rule deletes a chunk that a stream still refers to.
    fn rules(&self, form: Form, versioning: Versioning, uploads: Uploads) -> Vec<Rule> {
        let rule = |name: &str, below: &str, action| self.rule(name, below, action, form);
        let mut rules = vec![rule(
            "inbox",
            "inbox/",
            Action::Expire { days: UNUSED_DAYS },
        )];
        if uploads == Uploads::Abort {
            rules.push(rule(
                "uploads",
                "",
                Action::AbortUploads { days: UNUSED_DAYS },
            ));
        }
        if versioning == Versioning::Suspended {
            rules.extend(self.rules_for_versions());
        }
        rules.extend(DataClass::ALL.into_iter().filter_map(|class| {
            let action = Action::Expire {
                days: i32::try_from(class.days()?).ok()?,
            };
            Some(rule(
                &format!("data-{}", class.as_str()),
                &key::class(class),
                action,
            ))
        }));
        rules
    }

    /// The rules of Leat that delete objects.
    pub(crate) fn expiring_rules(&self) -> Vec<Rule> {
        let mut rules = self.rules(Form::Filter, Versioning::Off, Uploads::Abort);
        rules.retain(|rule| rule.first_loss().is_some());
        rules
    }

    /// Fails if rules of others would make objects unreadable that Leat still needs.
    pub(crate) fn check_rules(
        &self,
        existing: &[Rule],
        tiers: &[ArchiveTier],
    ) -> Result<(), Invalid> {
        let own = self.rules(Form::Filter, Versioning::Off, Uploads::Abort);
        // Leat's own rules need no check, because setup resets them if they were changed.
        let foreign = existing
            .iter()
            .filter(|rule| own.iter().all(|own| own.id() != rule.id()));
        let harms: Vec<_> = foreign
            .filter_map(|rule| self.harm(rule, tiers, &own, &key::FOLDERS))
            .collect();
        if harms.is_empty() {
            return Ok(());
        }
        Err(Invalid(format!(
            "{}, so streams would lose data: limit such rules to other prefixes, or use another prefix or bucket for Leat",
            harms.join(", and ")
        )))
    }

    /// Whether a rule moves some objects below the prefix to the storage class Intelligent-Tiering.
    pub(crate) fn moves_to_intelligent_tiering(&self, rule: &Rule) -> bool {
        rule.move_to_intelligent_tiering().is_some()
            && overlap(rule.prefix(), &self.prefix).is_some()
    }

    /// Describes what a rule does to objects in these folders before the `own` rules of Leat would delete them.
    pub(crate) fn harm(
        &self,
        rule: &Rule,
        tiers: &[ArchiveTier],
        own: &[Rule],
        folders: &[&str],
    ) -> Option<String> {
        let describe = |prefix: &str, loss: &Loss| {
            let is_harmful = self.is_harmful(prefix, loss, own, folders);
            is_harmful.then(|| format!("the rule `{}` {}", rule.id(), loss.describe(prefix)))
        };
        let through_tier = |tier: &ArchiveTier| {
            let (prefix, loss) = rule.loss_in(tier)?;
            let harm = describe(prefix, &loss)?;
            Some(format!(
                "{harm} through the Intelligent-Tiering configuration `{}`",
                tier.id
            ))
        };
        let direct = rule
            .first_loss()
            .and_then(|loss| describe(rule.prefix(), &loss));
        direct.or_else(|| tiers.iter().find_map(through_tier))
    }

    /// Fails if one of the `tiers`, which all new objects reach, archives objects in these folders before the `own` rules of
    /// Leat would delete them.
    pub(crate) fn check_default_tiers(
        &self,
        tiers: &[ArchiveTier],
        own: &[Rule],
        folders: &[&str],
    ) -> Result<(), Invalid> {
        let is_harmful =
            |tier: &&ArchiveTier| self.is_harmful(&tier.prefix, &tier.loss_after(0), own, folders);
        let Some(tier) = tiers.iter().find(is_harmful) else {
            return Ok(());
        };
        Err(Invalid(format!(
            "the default storage class of the bucket is Intelligent-Tiering, and its configuration `{}` {}, so Leat could not \
             read them: limit that configuration to other prefixes, or use another prefix or bucket for Leat",
            tier.id,
            tier.loss_after(0).describe(&tier.prefix)
        )))
    }

    /// Whether a loss below this prefix hits objects in these folders before the `own` rules of Leat would delete them.
    fn is_harmful(&self, prefix: &str, loss: &Loss, own: &[Rule], folders: &[&str]) -> bool {
        let applies =
            |folder: &&str| overlap(&format!("{}{folder}", self.prefix), prefix).is_some();
        let is_earlier = |own: &Rule| {
            prefix.starts_with(own.prefix())
                && own
                    .first_loss()
                    .is_some_and(|first| first.days <= loss.days)
        };
        folders.iter().any(applies) && !own.iter().any(is_earlier)
    }

    /// Adds the rules of Leat to the existing rules of the bucket.
    pub(crate) fn merge(
        &self,
        existing: &[Rule],
        versioning: Versioning,
        uploads: Uploads,
    ) -> Result<Merge, Invalid> {
        // S3 does not accept both forms in one bucket, and the rules for versions overlap with other expirations, which the
        // old form does not allow.
        let has_old_form = existing.iter().any(|rule| rule.form() == Form::Prefix);
        let form = if has_old_form && versioning != Versioning::Suspended {
            Form::Prefix
        } else {
            Form::Filter
        };
        Self::add_rules(existing, &self.rules(form, versioning, uploads), form)
    }

    /// Adds only the rules for suspended versioning, which are all that an express store needs.
    pub(crate) fn merge_for_versions(&self, existing: &[Rule]) -> Result<Merge, Invalid> {
        Self::add_rules(existing, &self.rules_for_versions(), Form::Filter)
    }

    /// Adds the `wanted` rules, which have this form.
    fn add_rules(existing: &[Rule], wanted: &[Rule], form: Form) -> Result<Merge, Invalid> {
        let mut rules = existing.to_vec();
        if form == Form::Filter {
            rules = rules.into_iter().map(Rule::with_filter).collect();
        }
        let mut installed = Vec::new();
        for rule in wanted {
            let current = rules.iter_mut().find(|known| known.id() == rule.id());
            if current
                .as_ref()
                .is_some_and(|known| known.has_effect_of(rule))
            {
                continue;
            }
            installed.push(rule.id().to_owned());
            match current {
                Some(known) => *known = rule.clone(),
                None => rules.push(rule.clone()),
            }
        }
        let is_ours = |rule: &&Rule| wanted.iter().any(|ours| ours.id() == rule.id());
        let foreign = existing.len() - existing.iter().filter(is_ours).count();
        if !installed.is_empty() && rules.len() > RULES_MAX {
            return Err(Invalid(format!(
                "the bucket would have {} lifecycle rules, but S3 allows {RULES_MAX}: remove some, or use another bucket",
                rules.len()
            )));
        }
        Ok(Merge {
            rules,
            installed,
            foreign,
        })
    }

    /// The options by which a printed `aws s3api` command finds the bucket.
    pub(crate) fn cli_options(&self) -> String {
        bucket_options(&self.bucket, self.endpoint.as_deref())
    }

    /// Problems that the user must fix before Leat uses the bucket.
    pub(crate) fn problems(&self, state: &State) -> Vec<Problem> {
        let mut problems = Vec::new();
        if state.versioning == Versioning::Enabled {
            let description = format!(
                "versioning is enabled, so each append would leave an old version of the same object, and S3 answers 503 \
                 for objects with very many versions: suspend it with `aws s3api put-bucket-versioning {} \
                 --versioning-configuration Status=Suspended`, and run `leat setup` again, which lets the old versions expire",
                self.cli_options()
            );
            problems.push(Problem {
                step: "versioning",
                description,
            });
        }
        if state.object_lock {
            let description = "Object Lock is enabled, which prevents deletions and needs versioning, and cannot be \
                               disabled: use another bucket";
            problems.push(Problem {
                step: "object lock",
                description: description.to_owned(),
            });
        }
        if let Some(Encryption {
            algorithm,
            bucket_key: false,
        }) = &state.encryption
            && algorithm.starts_with("aws:kms")
        {
            let description = format!(
                "new objects are encrypted with {algorithm} without a bucket key, so each request also needs a paid and \
                 limited request to AWS KMS: enable the bucket key (for aws:kms), or use SSE-S3"
            );
            problems.push(Problem {
                step: "encryption",
                description,
            });
        }
        problems
    }
}

/// Result of [`Target::merge`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Merge {
    /// All rules of the bucket, because S3 replaces them together.
    pub(crate) rules: Vec<Rule>,
    /// Ids of the rules that are new or changed. If there are none, the rules need not be written.
    pub(crate) installed: Vec<String>,
    /// Number of other rules, which are kept.
    pub(crate) foreign: usize,
}

/// Settings of a bucket.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct State {
    pub(crate) versioning: Versioning,
    pub(crate) object_lock: bool,
    /// The default encryption, or `None` if the store does not report it.
    pub(crate) encryption: Option<Encryption>,
}

/// Default encryption of new objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Encryption {
    pub(crate) algorithm: String,
    pub(crate) bucket_key: bool,
}

/// Setting that the user must change before Leat uses the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// Step that reports the problem.
    pub(crate) step: &'static str,
    /// What is wrong, and what to do.
    pub(crate) description: String,
}

/// Whether a bucket keeps old versions of objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Versioning {
    /// Versioning was never enabled.
    #[default]
    Off,
    Suspended,
    Enabled,
}

impl Versioning {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Suspended => "suspended",
            Self::Enabled => "enabled",
        }
    }
}

/// What happens to unfinished multipart uploads. Leat makes none, but tools that copy a store do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Uploads {
    /// A lifecycle rule aborts unfinished uploads.
    Abort,
    /// There is no rule, because the store rejects it, as MinIO does.
    LeaveToStore,
}

#[cfg(test)]
mod tests {
    use aws_sdk_s3::types::{ExpirationStatus, LifecycleRule, Tag, Transition};

    use super::*;

    fn merge(prefix: &str, existing: &[Rule]) -> Result<Merge, Invalid> {
        target(prefix).merge(existing, Versioning::Off, Uploads::Abort)
    }

    fn target(prefix: &str) -> Target {
        Target {
            bucket: "logs".to_owned(),
            prefix: prefix.to_owned(),
            region: "eu-central-1".to_owned(),
            endpoint: None,
        }
    }

    fn foreign(id: &str) -> Rule {
        Rule::new(id, "backups/", Action::Expire { days: 30 }, Form::Filter)
    }

    fn changed(merge: Result<Merge, Invalid>) -> (Vec<Rule>, Vec<String>) {
        let Merge {
            rules, installed, ..
        } = merge.expect("the rules fit");
        assert!(!installed.is_empty());
        (rules, installed)
    }

    /// Checks that all rules of Leat exist beside this number of others.
    #[track_caller]
    fn assert_unchanged(merge: Result<Merge, Invalid>, others: usize) {
        let Merge {
            installed, foreign, ..
        } = merge.expect("the rules fit");
        assert_eq!((installed.len(), foreign), (0, others));
    }

    #[test]
    fn an_empty_bucket_gets_rules_for_unused_objects_and_for_each_data_class() {
        let (rules, installed) = changed(merge("", &[]));
        assert_eq!(
            installed,
            [
                "leat-inbox",
                "leat-uploads",
                "leat-data-4d",
                "leat-data-32d",
                "leat-data-400d"
            ]
        );
        let prefixes: Vec<_> = rules.iter().map(Rule::prefix).collect();
        assert_eq!(
            prefixes,
            ["inbox/", "", "data/4d/", "data/32d/", "data/400d/"]
        );
        let days: Vec<_> = rules.iter().map(|rule| rule.0.expiration()?.days).collect();
        assert_eq!(days, [Some(1), None, Some(4), Some(32), Some(400)]);
        assert_eq!(
            rules[1]
                .0
                .abort_incomplete_multipart_upload()
                .unwrap()
                .days_after_initiation,
            Some(1)
        );
        let (rules, installed) = changed(merge("team/leat/", &[]));
        assert_eq!(
            installed[..2],
            ["leat-inbox:team/leat", "leat-uploads:team/leat"]
        );
        let prefixes: Vec<_> = rules.iter().map(Rule::prefix).collect();
        assert_eq!(
            prefixes[..3],
            ["team/leat/inbox/", "team/leat/", "team/leat/data/4d/"]
        );
    }

    #[test]
    fn unchanged_rules_are_not_written_again() {
        let (rules, _) = changed(merge("p/", &[foreign("a"), foreign("b")]));
        assert_unchanged(merge("p/", &rules), 2);
    }

    #[test]
    fn other_rules_and_their_order_are_kept() {
        let before = [foreign("leat-inbox:other"), foreign("z"), foreign("a")];
        let (rules, installed) = changed(merge("p/", &before));
        assert_eq!(rules[..3], before);
        assert_eq!((rules.len(), installed.len()), (8, 5));
        // Two stores in one bucket.
        let (both, _) = changed(merge("q/", &rules));
        assert_eq!(both[..8], rules);
        assert_unchanged(merge("p/", &both), 8);
    }

    #[test]
    fn a_changed_rule_of_leat_is_restored() {
        let (good, _) = changed(merge("p/", &[]));
        let changes: [fn(&mut LifecycleRule); 5] = [
            |rule| rule.status = ExpirationStatus::Disabled,
            |rule| rule.expiration.as_mut().unwrap().days = Some(2),
            |rule| rule.filter.as_mut().unwrap().prefix = None,
            |rule| {
                rule.filter.as_mut().unwrap().tag = Tag::builder().key("k").value("v").build().ok();
            },
            |rule| {
                rule.transitions = Some(vec![
                    Transition::builder()
                        .storage_class("GLACIER".into())
                        .build(),
                ]);
            },
        ];
        for change in changes {
            let mut bad = good.clone();
            change(&mut bad[0].0);
            assert_eq!(target("p/").check_rules(&bad, &[]), Ok(()));
            let (rules, installed) = changed(merge("p/", &bad));
            assert_eq!(
                (rules, installed),
                (good.clone(), vec!["leat-inbox:p".to_owned()]),
                "{bad:?}"
            );
        }
    }

    #[test]
    fn rules_use_the_old_form_if_the_bucket_does() {
        let old = Rule::new("old", "backups/", Action::Expire { days: 30 }, Form::Prefix);
        let (rules, _) = changed(merge("p/", &[old]));
        assert!(rules.iter().all(|rule| rule.form() == Form::Prefix));
        let prefixes: Vec<_> = rules.iter().map(Rule::prefix).collect();
        assert_eq!(prefixes[..3], ["backups/", "p/inbox/", "p/"]);
        assert_unchanged(merge("p/", &rules), 1);
        let (converted, installed) =
            changed(target("p/").merge(&rules, Versioning::Suspended, Uploads::Abort));
        assert_eq!(installed, ["leat-delete-markers:p", "leat-old-versions:p"]);
        assert_eq!(converted[0], foreign("old"));
        assert!(converted.iter().all(|rule| rule.form() == Form::Filter));
    }

    #[test]
    fn old_versions_expire_only_below_a_prefix_and_with_suspended_versioning() {
        for (prefix, versioning, expires) in [
            ("p/", Versioning::Suspended, true),
            ("p/", Versioning::Enabled, false),
            ("p/", Versioning::Off, false),
            ("", Versioning::Suspended, false),
        ] {
            let merge = |rules: &[Rule]| target(prefix).merge(rules, versioning, Uploads::Abort);
            let (rules, _) = changed(merge(&[]));
            let covers = |key| rules.iter().any(|it| it.expires_old_versions_below(key));
            assert_eq!((covers("p/data/"), covers("photos/")), (expires, false));
            assert_unchanged(merge(&rules), 0);
        }
    }

    #[test]
    fn without_a_prefix_rules_of_the_operator_must_expire_all_old_versions() {
        let check = |rules: &[Rule]| target("").check_old_versions(rules, &key::FOLDERS);
        let action = Action::ExpireOldVersions { days: 7 };
        let below = |prefix: &str| Rule::new("r", prefix, action, Form::Filter);
        assert_eq!(check(&[below("")]), Ok(()));
        assert_eq!(check(&key::FOLDERS.map(below)), Ok(()));
        let error = check(&[below("data/")]).unwrap_err().0;
        assert!(error.contains("index/") && !error.contains("data/"));

        let flaws: [fn(&mut LifecycleRule); 4] = [
            |rule| rule.status = ExpirationStatus::Disabled,
            |rule| rule.filter.as_mut().unwrap().object_size_greater_than = Some(1_000),
            |rule| {
                rule.filter.as_mut().unwrap().tag = Tag::builder().key("k").value("v").build().ok();
            },
            |rule| {
                let expiration = rule.noncurrent_version_expiration.as_mut().unwrap();
                expiration.newer_noncurrent_versions = Some(1);
            },
        ];
        for flaw in flaws {
            let mut rule = below("");
            flaw(&mut rule.0);
            check(&[rule]).unwrap_err();
        }
    }

    #[test]
    fn a_foreign_rule_may_expire_only_objects_that_leat_does_not_need() {
        for (store, prefix, days, is_allowed) in [
            ("p/", "", 9_999, false),
            ("prod/", "pro", 30, false),
            ("p/", "p/data/", 400, false),
            ("p/", "p/data/32d/", 31, false),
            ("p/", "p/manifest/a", 30, false),
            ("", "index", 30, false),
            ("p/", "p/data/32d/", 32, true),
            ("p/", "p/inbox/", 7, true),
            ("p/", "p2/", 1, true),
            ("", "backups/", 1, true),
        ] {
            for form in [Form::Filter, Form::Prefix] {
                let checked = target(store).check_rules(
                    &[Rule::new("r", prefix, Action::Expire { days }, form)],
                    &[],
                );
                assert_eq!(
                    checked.is_ok(),
                    is_allowed,
                    "`{prefix}` for `{store}`: {checked:?}"
                );
            }
        }
    }

    #[test]
    fn every_documented_key_is_protected_from_foreign_rules() {
        let lines = include_str!("../../storage/key.rs").lines();
        let keys: Vec<_> = lines
            .filter_map(|line| line.strip_prefix("//! | `"))
            .collect();
        assert!(keys.len() >= key::FOLDERS.len());
        for key in keys {
            assert!(
                key::FOLDERS.iter().any(|folder| key.starts_with(folder)),
                "{key}"
            );
        }
    }

    #[test]
    fn a_bucket_can_have_a_thousand_rules() {
        let many = |count: usize| {
            (0..count)
                .map(|number| foreign(&number.to_string()))
                .collect::<Vec<_>>()
        };
        assert_eq!(changed(merge("", &many(995))).0.len(), 1_000);
        let error = merge("", &many(996)).unwrap_err();
        assert!(
            error
                .to_string()
                .contains("1001 lifecycle rules, but S3 allows 1000"),
            "{error}"
        );
    }

    #[test]
    fn versioning_object_lock_and_encryption_without_a_bucket_key_are_problems() {
        let encrypted = |algorithm: &str, bucket_key| State {
            encryption: Some(Encryption {
                algorithm: algorithm.to_owned(),
                bucket_key,
            }),
            ..State::default()
        };
        let versioning = |versioning| State {
            versioning,
            ..State::default()
        };
        let table = [
            (State::default(), vec![]),
            (versioning(Versioning::Suspended), vec![]),
            (versioning(Versioning::Enabled), vec!["versioning"]),
            (
                State {
                    object_lock: true,
                    ..State::default()
                },
                vec!["object lock"],
            ),
            (encrypted("AES256", false), vec![]),
            (encrypted("aws:kms", true), vec![]),
            (encrypted("aws:kms", false), vec!["encryption"]),
            (encrypted("aws:kms:dsse", false), vec!["encryption"]),
        ];
        for (state, expected) in table {
            let problems = target("p/").problems(&state);
            let steps: Vec<_> = problems.iter().map(|problem| problem.step).collect();
            assert_eq!(steps, expected, "{state:?}");
        }
    }

    #[test]
    fn the_arn_has_the_partition_of_the_region() {
        for (region, arn) in [
            ("eu-central-1", "arn:aws:s3:::logs"),
            ("cn-north-1", "arn:aws-cn:s3:::logs"),
            ("eusc-de-east-1", "arn:aws-eusc:s3:::logs"),
            ("us-gov-west-1", "arn:aws-us-gov:s3:::logs"),
        ] {
            assert_eq!(
                Target {
                    region: region.to_owned(),
                    ..target("p/")
                }
                .arn(),
                arn
            );
        }
        let permissions = target("p/").object_permissions();
        assert!(
            permissions.contains("s3:PutObject") && permissions.contains("arn:aws:s3:::logs/p/*"),
            "{permissions}"
        );
        assert!(
            Target {
                bucket: "logs--euc1-az1--x-s3".to_owned(),
                ..target("")
            }
            .is_directory_bucket()
        );
        assert!(!target("").is_directory_bucket());
        let fast = Target {
            bucket: "my--fast--use1-az4--x-s3".to_owned(),
            ..target("")
        };
        assert_eq!((fast.zone(), target("").zone()), (Some("use1-az4"), None));
    }
}
