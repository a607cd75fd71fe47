//! Checks the records that an untrim or a restore from the feed has brought back.

use std::collections::BTreeMap;
use std::ops::Range;

use leat::feed::EventKind;
use leat::types::time::rfc3339_ms;
use leat::{FeedEvent, SequencedRecord};

use super::audit::Audit;
use super::operator::Report;
use crate::simulation::history::{COMMAND, Mark, header_values, mark};
use crate::simulation::ledger::Marks;
use crate::simulation::plan::SKEW_MS_MAX;
use crate::simulation::site::Site;
use crate::simulation::world::START_MS;

/// Hexadecimal digits at the start of an incarnation that a restore changes.
const RENEWED_DIGITS: usize = 24;

fn records_of(site: &Site, audit: &Audit, name: &str) -> Vec<SequencedRecord> {
    if site.plan.cipher.is_some() {
        return Vec::new();
    }
    // This look must not change the course of the seed.
    let seed = fastrand::get_seed();
    let records = audit.records(name, site.world.now_ms);
    fastrand::seed(seed);
    records.unwrap_or_default()
}

/// The mark of a record or copy that has its content.
fn mark_of(record: &SequencedRecord) -> Option<Mark> {
    mark(record).filter(|mark| *mark != COMMAND)
}

/// The events of the feed that have a copy of a record, with whether the feed has shown that record before.
fn copies(site: &Site, audit: &Audit) -> Vec<(FeedEvent, Mark, bool)> {
    let copy = |record: SequencedRecord| {
        let event = FeedEvent::parse(&record).filter(|event| event.kind == EventKind::Record)?;
        let is_shown_again = header_values(&record, "leat-shown-again").next().is_some();
        Some((event, mark_of(&record)?, is_shown_again))
    };
    let records = records_of(site, audit, "$all");
    records.into_iter().filter_map(copy).collect()
}

/// Makes the ledger demand the records at the positions that an untrim has reported, whatever was trimmed before it began.
pub(super) fn note_untrim(site: &Site, stream: usize, began_ms: u64, positions: &Range<u64>) {
    let mut ledger = site.ledger.lock();
    let returned: Vec<_> = ledger
        .acknowledged(stream)
        .filter(|(_, ack)| positions.contains(&ack.position))
        .map(|(mark, _)| (mark, began_ms))
        .collect();
    ledger.returned.extend(returned);
}

/// Checks that each record of a stream is at the position at which it was acknowledged.
pub(super) fn check_positions(site: &Site, audit: &Audit, stream: usize) {
    for record in records_of(site, audit, &format!("s{stream}")) {
        let ack = mark_of(&record).and_then(|mark| site.ledger.lock().sent[&mark].ack);
        let position = ack.map_or(record.seq_num, |ack| ack.position);
        assert_eq!(record.seq_num, position, "a record of s{stream} has moved");
    }
}

/// Checks that a restored stream has each record that its feed has got from it after the generation.
pub(super) fn check_later_records(
    site: &Site,
    audit: &Audit,
    stream: usize,
    began_ms: u64,
    report: &Report,
) {
    let name = format!("s{stream}");
    let may_be_replaced = site
        .history
        .lock()
        .calls_of(stream)
        .any(|call| call.may_delete() && call.ended_ms >= began_ms);
    if may_be_replaced || site.plan.streams[stream].is_durable() || site.plan.may_expire(stream) {
        return;
    }
    let Some(restored) = audit.incarnation(&name) else {
        return;
    };
    let saved_ms = report.generation.as_deref().and_then(rfc3339_ms);
    let saved_ms = saved_ms.expect("a time") - START_MS
        + SKEW_MS_MAX.min(site.world.network.clock_spread_ms());
    let found = records_of(site, audit, &name);
    let (Some(first), Some(last)) = (found.first(), found.last()) else {
        return;
    };
    let held = first.seq_num..last.seq_num + 1;
    let restored = restored.to_string();
    for (event, mark, _) in copies(site, audit) {
        let incarnation = event.incarnation.to_string();
        let is_later = event.stream.as_str() == name
            && incarnation != restored
            && incarnation[RENEWED_DIGITS..] == restored[RENEWED_DIGITS..]
            && event.seq_num >= report.positions.end.max(held.start)
            && site.ledger.lock().sent[&mark].at_ms > saved_ms;
        if is_later {
            let record = found.iter().find(|record| record.seq_num == event.seq_num);
            let is_restored = record.is_some_and(|record| {
                record.timestamp == event.timestamp && mark_of(record).is_none_or(|it| it == mark)
            });
            assert!(is_restored, "a restore succeeds without {event:?}");
        }
    }
}

/// Checks that a fold of the feed counts no record under two incarnations.
pub(super) fn check_shown_once(site: &Site, audit: &Audit) {
    let mut first = BTreeMap::new();
    for (event, mark, is_shown_again) in copies(site, audit) {
        if !is_shown_again {
            let incarnation = *first.entry(mark).or_insert(event.incarnation);
            assert_eq!(incarnation, event.incarnation, "a fold counts {mark} twice");
        }
    }
}

/// Checks that a stream has no record whose erasure is complete.
pub(super) fn check_erased(site: &Site, audit: &Audit, stream: usize) {
    let records = records_of(site, audit, &format!("s{stream}"));
    let found: Marks = records.iter().filter_map(mark_of).collect();
    let erased = site.ledger.lock().erased_by(site.world.now_ms);
    assert_eq!(&found & &erased, Marks::new(), "erased records are back");
}
