//! Collectors that store overlapping batches of one queue with `skip_stored`, and the checks of their appends.

use std::collections::BTreeMap;

use futures::future::join_all;
use leat::service::ServiceError as Error;
use leat::{AppendedBatch, Declined, NewEvent};

use super::STREAM;
use super::check::{Data, is_erased};
use super::clients::{add_marks, new_event, new_id};
use super::observer::{Era, Observer};
use crate::simulation::client::Client;
use crate::simulation::history::{Batch, Mark, Request, Response, Status, mark};
use crate::simulation::{one_in, pick, s2};

/// The newest messages of the queue, from which a batch is formed.
const WINDOW: usize = 7;

type Outcome = Result<Result<AppendedBatch, Declined>, Error>;

#[derive(Debug, Default)]
pub(super) struct Batches {
    /// All messages that the queue has had. Each has its own id.
    queue: Vec<NewEvent>,
    sent: Vec<SentBatch>,
}

#[derive(Debug)]
struct SentBatch {
    events: Vec<NewEvent>,
    /// One for each event. Each delivery of a message has a mark of its own.
    marks: Vec<Mark>,
    sent_ms: u64,
    answer: Option<(u64, Outcome)>,
}

/// Sends up to three batches at once.
pub(super) async fn collect(client: &Client) {
    let batches: Vec<_> = (0..pick(&[1, 1, 2, 3]))
        .map(|_| next_batch(client))
        .collect();
    join_all(batches.into_iter().map(|events| store(client, events))).await;
}

/// Adds messages to the queue, and draws some of the newest ones. A few batches also have an old or a changed message.
fn next_batch(client: &Client) -> Vec<NewEvent> {
    let queue = &mut client.history.lock().answers.batches.queue;
    let arrived = fastrand::usize(usize::from(queue.is_empty())..4);
    queue.extend((0..arrived).map(|_| new_event(&client.plan).with_id(new_id())));
    let newest = &queue[queue.len().saturating_sub(WINDOW)..];
    let mut events: Vec<_> = (0..fastrand::usize(1..7)).map(|_| pick(newest)).collect();
    events.extend(one_in(3).then(|| pick(queue)));
    if one_in(10) {
        let at = fastrand::usize(..events.len());
        events[at].data = new_id().into();
    }
    events
}

async fn store(client: &Client, mut events: Vec<NewEvent>) {
    let sent_ms = client.host.now_ms();
    let marks = add_marks(client, &mut events);
    // Only the response says which events are stored, so the history gets one call for each. `check` covers atomicity.
    let begin = |mark: &Mark| {
        let batch = Batch {
            records: vec![*mark],
            clauses: Vec::new(),
        };
        client.begin(STREAM, Request::Append(batch))
    };
    let calls: Vec<_> = marks.iter().map(begin).collect();
    let number = {
        let sent = &mut client.history.lock().answers.batches.sent;
        sent.push(SentBatch {
            events: events.clone(),
            marks,
            sent_ms,
            answer: None,
        });
        sent.len() - 1
    };
    let target = s2::target(&client.plan, STREAM);
    let service = client.service.events();
    let answer = Box::pin(service.append_new_among(&target, events, None)).await;
    for (index, call) in calls.into_iter().enumerate() {
        let response = match &answer {
            Ok(Ok(batch)) if !batch.skipped.contains(&index) => {
                Response::Done(Status::tail(batch.positions[index] + 1))
            }
            Ok(other) => Response::Failed(format!("{other:?}")),
            Err(error) => error.clone().into(),
        };
        client.end(call, response);
    }
    let answers = &mut client.history.lock().answers;
    assert!(
        answer.is_ok() || !answers.must_succeed,
        "a batch fails without faults: {answer:?}"
    );
    answers.batches.sent[number].answer = Some((client.host.now_ms(), answer));
}

impl Batches {
    pub(super) fn check(&self, observer: &Observer, data: Data) {
        for era in &observer.eras {
            let new = era.records[era.inherited..].iter();
            let positions: BTreeMap<_, _> = new
                .filter_map(|scanned| Some((mark(&scanned.record)?, scanned.record.seq_num)))
                .collect();
            for batch in &self.sent {
                batch.check_stored(era, &positions, data);
            }
        }
        for batch in &self.sent {
            let Some((received_ms, Ok(answer))) = &batch.answer else {
                continue;
            };
            let mut eras = observer.eras.iter();
            let is_right = eras.any(|era| {
                era.overlaps(batch.sent_ms, *received_ms)
                    && batch.explains(era, *received_ms, answer, data)
            });
            assert!(
                is_right || !observer.has_seen(batch.sent_ms, *received_ms),
                "batch {} got a wrong answer: {answer:?}",
                batch.marks[0]
            );
        }
    }
}

impl SentBatch {
    /// Checks that the stored events are new and lie in a row, and that the stream has the other events of the batch.
    fn check_stored(&self, era: &Era, positions: &BTreeMap<Mark, u64>, data: Data) {
        let serial = self.marks[0];
        let all = self.events.iter().zip(&self.marks);
        let stored: Vec<_> = all
            .filter_map(|(event, mark)| Some((event, *positions.get(mark)?)))
            .collect();
        for (event, position) in &stored {
            let kept_from = era.gone_max(era.records[*position as usize].present_ms);
            let earlier = (kept_from..*position).find(|at| era.has_id(*at, event.id.as_ref()));
            assert!(
                earlier.is_none(),
                "batch {serial} has stored the id at {earlier:?} again at {position}"
            );
        }
        for pair in stored.windows(2) {
            let [(_, first), (_, next)] = *pair else {
                unreachable!("a window has two elements")
            };
            // An erasure may have removed the marks between them.
            let is_in_a_row = first < next && era.within(first + 1..next).all(is_erased);
            assert!(is_in_a_row, "batch {serial} is not stored in a row");
        }
        let Some((_, last)) = stored.last() else {
            return;
        };
        let end = last + self.events.len() as u64;
        let has = |event| (0..end).any(|position| era.has_event(position, event, data));
        assert!(self.events.iter().all(has), "batch {serial} is not whole");
    }

    fn explains(
        &self,
        era: &Era,
        received_ms: u64,
        answer: &Result<AppendedBatch, Declined>,
        data: Data,
    ) -> bool {
        let tail = era.tail_max(received_ms);
        match *answer {
            Ok(ref batch) => {
                let is_right = |(index, position): (usize, &u64)| {
                    let has_own_mark = era
                        .within(*position..position + 1)
                        .any(|record| mark(record) == Some(self.marks[index]) || is_erased(record));
                    *position < tail
                        && era.has_event(*position, &self.events[index], data)
                        && (has_own_mark || batch.skipped.contains(&index))
                };
                batch.positions.len() == self.events.len()
                    && batch.positions.iter().enumerate().all(is_right)
            }
            Err(Declined::IdInUseInBatch {
                index, position, ..
            }) => {
                let event = &self.events[index];
                let Some(position) = position else {
                    let differs =
                        |other: &NewEvent| other.id == event.id && other.data != event.data;
                    return self.events[..index].iter().any(differs);
                };
                position < tail
                    && era.has_id(position, event.id.as_ref())
                    && !era.has_event(position, event, Data::Kept)
            }
            Err(other) => panic!("unknown answer {other:?}"),
        }
    }
}
