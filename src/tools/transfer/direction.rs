//! Notices an input that lists the newest line first, as many APIs do (*pure*).
//!
//! The timestamps of a stream never decrease, so such an input would be stored backwards, with its newest timestamp on
//! every record. Each timestamp is compared with the previous one of the same original stream, and all streams count
//! together. So the check also notices many short streams, and accepts an export whose streams are joined.

use std::cmp::Ordering;
use std::collections::HashMap;

use crate::tools::transfer::{at_line, given::Line};
use crate::types::{error::Invalid, name::StreamName};

/// Counts how often the timestamps of the input rise and fall.
#[derive(Default)]
pub(super) struct Direction {
    /// The last timestamp of each original stream in the current part.
    last_ms: HashMap<Option<StreamName>, u64>,
    rises: u64,
    falls: u64,
    /// Number of the first line whose timestamp falls.
    first_fall: Option<u64>,
}

impl Direction {
    pub(super) fn add(&mut self, number: u64, line: &Line) {
        let Some(timestamp) = line.record.timestamp else {
            return;
        };
        let stream = line.stream.as_ref().or(line.origin.as_ref());
        let previous = self.last_ms.insert(stream.cloned(), timestamp);
        match previous.map(|previous| timestamp.cmp(&previous)) {
            Some(Ordering::Greater) => self.rises += 1,
            Some(Ordering::Less) => {
                self.falls += 1;
                self.first_fall.get_or_insert(number);
            }
            Some(Ordering::Equal) | None => {}
        }
    }

    /// Fails if the lines so far run backwards in time. Forgets the streams of the part, so that memory stays bounded.
    pub(super) fn end_part(&mut self) -> Result<(), Invalid> {
        self.last_ms.clear();
        let Self { rises, falls, .. } = *self;
        // Even if all neighbours of a stream are swapped, it has only one more fall than rises.
        match self.first_fall {
            Some(line) if falls > rises + 1 => Err(at_line(
                line,
                format!(
                    "the newest line seems to come first, because {falls} of {} changes of `timestamp` go back in time: \
                     reverse the lines, for example with `tac`; if their order is right, use --adjust-times",
                    falls + rises
                ),
            )),
            _ => Ok(()),
        }
    }
}
