//! The rules of `docs/design/followers.md`, through the routers of several processes in simulated time.
//!
//! `leaving_clients` runs the same followers with random disturbances.

mod costs;
mod endings;
pub(crate) mod fleet;
pub(crate) mod follower;
mod links;
mod positions;
