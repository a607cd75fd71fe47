//! Paths and items that only programs written for earlier releases need.

/// Modules that were at the top of the crate.
pub(crate) mod root {
    pub use crate::config::root_token;
    pub use crate::runtime::{memory, telemetry};
    pub use crate::tools::{backup, inspect, recover, repair, setup};
}
