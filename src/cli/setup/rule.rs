//! S3 lifecycle rules, and their effect on objects (*pure*).
//!
//! Stores spell the same rule in different ways, so `leat setup` compares rules by their effect. It also asks when a
//! rule first makes an object unreadable, since overlooking that would let the bucket delete live records. Rules that
//! need tags are harmless, because Leat's objects have none.

#![allow(
    deprecated,
    reason = "buckets still have rules in the old form, with `prefix` instead of `filter`"
)]

use aws_sdk_s3::types::{
    AbortIncompleteMultipartUpload, ExpirationStatus, IntelligentTieringConfiguration,
    IntelligentTieringStatus, LifecycleExpiration, LifecycleRule, LifecycleRuleFilter,
    NoncurrentVersionExpiration, Transition, TransitionStorageClass,
};

/// The XML elements of a rule that the SDK reads and writes.
const ELEMENTS: &str = "Rule ID Status Prefix Filter And Tag Key Value ObjectSizeGreaterThan ObjectSizeLessThan \
    Expiration Date Days ExpiredObjectDeleteMarker Transition StorageClass NoncurrentVersionTransition \
    NoncurrentVersionExpiration NoncurrentDays NewerNoncurrentVersions AbortIncompleteMultipartUpload \
    DaysAfterInitiation";

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Rule(pub(crate) LifecycleRule);

/// What a rule of Leat does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    /// Deletes objects after this time.
    Expire { days: i32 },
    /// Aborts unfinished uploads after this time.
    AbortUploads { days: i32 },
    /// Removes delete markers that hide no version.
    RemoveDeleteMarkers,
    /// Deletes a version of an object this long after it was replaced or deleted.
    ExpireOldVersions { days: i32 },
}

/// How a rule selects objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The rule selects objects with a `Filter` element.
    Filter,
    /// The rule selects objects with a top-level `Prefix` element, which S3 has deprecated.
    Prefix,
}

/// An action after which an object cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Loss {
    /// "deletes" or "archives".
    pub(crate) verb: &'static str,
    /// Age of an object at which the action applies. `None` if the action has a date instead, after which it applies at
    /// any age.
    pub(crate) days: Option<i32>,
}

impl Loss {
    /// Says what happens to the objects with this prefix, and when.
    pub(crate) fn describe(&self, prefix: &str) -> String {
        let objects = if prefix.is_empty() {
            "in the whole bucket".to_owned()
        } else {
            format!("under `{prefix}`")
        };
        let when = match self.days {
            Some(1) => "after 1 day".to_owned(),
            Some(days) => format!("after {days} days"),
            None => "from a fixed date".to_owned(),
        };
        format!("{} objects {objects} {when}", self.verb)
    }
}

/// A setting with which the storage class Intelligent-Tiering archives objects that nobody reads. Without one, that class
/// keeps all objects readable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ArchiveTier {
    pub(crate) id: String,
    pub(crate) prefix: String,
    /// Days without a read after which an object is archived.
    pub(crate) days: i32,
}

impl ArchiveTier {
    /// The first tier of a configuration; `None` if it is disabled, or only applies to objects with tags.
    pub(crate) fn of(configuration: &IntelligentTieringConfiguration) -> Option<Self> {
        let filter = configuration.filter();
        let and = filter.and_then(|filter| filter.and());
        let needs_tags = filter.is_some_and(|filter| filter.tag.is_some())
            || and.is_some_and(|and| !and.tags().is_empty());
        if configuration.status != IntelligentTieringStatus::Enabled || needs_tags {
            return None;
        }
        let prefix = and
            .and_then(|and| and.prefix())
            .or(filter.and_then(|filter| filter.prefix()));
        Some(Self {
            id: configuration.id.clone(),
            prefix: prefix.unwrap_or_default().to_owned(),
            days: configuration.tierings.iter().map(|tier| tier.days).min()?,
        })
    }

    /// When this tier archives an object that enters Intelligent-Tiering at this age.
    pub(crate) fn loss_after(&self, moved_after_days: i32) -> Loss {
        Loss {
            verb: "archives",
            days: Some(moved_after_days.saturating_add(self.days)),
        }
    }
}

