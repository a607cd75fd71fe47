//! Reads the feed or stream that a subscription follows.
//!
//! | file | content |
//! |---|---|
//! | `delay`, `losses` | the events that must still wait, and those that are gone without a delivery |
//! | `source`, `reader` | the feed or stream that a subscription follows, and reads of its events |

pub(super) mod delay;
pub(super) mod losses;
pub(super) mod reader;
pub(super) mod source;
