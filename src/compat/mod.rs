//! Paths and items that only programs written for earlier releases need.
//!
//! A module offers them with one line, `pub use crate::compat::<module>::*;`. Nothing else imports `compat`.
//! Methods need no import. So the wrappers of the service are deprecated while the unit tests are compiled: a call from
//! within this crate is then a warning, which fails CI, and other programs see no warning.

mod aws_client;
mod denial;
mod durable_error;
mod methods;
mod metrics;
mod probe;
#[cfg_attr(test, deprecated = "call the part of the service directly")]
mod service;
#[cfg_attr(test, deprecated = "call the method that this one wraps")]
mod service_parts;

/// Modules that were at the top of the crate.
pub(crate) mod root {
    pub use crate::config::root_token;
    pub use crate::runtime::{memory, telemetry};
    pub use crate::tools::{inspect, recover, repair, setup};
}

/// Former items of `service::durable`.
pub(crate) mod service_durable {
    pub use crate::compat::durable_error::{Error, Result};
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

/// Former items of `runtime::telemetry`.
pub(crate) mod telemetry {
    pub use crate::compat::metrics::start_metrics;
}
