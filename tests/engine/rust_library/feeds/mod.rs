//! A stream for each aggregate, with models, read models and sagas on the feed.

mod copies;
mod handlers;
mod scenarios;
mod setup;
mod wallet;
