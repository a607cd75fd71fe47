//! Lets several processes append to one stream without losing most of their races for its manifest.
//!
//! A group of batches that cannot win a race is uploaded into the inbox of its stream, as a submission, and some process
//! commits all submissions together. A few writers do better if they commit in turns. `storage/format/inbox.rs` explains when a
//! submission counts, and `docs/design/many-writers.md` has the whole design.
//!
//! This module decides when to submit, to wait and to commit. It commits nothing itself: `append/writer/submit.rs` applies its
//! decisions to a group.
//!
//! | part | file | content |
//! |---|---|---|
//! | the choice | `policy` | whether a group takes a turn or uses the inbox |
//! | | `pace` | whether the writer of this process is busy or occasional |
//! | | `congestion` | the mark on a commit that sends other writers to the inbox |
//! | the submitter | `submitter` | a submission of this process, from its upload to its outcome |
//! | | `outcome_watch` | the polls of a hurrying submitter, which go on during its own commit |
//! | | `commit_timer` | when this process stops waiting, and commits the inbox itself |
//! | the committer | `committer` | lists and loads the submissions of other processes |
//! | | `yield_reader` | requests of slower processes for a commit of the inbox, or for a pause |
//! | turns | `signature`, `turns` | who writes the stream, and whose turn it is |
//! | | `turn_timer` | the wait for that turn |

mod commit_timer;
mod committer;
mod congestion;
mod outcome_watch;
mod pace;
mod policy;
mod signature;
mod submitter;
mod turn_timer;
mod turns;
mod yield_reader;

pub(super) use committer::{
    Collected, InboxReader, ListingAhead, LoadedSubmission, OwnBatches, SubmissionId,
};
pub(super) use congestion::is_congested;
pub(super) use outcome_watch::Decision;
pub(super) use pace::Callers;
pub(super) use policy::{Contention, InboxUse};
pub(super) use submitter::{Submission, WaitOutcome, list_ahead_among_few};
pub(super) use turn_timer::{wait_for_turn, writers_ahead};
pub(super) use yield_reader::{YieldReader, limit_pause};
