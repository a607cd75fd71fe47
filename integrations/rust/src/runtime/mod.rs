//! Services of the process that the client and the server share: backoff, tasks, TLS, and time in AWS Lambda.
//!
//! Nothing here knows about streams.

pub mod backoff;
pub mod beside;
pub mod crypto;
pub mod executable;
pub mod freeze;
pub mod invocation_time;
pub mod proxy;
pub mod task;
