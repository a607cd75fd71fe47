//! Notices an input that lists the newest line first, as many APIs do.
//!
//! The timestamps of a stream never decrease, so such an input would be stored backwards, with its newest timestamp on
//! every record. A timestamp *falls* if it is earlier than the previous one of its stream, and *rises* if it is later
//! than that of the line before. All streams count together, so that many short streams are noticed, too.

use std::collections::HashMap;

use crate::tools::transfer::{at_line, given::Line};
use crate::types::{error::Invalid, name::StreamName};

/// Counts how often the timestamps of the input rise and fall.
#[derive(Default)]
pub(super) struct Direction {
    /// The last timestamp of the input.
    last_ms: Option<u64>,
    /// The last timestamp of each stream in the current part.
    last_ms_by_stream: HashMap<Option<StreamName>, u64>,
    rises: u64,
    falls: u64,
    /// Number of the first line whose timestamp falls.
    first_fall: Option<u64>,
}

impl Direction {
    /// Counts the line with this number. `target` is the stream that the command names for all lines.
    pub(super) fn add(&mut self, number: u64, line: &Line, target: Option<&StreamName>) {
        let Some(timestamp) = line.record.timestamp else {
            return;
        };
        // An export is in order only within each of its own streams, even if the import joins them.
        let stream = match target {
            Some(_) if !line.is_exported => target,
            _ => line.stream.as_ref().or(line.origin.as_ref()),
        };
        let last_in_stream = self.last_ms_by_stream.insert(stream.cloned(), timestamp);
        let last_in_input = self.last_ms.replace(timestamp);
        if last_in_stream.is_some_and(|last| timestamp < last) {
            self.falls += 1;
            self.first_fall.get_or_insert(number);
        } else if last_in_input.is_some_and(|last| timestamp > last) {
            self.rises += 1;
        }
    }

    /// Fails if the lines so far run backwards in time. Forgets the streams of the part, so that memory stays bounded.
    pub(super) fn end_part(&mut self) -> Result<(), Invalid> {
        self.last_ms_by_stream.clear();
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
