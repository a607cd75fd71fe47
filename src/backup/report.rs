//! Results of backups and restores, as text and JSON (*pure*).
//!
//! Damage and skipped streams do not end a command. They are collected here as [`Findings`], so callers must look at a
//! report even if the call succeeded. The field names are the JSON output, on which scripts rely.

use std::{fmt, ops::Range};

use serde::Serialize;

use crate::storage::format::backup::{Damage, Generation, Subject};
use crate::storage::ranges::saturating_sum;
use crate::types::display::{count, records, size};
use crate::types::time::rfc3339;

/// Number of findings that are described.
const DESCRIBED_MAX: usize = 100;
/// Introduces the damage of a generation.
const DAMAGE_ADVICE: &str = "The store is damaged or has lost records. Run `leat repair --from BACKUP`. \
    If that does not bring a stream back, follow \"Replace a stream\" in docs/operate/repair.md, with --at for a generation \
    that is named here. `leat backup --accept-losses` gives the records up";
/// Introduces the generations that a run could not read.
const UNREAD_ADVICE: &str = "These earlier generations cannot be read, so the run could not check whether the store has \
    lost any of their records. Put their objects back, and run the backup again. If they are gone for good, delete these \
    documents from the backup, which also gives up the other streams and the lost records that only they have. Pruning \
    waits until then";
/// Introduces the streams that a restore brings back without reading their feed.
const EXISTING_FEED_ADVICE: &str = "These streams return as they were saved. Their feed keeps any events that they got \
    after the backup, so its views can differ from the streams";
/// Introduces the streams whose names an earlier stream has had.
const PREDECESSOR_ADVICE: &str = "The backup also has an earlier stream under each of these names. To get it back, follow \
    \"A stream that was created again\" in docs/operate/repair.md";

/// Things of one kind that need attention.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Findings {
    /// Number of all findings.
    pub count: u64,
    /// Descriptions of the first hundred.
    pub first: Vec<String>,
}

impl Findings {
    pub(super) fn add(&mut self, description: String) {
        self.count += 1;
        if self.first.len() < DESCRIBED_MAX {
            self.first.push(description);
        }
    }

    fn append(&mut self, other: Self) {
        self.count += other.count;
        self.first.extend(other.first);
        self.first.truncate(DESCRIBED_MAX);
    }

    fn write_below(&self, f: &mut fmt::Formatter<'_>, title: &str) -> fmt::Result {
        if self.count == 0 {
            Ok(())
        } else {
            write!(f, "{title}:\n{self}")
        }
    }
}

impl FromIterator<String> for Findings {
    fn from_iter<I: IntoIterator<Item = String>>(descriptions: I) -> Self {
        let mut findings = Self::default();
        for description in descriptions {
            findings.add(description);
        }
        findings
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.first
            .iter()
            .try_for_each(|description| writeln!(f, "  {description}"))?;
        match self.count.saturating_sub(self.first.len() as u64) {
            0 => Ok(()),
            more => writeln!(f, "  and {more} more"),
        }
    }
}

/// The figures of one generation, as `leat generations` lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// Time at which the run began, in RFC 3339. It names the generation.
    pub started_at: String,
    /// When the run finished. It is `None` if the run is under way or was interrupted, and the generation then cannot
    /// be restored.
    pub finished_at: Option<String>,
    /// What the generation covers: `store`, or one basin or bucket.
    pub(crate) scope: String,
    /// Number of streams.
    pub streams: u64,
    /// Metered size of the saved records.
    pub bytes: u64,
    /// What could not be read in the store, or was lost there.
    pub damage: Findings,
    /// Keys of the earlier generations that the run could not read, and so could not compare with the store.
    pub unread: Findings,
    /// The damage that earlier runs have reported, and that this run could not check without those generations.
    pub(crate) unchecked: Findings,
}

impl Summary {
    /// Whether the run has compared the store with all that it had to, and found no damage.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.damage.count == 0 && self.unread.count == 0
    }

    /// What the operator must do about a generation that is not sound.
    pub(super) fn advice(&self) -> impl fmt::Display {
        fmt::from_fn(|f| {
            self.damage.write_below(f, DAMAGE_ADVICE)?;
            self.unread.write_below(f, UNREAD_ADVICE)?;
            self.unchecked
                .write_below(f, "Earlier runs have reported these losses")
        })
    }
}

