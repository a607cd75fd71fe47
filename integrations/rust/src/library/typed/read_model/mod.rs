//! Read models: tables in the application's own database that follow a stream, its erasures and its restores.
//!
//! | module | content |
//! |---|---|
//! | `contract` | what the application implements |
//! | `checkpoint` | how far the tables are, and the text in which the application stores that |
//! | `source` | reads the steps that follow a checkpoint |
//! | `updater` | lets the application commit steps until its tables are current |
//!
//! See "Read models in Rust" in `docs/design/views.md`.

mod checkpoint;
mod contract;
mod source;
mod updater;

pub use contract::{ReadModel, Step};
pub(super) use source::QuerySource;
pub(super) use updater::Updater;
