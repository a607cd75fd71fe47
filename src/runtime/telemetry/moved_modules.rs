//! The paths that modules had in earlier releases, which log filters can still name.

/// Modules that have moved: the path in an earlier release, and the current path. A filter may name either.
pub(super) const MOVED_MODULES: &[(&str, &str)] = &[
    ("leat::api::http::audit", "leat::api::http::security::audit"),
    ("leat::api::http::auth", "leat::api::http::security::auth"),
    (
        "leat::api::http::root_token",
        "leat::api::http::security::root_token",
    ),
    (
        "leat::api::http::scraper",
        "leat::api::http::security::scraper",
    ),
    (
        "leat::api::http::streamed",
        "leat::api::http::response::streamed",
    ),
    ("leat::cpu", "leat::runtime::cpu"),
    ("leat::engine::append::combine", "leat::engine::contention"),
    ("leat::engine::append::inbox", "leat::engine::contention"),
    (
        "leat::engine::append::roll",
        "leat::engine::append::uploads::roll",
    ),
    (
        "leat::engine::journal::log",
        "leat::engine::journal::entry_store",
    ),
    (
        "leat::engine::query::segments",
        "leat::engine::query::segment_object",
    ),
    ("leat::engine::stream::index", "leat::engine::events::index"),
    (
        "leat::engine::stream::rewrite",
        "leat::engine::events::rewrite",
    ),
    (
        "leat::engine::stream::states",
        "leat::engine::events::states",
    ),
    (
        "leat::engine::versions::hint",
        "leat::engine::versions::yield_request",
    ),
    ("leat::engine::versions::journal", "leat::engine::journal"),
    (
        "leat::engine::versions::journal::log",
        "leat::engine::journal::entry_store",
    ),
    ("leat::engine::versions::places", "leat::engine::places"),
    ("leat::freeze", "leat::runtime::freeze"),
    ("leat::inspect", "leat::tools::inspect"),
    ("leat::memory", "leat::runtime::memory"),
    ("leat::recover", "leat::tools::recover"),
    ("leat::repair", "leat::tools::repair"),
    ("leat::root_token", "leat::config::root_token"),
    (
        "leat::service::feed::hints",
        "leat::service::feed::evidence",
    ),
    (
        "leat::service::subscriptions::handler_checks",
        "leat::service::subscriptions::sending::handler_checks",
    ),
    (
        "leat::service::subscriptions::local_handler",
        "leat::service::subscriptions::receivers::local_handler",
    ),
    (
        "leat::service::subscriptions::losses",
        "leat::service::subscriptions::reading::losses",
    ),
    (
        "leat::service::subscriptions::scheduler",
        "leat::service::subscriptions::sending::scheduler",
    ),
    (
        "leat::service::subscriptions::sender",
        "leat::service::subscriptions::sending::sender",
    ),
    (
        "leat::service::subscriptions::server",
        "leat::service::subscriptions::sending::server",
    ),
    (
        "leat::service::subscriptions::signing",
        "leat::service::subscriptions::receivers::signing",
    ),
    ("leat::setup", "leat::tools::setup"),
    (
        "leat::storage::stream_notes",
        "leat::storage::damage::stream_notes",
    ),
    ("leat::store::credentials", "leat::store::aws::credentials"),
    ("leat::store::metered", "leat::store::wrappers::metered"),
    ("leat::store::pace", "leat::store::transport::pace"),
    (
        "leat::store::profile_check",
        "leat::store::aws::profile_check",
    ),
    (
        "leat::store::profile_keys",
        "leat::store::aws::profile_keys",
    ),
    ("leat::store::renewing", "leat::store::transport::renewing"),
    ("leat::stores", "leat::config::stores"),
    ("leat::sweeper::event_index", "leat::sweeper::events::index"),
    ("leat::telemetry", "leat::runtime::telemetry"),
    ("leat::timeout", "leat::runtime::timeout"),
    ("leat::tools::backup", "leat::backup"),
    ("leat::transfer", "leat::tools::transfer"),
];

/// The module that logs the failures of all requests.
pub(super) const FAILURE_MODULE: &str = "leat::api::http::failure";
/// The modules that each logged some of those failures in earlier releases.
pub(super) const EARLIER_FAILURE_MODULES: [&str; 6] = [
    "leat::api::durable::error",
    "leat::api::http::auth",
    "leat::api::http::error",
    "leat::api::http::response_compression",
    "leat::api::s2::error",
    "leat::api::v1::error",
];