impl From<&Generation> for Summary {
    fn from(generation: &Generation) -> Self {
        let describe =
            |damage: &Damage| format!("{}: {}", Subject::describe(&damage.key), damage.message);
        Self {
            started_at: rfc3339(generation.began_ms()),
            finished_at: generation.finished_ms.map(rfc3339),
            scope: generation
                .scope
                .as_deref()
                .map_or_else(|| "store".to_owned(), Subject::describe),
            streams: saturating_sum(generation.sections.iter().map(|section| section.streams)),
            bytes: saturating_sum(
                generation
                    .sections
                    .iter()
                    .map(|section| section.metered_bytes),
            ),
            damage: generation.damage.iter().map(describe).collect(),
            unread: generation.unread.iter().cloned().collect(),
            unchecked: generation.unchecked.iter().map(describe).collect(),
        }
    }
}

/// Result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Saved {
    /// The new generation.
    pub generation: Summary,
    /// Size of the new packs and chunks.
    pub written_bytes: u64,
    /// Losses that the operator has accepted.
    pub given_up: Findings,
}

impl fmt::Display for Saved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary {
            started_at,
            streams,
            bytes,
            ..
        } = &self.generation;
        let streams = count(*streams, "stream");
        let bytes = size(*bytes);
        let written = size(self.written_bytes);
        writeln!(
            f,
            "Saved generation {started_at}: {streams} with {bytes}. Wrote {written}."
        )?;
        self.given_up.write_below(
            f,
            "Given up; earlier generations have it until they are pruned",
        )?;
        write!(f, "{}", self.generation.advice())
    }
}

/// The generations of a backup.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Generations {
    /// Oldest first.
    pub generations: Vec<Summary>,
    /// Generations that cannot be read.
    pub(crate) problems: Findings,
}

impl fmt::Display for Generations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{:<26}{:<13}{:>9}{:>12}  OF",
            "GENERATION", "STATE", "STREAMS", "SIZE"
        )?;
        for Summary {
            started_at,
            finished_at,
            scope,
            streams,
            bytes,
            damage,
            ..
        } in &self.generations
        {
            let state = if finished_at.is_none() {
                "unfinished"
            } else if damage.count == 0 {
                "complete"
            } else {
                "with damage"
            };
            writeln!(
                f,
                "{started_at:<26}{state:<13}{streams:>9}{:>12}  {scope}",
                size(*bytes)
            )?;
        }
        self.problems
            .write_below(f, "Generations that cannot be read")
    }
}

/// Result of reading all generations.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Verified {
    /// Number of complete generations.
    pub generations: u64,
    /// Number of intact packs and chunks.
    pub(crate) objects: u64,
    /// Total size of the intact packs and chunks.
    pub(crate) bytes: u64,
    /// Objects that are damaged or missing, for each generation that names them.
    pub problems: Findings,
}

impl fmt::Display for Verified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let generations = count(self.generations, "generation");
        let objects = count(self.objects, "object");
        let found = match self.problems.count {
            0 => "no problems".to_owned(),
            problems => count(problems, "problem"),
        };
        writeln!(
            f,
            "Checked {generations} with {objects} and {}: found {found}.",
            size(self.bytes)
        )?;
        self.problems.write_below(
            f,
            "`leat backup --full` makes a generation that needs none of these objects",
        )
    }
}

/// Result of pruning.
#[derive(Clone, Debug, Serialize)]
pub struct Pruned {
    /// Number of removed generations.
    pub generations: u64,
    /// Number of remaining generations.
    pub kept: u64,
    /// Number of removed packs and chunks.
    pub objects: u64,
    /// Total size of the removed packs and chunks.
    pub(crate) bytes: u64,
    /// The generation from which ages were counted instead of from now, because the clock is far ahead of it.
    pub(crate) age_counted_from: Option<String>,
    /// Whether nothing was changed.
    pub(crate) dry_run: bool,
}

