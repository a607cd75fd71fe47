//! Batches on their way to a commit: in the queue, in a group, and in the pipeline.
//!
//! | file | content |
//! |---|---|
//! | `queue` | the batches that wait, and their sessions |
//! | `group`, `producer_order` | the batches of one commit, and their order in it |
//! | `early_replies` | answers the callers of a submission during an attempt to commit it |
//! | `group_chunk` | the upload of a large group's records |
//! | `prepared` | pipelining: later groups, whose uploads run during earlier commits |

pub(super) mod early_replies;
pub(super) mod group;
mod group_chunk;
pub(super) mod prepared;
mod producer_order;
pub(super) mod queue;
