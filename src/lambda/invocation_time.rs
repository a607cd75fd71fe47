//! How much time an application's own Lambda function has for a request or a batch of messages.
//!
//! The library's handlers must respond before AWS ends the invocation, or the events that they have finished would come
//! again. `lambda_http` puts the deadline and the arrival time into the extensions of a request.

use std::time::Duration;

use http::Extensions;
use lambda_http::request::RequestContext;

use crate::lambda::TIME_MAX;
use crate::types::time::wall_ms;

/// A function keeps this much of its own time for the response.
const RESERVE: Duration = Duration::from_millis(500);
/// A request that seems older comes from a sample event.
const AGE_MS_MAX: u64 = 300_000;

/// Subtracts a reserve, which takes at most a tenth of the time.
pub(crate) fn without_reserve(time: Duration, reserve: Duration) -> Duration {
    time - reserve.min(time / 10)
}

/// The time for work in an invocation with this deadline. Emulators can send no deadline, or one far in the past.
pub(crate) fn time_until(deadline_ms: u64) -> Duration {
    let now_ms = wall_ms();
    if deadline_ms.saturating_add(AGE_MS_MAX) < now_ms {
        return TIME_MAX;
    }
    let left = Duration::from_millis(deadline_ms.saturating_sub(now_ms));
    without_reserve(left.min(TIME_MAX), RESERVE)
}

/// The time for work in the invocation of a request. Outside of Lambda, it is the longest time of any function.
pub(crate) fn time_left_in(extensions: &Extensions) -> Duration {
    let context = extensions.get::<lambda_runtime::Context>();
    context.map_or(TIME_MAX, |context| time_until(context.deadline))
}

/// The time since the gateway has got a request, which includes a cold start. It is zero if it is unknown.
pub(crate) fn age_of(extensions: &Extensions) -> Duration {
    let arrival_ms = match extensions.get() {
        Some(RequestContext::ApiGatewayV1(context)) => context.request_time_epoch,
        Some(RequestContext::ApiGatewayV2(context)) => context.time_epoch,
        _ => 0,
    };
    match wall_ms().saturating_sub(arrival_ms.unsigned_abs()) {
        age_ms @ ..=AGE_MS_MAX => Duration::from_millis(age_ms),
        _ => Duration::ZERO,
    }
}
