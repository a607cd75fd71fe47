//! Admission: which batches a stream accepts, with which sequence numbers and timestamps (*pure*).
//!
//! One commit holds the batches of many callers, and each must get the outcome that it would get in a commit of its own. So
//! batches are checked in order, each against the state that the accepted ones before it leave. A batch is accepted whole
//! or not at all. Its conditions are checked in this order: durable state, fencing token, sequence number, length of the
//! stream, timestamps.
//!
//! The outcomes are provisional. They count once their commit has succeeded or, if all are rejections, once the checked
//! version is known to be current (I-7). After a lost race, the writer discards them and starts a new admission.

pub(super) mod conditions;
pub(super) mod guards;

use std::collections::HashSet;

use crate::engine::append::admission::conditions::Context;
use crate::storage::format::durable_state::DurableState;
use crate::storage::format::manifest::LogState;
use crate::types::config::{Timestamping, TimestampingMode};
use crate::types::durable::{Refusal, Refused, StateTag};
use crate::types::encryption::Cipher;
use crate::types::id::{Incarnation, SessionId};
use crate::types::record::{AppendInput, Command, Rejection, StreamPosition};

/// Position and timestamps of an accepted batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Admitted {
    /// Position of the first record.
    pub(crate) start: StreamPosition,
    /// Sequence number after the last record, with the timestamp of the last record.
    pub(crate) end: StreamPosition,
    /// Timestamp of each record. Timestamps never decrease.
    pub(crate) timestamps: Vec<u64>,
}

/// Decides about the batches of one commit.
#[derive(Clone, Debug)]
pub(crate) struct Admission {
    /// State after the accepted batches.
    pub(crate) log: LogState,
    /// Outcome of each batch, in order.
    pub(crate) outcomes: Vec<Result<Admitted, Rejection>>,
    incarnation: Incarnation,
    timestamping: Timestamping,
    cipher: Option<Cipher>,
    /// Arrival time of all batches.
    now_ms: u64,
    /// Upper bound for the time at which the expiry of a Durable Stream is checked.
    lifetime_ms_max: u64,
    failed_sessions: HashSet<SessionId>,
    /// Indexes of the batches whose guards have failed, in order.
    failed_guards: Vec<usize>,
}

impl Admission {
    /// An admission to this state of a stream, for batches that arrive now.
    #[must_use]
    pub(crate) fn new(
        mut log: LogState,
        incarnation: Incarnation,
        timestamping: Timestamping,
        now_ms: u64,
    ) -> Self {
        log.settle_trims(now_ms);
        let outcomes = Vec::new();
        let failed_sessions = HashSet::new();
        Self {
            log,
            outcomes,
            incarnation,
            timestamping,
            cipher: None,
            now_ms,
            lifetime_ms_max: u64::MAX,
            failed_sessions,
            failed_guards: Vec::new(),
        }
    }

    /// Sets the cipher of the stream.
    #[must_use]
    pub(crate) fn with_cipher(self, cipher: Option<Cipher>) -> Self {
        Self { cipher, ..self }
    }

    /// Limits the time at which expiry is checked. Arrival times never decrease, so after the clock was set back they can
    /// be far ahead, and would let the stream expire too early.
    pub(super) fn with_lifetimes_until(self, lifetime_ms_max: u64) -> Self {
        Self {
            lifetime_ms_max,
            ..self
        }
    }

    /// Whether any batch was accepted.
    #[must_use]
    pub(crate) fn accepts_any(&self) -> bool {
        self.outcomes.iter().any(Result::is_ok)
    }

    /// Whether every batch was accepted.
    pub(super) fn accepts_all(&self) -> bool {
        self.outcomes.iter().all(Result::is_ok)
    }

    /// Accepted batches with their index.
    pub(crate) fn accepted(&self) -> impl Iterator<Item = (usize, &Admitted)> {
        self.outcomes
            .iter()
            .enumerate()
            .filter_map(|(index, outcome)| Some((index, outcome.as_ref().ok()?)))
    }

