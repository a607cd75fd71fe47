//! Limits the retries of a process while a store keeps refusing requests.
//!
//! The limiter only slows down busy processes. A fleet of quiet ones, such as the instances of a function, would still
//! multiply its load by retries. So each refusal takes a token for its retry, and accepted requests earn the tokens back.
//!
//! The retries themselves happen in several layers above. So the budget acts on the refusal: it passes the response on,
//! holds it back for a pause, or replaces it by [`OverBudget`], which no layer retries. See `docs/design/throttling.md`.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use metrics::counter;
use parking_lot::Mutex;

use crate::runtime::priority::Priority;
use crate::runtime::telemetry::STORE_THROTTLED;
use crate::store::OUTAGE_WAIT;
use crate::types::id::random_below;
use crate::types::time::Deadline;

/// Tokens of a full budget.
const TOKENS_MAX: f64 = 20.0;
/// Tokens that an accepted request earns. So the budget lasts while the store refuses up to a third of the requests.
const EARNED_PER_SUCCESS: f64 = 0.5;
/// Tokens that only the requests which decide a commit may use.
const RESERVED_FOR_COMMITS: f64 = 5.0;
/// Tokens that only operations which have begun may use, including those for commits.
const RESERVED_FOR_ADMITTED: f64 = 10.0;
/// Time without a refusal after which the budget is full again.
const REFILLED_AFTER: Duration = Duration::from_secs(15);
/// Shortest pause before a retry that has no token.
const PAUSE_MS_MIN: u64 = 750;
/// Longest random addition to that pause.
const PAUSE_JITTER_MS: u64 = 500;

/// Error of a request that the store has answered with this status, and that must not be retried.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the store responded with {0}, and has refused too many requests for another retry")]
pub(crate) struct OverBudget(pub(crate) StatusCode);

/// The budget of one process for its retries to one store.
#[derive(Debug, Default)]
pub(crate) struct RetryBudget {
    /// `None` while the budget is full.
    balance: Mutex<Option<Balance>>,
    /// Each request that decides a commit holds a clone during its pause.
    paused_commits: Arc<()>,
}

#[derive(Debug)]
struct Balance {
    tokens: f64,
    /// Retries without a token are free until this time, so that a short outage still only delays requests. It is set
    /// when the first retry lacks a token.
    free_until: Option<Deadline>,
    refilled_at: Deadline,
}

impl RetryBudget {
    pub(crate) fn count_success(&self) {
        let mut balance = self.balance.lock();
        if let Some(balance) = &mut *balance {
            balance.tokens += EARNED_PER_SUCCESS;
        }
        balance.take_if(|balance| balance.tokens >= TOKENS_MAX);
    }

    /// Pays for the retry of a refused request. Without a token, a client's first request fails, and any other pauses.
    pub(crate) async fn pay(
        &self,
        priority: Priority,
        status: StatusCode,
    ) -> Result<(), OverBudget> {
        if self.try_take_token(priority) {
            return Ok(());
        }
        counter!(STORE_THROTTLED, "outcome" => "over_budget").increment(1);
        if priority == Priority::New {
            return Err(OverBudget(status));
        }
        let _paused = (priority == Priority::Deciding).then(|| self.paused_commits.clone());
        let pause_ms = PAUSE_MS_MIN + random_below(PAUSE_JITTER_MS);
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        Ok(())
    }

    /// Whether open commits lack tokens. A further write would then probably end with an unknown outcome, too.
    pub(crate) fn has_starving_commits(&self) -> bool {
        let is_low = |balance: &Balance| balance.tokens < RESERVED_FOR_COMMITS;
        Arc::strong_count(&self.paused_commits) > 1
            && self.balance.lock().as_ref().is_some_and(is_low)
    }

    fn try_take_token(&self, priority: Priority) -> bool {
        let reserved = match priority {
            Priority::Deciding => 0.0,
            Priority::Admitted | Priority::Blocking => RESERVED_FOR_COMMITS,
            Priority::New | Priority::Background | Priority::Bulk => RESERVED_FOR_ADMITTED,
        };
        let refilled_at = Deadline::after(REFILLED_AFTER);
        let mut balance = self.balance.lock();
        balance.take_if(|balance| balance.refilled_at.has_passed());
        let balance = balance.get_or_insert(Balance {
            tokens: TOKENS_MAX,
            free_until: None,
            refilled_at,
        });
        balance.refilled_at = refilled_at;
        if balance.tokens >= reserved + 1.0 {
            balance.tokens -= 1.0;
            return true;
        }
        let free_until = balance
            .free_until
            .get_or_insert(Deadline::after(OUTAGE_WAIT));
        !free_until.has_passed()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// The retries that this priority gets at once, up to 100.
    fn retries(budget: &RetryBudget, priority: Priority) -> usize {
        (0..100)
            .take_while(|_| budget.try_take_token(priority))
            .count()
    }

    async fn after_a_long_outage() -> RetryBudget {
        let budget = RetryBudget::default();
        assert_eq!(retries(&budget, Priority::New), 100, "it may be short");
        tokio::time::sleep(OUTAGE_WAIT).await;
        budget
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_tokens_are_for_open_commits() {
        use Priority::{Admitted, Bulk, Deciding, New};
        let budget = after_a_long_outage().await;
        let granted = [New, Bulk, Admitted, Deciding].map(|priority| retries(&budget, priority));
        assert_eq!(granted, [0, 0, 5, 5]);

        let mut commit = budget
            .pay(Deciding, StatusCode::SERVICE_UNAVAILABLE)
            .boxed();
        assert!(futures::poll!(&mut commit).is_pending());
        assert!(budget.has_starving_commits());
        commit.await.unwrap();
        assert!(!budget.has_starving_commits());
    }

    #[tokio::test(start_paused = true)]
    async fn an_empty_budget_fails_only_new_operations_and_is_refilled() {
        let budget = after_a_long_outage().await;
        let status = StatusCode::SERVICE_UNAVAILABLE;
        budget.pay(Priority::New, status).await.unwrap_err();
        budget.pay(Priority::Bulk, status).await.unwrap();
        for _ in 0..4 {
            budget.count_success();
        }
        assert_eq!(retries(&budget, Priority::New), 2);
        tokio::time::sleep(REFILLED_AFTER).await;
        assert_eq!(retries(&budget, Priority::New), 100);
    }
}
