//! Lists the erasures that `leat restore --undo-erasures` undoes in a stream.
//!
//! The flag undoes all erasures since the backup, also the rightful ones, which the operator must then repeat. A query does
//! not say which positions it has selected, so this reads the saved records, and applies the rule of each erasure to them.

use std::ops::Range;

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::archive::part::Part;
use crate::backup::restore::job::Job;
use crate::storage::format::erasures::rule::{ChunkEraser, Rule};
use crate::storage::format::placeholder::add_range;
use crate::storage::format::salvage::Slot;
use crate::types::display::{count, printable};
use crate::types::limits::ERASED_POSITIONS_MAX;
use crate::types::time::rfc3339;

/// The saved records that one erasure selects.
struct Undone<'a> {
    rule: &'a Rule,
    eraser: ChunkEraser,
    /// The first positions. They are complete for an erasure by positions, which cannot be repeated without them.
    ranges: Vec<Range<u64>>,
    /// Number of further positions.
    unlisted: u64,
}

impl Undone<'_> {
    fn add(&mut self, first: u64, slots: &[Slot]) {
        for (position, slot) in (first..).zip(slots) {
            let is_selected = slot.as_ref().is_some_and(|(arrival_ms, record)| {
                let record = record.clone().at(position);
                self.eraser.apply(&record, *arrival_ms).is_some()
            });
            if is_selected && self.ranges.len() < ERASED_POSITIONS_MAX {
                add_range(&mut self.ranges, position..position + 1);
            } else if is_selected {
                self.unlisted += 1;
            }
        }
    }

    fn describe(&self) -> String {
        let describe_range = |range: &Range<u64>| match range.end - 1 {
            last if last == range.start => last.to_string(),
            last => format!("{} to {last}", range.start),
        };
        let mut positions: Vec<_> = self.ranges.iter().map(describe_range).collect();
        if self.unlisted > 0 {
            positions.push(format!("and {}", count(self.unlisted, "further one")));
        }
        let query = self.rule.query().map(|query| {
            let json = serde_json::to_string(query).expect("a query is JSON");
            format!(" by the query {}", printable(&json))
        });
        let is_one = matches!(&*self.ranges, [only] if only.end - only.start == 1);
        format!(
            "the erasure of {}{}, at position{} {}",
            rfc3339(self.rule.started_ms),
            query.unwrap_or_default(),
            if is_one { "" } else { "s" },
            positions.join(", ")
        )
    }
}

/// Describes each erasure that selects saved records of a job, oldest first.
pub(super) async fn list(archive: &Archive, job: &Job) -> Result<Vec<String>> {
    if job.erasures.is_empty() {
        return Ok(Vec::new());
    }
    let saved = &job.saved;
    let incarnation = saved.header.incarnation;
    let undone = job.erasures.iter().map(|rule| Undone {
        rule,
        eraser: ChunkEraser {
            rules: vec![rule.clone()],
            form: job.form,
            into: (incarnation, saved.data_class()),
        },
        ranges: Vec::new(),
        unlisted: 0,
    });
    let mut undone: Vec<_> = undone.collect();
    for part in Part::all_with(saved, &job.chunks, &(0..u64::MAX)) {
        let (slots, _memory) = archive.read_part(&*archive.store, saved, part).await?;
        for erasure in &mut undone {
            erasure.add(part.seq_nums(saved).start, &slots);
        }
    }
    undone.retain(|erasure| !erasure.ranges.is_empty());
    undone.sort_by_key(|erasure| erasure.rule.started_ms);
    Ok(undone.iter().map(Undone::describe).collect())
}