    /// Decides about the next batch. After the first failure of a session, all its later batches are rejected.
    pub(crate) fn admit(
        &mut self,
        batch: &AppendInput,
        session: Option<(SessionId, Result<(), Rejection>)>,
    ) {
        let Some((id, session_check)) = session else {
            let outcome = self.admit_one(batch);
            self.outcomes.push(outcome);
            return;
        };
        let outcome = match session_check {
            Err(rejection) => Err(rejection),
            Ok(()) if self.failed_sessions.contains(&id) => Err(Rejection::SessionEnded),
            Ok(()) => self.admit_one(batch),
        };
        if outcome.is_err() {
            self.failed_sessions.insert(id);
        }
        self.outcomes.push(outcome);
    }

    /// Rejects the next batch because its guard has failed. [`Rejection`] has no variant for that, so the public outcome only says
    /// that the stream has moved on.
    pub(super) fn reject_guard(&mut self) {
        let next = self.log.next_seq_num;
        self.failed_guards.push(self.outcomes.len());
        self.outcomes.push(Err(Rejection::SeqNumMismatch { next }));
    }

    /// Whether the batch with this index was rejected because of its guard.
    pub(super) fn has_failed_guard(&self, index: usize) -> bool {
        self.failed_guards.binary_search(&index).is_ok()
    }

    fn admit_one(&mut self, batch: &AppendInput) -> Result<Admitted, Rejection> {
        if batch.is_encrypted() != self.cipher.is_some() {
            return Err(Rejection::OtherEncryption);
        }
        let durable = self.check_durable(batch)?;
        let log = &mut self.log;
        if let Some(token) = &batch.fencing_token
            && *token != log.fencing_token
        {
            return Err(Rejection::FencingTokenMismatch {
                current: log.fencing_token.as_str().to_owned(),
            });
        }
        if let Some(expected) = batch.match_seq_num
            && expected != log.next_seq_num
        {
            return Err(Rejection::SeqNumMismatch {
                next: log.next_seq_num,
            });
        }
        let max = self.cipher.map_or(u64::MAX, Cipher::records_max);
        if batch.records().len() as u64 > max.saturating_sub(log.next_seq_num) {
            return Err(Rejection::TooManyRecords { max });
        }
        let timestamps =
            assign_timestamps(log.last_timestamp, self.timestamping, batch, self.now_ms)?;
        let first = timestamps.first().copied().unwrap_or(log.last_timestamp);
        let last = timestamps.last().copied().unwrap_or(log.last_timestamp);
        let start = log.next_seq_num;
        log.next_seq_num += timestamps.len() as u64;
        log.last_timestamp = last;
        log.last_arrival_ms = log.last_arrival_ms.max(self.now_ms);
        log.durable = durable;
        execute_commands(log, batch, start);
        Ok(Admitted {
            start: StreamPosition {
                seq_num: start,
                timestamp: first,
            },
            end: StreamPosition {
                seq_num: log.next_seq_num,
                timestamp: last,
            },
            timestamps,
        })
    }

    /// The durable state after this batch. Only Durable Streams have one.
    fn check_durable(&self, batch: &AppendInput) -> Result<Option<Box<DurableState>>, Rejection> {
        let (state, conditions) = match (&self.log.durable, &batch.conditions) {
            (None, None) => return Ok(None),
            (Some(state), Some(conditions)) => (state, conditions),
            (None, Some(_)) | (Some(_), None) => return Err(Rejection::OtherKind),
        };
        let incarnation = self.incarnation;
        let tail = self.log.next_seq_num;
        let is_for_another_incarnation =
            |tags: &Vec<StateTag>| tags.iter().all(|tag| tag.incarnation != incarnation);
        let checked = if conditions
            .expected
            .as_ref()
            .is_some_and(is_for_another_incarnation)
        {
            Err(Refusal::StateMismatch)
        } else {
            let context = Context {
                incarnation,
                tail,
                has_records: !batch.records().is_empty(),
            };
            let arrival_ms = self.now_ms.max(self.log.last_arrival_ms);
            let judged_at_ms = arrival_ms.min(self.lifetime_ms_max);
            conditions::check(state, conditions, context, judged_at_ms)
        };
        let next = checked.map_err(|why| {
            Rejection::Refused(Refused {
                why,
                incarnation,
                tail,
                is_closed: state.is_closed,
            })
        })?;
        Ok(Some(Box::new(next)))
    }
}

