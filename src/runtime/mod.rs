//! Services of the process: memory budget, timeouts, freezes, long computations, telemetry.

pub(crate) mod beside;
pub(crate) mod cpu;
pub(crate) mod freeze;
pub mod memory;
pub(crate) mod reserve;
pub mod telemetry;
pub(crate) mod timeout;
