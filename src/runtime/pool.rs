//! Pools of HTTP connections that are replaced before they hand out connections which their server has closed.
//!
//! S3 and many receivers of webhooks close a connection that has been idle for five or six seconds. A frozen process can
//! miss that, and gets a reset when it uses the connection. It would then try the dead connections one by one, and each
//! write among those attempts would have an unknown outcome. Three rules prevent that:
//!
//! - The client closes a connection that has been idle for [`IDLE_TIMEOUT`].
//! - That timer may stop during a freeze, so the pool is replaced once its frozen time adds up to the same duration. The
//!   time since the last request would not do, because one connection can stay in use while the others die.
//! - After a reset, the pool is replaced unless it has had a response within [`ALIVE_FOR`].

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::runtime::freeze::{RenewableClient, Stopwatch};
use crate::types::time::Clock;

/// How long the client of a [`Pool`] must keep an idle connection at most.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
/// Time after a response in which a reset does not discard the pool, so that a busy server keeps its connections.
const ALIVE_FOR: Duration = Duration::from_secs(1);

/// An HTTP client with its connections.
#[derive(Debug)]
pub(crate) struct Pool<C> {
    pub(crate) client: C,
    /// Time since the last response, or since the pool was built. A server that resets every connection thus causes at most
    /// one new pool in [`ALIVE_FOR`].
    quiet: Mutex<Stopwatch>,
}

impl<C> Pool<C> {
    /// Counts a response as a sign that the connections are alive.
    pub(crate) fn note_response(&self) {
        self.quiet.lock().restart();
    }
}

/// Holds the current [`Pool`], and builds another one when its connections may be dead.
#[derive(Debug)]
pub(crate) struct RenewablePool<C, E>(RenewableClient<Pool<C>, E>);

impl<C, E> RenewablePool<C, E> {
    /// `build` must return a client without connections, whose idle timeout is [`IDLE_TIMEOUT`].
    pub(crate) fn new(
        clock: Clock,
        build: impl Fn() -> Result<C, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let pools = RenewableClient::new(clock.clone(), move || {
            Ok(Pool {
                client: build()?,
                quiet: Mutex::new(Stopwatch::start(&clock)),
            })
        })?;
        Ok(Self(pools.with_frozen_max(IDLE_TIMEOUT)))
    }

    /// The pool for the next request.
    pub(crate) fn current(&self) -> Result<Arc<Pool<C>>, E> {
        self.0.current()
    }

    /// Gives this pool to no further request. Its running requests continue.
    pub(crate) fn discard(&self, pool: &Arc<Pool<C>>) {
        self.0.discard(pool);
    }

    /// Discards a pool in which a connection has ended without a response, unless others have recently had one.
    pub(crate) fn discard_after_reset(&self, pool: &Arc<Pool<C>>) {
        let quiet = pool.quiet.lock().elapsed();
        if quiet >= ALIVE_FOR {
            self.discard(pool);
        }
    }
}