impl fmt::Display for Pruned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (removed, kept) = if self.dry_run {
            ("Would remove", "keep")
        } else {
            ("Removed", "kept")
        };
        let generations = count(self.generations, "generation");
        let objects = count(self.objects, "object");
        let bytes = size(self.bytes);
        let rest = count(self.kept, "generation");
        writeln!(
            f,
            "{removed} {generations} and {objects} with {bytes}, and {kept} {rest}."
        )?;
        let why = "in case the clock is wrong. --keep-days 0 skips this precaution";
        if let Some(from) = &self.age_counted_from {
            writeln!(f, "Ages were counted from generation {from}, {why}.")?;
        }
        Ok(())
    }
}

/// Result of a restore.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Restored {
    /// The name of the generation that was restored.
    pub generation: String,
    /// Whether this restore continued an interrupted one, which had chosen the generation.
    pub is_continued: bool,
    /// Number of basins and buckets that were created.
    pub containers: u64,
    /// Number of streams that were created.
    pub streams: u64,
    /// Metered size of the restored records.
    pub bytes: u64,
    /// Number of access tokens that were created.
    pub tokens: u64,
    /// Access tokens that were left out, because the newest generation lacks them or has another secret for them.
    pub(crate) revoked_tokens: Findings,
    /// Number of feeds that were built.
    pub feeds: u64,
    /// Number of subscriptions that were created. They are paused.
    pub subscriptions: u64,
    /// Whether the restored subscriptions may have passed events whose effects in other basins or buckets were not saved.
    pub(crate) may_lack_effects: bool,
    /// If one stream was selected, the positions of its saved records.
    pub saved_records: Option<Range<u64>>,
    /// Number of the restored streams for which no feed supplies all records from the backup to their deletion.
    pub(crate) without_later_records: u64,
    /// Whether the target is not the saved store, and so knows no erasure or revocation that the backup lacks.
    pub(crate) is_new_store: bool,
    /// What streams have got from their feeds, and how they differ from those.
    pub(crate) after_backup: Findings,
    /// Streams whose names an earlier stream has in an earlier generation.
    pub(crate) predecessors: Findings,
    /// Streams that return into an existing feed without any records that they got after the backup.
    pub(crate) in_existing_feeds: Findings,
    /// Feeds whose positions differ from those of the saved feed, so that their readers must start over.
    pub changed_feeds: Findings,
    /// Basins whose feeds may lack events, so that models and views refuse them. A dry run does not find these.
    pub incomplete_feeds: Findings,
    /// Number of streams that the store has already.
    pub existing: u64,
    /// Streams with records that have expired since the backup.
    pub expired: Findings,
    /// Whether the streams in `expired` were restored without their retention and lifetime.
    pub keeps_expired: bool,
    /// Streams of which the generation may have records that were erased later.
    pub erased: Findings,
    /// Whether the erased records of the streams in `erased` were brought back.
    pub undoes_erasures: bool,
    /// Each erasure that is undone, with its time and its positions.
    pub(crate) undone: Vec<String>,
    /// Basins and buckets in which copies were erased later in the feed only. Their feed copies the restored records again.
    pub erased_in_feeds: Findings,
    /// Restored streams beside which the store still has chunks of the lost ones.
    pub remains: Findings,
    /// What could not be restored.
    pub problems: Findings,
    /// Whether nothing was changed.
    pub dry_run: bool,
}

impl Restored {
    /// Adds the report on a feed or on subscriptions, which were restored concurrently with others.
    pub(super) fn add_feeds_and_subscriptions(&mut self, part: Self) {
        self.feeds += part.feeds;
        self.subscriptions += part.subscriptions;
        self.changed_feeds.append(part.changed_feeds);
        self.incomplete_feeds.append(part.incomplete_feeds);
        self.problems.append(part.problems);
    }

    /// Whether nothing is created.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.containers + self.streams + self.tokens + self.feeds + self.subscriptions == 0
    }
}

