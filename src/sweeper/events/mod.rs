//! The steps of a visit that maintain erasures, the event index and saved states.
//!
//! | file | content |
//! |---|---|
//! | `upkeep` | the one step by which a visit maintains saved states and the event index |
//! | `index` | completes the event index, and removes its unused segments |
//! | `erasure` | finishes erasures, and removes their last bytes |
//! | `states` | removes saved states that are outdated, or that an erasure has touched |

pub(super) mod erasure;
pub(super) mod index;
mod states;
pub(super) mod upkeep;
