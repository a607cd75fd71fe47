//! Warns of a doubtful setting once, although a process may read that setting many times.

use std::collections::BTreeSet;

use parking_lot::Mutex;

/// Logs a warning, unless this process has already logged it. Each text stays in memory, so it may depend only on settings.
pub(crate) fn warn_once(text: &str) {
    static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let is_new = LOGGED.lock().insert(text.to_owned());
    if is_new {
        tracing::warn!("{text}");
    }
}
