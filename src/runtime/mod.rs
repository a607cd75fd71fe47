//! Services of the process: memory budget, timeouts, freezes, long computations, telemetry, the terminal.
//!
//! Nothing here knows about streams. These modules keep a process working when clients send more than fits into memory,
//! when a computation would block other requests, or when Lambda freezes it between two steps.

pub(crate) mod backoff;
pub(crate) mod beside;
mod cgroup;
pub(crate) mod concurrent;
pub(crate) mod cpu;
pub(crate) mod crypto;
pub(crate) mod freeze;
pub mod memory;
pub(crate) mod notice;
pub(crate) mod pool;
pub(crate) mod priority;
pub mod progress;
pub(crate) mod proxy;
pub(crate) mod question;
pub(crate) mod request_memory;
pub(crate) mod reserve;
pub(crate) mod task;
pub mod telemetry;
pub(crate) mod text_input;
pub(crate) mod timeout;
