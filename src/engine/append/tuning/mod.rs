//! Decisions that only affect how long an append takes, and how many requests it needs.

pub(super) mod route;
pub(super) mod window;