/// Assigns timestamps: the client's or the arrival time, at most the arrival time, never below the one before.
pub(crate) fn assign_timestamps(
    mut last: u64,
    timestamping: Timestamping,
    batch: &AppendInput,
    now_ms: u64,
) -> Result<Vec<u64>, Rejection> {
    let mut timestamps = Vec::with_capacity(batch.records().len());
    for (index, record) in batch.records().iter().enumerate() {
        let wanted = match (timestamping.mode, record.timestamp) {
            (TimestampingMode::Arrival, _) | (TimestampingMode::ClientPrefer, None) => now_ms,
            (TimestampingMode::ClientPrefer | TimestampingMode::ClientRequire, Some(given)) => {
                given
            }
            (TimestampingMode::ClientRequire, None) => {
                return Err(Rejection::TimestampMissing { record: index });
            }
        };
        let capped = if timestamping.uncapped {
            wanted
        } else {
            wanted.min(now_ms)
        };
        last = last.max(capped);
        timestamps.push(last);
    }
    Ok(timestamps)
}

/// Executes the command records of an accepted batch.
fn execute_commands(log: &mut LogState, batch: &AppendInput, start: u64) {
    for (seq_num, record) in (start..).zip(batch.records()) {
        match record.command() {
            Ok(Some(Command::Fence(token))) => log.fencing_token = token,
            // A trim never goes back, and reaches at most its own record.
            Ok(Some(Command::Trim(to))) => log.trim_later(to.min(seq_num + 1), log.last_arrival_ms),
            Ok(None) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::types::record::{FencingToken, Header, Record};

    const NOW: u64 = 1_000;

    fn at(timestamp: Option<u64>) -> Record {
        Record {
            timestamp,
            ..Record::default()
        }
    }

    fn command(name: &'static str, body: &[u8]) -> Record {
        let header = Header {
            name: Bytes::new(),
            value: Bytes::from_static(name.as_bytes()),
        };
        Record {
            timestamp: None,
            headers: vec![header],
            body: Bytes::copy_from_slice(body),
        }
    }

    fn batch(records: Vec<Record>) -> AppendInput {
        AppendInput::new(records, None, None).expect("valid")
    }

    fn token(text: &str) -> FencingToken {
        FencingToken::new(text.to_owned()).expect("short")
    }

    fn admit_all<'a>(
        log: &LogState,
        timestamping: Timestamping,
        batches: impl IntoIterator<Item = &'a AppendInput>,
        now_ms: u64,
    ) -> Admission {
        let mut admission = Admission::new(log.clone(), Incarnation::fresh(), timestamping, now_ms);
        batches
            .into_iter()
            .for_each(|batch| admission.admit(batch, None));
        admission
    }

    fn stamps(
        mode: TimestampingMode,
        uncapped: bool,
        last: u64,
        given: &[Option<u64>],
    ) -> Option<Vec<u64>> {
        let log = LogState {
            last_timestamp: last,
            ..LogState::default()
        };
        let input = batch(given.iter().map(|t| at(*t)).collect());
        let admission = admit_all(&log, Timestamping { mode, uncapped }, [&input], NOW);
        admission
            .outcomes
            .into_iter()
            .next()?
            .ok()
            .map(|a| a.timestamps)
    }

    #[test]
    fn timestamps_follow_their_mode() {
        use TimestampingMode::{Arrival, ClientPrefer, ClientRequire};
        let given = [Some(5), None, Some(7), Some(2_000)];
        assert_eq!(
            stamps(ClientPrefer, false, 0, &given),
            Some(vec![5, NOW, NOW, NOW])
        );
        assert_eq!(
            stamps(ClientPrefer, true, 0, &given),
            Some(vec![5, NOW, NOW, 2_000])
        );
        assert_eq!(stamps(Arrival, true, 0, &given), Some(vec![NOW; 4]));
        assert_eq!(stamps(ClientRequire, false, 0, &given), None);
        assert_eq!(
            stamps(ClientRequire, false, 6, &[Some(5), Some(9)]),
            Some(vec![6, 9])
        );
        assert_eq!(
            stamps(ClientPrefer, false, 5_000, &[None, Some(1)]),
            Some(vec![5_000, 5_000])
        );
        assert_eq!(
            stamps(ClientPrefer, true, 0, &[Some(u64::MAX), None]),
            Some(vec![u64::MAX, u64::MAX])
        );
    }

    #[test]
    fn the_fencing_token_is_checked_before_the_sequence_number() {
        let log = LogState {
            fencing_token: token("a"),
            next_seq_num: 3,
            ..LogState::default()
        };
        let rejection = |seq, fence: Option<&str>| {
            let input = AppendInput::new(vec![at(None)], seq, fence.map(token)).expect("valid");
            admit_all(&log, Timestamping::default(), [&input], NOW)
                .outcomes
                .remove(0)
                .err()
        };
        let fenced = Some(Rejection::FencingTokenMismatch {
            current: "a".to_owned(),
        });
        assert_eq!(rejection(Some(9), Some("b")), fenced);
        assert_eq!(rejection(None, Some("")), fenced);
        assert_eq!(
            rejection(Some(9), Some("a")),
            Some(Rejection::SeqNumMismatch { next: 3 })
        );
        assert_eq!(rejection(Some(3), Some("a")), None);
        assert_eq!(rejection(None, None), None);
    }

    #[test]
    fn a_fence_applies_to_later_batches_of_the_same_commit() {
        let fence = AppendInput::new(
            vec![command("fence", b"x"), at(None)],
            None,
            Some(token("")),
        )
        .expect("valid");
        let stale = AppendInput::new(vec![at(None)], None, Some(token(""))).expect("valid");
        let admission = admit_all(
            &LogState::default(),
            Timestamping::default(),
            [&fence, &stale],
            NOW,
        );
        assert!(admission.outcomes[0].is_ok());
        assert_eq!(
            admission.outcomes[1],
            Err(Rejection::FencingTokenMismatch {
                current: "x".to_owned()
            })
        );
        assert_eq!(admission.log.next_seq_num, 2);
    }

    #[test]
    fn a_stream_with_a_cipher_takes_encrypted_batches_up_to_its_limit() {
        let admit = |cipher: Option<Cipher>, batches: &[AppendInput]| {
            let log = LogState {
                next_seq_num: (1 << 32) - 3,
                ..LogState::default()
            };
            let admission = Admission::new(log, Incarnation::fresh(), Timestamping::default(), NOW);
            let mut admission = admission.with_cipher(cipher);
            batches
                .iter()
                .for_each(|batch| admission.admit(batch, None));
            admission
                .outcomes
                .into_iter()
                .map(Result::err)
                .collect::<Vec<_>>()
        };
        let encrypted = |records| AppendInput::encrypted(vec![at(None); records], 8, None, None);
        let full = Some(Rejection::TooManyRecords { max: 1 << 32 });
        let batches = [4, 3, 1].map(encrypted);
        assert_eq!(
            admit(Some(Cipher::Aes256Gcm), &batches),
            [full.clone(), None, full]
        );
        assert_eq!(admit(Some(Cipher::Aegis256), &batches), [None, None, None]);
        let other = Some(Rejection::OtherEncryption);
        assert_eq!(
            admit(None, &batches),
            [other.clone(), other.clone(), other.clone()]
        );
        assert_eq!(
            admit(Some(Cipher::Aegis256), &[batch(vec![at(None)])]),
            [other]
        );
    }

    #[test]
    fn after_a_failure_the_rest_of_its_session_is_rejected() {
        let at_zero = AppendInput::new(vec![at(None)], Some(0), None).expect("valid");
        let any = batch(vec![at(None)]);
        let mut admission = Admission::new(
            LogState::default(),
            Incarnation::fresh(),
            Timestamping::default(),
            NOW,
        );
        admission.admit(&any, Some((SessionId(1), Ok(()))));
        admission.admit(&at_zero, Some((SessionId(1), Ok(()))));
        admission.admit(&any, Some((SessionId(1), Ok(()))));
        admission.admit(&any, Some((SessionId(2), Ok(()))));
        admission.admit(&any, None);
        admission.admit(&any, Some((SessionId(3), Err(Rejection::SessionEnded))));
        let refused: Vec<_> = admission.outcomes.iter().map(|v| v.clone().err()).collect();
        let mismatch = Some(Rejection::SeqNumMismatch { next: 1 });
        let ended = Some(Rejection::SessionEnded);
        assert_eq!(refused, [None, mismatch, ended.clone(), None, None, ended]);
        assert_eq!(admission.log.next_seq_num, 3);
    }

    #[test]
    fn a_trim_reaches_at_most_its_own_record_and_never_goes_back() {
        let trim = |to: u64| command("trim", &to.to_be_bytes());
        let log = LogState {
            next_seq_num: 10,
            trim_point: 4,
            ..LogState::default()
        };
        for (to, expected) in [(0, 4), (7, 7), (10, 10), (11, 11), (u64::MAX, 11)] {
            let input = batch(vec![trim(to)]);
            assert_eq!(
                admit_all(&log, Timestamping::default(), [&input], NOW)
                    .log
                    .last_trim(),
                expected,
                "{to}"
            );
        }
    }

    proptest! {
        #[test]
        fn accepted_batches_are_dense_and_ordered(
            batches in prop::collection::vec(
                (prop::collection::vec(any::<Option<u64>>(), 1..5), prop::option::of(0u64..12)), 0..8),
            uncapped: bool, last in 0u64..2_000, now in 0u64..3_000,
        ) {
            let inputs: Vec<_> = batches.into_iter().map(|(given, seq)| {
                AppendInput::new(given.into_iter().map(at).collect(), seq, None).expect("valid")
            }).collect();
            let log = LogState { last_timestamp: last, last_arrival_ms: 1_500, ..LogState::default() };
            let timestamping = Timestamping { mode: TimestampingMode::ClientPrefer, uncapped };
            let admission = admit_all(&log, timestamping, &inputs, now);
            let mut next = 0;
            let mut floor = last;
            for (input, outcome) in inputs.iter().zip(&admission.outcomes) {
                match outcome {
                    Ok(a) => {
                        prop_assert!(input.match_seq_num.is_none_or(|m| m == next));
                        prop_assert_eq!(a.start.seq_num, next);
                        next += input.records().len() as u64;
                        prop_assert_eq!(a.end.seq_num, next);
                        for t in &a.timestamps { prop_assert!(*t >= floor); floor = *t; }
                        prop_assert_eq!(a.end.timestamp, floor);
                    }
                    Err(rejection) => prop_assert_eq!(rejection, &Rejection::SeqNumMismatch { next }),
                }
            }
            prop_assert_eq!(admission.log.next_seq_num, next);
            prop_assert_eq!(admission.log.last_timestamp, floor);
            prop_assert!(admission.log.last_arrival_ms >= 1_500);
        }
    }
}
