//! Recognises the log lines of dependencies that can contain a secret or a record.
//!
//! The log drops these lines, whatever filter the user has set. Leat's own errors name the same failures without the
//! content. Check these rules when you add or update a dependency that sees requests or credentials.

use tracing::{Level, Metadata};

/// Libraries that handle requests or keys, by the start of their names. At `trace`, some of them print whole messages.
const PROTOCOLS: [&str; 5] = ["aws_", "hyper", "lambda_", "reqwest", "rustls"];
/// The reader of `~/.aws/credentials`, which quotes a file that is not UTF-8, and lines that it cannot parse.
const PROFILE_READER: &str = "aws_runtime::env_config";
/// At `debug`, it quotes a malformed path, whose query can be a signed link.
const HTTP_2_SERVER: &str = "h2::server";
/// The fields in which the AWS SDK prints an error with its raw response, which can be one with credentials.
const SDK_ERROR_FIELDS: [&str; 3] = ["context", "err", "error"];

/// Whether an event or a span may be logged.
pub(super) fn is_safe(line: &Metadata<'_>) -> bool {
    let is_of = |prefix: &str| line.target().starts_with(prefix);
    let has_field = |name: &str| line.fields().field(name).is_some();
    let is_sensitive = is_of(PROFILE_READER)
        || *line.level() == Level::TRACE && PROTOCOLS.into_iter().any(is_of)
        || *line.level() == Level::DEBUG && is_of(HTTP_2_SERVER)
        || is_of("aws_") && SDK_ERROR_FIELDS.into_iter().any(has_field);
    !is_sensitive
}
