//! The kinds of receivers, what they are sent, and what their responses mean.
//!
//! | file | content |
//! |---|---|
//! | `outcome` | what follows from the response of a receiver |
//! | `webhooks`, `queues`, `local_handler` | the three kinds of receivers |
//! | `payload`, `signing`, `secrets` | what receivers get, its signature, and their credentials |

pub(super) mod local_handler;
pub(super) mod outcome;
pub(super) mod payload;
pub(super) mod queues;
pub(super) mod secrets;
pub(super) mod signing;
pub(super) mod webhooks;
