//! Remembers which warnings a process has logged, so that a mistake in each request does not flood the log.

use std::collections::BTreeSet;

use parking_lot::Mutex;

/// Subjects can come from requests, so their number needs a limit. Beyond it, warnings are logged again.
const SUBJECTS_MAX: usize = 1_000;

/// The subjects of one kind of warning, such as the types or models that it has named.
pub(super) struct WarnedSubjects(Mutex<BTreeSet<String>>);

impl WarnedSubjects {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeSet::new()))
    }

    /// Calls `warn`, unless the subject has had its warning.
    pub(super) fn once(&self, subject: &str, warn: impl FnOnce()) {
        let mut subjects = self.0.lock();
        if subjects.contains(subject) {
            return;
        }
        if subjects.len() >= SUBJECTS_MAX {
            subjects.clear();
        }
        subjects.insert(subject.to_owned());
        drop(subjects);
        warn();
    }
}
