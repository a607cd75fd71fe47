//! Queues the commands of one process that decide on the same model.
//!
//! Run concurrently, all but one would fail their append condition and retry. A *turn* is an advisory lock that avoids
//! this waste. Correctness rests on the condition alone, so a turn expires and a wait has a deadline. Otherwise a
//! command that the program has stopped polling would block all others.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::types::time::Deadline;

/// Time after which a command loses its turn.
pub(super) const HOLD_TIME_MAX: Duration = Duration::from_secs(5);

/// Stands for one command, and wakes it.
type Waiter = Arc<Notify>;

#[derive(Debug)]
struct Queue {
    holder: Waiter,
    held_until: Deadline,
    /// The waiting commands, in the order of their arrival.
    waiters: VecDeque<Waiter>,
}

impl Queue {
    fn give_to(&mut self, waiter: Waiter) {
        self.remove(&waiter);
        self.holder = waiter;
        self.held_until = Deadline::after(HOLD_TIME_MAX);
    }

    fn remove(&mut self, waiter: &Waiter) {
        self.waiters.retain(|other| !Arc::ptr_eq(other, waiter));
    }
}

/// The queues of commands, by model. A key is present only while a command has its turn.
#[derive(Debug, Default)]
pub(super) struct CommandQueues(Mutex<HashMap<String, Queue>>);

/// An advisory lock on the models that one command reads. Dropping it lets the next command run.
pub(super) struct Turn<'a> {
    queues: &'a CommandQueues,
    keys: &'a [String],
    waiter: Waiter,
    pub(super) has_waited: bool,
}

impl CommandQueues {
    /// Waits for the turn on each key. At the deadline, the command goes on without the turns that it lacks. The keys
    /// must be sorted, which prevents deadlocks.
    pub(super) async fn take<'a>(&'a self, keys: &'a [String], deadline: Deadline) -> Turn<'a> {
        let mut turn = Turn {
            queues: self,
            keys,
            waiter: Waiter::default(),
            has_waited: false,
        };
        for key in keys {
            while let Some(wait) = self.take_or_queue(key, &turn.waiter, deadline) {
                turn.has_waited = true;
                // Whether woken or timed out, the next iteration checks the queue again.
                let _ = timeout(wait, turn.waiter.notified()).await;
            }
        }
        turn
    }

    /// The time for which the command waits before it asks again; `None` if its wait for this key is over.
    fn take_or_queue(&self, key: &str, waiter: &Waiter, deadline: Deadline) -> Option<Duration> {
        let mut queues = self.0.lock();
        let queue = queues.entry(key.to_owned()).or_insert_with(|| Queue {
            holder: waiter.clone(),
            held_until: Deadline::after(HOLD_TIME_MAX),
            waiters: VecDeque::new(),
        });
        if Arc::ptr_eq(&queue.holder, waiter) || queue.held_until.has_passed() {
            queue.give_to(waiter.clone());
            return None;
        }
        if deadline.has_passed() {
            queue.remove(waiter);
            return None;
        }
        if !queue.waiters.iter().any(|other| Arc::ptr_eq(other, waiter)) {
            queue.waiters.push_back(waiter.clone());
        }
        Some(queue.held_until.remaining().min(deadline.remaining()))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        for key in self.keys {
            let Some(queue) = queues.get_mut(key) else {
                continue;
            };
            queue.remove(&self.waiter);
            if !Arc::ptr_eq(&queue.holder, &self.waiter) {
                continue;
            }
            if let Some(next) = queue.waiters.pop_front() {
                next.notify_one();
                queue.give_to(next);
            } else {
                queues.remove(key);
            }
        }
    }
}