/// The prefix of the keys that have both of these prefixes; `None` if no key has.
pub(crate) fn overlap<'a>(one: &'a str, other: &'a str) -> Option<&'a str> {
    if one.starts_with(other) {
        Some(one)
    } else {
        other.starts_with(one).then_some(other)
    }
}

impl Rule {
    /// Creates an enabled rule.
    pub(crate) fn new(id: &str, prefix: &str, action: Action, form: Form) -> Self {
        let rule = LifecycleRule::builder()
            .id(id)
            .prefix(prefix)
            .status(ExpirationStatus::Enabled);
        let expiration = LifecycleExpiration::builder();
        let rule = match action {
            Action::Expire { days } => rule.expiration(expiration.days(days).build()),
            Action::RemoveDeleteMarkers => {
                rule.expiration(expiration.expired_object_delete_marker(true).build())
            }
            Action::ExpireOldVersions { days } => rule.noncurrent_version_expiration(
                NoncurrentVersionExpiration::builder()
                    .noncurrent_days(days)
                    .build(),
            ),
            Action::AbortUploads { days } => rule.abort_incomplete_multipart_upload(
                AbortIncompleteMultipartUpload::builder()
                    .days_after_initiation(days)
                    .build(),
            ),
        };
        let rule = Self(rule.build().expect("the status is set"));
        if form == Form::Filter {
            rule.with_filter()
        } else {
            rule
        }
    }

    /// Converts the rule to the form with `Filter`.
    pub(crate) fn with_filter(mut self) -> Self {
        if self.form() == Form::Prefix {
            self.0.filter = Some(
                LifecycleRuleFilter::builder()
                    .set_prefix(self.0.prefix.take())
                    .build(),
            );
        }
        self
    }

    pub(crate) fn id(&self) -> &str {
        self.0.id().unwrap_or_default()
    }

    pub(crate) fn form(&self) -> Form {
        if self.0.filter.is_some() {
            Form::Filter
        } else {
            Form::Prefix
        }
    }

    /// Prefix of the objects that the rule can apply to.
    pub(crate) fn prefix(&self) -> &str {
        let filter = self.0.filter();
        let of_and = filter.and_then(|filter| filter.and()?.prefix());
        let prefixes = [
            of_and,
            filter.and_then(LifecycleRuleFilter::prefix),
            self.0.prefix(),
        ];
        prefixes
            .into_iter()
            .flatten()
            .find(|prefix| !prefix.is_empty())
            .unwrap_or_default()
    }

    fn needs_tags(&self) -> bool {
        let Some(filter) = self.0.filter() else {
            return false;
        };
        let of_and = filter.and().into_iter().flat_map(|and| and.tags());
        of_and.chain(filter.tag()).any(|tag| !tag.key().is_empty())
    }

    fn limits_size(&self) -> bool {
        let Some(filter) = self.0.filter() else {
            return false;
        };
        let limits = match filter.and() {
            Some(and) => [and.object_size_greater_than, and.object_size_less_than],
            None => [
                filter.object_size_greater_than,
                filter.object_size_less_than,
            ],
        };
        limits.into_iter().flatten().any(|bytes| bytes > 0)
    }

    /// Whether the rule acts on objects without tags.
    fn is_active(&self) -> bool {
        self.0.status == ExpirationStatus::Enabled && !self.needs_tags()
    }

    /// The action that moves objects without tags to the storage class Intelligent-Tiering, if there is one.
    pub(crate) fn move_to_intelligent_tiering(&self) -> Option<&Transition> {
        let class = Some(TransitionStorageClass::IntelligentTiering);
        let mut transitions = self.0.transitions().iter();
        transitions.find(|transition| self.is_active() && transition.storage_class == class)
    }

