//! Append conditions of Durable Streams: checks against the durable state, and the state after the append (*pure*).
//!
//! A duplicate is recognised first, so that a client that retries after a lost response learns that its append is stored,
//! even if the stream was closed since. The other checks follow in this order: closed, content type, content, order of the
//! producer, `Stream-Seq`, expected state.

use crate::storage::format::durable_state::{DurableState, Stage};
use crate::types::durable::{AppendConditions, Closing, CreationPart, Producer, Refusal, Unusable};
use crate::types::id::Incarnation;
use crate::types::record::AppendInput;

/// The facts that the checks need beside the durable state and the conditions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Context {
    pub(crate) incarnation: Incarnation,
    /// Next sequence number of the stream.
    pub(crate) tail: u64,
    pub(crate) has_records: bool,
}

/// The durable state after this append, or why it is refused.
pub(crate) fn check(
    state: &DurableState,
    conditions: &AppendConditions,
    context: Context,
    now_ms: u64,
) -> Result<DurableState, Refusal> {
    let Context {
        incarnation,
        tail,
        has_records,
    } = context;
    match (state.check_usable(now_ms), conditions.creation_part) {
        (Ok(()), CreationPart::None) => {}
        (Err(Unusable::BeingCreated), CreationPart::Partial(own) | CreationPart::Final(own))
            if own == incarnation => {}
        (Err(why), CreationPart::None) => return Err(Refusal::Unusable(why)),
        // The creation seemed to be interrupted, and another one has replaced it.
        (_, CreationPart::Partial(_) | CreationPart::Final(_)) => {
            return Err(Refusal::StateMismatch);
        }
    }
    let producer = conditions.producer.as_ref();
    if let Some(producer) = producer {
        check_repeat(state, producer)?;
    }
    if state.is_closed {
        let only_closes =
            !has_records && conditions.malformed.is_none() && conditions.closing == Closing::Close;
        let is_repeat = only_closes && producer.is_none();
        return Err(if is_repeat {
            Refusal::AlreadyClosed
        } else {
            Refusal::Closed
        });
    }
    if let Some(content_type) = &conditions.content_type
        && !content_type.matches(&state.content_type)
    {
        return Err(Refusal::ContentTypeMismatch {
            current: state.content_type.as_str().to_owned(),
        });
    }
    if let Some(why) = &conditions.malformed {
        return Err(Refusal::Malformed(why.clone()));
    }
    if let Some(producer) = producer {
        check_order(state, producer)?;
    }
    if let Some(seq) = &conditions.writer_seq
        && let Some(last) = &state.writer_seq
        && seq <= last
    {
        let last = String::from_utf8_lossy(last.as_bytes()).into_owned();
        return Err(Refusal::WriterSeqNotIncreasing { last });
    }
    if conditions
        .expected
        .as_ref()
        .is_some_and(|tags| !state.matches_any(incarnation, tail, tags))
    {
        return Err(Refusal::StateMismatch);
    }
    next_state(state, conditions, now_ms)
}

/// Recognises the retry of a stored append, and refuses a producer whose epoch belongs to another instance.
///
/// An instance that starts again in the same epoch numbers new appends from 0, and they must not pass for retries. On a closed
/// stream they do, because the protocol answers a repeated number there whatever its content is.
fn check_repeat(state: &DurableState, producer: &Producer) -> Result<(), Refusal> {
    match state.producers.get(producer.id()).map(|known| &known.last) {
        Some(last) if producer.epoch < last.epoch => Err(Refusal::StaleEpoch { epoch: last.epoch }),
        Some(last) if producer.restarts_epoch_of(last) && !state.is_closed => {
            Err(match producer.seq {
                0 => Refusal::StaleEpoch { epoch: last.epoch },
                // The official client would claim the next epoch with each request in flight, and so reorder them.
                seq => Refusal::OtherContent { seq },
            })
        }
        Some(last) if producer.epoch == last.epoch && producer.seq <= last.seq => {
            Err(Refusal::Duplicate {
                epoch: last.epoch,
                seq: last.seq,
            })
        }
        Some(_) | None => Ok(()),
    }
}

/// Refuses an append that skips earlier ones of its producer.
fn check_order(state: &DurableState, producer: &Producer) -> Result<(), Refusal> {
    let received = producer.seq;
    match state.producers.get(producer.id()).map(|known| &known.last) {
        Some(last) if producer.epoch > last.epoch && received > 0 => {
            Err(Refusal::EpochStartsAboveZero { seq: received })
        }
        Some(last) if producer.epoch == last.epoch && received > last.seq + 1 => {
            Err(Refusal::ProducerSeqGap {
                expected: last.seq + 1,
                received,
            })
        }
        None if received > 0 => Err(Refusal::ProducerSeqGap {
            expected: 0,
            received,
        }),
        Some(_) | None => Ok(()),
    }
}

