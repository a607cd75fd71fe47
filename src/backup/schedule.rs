//! Backups at an interval, in steps that each fit into an invocation of a function.

use std::time::Duration;

use crate::backup::{Backup, Copies, Error, Mode, Result, Summary, save::Series};
use crate::service::Service;
use crate::types::time::{Deadline, rfc3339};

/// A step that comes this much too early begins the next generation. Otherwise each would be one step later than the last.
const EARLY_MS: u128 = 5 * 60 * 1_000;

/// When generations are made and removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    pub(crate) interval: Duration,
    /// Age at which generations are pruned.
    pub(crate) keep_ms: Option<u64>,
}

impl Schedule {
    /// Works on the generation that is due, until the deadline at most, and yields the newest complete one. Fails for as long as
    /// an operator is needed.
    pub(crate) async fn step(
        &self,
        backup: &Backup,
        source: &Service,
        deadline: Deadline,
    ) -> Result<Option<Summary>> {
        let now_ms = source.engine().clock().now_ms();
        let age_ms = |started_ms: u64| u128::from(now_ms.saturating_sub(started_ms));
        let mut series = Series::find(&backup.0, source.engine(), None).await?;
        let is_late = |started_ms: &u64| age_ms(*started_ms) > self.interval.as_millis();
        let mut late = series.unfinished.as_ref().map(|run| run.doc.started_ms).filter(is_late);
        let last_ms = series.complete.as_ref().map_or(0, |last| last.started_ms);
        let work = async {
            let saved = match series.resume().await? {
                Some(saved) => saved,
                None if age_ms(last_ms) + EARLY_MS < self.interval.as_millis() => return Ok(()),
                None => series.start(Copies::Changes).await?,
            };
            late = None;
            tracing::info!("{}", saved.to_string().trim_end());
            if let Some(keep_ms) = self.keep_ms {
                let pruned = backup.prune(now_ms.saturating_sub(keep_ms), Mode::Apply).await?;
                tracing::info!("{}", pruned.to_string().trim_end());
            }
            Ok::<_, Error>(())
        };
        match tokio::time::timeout(deadline.remaining(), Box::pin(work)).await {
            Ok(done) => done?,
            Err(_elapsed) => tracing::info!("the time is over; a later invocation continues"),
        }
        if let Some(started) = late.map(rfc3339) {
            return Err(Error::Refused(format!(
                "the generation of {started} takes longer than the interval"
            )));
        }
        match series.complete.as_ref().map(Summary::from) {
            Some(newest) if newest.damage.count > 0 => {
                Err(Error::Refused(format!("the store is damaged; run `leat repair`:\n{}", newest.damage)))
            }
            newest => Ok(newest),
        }
    }
}
