//! The commands for operators.
//!
//! All but `events` work directly on the store, so no access token restricts them. Servers may run beside them, and
//! they may be interrupted at any point. `config/tools` has their options, and `commands` starts them.
//! Backups are a lower layer, `src/backup`, because a Lambda function makes them, too.
//!
//! | Module | Commands |
//! |---|---|
//! | `setup` | `leat setup` prepares a bucket |
//! | `inspect` | `leat inspect` shows and verifies a store |
//! | `repair` | `leat repair` rebuilds what is damaged |
//! | `recover` | `leat recover` continues after the loss of the express store |
//! | `retention` | `leat retention` changes how long a whole basin keeps its records |
//! | `transfer` | `leat export` and `leat import` |
//! | `events` | `leat events` reads, follows, appends and erases through a server |

pub(crate) mod events;
pub mod inspect;
pub mod recover;
pub mod repair;
pub(crate) mod retention;
pub mod setup;
pub(crate) mod transfer;
