//! Services of the process: memory budget, priorities, timeouts, freezes, long computations, telemetry, the terminal.
//!
//! Nothing here knows about streams. These modules keep a process working when clients send more than fits into memory,
//! when a computation would block other requests, or when Lambda freezes it between two steps.

mod cgroup;
pub(crate) mod concurrent;
pub(crate) mod cpu;
pub mod memory;
pub(crate) mod notice;
pub(crate) mod pool;
pub(crate) mod priority;
pub mod progress;
pub(crate) mod question;
pub(crate) mod request_memory;
pub(crate) mod reserve;
pub mod telemetry;
pub(crate) mod text_input;
pub(crate) mod timeout;

pub(crate) use leat_events::runtime::{
    backoff, beside, crypto, executable, freeze, invocation_time, proxy, task,
};