    /// The prefix of the objects that reach an archive tier because of this rule, and when they do.
    pub(crate) fn loss_in<'a>(&'a self, tier: &'a ArchiveTier) -> Option<(&'a str, Loss)> {
        let moved_after = self.move_to_intelligent_tiering()?.days.unwrap_or_default();
        let loss = tier.loss_after(moved_after);
        Some((overlap(self.prefix(), &tier.prefix)?, loss))
    }

    /// The first action that makes objects without tags unreadable, if there is one.
    pub(crate) fn first_loss(&self) -> Option<Loss> {
        use TransitionStorageClass::{DeepArchive, Glacier};
        if !self.is_active() {
            return None;
        }
        // Some stores report 0 days for a rule that only removes delete markers.
        let expiration = self
            .0
            .expiration()
            .filter(|expiration| expiration.date.is_some() || expiration.days > Some(0));
        let deletion = expiration.map(|expiration| Loss {
            verb: "deletes",
            days: expiration.days,
        });
        let transitions = self.0.transitions().iter();
        let to_archives = transitions
            .filter(|transition| matches!(transition.storage_class, Some(Glacier | DeepArchive)));
        let losses = to_archives
            .map(|transition| Loss {
                verb: "archives",
                days: transition.days,
            })
            .chain(deletion);
        losses.min_by_key(|loss| loss.days)
    }

    /// Days after which the rule deletes an old version; `None` if it keeps some or all old versions of an object.
    fn old_version_days(&self) -> Option<i32> {
        let expiration = self.0.noncurrent_version_expiration()?;
        let keeps_some = expiration.newer_noncurrent_versions > Some(0);
        expiration
            .noncurrent_days
            .filter(|days| *days > 0 && !keeps_some)
    }

    /// Whether the rule deletes all old versions of all objects with this prefix.
    pub(crate) fn expires_old_versions_below(&self, prefix: &str) -> bool {
        self.is_active()
            && !self.limits_size()
            && prefix.starts_with(self.prefix())
            && self.old_version_days().is_some()
    }

    /// Whether the rule has the same effect as one of Leat, even if it is written differently.
    pub(crate) fn has_effect_of(&self, wanted: &Self) -> bool {
        let removes_markers = |rule: &Self| {
            rule.0
                .expiration()
                .and_then(|expiration| expiration.expired_object_delete_marker)
                == Some(true)
        };
        self.0.status == wanted.0.status
            && self.prefix() == wanted.prefix()
            && !self.needs_tags()
            && !self.limits_size()
            && self.first_loss() == wanted.first_loss()
            && removes_markers(self) == removes_markers(wanted)
            && self.0.abort_incomplete_multipart_upload
                == wanted.0.abort_incomplete_multipart_upload
            && self.0.transitions().is_empty()
            && self.0.noncurrent_version_transitions().is_empty()
            && self.0.noncurrent_version_expiration.is_some()
                == wanted.0.noncurrent_version_expiration.is_some()
            && self.old_version_days() == wanted.old_version_days()
    }
}

/// The first element in the rules of a lifecycle configuration that the SDK does not know.
pub(crate) fn unknown_element(xml: &str) -> Option<&str> {
    let rules = xml.get(xml.find("<Rule>")?..xml.rfind("</Rule>")?)?;
    let mut names = rules
        .split("</")
        .skip(1)
        .filter_map(|tag| tag.split('>').next());
    names.find(|name| !ELEMENTS.split(' ').any(|known| known == *name))
}

#[cfg(test)]
mod tests {
    use aws_sdk_s3::types::LifecycleRuleAndOperator;

    use super::*;

    #[test]
    fn rules_with_the_same_effect_are_equal() {
        let wanted = Rule::new("a", "p/", Action::Expire { days: 1 }, Form::Filter);
        let mut other = wanted.clone();
        let and = LifecycleRuleAndOperator::builder()
            .prefix("p/")
            .object_size_greater_than(0)
            .build();
        other.0.filter = Some(LifecycleRuleFilter::builder().and(and).build());
        other
            .0
            .expiration
            .as_mut()
            .unwrap()
            .expired_object_delete_marker = Some(false);
        assert!(other.has_effect_of(&wanted) && other != wanted, "{other:?}");
        let longer = Rule::new("a", "p/", Action::Expire { days: 2 }, Form::Filter);
        assert!(!longer.has_effect_of(&wanted));
    }
}
