//! Decides whether the token or link of a request permits an operation (*pure*).
//!
//! Authentication has already established the [`Client`]. A link permits only reads, and only what its signer's token
//! permits, too. Rights that are limited to a query count only if the handler declares with [`Keeps`] that it enforces
//! the query. So a handler that knows nothing of such limits refuses the client instead of showing all events.

use std::sync::Arc;

use crate::api::http::error::{Code, HttpError};
use crate::api::http::security::link::Claims;
use crate::types::access::{Names, Operation, Resource, Scope, StoredToken};
use crate::types::name::{ContainerName, StreamName};

type Result<T> = std::result::Result<T, HttpError>;

/// Why a token with `only_events` cannot use a route.
const CANNOT_KEEP_TO_QUERY: &str = " here: this request cannot keep to the query of its `only_events`, \
    with which it only reads, appends and erases events, saves states, signs links, and manages tokens";

/// Who has sent a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    /// Access token of the client or of the signer of its link; `None` if everything is permitted.
    pub(crate) token: Option<Arc<StoredToken>>,
    /// What the client's link permits, if it has one.
    pub(crate) link: Option<Claims>,
}

/// The query limits that a handler enforces. A right that is limited in any other way does not count in that handler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keeps {
    Nothing,
    /// The `only_events` of the token.
    ToOnlyEvents,
    /// Also those that limit only reads: the `read_events` of the token, and the query of the link.
    ToAllQueries,
}

impl Keeps {
    /// The token's permissions in a handler that enforces these query limits.
    fn scope(self, stored: &StoredToken) -> &Scope {
        match self {
            Self::Nothing => &stored.token.scope,
            Self::ToOnlyEvents | Self::ToAllQueries => stored.issued_scope(),
        }
    }
}

impl Client {
    /// Whether neither the token nor the link leaves out any stream of its basins.
    pub(crate) fn has_all_streams(&self) -> bool {
        self.token
            .as_ref()
            .is_none_or(|issued| issued.token.scope.streams == Names::Prefix(String::new()))
            && self
                .link
                .as_ref()
                .is_none_or(|link| link.include_all(&link.basin, ""))
    }

    /// Whether a query limits the client in a handler.
    pub(crate) fn is_limited(&self, keeps: Keeps) -> bool {
        let token = self.token.as_deref();
        let has_limited_reads = token.is_some_and(|token| token.read_events.is_some())
            || self.link.as_ref().is_some_and(|link| link.query.is_some());
        token.is_some_and(|token| token.only_events.is_some())
            || (has_limited_reads && keeps == Keeps::ToAllQueries)
    }

    /// Whether the client may append records that are marked as lost or erased. One such record concerns every entity
    /// of its stream, like an erasure of all events.
    pub(crate) fn may_mark(&self) -> bool {
        self.token
            .as_ref()
            .is_none_or(|issued| issued.token.scope.operations.may_erase)
    }

    pub(crate) fn check(
        &self,
        operation: Operation,
        resource: Resource<'_>,
        keeps: Keeps,
    ) -> Result<()> {
        let reads_by_query = operation == Operation::Read && keeps == Keeps::ToAllQueries;
        if let Some(link) = &self.link {
            if !matches!(operation, Operation::Read | Operation::CheckTail) {
                return Err(denied(format!(
                    "a link only permits to read, not `{}`",
                    operation.as_str()
                )));
            }
            if link.query.is_some() && !reads_by_query {
                return Err(denied(
                    "the link only permits to read the events of its query, at `…/events`"
                        .to_owned(),
                ));
            }
        }
        let Some(stored) = self.token.as_deref() else {
            return Ok(());
        };
        let scope = keeps.scope(stored);
        let has_read_events = stored.read_events.is_some();
        let is_permitted = scope.permits(operation) || (reads_by_query && has_read_events);
        if is_permitted && scope.covers(resource) {
            return Ok(());
        }
        let detail = match resource {
            _ if stored.only_events.is_some() && keeps == Keeps::Nothing => {
                CANNOT_KEEP_TO_QUERY.to_owned()
            }
            _ if !is_permitted && operation == Operation::Read && has_read_events => {
                ": with `read_events`, it only reads the events of that query, at `…/events`"
                    .to_owned()
            }
            Resource::Account => String::new(),
            Resource::Basin(basin) => format!(" for basin `{basin}`"),
            Resource::Stream(..) if scope.streams == Names::None => {
                ": its scope has no `streams`".to_owned()
            }
            Resource::Stream(basin, stream) => format!(" for stream `{stream}` of basin `{basin}`"),
            Resource::Token(id) => format!(" for access token `{id}`"),
        };
        Err(denied(format!(
            "access token `{}` does not permit `{}`{detail}",
            stored.token.id,
            operation.as_str()
        )))
    }

    /// Checks an erasure in the stream with this stored name.
    pub(crate) fn check_erasure(
        &self,
        container: &ContainerName,
        name: &StreamName,
        keeps: Keeps,
    ) -> Result<()> {
        if self.link.is_some() {
            return Err(denied(
                "a link only permits to read, not to erase".to_owned(),
            ));
        }
        let Some(stored) = self.token.as_deref() else {
            return Ok(());
        };
        let scope = keeps.scope(stored);
        let why = if stored.only_events.is_some() && keeps == Keeps::Nothing {
            CANNOT_KEEP_TO_QUERY.to_owned()
        } else if !scope.operations.may_erase {
            r#": its scope needs `"erase":true`"#.to_owned()
        } else if !scope.covers(Resource::Stream(container.as_str(), name.as_str())) {
            format!(" in stream `{name}` of {container}")
        } else {
            return Ok(());
        };
        Err(denied(format!(
            "access token `{}` does not permit to erase{why}",
            stored.token.id
        )))
    }
}

pub(crate) fn denied(why: String) -> HttpError {
    HttpError::new(Code::PermissionDenied, why)
}
