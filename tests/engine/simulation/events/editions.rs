//! Checks that the edition of a page tells a client when to drop what it has folded.

use std::collections::BTreeMap;
use std::ops::Range;

use serde_json::Value;

use crate::simulation::history::marks_in;
use crate::simulation::ledger::{Ledger, Marks, Soundness};

/// What the pages of one edition have shown.
#[derive(Debug)]
struct Edition {
    /// The records whose content they had.
    marks: Marks,
    /// The edition had begun at this time.
    begun_ms: u64,
    /// The edition was current at this time or later.
    current_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Editions {
    /// The editions that pages have had, by their stream and their text.
    seen: BTreeMap<(String, String), Edition>,
    /// The streams whose states were dropped, with the times of the request and its answer.
    drops: Vec<(String, Range<u64>)>,
}

impl Editions {
    pub(super) fn note_drop(&mut self, stream: String, times_ms: Range<u64>) {
        self.drops.push((stream, times_ms));
    }

    /// Notes a page whose version was current at one of these times.
    ///
    /// An edition that is current after an erasure has no page with the erased content. A client would keep that for good.
    pub(super) fn note(
        &mut self,
        stream: &str,
        page: &Value,
        times_ms: &Range<u64>,
        ledger: &Ledger,
    ) {
        let Some(text) = page["edition"].as_str() else {
            return;
        };
        let key = (stream.to_owned(), text.to_owned());
        let edition = self.seen.entry(key).or_insert(Edition {
            marks: Marks::new(),
            begun_ms: u64::MAX,
            current_ms: 0,
        });
        edition.marks.extend(marks_in(page.to_string().as_bytes()));
        edition.begun_ms = edition.begun_ms.min(times_ms.end);
        edition.current_ms = edition.current_ms.max(times_ms.start);
        for mark in &edition.marks {
            assert!(
                ledger.may_show(*mark, edition.current_ms),
                "the edition {text} of {stream} follows the erasure of {mark}, but a page of it has that record"
            );
        }
        let current_ms = edition.current_ms;
        self.assert_not_dropped(stream, text, current_ms, ledger);
    }

    /// Fails if the states of a stream were dropped after an edition had begun, and before it or one of its states was in use.
    pub(super) fn assert_not_dropped(
        &self,
        stream: &str,
        text: &str,
        used_ms: u64,
        ledger: &Ledger,
    ) {
        // Between a loss and its repair, a server may know nothing of it.
        if ledger.soundness == Soundness::Damaged {
            return;
        }
        let edition = &self.seen[&(stream.to_owned(), text.to_owned())];
        for (_, drop_ms) in self.drops.iter().filter(|(own, _)| own == stream) {
            assert!(
                drop_ms.start <= edition.begun_ms || used_ms <= drop_ms.end,
                "the edition {text} of {stream} has outlasted the dropping of its states"
            );
        }
    }
}
