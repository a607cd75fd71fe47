//! Flags and settings of a Lambda function that answers requests. Doc comments on flags are `--help` texts.

use clap::Args;

use crate::cli::common::flags::{CommonArgs, LogConfig};
use crate::cli::common::service_flags::{
    ServiceArgs, ServiceConfig, check_delivery_queue, is_delivery_function,
};
use crate::lambda::Responses;
use crate::process::{AllowedReceivers, Checker, Stores, checker::LAMBDA_MEMORY};

const LAMBDA_NAME: &str = "AWS_LAMBDA_FUNCTION_NAME";
/// Variables that the Lambda runtime client needs.
const LAMBDA_VARIABLES: [&str; 4] = [
    "AWS_LAMBDA_RUNTIME_API",
    LAMBDA_NAME,
    "AWS_LAMBDA_FUNCTION_VERSION",
    LAMBDA_MEMORY,
];

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct LambdaArgs {
    /// How responses to Function URLs and REST APIs are sent: stream or buffer. It must match the gateway
    #[arg(long, env = "LEAT_RESPONSES", value_name = "MODE")]
    #[arg(help_heading = "Network", default_value = "stream")]
    responses: String,

    #[command(flatten)]
    pub(super) service: ServiceArgs,

    #[command(flatten)]
    pub(super) common: CommonArgs,
}

/// Settings of a classic function.
#[derive(Debug)]
pub(crate) struct LambdaConfig {
    /// Name of the function in its metrics.
    pub(crate) name: String,
    pub(crate) responses: Responses,
    /// Largest number of concurrent requests in this environment.
    pub(crate) concurrency_max: u32,
    pub(crate) function: FunctionConfig,
}

/// The settings that classic functions and Web Functions share.
#[derive(Debug)]
pub(crate) struct FunctionConfig {
    pub(crate) stores: Stores,
    pub(crate) service: ServiceConfig,
    /// URL of the queue of the delivery function.
    pub(crate) queue: Option<String>,
    pub(crate) receivers: AllowedReceivers,
    pub(crate) is_delivery_function: bool,
}

impl LambdaArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> (LambdaConfig, LogConfig) {
        let (stores, mut log) = self.common.check(checker);
        log.otlp_endpoint = self.service.check_otlp_endpoint(checker);
        let modes = [("stream", Responses::Stream), ("buffer", Responses::Buffer)];
        let config = LambdaConfig {
            name: checker.variable(LAMBDA_NAME).unwrap_or_default(),
            responses: checker.choose("--responses", &self.responses, modes),
            concurrency_max: check_environment(checker),
            function: FunctionConfig::check(checker, &self.service, stores),
        };
        (config, log)
    }
}

impl FunctionConfig {
    pub(super) fn check(checker: &mut Checker<'_>, args: &ServiceArgs, stores: Stores) -> Self {
        Self {
            stores,
            service: args.check(checker, None),
            queue: check_delivery_queue(checker),
            receivers: args.check_receivers(checker),
            is_delivery_function: is_delivery_function(checker),
        }
    }
}

/// Checks the variables of AWS Lambda and returns the largest number of concurrent requests.
fn check_environment(checker: &mut Checker<'_>) -> u32 {
    for name in LAMBDA_VARIABLES {
        if checker.variable(name).is_none() {
            checker.problem(format!(
                "{name} is not set: `leat lambda` only runs inside AWS Lambda"
            ));
        }
    }
    if let Some(text) = checker.variable(LAMBDA_MEMORY)
        && text.parse::<u16>().is_err()
    {
        checker.problem(format!(
            "{LAMBDA_MEMORY} is `{text}`; it must be a number of megabytes"
        ));
    }
    let concurrency_max = checker
        .variable("AWS_LAMBDA_MAX_CONCURRENCY")
        .and_then(|text| text.parse().ok());
    concurrency_max.unwrap_or(1).max(1)
}
