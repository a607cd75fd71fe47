//! Reads and compares records, for backups, restores, repairs and untrims.
//!
//! | file | content |
//! |---|---|
//! | `loss` | finds the saved records that a stream has lost |
//! | `saved_rows` | looks up single rows of a generation |
//! | `feed_copies`, `new_chunk` | read records from a feed, and collect them into chunks |

pub(super) mod feed_copies;
pub(super) mod loss;
pub(super) mod new_chunk;
pub(super) mod saved_rows;
