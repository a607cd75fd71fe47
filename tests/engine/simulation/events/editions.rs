//! Checks that the edition of a page tells a client when to drop what it has folded.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::simulation::history::marks_in;
use crate::simulation::ledger::{Ledger, Marks};

/// What the pages of one edition have shown.
#[derive(Debug, Default)]
struct Edition {
    /// The records whose content they had.
    marks: Marks,
    /// The edition was current at this time or later.
    current_ms: u64,
}

/// The editions that pages have had, by their stream and their text.
#[derive(Debug, Default)]
pub(super) struct Editions(BTreeMap<(String, String), Edition>);

impl Editions {
    /// Notes a page of a version that was current at `current_ms` or later.
    ///
    /// An edition that is current after an erasure has no page with the erased content. A client would keep that for good.
    pub(super) fn note(&mut self, stream: &str, page: &Value, current_ms: u64, ledger: &Ledger) {
        let Some(text) = page["edition"].as_str() else {
            return;
        };
        let edition = self
            .0
            .entry((stream.to_owned(), text.to_owned()))
            .or_default();
        edition.marks.extend(marks_in(page.to_string().as_bytes()));
        edition.current_ms = edition.current_ms.max(current_ms);
        for mark in &edition.marks {
            assert!(
                ledger.may_show(*mark, edition.current_ms),
                "the edition {text} of {stream} follows the erasure of {mark}, but a page of it has that record"
            );
        }
    }
}
