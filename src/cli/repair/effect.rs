//! What a step of a repair does and loses, in words for the operator (*pure*).
//!
//! A plan can have thousands of steps, most of which need the same explanations. So each line says whether it names the
//! records of its own stream, or may be printed once for many steps.

use std::{collections::BTreeSet, ops::Range};

use crate::types::name::StreamName;

/// What a step does and loses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Effect {
    pub(super) lines: Vec<Line>,
    /// The positions that get placeholders.
    pub(super) placeholders: Vec<Range<u64>>,
    /// The positions whose records are a guess.
    pub(super) guessed: Vec<Range<u64>>,
    pub(super) next_steps: BTreeSet<NextStep>,
    /// The name under which the next plan finds the step's stream, if the step moves it.
    pub(super) new_name: Option<StreamName>,
    /// Why placeholders stay. It is shown as a note if the step has no lines.
    pub(super) refusal: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Line {
    pub(super) kind: Kind,
    pub(super) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Kind {
    /// An action that other steps may share.
    Action,
    /// An action that names or counts records.
    ActionOnRecords,
    /// Something that is lost or uncertain afterwards, and that other steps may share.
    Loss,
    /// A loss that names positions.
    LossOfRecords,
}

impl Kind {
    pub(super) fn is_loss(self) -> bool {
        matches!(self, Self::Loss | Self::LossOfRecords)
    }

    /// Whether a line makes sense apart from its stream.
    pub(super) fn is_general(self) -> bool {
        matches!(self, Self::Action | Self::Loss)
    }
}

/// What a step leaves to the operator, in the order in which that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NextStep {
    StopServers,
    ReviewGuesses,
    AcceptPlaceholders,
    SetRetention,
    ResetReaders,
}

impl NextStep {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::StopServers => {
                "Stop the servers before the repair, because sequence numbers are used again."
            }
            Self::ReviewGuesses => {
                "Check the guessed positions with `leat export BASIN STREAM`, and erase what does not belong there."
            }
            Self::AcceptPlaceholders => {
                "A placeholder matches every query. To accept the loss of a record, erase it by its position."
            }
            Self::SetRetention => {
                "Set retention, lifetime and delete-on-empty again where you need them."
            }
            Self::ResetReaders => {
                "Set the `position` of the subscriptions of these streams, and reset the readers that had got further."
            }
        }
    }
}

impl Effect {
    /// Adds a line, unless the step has it already.
    pub(super) fn add(&mut self, kind: Kind, text: String) {
        let line = Line { kind, text };
        if !kind.is_general() || !self.lines.contains(&line) {
            self.lines.push(line);
        }
    }

    pub(super) fn losses(&self) -> impl Iterator<Item = &Line> {
        self.lines.iter().filter(|line| line.kind.is_loss())
    }

    pub(super) fn has_losses(&self) -> bool {
        self.losses().next().is_some()
    }
}
