//! Waits until it is this process's turn to commit a stream.
//!
//! The writer polls the manifest until the writers ahead of it have committed (`turns.rs`), or have been silent for too
//! long. Its batches stay in the queue meanwhile, so the commit also takes those that arrive during the wait. A failed poll
//! only ends the wait: the commit that follows reports what is wrong.

use std::time::Duration;

use crate::engine::context::Context;
use crate::engine::inbox::pace::Pace;
use crate::engine::inbox::policy::Contention;
use crate::engine::versions::Versions;
use crate::types::time::{Deadline, monotonic};

/// Time without a commit after which a writer skips the one before it, in durations of a PUT.
const SILENCE_PUTS: f64 = 1.75;
/// Replaces [`SILENCE_PUTS`] for a writer that hardly ever pauses.
const SATURATED_SILENCE_PUTS: f64 = 3.0;
/// Additional silence for each further writer that is skipped, in durations of a PUT.
const STAGGER_PUTS: f64 = 0.75;
/// Mean pause between its groups below which a writer hardly ever pauses, in durations of a PUT.
const SATURATED_PAUSE_PUTS: f64 = 0.25;
/// Delay before each poll of the manifest, in durations of a PUT.
const POLL_PUTS: f64 = 0.25;
/// Replaces [`POLL_PUTS`] for the writer whose turn comes next.
const NEXT_POLL_PUTS: f64 = 0.0625;
/// The fraction of its remaining time for which a group waits for its turn.
const WAIT_DIVISOR: u32 = 6;

/// Waits for the turn of this process if the writers of the stream take turns, and notes in `contention` that it has come.
/// `deadline` is the earliest one of the queued batches. Most of its time is left for their commit.
pub(crate) async fn wait_for_turn(
    versions: &Versions,
    contention: &mut Contention,
    deadline: Deadline,
) {
    if !suits_turns(versions, contention) {
        contention.turns.abstain();
        return;
    }
    let waited = tokio::time::timeout(
        deadline.remaining() / WAIT_DIVISOR,
        wait(versions, contention),
    )
    .await;
    match waited {
        Ok(Some(())) => contention.begin_turn(),
        Ok(None) => {}
        Err(_elapsed) => contention.give_up_turn(),
    }
}

/// Whether this writer would commit directly to the manifest, and its groups are small enough for turns.
fn suits_turns(versions: &Versions, contention: &Contention) -> bool {
    let Context { clock, options, .. } = &versions.shared.context;
    let Some(known) = versions.known() else {
        return false;
    };
    let writers = contention.count_writers(&known.doc, clock.now_ms());
    let inline_max = options.manifest_limits.inline_bytes_max;
    versions.own_journal().is_none()
        && options.conflicts_before_inbox > 0
        && !contention.turns.overflows_tail(writers, inline_max)
}

/// The number of writers whose turns come first in the known version, or `None` if this process takes no turns.
pub(crate) fn writers_ahead(versions: &Versions, contention: &Contention) -> Option<usize> {
    let known = versions.known_live().ok()?;
    contention.writers_ahead(&known.doc, versions.shared.clock.now_ms())
}

/// Returns `None` as soon as a version shows that this process takes no turns, or if the stream cannot be loaded.
async fn wait(versions: &Versions, contention: &mut Contention) -> Option<()> {
    let put = versions.latency().estimate();
    let mut ahead = writers_ahead(versions, contention)?;
    if !contention.follows_at_once(put) && !versions.is_known_within(versions.get_time()) {
        versions.refresh().await.ok()?;
        ahead = writers_ahead(versions, contention)?;
    }

    // The silence may have begun while this writer was idle. The last commit ended about a PUT after its arrival time.
    let arrival_ms = versions.known()?.doc.log.last_arrival_ms;
    let age = Duration::from_millis(versions.shared.clock.now_ms().saturating_sub(arrival_ms));
    let silence = age.saturating_sub(put).min(contention.pace.pause());
    let mut skip_at =
        monotonic() + silence_max(&contention.pace, ahead, put).saturating_sub(silence);
    while monotonic() < skip_at {
        let delay = put.mul_f64(if ahead > 1 { POLL_PUTS } else { NEXT_POLL_PUTS });
        // A GET may finish after the silence has ended, because cancelling it would close its connection.
        let longest = (skip_at + put).saturating_duration_since(monotonic());
        match tokio::time::timeout(longest, poll(versions, delay)).await {
            Ok(polled) => polled?,
            Err(_elapsed) => break,
        }
        let still_ahead = writers_ahead(versions, contention)?;
        if still_ahead == ahead {
            continue;
        }
        contention.turns.competed();
        if still_ahead > ahead {
            // This writer was skipped, and does not wait for another round.
            break;
        }
        ahead = still_ahead;
        skip_at = monotonic() + silence_max(&contention.pace, ahead, put);
    }
    Some(())
}

/// The time without a commit after which a writer skips the writers ahead of it. A turn usually takes little more than a
/// PUT. The times are staggered, so that the waiting writers do not all commit at once.
fn silence_max(pace: &Pace, writers_ahead: usize, put: Duration) -> Duration {
    let Some(further) = writers_ahead.checked_sub(1) else {
        return Duration::ZERO;
    };
    // If this writer always has batches, the others probably do too, and a silent one is late rather than idle.
    let puts = if pace.mean_pause() < put.mul_f64(SATURATED_PAUSE_PUTS) {
        SATURATED_SILENCE_PUTS
    } else {
        SILENCE_PUTS
    };
    put.mul_f64(puts + STAGGER_PUTS * further as f64)
}

/// Loads the manifest after `delay`, unless a reader in this process finds a new version first.
async fn poll(versions: &Versions, delay: Duration) -> Option<()> {
    let mut known = versions.watch();
    let load = async {
        tokio::time::sleep(delay.max(Duration::from_millis(1))).await;
        versions.refresh().await
    };
    tokio::select! {
        biased;
        changed = known.changed() => changed.ok(),
        loaded = load => loaded.ok().map(drop),
    }
}
