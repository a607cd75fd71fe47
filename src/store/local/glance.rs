//! Lets a task look at a file itself, as long as the file system answers from its cache.
//!
//! Most reads only ask whether a manifest is unchanged. That takes a few microseconds, and handing it to another thread takes ten
//! times as long.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::types::time::monotonic;

/// A look that takes longer has probably waited for a disk or a network.
const GLANCE_TIME_MAX: Duration = Duration::from_millis(1);
/// After such a look, tasks take none for so many times as long. So they wait for at most a hundredth of the time.
const PAUSE_FACTOR: u32 = 100;

/// The looks that the tasks of a process take. Only one runs at a time, so a file system that hangs holds up only one thread.
#[derive(Debug, Default)]
pub(super) struct Glances {
    paused_until: Mutex<Option<Instant>>,
}

impl Glances {
    /// Runs a look on this thread; `None` if it must be left to a thread that may block.
    pub(super) fn try_run<T>(&self, look: impl FnOnce() -> T) -> Option<T> {
        let mut paused_until = self.paused_until.try_lock()?;
        let began = monotonic();
        if paused_until.is_some_and(|until| began < until) {
            return None;
        }
        let seen = look();
        let taken = monotonic() - began;
        *paused_until = (taken > GLANCE_TIME_MAX).then(|| began + taken * PAUSE_FACTOR);
        Some(seen)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn no_look_runs_beside_another_one_or_soon_after_a_slow_one() {
        let glances = Glances::default();
        assert_eq!(glances.try_run(|| glances.try_run(|| ())), Some(None));
        let slow = || tokio::time::advance(Duration::from_millis(5)).now_or_never();
        assert!(glances.try_run(slow).is_some());
        assert_eq!(glances.try_run(|| ()), None);
        tokio::time::advance(Duration::from_millis(500)).await;
        assert_eq!(glances.try_run(|| ()), Some(()));
    }
}
