//! The errors of the service.
//!
//! | module | content |
//! |---|---|
//! | `common` | [`Error`], which every part of the service returns, with a variant for each cause |
//! | `denial`, `cause` | why a request is forbidden; what has failed below the service |
//! | `durable` | the further errors of Durable Streams |
//!
//! The APIs choose a status code by the variant alone. Messages quote requests, so no decision may depend on them.

mod cause;
mod common;
mod denial;
pub(super) mod durable;

pub use cause::{Cause, Source};
pub(crate) use common::stream_error;
pub use common::{Error, Result};
pub use denial::Denial;
