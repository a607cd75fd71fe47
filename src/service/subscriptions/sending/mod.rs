//! Runs deliveries: schedulers, senders, leases and attempts.
//!
//! | file | content |
//! |---|---|
//! | `sender`, `decisions`, `lease`, `attempt` | delivers one subscription: when, and what |
//! | `handler_checks` | expired leases of local handlers, and events that their process has not subscribed to |
//! | `scheduler` | runs the senders of one feed or stream |
//! | `idle_scans` | keeps the scans of idle senders between the invocations of a function |
//! | `schedulers` | the running schedulers of a server or a local handler |
//! | `server`, `takeover` | asks for rounds after the commits of a server, and when another one has stopped or crashed |
//! | `announcements` | collects the appends for which a function must ask for a delivery |

pub(super) mod announcements;
pub(super) mod attempt;
pub(super) mod decisions;
pub(super) mod handler_checks;
pub(super) mod idle_scans;
pub(super) mod lease;
pub(super) mod scheduler;
pub(super) mod schedulers;
pub(super) mod sender;
pub(super) mod server;
pub(super) mod takeover;
