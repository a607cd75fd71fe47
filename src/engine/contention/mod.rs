//! Lets several processes append to one stream without losing most of their races for its manifest.
//!
//! A few writers commit in turns. Among more, a group of batches that cannot win a race is uploaded into the inbox of
//! its stream, as a submission, and some process commits all submissions together. `storage/format/inbox.rs` explains when a
//! submission counts, and `docs/design/many-writers.md` has the whole design.
//!
//! This module decides when to wait and when to commit. It commits nothing itself: `append/` does.
//!
//! | file | content |
//! |---|---|
//! | `pace` | whether the writer of this process is busy or occasional |
//! | `policy` | whether a group takes a turn or uses the inbox, and how long it waits there |
//! | `congestion` | the mark on a commit that sends other writers to the inbox |
//! | `signature`, `turns`, `turn_timer` | who writes the stream, whose turn it is, and the wait for that turn |
//! | `submission`, `commit_timer` | a submission of this process, and when this process commits it itself |
//! | `inbox` | lists and loads the submissions of other processes |
//! | `yield_reader` | requests of slower processes to an active one |

mod commit_timer;
mod congestion;
mod inbox;
mod pace;
mod policy;
mod signature;
mod submission;
mod turn_timer;
mod turns;
mod yield_reader;

pub(super) use congestion::is_congested;
pub(super) use inbox::{InboxReader, ListedSubmission, LoadedSubmission, SubmissionId};
pub(super) use pace::Callers;
pub(super) use policy::{Contention, InboxUse};
pub(super) use submission::{Submission, WaitOutcome};
pub(super) use turn_timer::{wait_for_turn, writers_ahead};
pub(super) use yield_reader::YieldReader;