impl fmt::Display for Restored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.dry_run {
            "To restore"
        } else {
            "Restored"
        };
        write!(
            f,
            "{verb} from generation {}: {} with {}",
            self.generation,
            count(self.streams, "stream"),
            size(self.bytes)
        )?;
        match self.containers {
            0 => {}
            1 => write!(f, ", 1 basin or bucket")?,
            containers => write!(f, ", {containers} basins or buckets")?,
        }
        for (number, thing) in [
            (self.tokens, "access token"),
            (self.feeds, "feed"),
            (self.subscriptions, "paused subscription"),
        ] {
            if number > 0 {
                write!(f, ", {}", count(number, thing))?;
            }
        }
        writeln!(f, ".")?;
        match &self.saved_records {
            Some(saved) if !saved.is_empty() => {
                writeln!(f, "The generation has {}.", records(saved))?;
            }
            Some(saved) => writeln!(
                f,
                "The generation has no records, and ends before position {}.",
                saved.end
            )?,
            None => {}
        }
        if self.existing > 0 {
            writeln!(
                f,
                "Already in the store, and left unchanged: {}.",
                count(self.existing, "stream")
            )?;
        }
        if self.is_continued {
            writeln!(
                f,
                "This continues an unfinished restore, which has chosen the generation."
            )?;
        } else if self.is_empty() && self.problems.count == 0 {
            writeln!(
                f,
                "Streams that exist are never changed. A stream that is still missing may be in another generation: `leat generations` lists the times for --at.\n\
                 After a wrong trim or retention, use `leat repair --untrim`."
            )?;
        }
        self.write_findings(f)
    }
}

impl Restored {
    fn write_findings(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.without_later_records > 0 {
            let reason = if self.after_backup.count == 0 {
                "because no feed supplies them"
            } else {
                "apart from any that come from a feed"
            };
            writeln!(
                f,
                "Any records that were appended after {} are lost in {}, {reason}.",
                self.generation,
                count(self.without_later_records, "stream")
            )?;
        }
        if self.is_new_store && !self.is_empty() {
            writeln!(
                f,
                "This store knows no erasure and no revocation of a token after the last backup, so repeat those."
            )?;
        }
        if self.may_lack_effects {
            writeln!(
                f,
                "warning: subscriptions continue where they were saved, but their effects in other basins or buckets may be \
                 missing if those were saved earlier, as by a continued run or by Leat before 0.1.14. Check the effects of \
                 the events that were delivered since {}, when this generation began, or since the backup of those basins.",
                self.generation
            )?;
        }
        self.after_backup.write_below(f, "After the backup")?;
        self.predecessors.write_below(f, PREDECESSOR_ADVICE)?;
        self.in_existing_feeds
            .write_below(f, EXISTING_FEED_ADVICE)?;
        self.changed_feeds
            .write_below(f, "Readers of these feeds must start over")?;
        self.incomplete_feeds.write_below(f, "These feeds may lack events, so models and views refuse them; `leat repair BASIN --accept-feed` accepts that")?;
        let title = if self.keeps_expired {
            "Expired, and kept without a time limit"
        } else if self.dry_run {
            "Expired, so no read returns them, and sweeps remove them after a day; --keep-expired keeps them"
        } else {
            "Expired, so no read returns them, and sweeps remove them after a day; to keep them, follow \
             \"Replace a stream\" in docs/operate/repair.md with --keep-expired"
        };
        self.expired.write_below(f, title)?;
        let title = if self.undoes_erasures {
            "Records of these streams were erased after the backup, and come back"
        } else if self.dry_run {
            "This would bring erased records back, so they are erased again; --undo-erasures keeps them"
        } else {
            "Records of these streams were erased after the backup, and are erased again"
        };
        self.erased.write_below(f, title)?;
        if !self.undone.is_empty() {
            writeln!(
                f,
                "--undo-erasures undoes all of these erasures in a stream that it restores, so repeat those that were right:"
            )?;
        }
        for erasure in &self.undone {
            writeln!(f, "  {erasure}")?;
        }
        self.erased_in_feeds.write_below(
            f,
            "Copies that were erased only in these feeds come back with their streams; repeat those erasures",
        )?;
        self.revoked_tokens.write_below(
            f,
            "Left out as revoked, because the newest generation does not have them; issue new tokens if you need them",
        )?;
        self.remains.write_below(
            f,
            "Chunks of these lost streams may have newer records; `leat repair` makes streams of them",
        )?;
        self.problems.write_below(f, "Problems")
    }
}
