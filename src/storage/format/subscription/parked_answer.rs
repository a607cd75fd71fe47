//! The answer of a receiver in the copy of a parked event (*pure*).
//!
//! A subscription *parks* (dead-letters) an event that its receiver keeps refusing, by copying it to a special stream.
//! The receiver's response, its *answer*, is stored with the copy and may contain personal data.
//!
//! The last header of a copy says why the event was parked: Leat's own message, and after a colon the start of the receiver's
//! answer. A reaction can read and quote any event, so nobody can tell which erasure concerns an answer. Therefore each erasure in
//! a basin removes all answers that are older (I-51).
//!
//! Each erasure also gives the stream of parked events a new fencing token. Erasures in data up to 0.1.7 have left the answers, and
//! the form of the token shows whether such an erasure was the last one.

use crate::storage::format::manifest::Manifest;
use crate::types::id::ObjectId;
use crate::types::record::{FencingToken, SequencedRecord};

/// Name of the header with the reason.
pub(crate) const REASON: &str = "parked-reason";
const SEPARATOR: &str = ": ";
/// Start of Leat's message about a queue. The code of the error follows, and is no part of the answer.
pub(crate) const QUEUE_FAILURE: &str = "cannot send to the queue: ";
/// Start of the fencing token of an erasure that removes answers.
const TOKEN_PREFIX: &str = "v2-";

/// The reason that consists of Leat's message and the receiver's answer.
pub(crate) fn reason_with_answer(message: &str, answer: &str) -> String {
    format!("{message}{SEPARATOR}{answer}")
}

/// The copy with only the first part of its reason. `None` if the record has no reason, or no answer in it.
pub(crate) fn without_answer(copy: &SequencedRecord) -> Option<SequencedRecord> {
    let reason = copy.headers.last().filter(|last| last.name == REASON)?;
    let message = message_before_answer(&String::from_utf8_lossy(&reason.value))?;
    let mut left = copy.clone();
    left.headers.last_mut()?.value = message.into();
    Some(left)
}

/// Leat's own message at the start of a reason. `None` if no answer follows it.
pub(crate) fn message_before_answer(reason: &str) -> Option<String> {
    let (start, rest) = match reason.strip_prefix(QUEUE_FAILURE) {
        Some(rest) => (QUEUE_FAILURE, rest),
        None => ("", reason),
    };
    let (end, _answer) = rest.split_once(SEPARATOR)?;
    Some(format!("{start}{end}"))
}

/// The fencing token that an erasure gives to the stream of parked events.
pub(crate) fn new_fencing_token() -> FencingToken {
    FencingToken::new(format!("{TOKEN_PREFIX}{}", ObjectId::fresh()))
        .expect("an id is short enough")
}

/// Whether the stream of parked events may have answers from before an erasure, as in data up to 0.1.7.
pub(crate) fn has_overlooked_answers(parked: &Manifest) -> bool {
    let token = parked.log.fencing_token.as_str();
    !token.is_empty() && !token.starts_with(TOKEN_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_keeps_the_status_of_a_receiver_and_the_code_of_a_queue() {
        for message in [
            "the receiver answered with status 500",
            "cannot send to the queue: InvalidMessageContents",
        ] {
            let reason = reason_with_answer(message, "refused: ann@example.com");
            assert_eq!(message_before_answer(&reason).as_deref(), Some(message));
            assert_eq!(message_before_answer(message), None);
        }
    }
}
