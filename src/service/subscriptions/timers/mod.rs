//! Subscriptions that send each event at its own due time.
//!
//! `docs/design/timers.md` has the rules. `steps` moves the two cursors, and `search` finds timers in the event index.

mod search;
mod steps;

use std::time::Duration;

pub(super) use search::DueTimers;
pub(super) use steps::Steps;

use crate::engine::StreamIndex;
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::source::Source;
use crate::storage::format::subscription::{Cursor, Subscription};
use crate::types::time::{Deadline, rfc3339};
use crate::types::{display::duration, due::DueTime, error::describe};

/// Time by which the clock of a subscription may be ahead before its status reports that.
const AHEAD_MS_MAX: u64 = 5 * 60_000;
/// Time by which the clock of a client may be ahead.
const CLIENT_AHEAD_MS_MAX: u64 = 60_000;
/// Time by which a client may set the clock back. Each minute of it may need a lookup.
const BACK_MS_MAX: u64 = 366 * 24 * 60 * 60_000;
/// Time of one run that builds the index, and the number of such runs.
const BUILD_TIME: Duration = Duration::from_secs(20);
const BUILDS_MAX: usize = 1_000;

/// Refuses a stream whose events expire.
pub(super) fn check_retention(source: &Source) -> Result<()> {
    let Some(secs) = source.retention_secs()? else {
        return Ok(());
    };
    Err(Error::invalid(format!(
        "timers need a stream with infinite retention, but this one deletes events after {}, even if they still wait: \
         change its `retention_policy`",
        duration(secs)
    )))
}

/// Fails if an operator must act so that all timers of a subscription come in time.
pub(super) fn check_health(source: &Source, doc: &Subscription) -> Result<()> {
    let Some(timers) = &doc.progress.timers else {
        return Ok(());
    };
    if timers.clock.due_ms() > source.subscriptions.context.now_ms() + AHEAD_MS_MAX {
        return Err(Error::invalid(format!(
            "a process with a wrong time has sent the timers until {}, and new ones can be late: \
             correct its time, and set `clock` to now",
            rfc3339(timers.clock.due_ms())
        )));
    }
    check_retention(source)
}

/// Checks the time to which a client sets the clock.
pub(super) fn resolve_clock(time: DueTime, now_ms: u64) -> Result<Cursor> {
    let allowed = now_ms.saturating_sub(BACK_MS_MAX)..=now_ms + CLIENT_AHEAD_MS_MAX;
    if !allowed.contains(&time.ms()) {
        return Err(Error::invalid(format!(
            "`clock` must lie within the last year, and it is {} now; got {}. `position` 0 sends all past timers again",
            rfc3339(now_ms),
            rfc3339(time.ms())
        )));
    }
    Ok(Cursor::start_of(time.second()).min(Cursor::after_due(now_ms)))
}

/// Builds the index of a restored stream. Without it, each search for timers would read all events.
pub(super) async fn build_index(source: &Source) {
    for _ in 0..BUILDS_MAX {
        let build = StreamIndex(&source.stream).complete(Deadline::after(BUILD_TIME));
        let built = Box::pin(build).await;
        match built.and_then(|built| built.map_or(Ok(true), |built| built.outcome)) {
            Ok(false) => {}
            Ok(true) => return,
            Err(error) => {
                tracing::warn!(
                    error = describe(&error),
                    stream = %source.stream.identity.name,
                    "cannot build the event index; timers can be late until a sweep has built it"
                );
                return;
            }
        }
    }
}
