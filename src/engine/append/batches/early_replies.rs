//! Answers the callers of a submission while their process still tries to commit it.
//!
//! If a poll shows that another process has committed the submission, its callers need not wait for the attempt of
//! their own process, which must lose. But that attempt cannot be cancelled, and refers to the batches by their indexes
//! in the group. So [`EarlyReplies`] reaches the callers without changing the group, whose later answers to them are ignored.

use parking_lot::Mutex;

use crate::engine::append::batches::queue::{QueuedBatch, Reply};
use crate::engine::inbox::Decision;
use crate::types::id::CommitId;

/// The callers of a submission.
pub(crate) struct EarlyReplies {
    /// One for each batch, in the order of the submission.
    replies: Vec<Option<Reply>>,
    /// The last commit that this process has sent with the submission.
    own_commit: Mutex<Option<CommitId>>,
}

impl EarlyReplies {
    pub(crate) fn new(submitted: &[QueuedBatch]) -> Self {
        Self {
            replies: submitted.iter().map(|batch| batch.reply.clone()).collect(),
            own_commit: Mutex::default(),
        }
    }

    /// Notes a commit of this process, before it is sent.
    pub(crate) fn note_commit(&self, id: CommitId) {
        *self.own_commit.lock() = Some(id);
    }

    /// Acknowledges the accepted batches, if another process has committed them. A rejected batch must wait, because the
    /// manifest does not record the reason.
    pub(crate) fn acknowledge(&self, decision: &Decision) {
        // The process that has committed must notify the feed and the subscriptions before it responds.
        let own_commit = *self.own_commit.lock();
        if own_commit.is_some_and(|id| decision.version.doc.header.contains(id)) {
            return;
        }
        for (reply, ack) in self.replies.iter().zip(decision.acks()) {
            if let (Some(reply), Some(ack)) = (reply, ack) {
                reply.send(Ok(ack));
            }
        }
    }
}
