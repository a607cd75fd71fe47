//! One commit for the appends of many processes.
//!
//! A group of batches that cannot win a race for the manifest is uploaded into the inbox of its stream, as a submission. Some
//! process then commits all submissions together. `storage/format/inbox.rs` explains when a submission counts.
//!
//! This module decides when to wait and when to commit. It commits nothing itself: `append/submit.rs` does.
//!
//! | file | content |
//! |---|---|
//! | `policy` | whether a group uses the inbox, and how long it waits there |
//! | `submission`, `commit_timer` | a submission of this process, and when this process commits it itself |
//! | `inbox` | lists and loads the submissions of other processes |
//! | `alternation` | two busy processes commit in turn, without the inbox |
//! | `hint_reader` | requests of slower processes to a busy one |

mod alternation;
mod commit_timer;
mod hint_reader;
mod inbox;
mod policy;
mod submission;

pub(super) use alternation::Alternation;
pub(super) use hint_reader::HintReader;
pub(super) use inbox::{InboxReader, ListedSubmission, LoadedSubmission, SubmissionId};
pub(super) use policy::{Contention, InboxUse};
pub(super) use submission::{Submission, Waited};
