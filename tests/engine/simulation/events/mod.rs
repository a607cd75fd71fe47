//! Reads by query and appends on a condition, compared with a plain scan of the first stream.
//!
//! | file | content |
//! |---|---|
//! | `clients` | the calls, and what they have sent and received |
//! | `batches` | appends that skip stored events, and their checks |
//! | `folds` | the calls with saved states, and their checks |
//! | `copies` | readers that keep events and follow erasures by marks, and their checks |
//! | `editions` | the check of the editions that pages have |
//! | `releases` | manifests as earlier releases write them |
//! | `observer` | scans the stream between calls, and harms it |
//! | `check` | the checks |

mod batches;
mod check;
mod clients;
mod copies;
mod editions;
mod folds;
mod observer;
mod releases;

pub(super) use self::check::{check, check_segments};
pub(super) use self::clients::{Answers, EventJob};
pub(super) use self::observer::{EventHarm, Observer};
pub(super) use self::releases::Release;
use super::ledger::Soundness;
use super::site::Site;

/// The stream with the events.
pub(super) const STREAM: usize = 0;

/// Harms the stream of events, and repairs it at once.
pub(super) fn harm(site: &mut Site, harm: EventHarm) {
    if site.observer.is_none() || !harm.is_possible(&site.world) {
        return;
    }
    // Segments can be made again, so their loss changes no answer.
    if harm != EventHarm::Segment {
        site.suffer(Soundness::Mended);
        site.ledger.lock().distrust_all();
    }
    site.advance(0);
    let is_harmed = site
        .observer
        .as_mut()
        .is_some_and(|observer| observer.harm(&site.world, harm));
    if is_harmed && harm == EventHarm::LoseExpressStore {
        // The manual demands that after a recovery.
        site.start_all();
    }
}
