//! The header `Date` of responses, by which a process corrects its clock.

use std::fmt;
use std::time::Duration;

use leat::types::time::Clock;

/// Time between the sending of a request and the date of its response.
const ONE_WAY: Duration = Duration::from_millis(3);

pub(super) struct Dates {
    /// Clock of the process.
    pub(super) observer: Clock,
    /// Time of the store.
    pub(super) store_ms: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl fmt::Debug for Dates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dates")
    }
}

impl Dates {
    /// Waits until a request has reached the store. Returns a function that shows the date of its response to the process.
    pub(super) async fn begin_request(&self) -> impl FnOnce() {
        let observe = self.observer.expect_date();
        tokio::time::sleep(ONE_WAY).await;
        let date_ms = (self.store_ms)() / 1_000 * 1_000;
        move || observe(date_ms)
    }
}
