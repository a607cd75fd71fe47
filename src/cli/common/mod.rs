//! What several commands share.

pub(crate) mod flags;
pub(crate) mod output;
pub(crate) mod read_only;
pub(crate) mod selection;
pub(crate) mod signals;
pub(crate) mod store_url;
pub(crate) mod subscriptions;
