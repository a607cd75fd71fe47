//! Streams, compresses and caches responses.

pub(crate) mod caching;
pub(crate) mod compression;
pub(crate) mod shared_events;
pub(crate) mod streamed;
pub(crate) mod throttle;
