//! Settings of a Lambda Web Function.
//!
//! AWS does not tell the process its timeout, so a variable must repeat it. If that value is too high, AWS cuts
//! responses off before Leat ends them.

use std::{ops::RangeInclusive, time::Duration};

use crate::cli::common::flags::LambdaArgs;
use crate::cli::config::{Checked, Command, Lookup, ServiceConfig};
use crate::process::checker::Checker;

/// The address on which AWS expects the server.
const ENDPOINT: &str = "AWS_LAMBDA_HTTP_ENDPOINT";
/// The timeout of the function, which AWS does not tell the process.
pub(crate) const TIMEOUT: &str = "LEAT_WEB_TIMEOUT_SECS";
/// The name of the function, which AWS does not tell the process.
pub(crate) const NAME: &str = "LEAT_WEB_FUNCTION_NAME";

const TIMEOUT_SECS: RangeInclusive<u64> = 1..=900;
/// The timeout that AWS uses if the function sets none.
const TIMEOUT_SECS_DEFAULT: u64 = 30;
const NAME_DEFAULT: &str = "leat-web";
/// The default memory budget. It is small because AWS bills the memory in use even while the process is idle, and
/// caches fill half of the budget and then stay full.
const MEMORY_MIB_DEFAULT: &str = "256";

/// Settings of a Web Function. All values are valid.
#[derive(Debug)]
pub(crate) struct WebFunctionConfig {
    pub(crate) listen: String,
    /// Time after which AWS cuts a response.
    pub(crate) timeout: Duration,
    /// Name of the function in its metrics.
    pub(crate) name: String,
    /// Settings shared with servers and classic functions.
    pub(crate) service: ServiceConfig,
}

/// Checks the variables of a Web Function. It takes those of a classic function, and always streams its responses.
pub(crate) fn check(
    checker: &mut Checker<'_>,
    mut args: LambdaArgs,
    lookup: Lookup<'_>,
) -> Checked {
    if let Some(role) = lookup("LEAT_ROLE").filter(|role| role != "lambda") {
        checker.problem(format!(
            "LEAT_ROLE is `{role}`, but a Web Function only answers requests: remove the variable, or use a classic function"
        ));
    }
    let listen = lookup(ENDPOINT).unwrap_or_default();
    if listen.is_empty() {
        checker.problem(format!(
            "{ENDPOINT} is not set: a Web Function listens on this address, such as 0.0.0.0:3000"
        ));
    }
    let name = lookup(NAME).unwrap_or_else(|| NAME_DEFAULT.to_owned());
    let timeout_secs = lookup(TIMEOUT).map_or(TIMEOUT_SECS_DEFAULT, |text| {
        checker.number(TIMEOUT, &text, TIMEOUT_SECS)
    });
    let (stores, mut log) = checker.common(args.common);
    log.otlp_endpoint = checker.otlp_endpoint(args.service.otlp_endpoint.as_deref());
    args.service
        .memory_mib
        .get_or_insert_with(|| MEMORY_MIB_DEFAULT.to_owned());
    let config = WebFunctionConfig {
        listen,
        timeout: Duration::from_secs(timeout_secs),
        name,
        service: checker.service(args.service, None),
    };
    (Command::WebFunction(config), stores, log)
}
