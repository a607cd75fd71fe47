//! Ages and clients that stay correct while a process is frozen.
//!
//! The monotonic clock may stop while AWS freezes a function, or while a machine sleeps. By that clock, whatever the process
//! has cached is as new afterwards as it was before.
//!
//! A revoked token would then stay valid, and dead connections would be reused. So a [`Stopwatch`] also reads the wall
//! clock, and takes the longer time. A wall clock that jumps forward only makes things expire early. See
//! `docs/design/failures.md`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::types::time::{Clock, monotonic};

/// Half the shortest time for which the sweeper leaves the remains of a running operation alone.
const STEP_MAX: Duration = Duration::from_secs(30 * 60);

/// Total frozen time after which a client is replaced by default. Sessions of directory buckets are renewed a minute before
/// they end, and a shorter time would cost more appends the request for a new session.
const FROZEN_MAX: Duration = Duration::from_secs(20);

/// Measures time by the monotonic and the wall clock.
#[derive(Clone, Debug)]
pub struct Stopwatch {
    clock: Clock,
    started: Instant,
    started_ms: u64,
}

impl Stopwatch {
    /// A stopwatch that begins now.
    pub fn start(clock: &Clock) -> Self {
        Self {
            clock: clock.clone(),
            started: monotonic(),
            started_ms: clock.local_ms(),
        }
    }

    /// Measures from now on.
    pub fn restart(&mut self) {
        self.started = monotonic();
        self.started_ms = self.clock.local_ms();
    }

    /// Whether a step took so long that a sweeper may have cleaned up after it. Nothing would remove what the next step writes.
    pub fn is_overdue(&self) -> bool {
        self.elapsed() > STEP_MAX
    }

    /// Time since the start, by the clock that has advanced more.
    pub fn elapsed(&self) -> Duration {
        self.running().max(Duration::from_millis(
            self.clock.local_ms().saturating_sub(self.started_ms),
        ))
    }

    fn running(&self) -> Duration {
        monotonic().saturating_duration_since(self.started)
    }

    fn frozen(&self) -> Duration {
        self.elapsed().saturating_sub(self.running())
    }
}

/// Client of a library whose timers miss frozen time. It is built again when they are too far behind.
pub struct RenewableClient<T, E> {
    build: Box<dyn Fn() -> Result<T, E> + Send + Sync>,
    clock: Clock,
    frozen_max: Duration,
    current: Mutex<Option<(Arc<T>, Stopwatch)>>,
}

impl<T, E> RenewableClient<T, E> {
    /// Builds the first client, so that wrong settings are noticed at once.
    pub fn new(
        clock: Clock,
        build: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let renewed = Self {
            build: Box::new(build),
            clock,
            frozen_max: FROZEN_MAX,
            current: Mutex::default(),
        };
        renewed.current()?;
        Ok(renewed)
    }

    /// Sets the total frozen time after which a client is replaced.
    pub fn with_frozen_max(self, frozen_max: Duration) -> Self {
        Self { frozen_max, ..self }
    }

    /// The client for the next request.
    pub fn current(&self) -> Result<Arc<T>, E> {
        let mut current = self.current.lock();
        if let Some((client, age)) = &*current
            && age.frozen() < self.frozen_max
        {
            return Ok(client.clone());
        }
        let client = Arc::new((self.build)()?);
        *current = Some((client.clone(), Stopwatch::start(&self.clock)));
        Ok(client)
    }

    /// Gives this client to no further request. Its running requests continue.
    pub fn discard(&self, client: &Arc<T>) {
        self.current
            .lock()
            .take_if(|(current, _)| Arc::ptr_eq(current, client));
    }
}

impl<T, E> std::fmt::Debug for RenewableClient<T, E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Renewed").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    fn numbered(clock: &Clock) -> RenewableClient<u32, ()> {
        let next = AtomicU32::new(0);
        RenewableClient::new(clock.clone(), move || {
            Ok(next.fetch_add(1, Ordering::SeqCst))
        })
        .unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn time_passes_if_one_clock_stops_or_is_set_back() {
        let clock = Clock::manual(1_000_000);
        let age = Stopwatch::start(&clock);
        clock.step_ms(5_000);
        assert_eq!(age.elapsed(), Duration::from_secs(5));
        clock.step_ms(-60_000);
        tokio::time::advance(Duration::from_secs(7)).await;
        assert_eq!(age.elapsed(), Duration::from_secs(7));
    }

    #[tokio::test(start_paused = true)]
    async fn short_freezes_add_up_and_running_time_does_not_count() {
        let clock = Clock::manual(0);
        let client = numbered(&clock);
        clock.advance_ms(3_600_000);
        tokio::time::advance(Duration::from_secs(3_600)).await;
        let after_freezes = [0, 9_000, 9_000, 9_000, 9_000, 1_800_000].map(|ms| {
            clock.step_ms(ms);
            *client.current().unwrap()
        });
        assert_eq!(after_freezes, [0, 0, 0, 1, 1, 2]);
    }

    #[test]
    fn a_client_that_is_discarded_twice_is_replaced_once() {
        let client = numbered(&Clock::manual(0));
        let first = client.current().unwrap();
        for _ in 0..2 {
            client.discard(&first);
            assert_eq!(*client.current().unwrap(), 1);
        }
    }
}
