//! Tests of the whole crate that need its private items. The others are in the top-level folder `tests`.

mod fuzz;
mod recovery;
pub(crate) mod simulated_time;
pub(crate) mod tls;
