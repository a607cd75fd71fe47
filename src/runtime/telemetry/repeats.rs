//! Limits the rate of warnings that each request could cause.

use std::time::Duration;

use parking_lot::Mutex;

use crate::types::time::Deadline;

/// Time after which a warning about the same subject is logged again.
const INTERVAL: Duration = Duration::from_secs(60);
/// Most subjects that get a warning in one interval.
const SUBJECTS_MAX: usize = 20;

/// The subjects of recent warnings of one kind, such as the ids of expired tokens.
#[derive(Debug)]
pub(crate) struct RecentWarnings(Mutex<Vec<(String, Deadline)>>);

impl RecentWarnings {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Calls `warn`, unless this subject, or too many others, have had a warning in the last minute.
    pub(crate) fn limit(&self, subject: &str, warn: impl FnOnce()) {
        let mut recent = self.0.lock();
        recent.retain(|(_, quiet_until)| !quiet_until.has_passed());
        if recent.len() < SUBJECTS_MAX && recent.iter().all(|(known, _)| known != subject) {
            recent.push((subject.to_owned(), Deadline::after(INTERVAL)));
            drop(recent);
            warn();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_limited_number_of_subjects_get_one_warning_a_minute() {
        let recent = RecentWarnings::new();
        for _ in 0..2 {
            let mut warned = Vec::new();
            for subject in (0..100).map(|request| request / 2) {
                recent.limit(&format!("{subject}"), || warned.push(subject));
            }
            assert_eq!(warned, Vec::from_iter(0..SUBJECTS_MAX));
            tokio::time::advance(INTERVAL * 2).await;
        }
    }
}
