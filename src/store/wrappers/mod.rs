//! Stores that add one behaviour to another store.
//!
//! | file | content |
//! |---|---|
//! | `bounded` | wrapper that limits concurrent requests |
//! | `bulk` | wrapper whose requests yield to all others while S3 throttles |
//! | `express` | wrapper that keeps some objects in a second, faster store |
//! | `metered` | wrapper that counts requests |
//! | `quirks` | workarounds for stores whose `If-Match` differs from that of S3 |
//! | `read_only` | wrapper that refuses all writes |

pub(super) mod bounded;
pub(super) mod bulk;
pub(super) mod express;
pub(super) mod metered;
pub(super) mod quirks;
pub(super) mod read_only;
