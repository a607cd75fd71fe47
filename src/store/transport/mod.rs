//! How requests reach a store: connections, timeouts, retries and throttling.
//!
//! | file | content |
//! |---|---|
//! | `harmless`, `hedging` | which requests may be sent twice, and the second attempt beside a silent one |
//! | `limiter`, `pace` | the order and the rate of requests while S3 throttles |
//! | `renewing` | new connections and sessions after a freeze, a reset or silence |
//! | `retry_budget` | limit on the retries of a process while S3 keeps refusing |
//! | `retrying` | wrapper that waits for the end of short outages |
//! | `silence` | timeouts for requests that make no progress |
//! | `sockets` | the HTTP client of a bucket, which limits handshakes and idle connections |
//! | `trouble` | why a running request takes long |

pub(super) mod harmless;
pub(super) mod hedging;
pub(super) mod limiter;
pub(super) mod pace;
pub(super) mod renewing;
pub(super) mod retry_budget;
pub(super) mod retrying;
pub(super) mod silence;
pub(super) mod sockets;
pub(super) mod trouble;
