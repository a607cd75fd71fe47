//! What operators see: the console, health checks, metrics, logs and traces.

mod console;
mod metrics;
mod observability;
mod traces;
