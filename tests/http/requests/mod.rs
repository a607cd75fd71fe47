//! What all routes have in common: bodies, errors, time limits, and the OpenAPI document.

mod bodies;
mod definite_errors;
mod errors;
mod long_lists;
mod openapi;
mod other_event_stores;
mod other_servers;
mod time_limits;
mod typos_and_proxies;
