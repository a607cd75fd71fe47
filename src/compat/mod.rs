//! Paths and items that only programs written for earlier releases need.
//!
//! A module offers them with one line, `pub use crate::compat::<module>::*;`. Nothing else imports `compat`.

mod aws_client;
mod methods;
mod probe;

/// Modules that were at the top of the crate.
pub(crate) mod root {
    pub use crate::config::root_token;
    pub use crate::runtime::{memory, telemetry};
    pub use crate::tools::{backup, inspect, recover, repair, setup};
}

/// Former items of `service::s2`.
pub(crate) mod service_s2 {
    pub use crate::service::events::{EventReader, Events};
}

/// Former items of `store`.
pub(crate) mod store {
    pub use crate::compat::aws_client::{AwsClient, AwsError, AwsResponse};
    pub use crate::compat::probe::probe;
}
