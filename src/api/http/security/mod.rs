//! Who may send a request: authentication, authorization, the rules for browsers, and the audit log.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod browser;
pub(crate) mod cors;
pub(crate) mod link;
pub(crate) mod namespace;
pub(crate) mod permitted_events;
pub(crate) mod protected;
pub(crate) mod rights;
pub(crate) mod root_token;
pub(super) mod scraper;
pub(crate) mod subscriptions;