/// The first missing sequence number of a producer, if an append was refused because it skips that number.
pub(crate) fn awaited_seq(refusal: &Refusal) -> Option<u64> {
    match refusal {
        Refusal::ProducerSeqGap { expected, .. } => Some(*expected),
        Refusal::EpochStartsAboveZero { .. } => Some(0),
        _ => None,
    }
}

/// The first sequence number that must be stored before this append of a producer. It is `None` if waiting cannot help:
/// nothing is missing, the epoch is superseded, or the stream is closed.
pub(crate) fn missing_seq(state: &DurableState, producer: &Producer) -> Option<u64> {
    if state.is_closed {
        return None;
    }
    awaited_seq(&check_order(state, producer).err()?)
}

/// Whether the state of a producer may be in the producer page, so that the manifest alone cannot tell what is missing.
pub(crate) fn may_be_in_page(state: &DurableState, producer: &Producer) -> bool {
    state.producers.page.is_some() && state.producers.get(producer.id()).is_none()
}

pub(crate) fn producer_of(input: &AppendInput) -> Option<&Producer> {
    input.conditions.as_ref()?.producer.as_ref()
}

fn next_state(
    state: &DurableState,
    conditions: &AppendConditions,
    now_ms: u64,
) -> Result<DurableState, Refusal> {
    let mut next = state.clone();
    next.last_used_ms = next.last_used_ms.max(now_ms);
    next.record(conditions, now_ms)?;
    if let CreationPart::Final(_) = conditions.creation_part {
        next.stage = Stage::Ready;
    }
    Ok(next)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::types::durable::{ContentType, Lifetime, StateTag, WriterSeq};

    const NOW: u64 = 1_000;
    const AT: Context = Context {
        incarnation: Incarnation::from_bytes([0; 16]),
        tail: 7,
        has_records: true,
    };
    const EMPTY: Context = Context {
        has_records: false,
        ..AT
    };

    fn durable_state() -> DurableState {
        DurableState::new(
            ContentType::new("text/plain").expect("valid"),
            Lifetime::Unlimited,
            0,
        )
    }

    fn by(id: &str, epoch: u64, seq: u64) -> AppendConditions {
        AppendConditions {
            producer: Some(Producer::new(id, epoch, seq).expect("valid")),
            ..AppendConditions::default()
        }
    }

    fn append(
        durable: &DurableState,
        conditions: &AppendConditions,
    ) -> Result<DurableState, Refusal> {
        check(durable, conditions, AT, NOW)
    }

    #[test]
    fn a_producer_appends_in_order_and_epochs_supersede_each_other() {
        let start = durable_state();
        assert_eq!(
            append(&start, &by("a", 4, 1)).err(),
            Some(Refusal::ProducerSeqGap {
                expected: 0,
                received: 1
            })
        );
        let one = append(&start, &by("a", 4, 0)).expect("the first of any epoch");
        let two = append(&one, &by("a", 4, 1)).expect("the next");
        let refused = |conditions| append(&two, &conditions).err();
        assert_eq!(
            refused(by("a", 4, 0)),
            Some(Refusal::Duplicate { epoch: 4, seq: 1 })
        );
        assert_eq!(
            refused(by("a", 4, 1)),
            Some(Refusal::Duplicate { epoch: 4, seq: 1 })
        );
        assert_eq!(
            refused(by("a", 4, 3)),
            Some(Refusal::ProducerSeqGap {
                expected: 2,
                received: 3
            })
        );
        assert_eq!(
            refused(by("a", 3, 9)),
            Some(Refusal::StaleEpoch { epoch: 4 })
        );
        assert_eq!(
            refused(by("a", 5, 1)),
            Some(Refusal::EpochStartsAboveZero { seq: 1 })
        );
        let newer = append(&two, &by("a", 5, 0)).expect("a new epoch");
        assert_eq!(
            append(&newer, &by("a", 4, 2)).err(),
            Some(Refusal::StaleEpoch { epoch: 5 })
        );
        assert!(append(&two, &by("b", 0, 0)).is_ok());
    }

    #[test]
    fn a_repeat_is_recognised_before_all_other_checks() {
        let closing = AppendConditions {
            closing: Closing::Close,
            ..by("a", 0, 0)
        };
        let closed = append(&durable_state(), &closing).expect("open");
        let repeat = AppendConditions {
            content_type: Some(ContentType::octet_stream()),
            malformed: Some("no".to_owned()),
            expected: Some(vec![]),
            ..closing
        };
        assert_eq!(
            append(&closed, &repeat).err(),
            Some(Refusal::Duplicate { epoch: 0, seq: 0 })
        );
        assert_eq!(append(&closed, &by("a", 0, 1)).err(), Some(Refusal::Closed));
    }

    #[test]
    fn a_closed_stream_accepts_only_another_close() {
        let close = AppendConditions {
            closing: Closing::Close,
            ..AppendConditions::default()
        };
        let closed = check(&durable_state(), &close, EMPTY, NOW).expect("open");
        assert!(closed.is_closed);
        assert_eq!(
            check(&closed, &close, EMPTY, NOW),
            Err(Refusal::AlreadyClosed)
        );
        assert_eq!(append(&closed, &close), Err(Refusal::Closed));
        assert_eq!(
            append(&closed, &AppendConditions::default()),
            Err(Refusal::Closed)
        );
        let late = AppendConditions {
            closing: Closing::Close,
            ..by("a", 0, 0)
        };
        assert_eq!(check(&closed, &late, EMPTY, NOW), Err(Refusal::Closed));
    }

    #[test]
    fn conditions_are_checked_in_order() {
        let seq = |text: &str| Some(WriterSeq::new(text.as_bytes()).expect("valid"));
        let before = DurableState {
            writer_seq: seq("b"),
            ..durable_state()
        };
        let mut conditions = AppendConditions {
            content_type: Some(ContentType::octet_stream()),
            malformed: Some("not so".to_owned()),
            writer_seq: seq("b"),
            expected: Some(vec![StateTag {
                incarnation: Incarnation::from_bytes([0; 16]),
                tail: 6,
                is_closed: false,
            }]),
            ..by("a", 0, 1)
        };
        assert_matches!(
            append(&before, &conditions),
            Err(Refusal::ContentTypeMismatch { .. })
        );
        conditions.content_type =
            Some(ContentType::new("TEXT/plain; charset=utf-8").expect("valid"));
        assert_matches!(append(&before, &conditions), Err(Refusal::Malformed(_)));
        conditions.malformed = None;
        assert_matches!(
            append(&before, &conditions),
            Err(Refusal::ProducerSeqGap { .. })
        );
        conditions.producer = by("a", 0, 0).producer;
        assert_eq!(
            append(&before, &conditions),
            Err(Refusal::WriterSeqNotIncreasing {
                last: "b".to_owned()
            })
        );
        conditions.writer_seq = seq("ba");
        assert_eq!(append(&before, &conditions), Err(Refusal::StateMismatch));
        conditions.expected = Some(vec![StateTag {
            incarnation: Incarnation::from_bytes([0; 16]),
            tail: 7,
            is_closed: false,
        }]);
        let after = append(&before, &conditions).expect("all is well");
        assert_eq!((after.writer_seq, after.last_used_ms), (seq("ba"), NOW));
        assert_eq!(after.producers.newest.len(), 1);
    }

    #[test]
    fn an_expected_state_belongs_to_one_incarnation() {
        let incarnation = Incarnation::fresh();
        let other = Incarnation::fresh();
        let context = Context { incarnation, ..AT };
        let tag = |incarnation: Incarnation, tail| StateTag {
            incarnation,
            tail,
            is_closed: false,
        };
        let expecting = |tags: &[StateTag]| AppendConditions {
            expected: Some(tags.to_vec()),
            ..AppendConditions::default()
        };
        assert!(
            check(
                &durable_state(),
                &expecting(&[tag(other, 7), tag(incarnation, 7)]),
                context,
                NOW
            )
            .is_ok()
        );
        let refused = check(
            &durable_state(),
            &expecting(&[tag(other, 7), tag(incarnation, 6)]),
            context,
            NOW,
        );
        assert_eq!(refused, Err(Refusal::StateMismatch));
    }

    #[test]
    fn an_unusable_stream_refuses_every_append() {
        let unusable = |durable: DurableState, conditions: &AppendConditions| match append(
            &durable, conditions,
        ) {
            Err(Refusal::Unusable(why)) => Some(why),
            _ => None,
        };
        let conditions = AppendConditions::default();
        let expired = DurableState {
            lifetime: Lifetime::UntilMs(NOW),
            ..durable_state()
        };
        assert_eq!(unusable(expired, &conditions), Some(Unusable::Expired));
        assert_eq!(
            unusable(
                DurableState {
                    stage: Stage::DeletedWithForks,
                    ..durable_state()
                },
                &conditions
            ),
            Some(Unusable::Deleted)
        );
        let creation_part = DurableState {
            stage: Stage::Creating,
            ..durable_state()
        };
        assert_eq!(
            unusable(creation_part.clone(), &conditions),
            Some(Unusable::BeingCreated)
        );
        let last_of = |incarnation| AppendConditions {
            creation_part: CreationPart::Final(incarnation),
            ..AppendConditions::default()
        };
        let last = last_of(AT.incarnation);
        assert_eq!(
            append(&creation_part, &last).map(|durable| durable.stage),
            Ok(Stage::Ready)
        );
        assert_eq!(append(&durable_state(), &last), Err(Refusal::StateMismatch));
        let replaced = last_of(Incarnation::fresh());
        assert_eq!(
            append(&creation_part, &replaced),
            Err(Refusal::StateMismatch)
        );
    }
}
