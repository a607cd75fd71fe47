//! The queries to which a link and its token limit a read of events (*pure*).

use crate::api::http::error::{Code, HttpError};
use crate::types::error::Invalid;
use crate::types::event::EventRead;
use crate::types::query::Query;

/// An event may be read if it matches each of these queries that exists.
#[derive(Clone, Debug)]
#[must_use = "the caller may read only what these queries permit"]
pub(crate) struct PermittedEvents {
    pub(super) of_link: Option<Query>,
    pub(super) of_token: Option<Query>,
}

impl PermittedEvents {
    /// Gives a read without a query the permitted one, and refuses a read that asks for more.
    pub(crate) fn limit(&self, read: &mut EventRead) -> Result<(), HttpError> {
        let Some(permitted) = self.of_link.as_ref().or(self.of_token.as_ref()) else {
            return Ok(());
        };
        if read.query == Query::all() {
            read.query = permitted.clone();
        }
        // Whoever has saved a state may have put more into it than its events show (I-44).
        read.state = None;
        self.check(&read.query)
    }

    /// Refuses a query that may match other events.
    pub(crate) fn check(&self, query: &Query) -> Result<(), HttpError> {
        // This bounds the time of the comparison.
        query
            .check()
            .map_err(|Invalid(why)| HttpError::new(Code::Invalid, why))?;
        for (holder, permitted) in [("link", &self.of_link), ("access token", &self.of_token)] {
            if let Some(permitted) = permitted
                && !query.is_within(permitted)
            {
                let permitted = serde_json::to_string(permitted).expect("a query is JSON");
                let why = format!(
                    "the {holder} only permits the events of the query {permitted}: give each item all tags of one of its items and no further types, or send no query"
                );
                return Err(HttpError::new(Code::PermissionDenied, why));
            }
        }
        Ok(())
    }
}
