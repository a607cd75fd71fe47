//! Authorization: handlers reach the service only through [`Access`], by naming the operation and its resource.
//!
//! A separate permission check is easy to forget. So each method here checks the client's token or link, and returns
//! the [`Service`] only if that passes. Methods for streams also return the *stored* name, which has the token's
//! prefix. The handler must use that name, and do only the operation that it has named.
//!
//! The defaults fail closed. A client that may not see all streams gets a service without feeds. A client that is
//! limited to a query is refused, unless the handler asks for its [`PermittedEvents`] and applies them. See
//! `docs/design/access.md`.

pub(crate) mod content;
mod reading;
mod visible;

use std::sync::{Arc, OnceLock};

use axum::extract::FromRequestParts;
use http::{HeaderValue, request::Parts};

use crate::api::http::error::{Code, HttpError, Reason};
use crate::api::http::failure::RequestScope;
use crate::api::http::respond::REQUEST_ID;
use crate::api::http::security::access::reading::Reading;
pub(crate) use crate::api::http::security::access::visible::Visible;
use crate::api::http::security::permitted_events::PermittedEvents;
use crate::api::http::security::protected::ProtectedService;
use crate::api::http::security::rights::{Client, Keeps, denied};
use crate::service::{Denial, Service, Writers, is_parked};
use crate::types::access::{Mode, Names, Operation, Resource, StoredToken};
use crate::types::error::Invalid;
use crate::types::name::{ContainerName, StreamName, TokenId};
use crate::types::usage::Counter;

type Result<T> = std::result::Result<T, HttpError>;

/// The service, for a client with these rights.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    service: Arc<Service>,
    client: Client,
    /// The query limits that the handler has promised to enforce.
    keeps: Keeps,
    /// The operation of the request, and its basin or bucket.
    called: Arc<OnceLock<(Operation, Option<ContainerName>)>>,
    /// Id of the request, for the audit log.
    pub(crate) request_id: Option<HeaderValue>,
}

impl<S: Sync> FromRequestParts<S> for Access {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self> {
        // The authentication middleware adds this extension on all paths that are not public.
        parts
            .extensions
            .get()
            .map(|access: &Self| Self {
                request_id: parts.headers.get(REQUEST_ID).cloned(),
                ..access.clone()
            })
            .ok_or_else(|| HttpError::new(Code::Authn, "this request needs a token"))
    }
}

impl Access {
    pub(crate) fn new(service: &ProtectedService, client: Client) -> Self {
        if let Some(issued) = &client.token {
            RequestScope::current().note_token(&issued.token.id);
        }
        let service = if client.has_all_streams() {
            &service.all
        } else {
            &service.without_feeds
        };
        Self {
            service: service.clone(),
            client,
            keeps: Keeps::Nothing,
            called: Arc::default(),
            request_id: None,
        }
    }

    /// The access for a handler that reads events, with the query limits that it must enforce.
    pub(crate) fn for_reading(self) -> (Self, PermittedEvents) {
        self.keeping(Keeps::ToAllQueries)
    }

    /// The access for a handler that changes events or saved states, with the query limit that it must enforce.
    pub(crate) fn for_writing(self) -> (Self, PermittedEvents) {
        self.keeping(Keeps::ToOnlyEvents)
    }

    /// The access for a handler of tokens. It touches no event, and must issue, list and revoke no token beyond the client's query.
    pub(crate) fn for_tokens(self) -> Self {
        Self {
            keeps: Keeps::ToOnlyEvents,
            ..self
        }
    }

    fn keeping(self, keeps: Keeps) -> (Self, PermittedEvents) {
        let permitted = PermittedEvents::new(&self.client, keeps);
        (Self { keeps, ..self }, permitted)
    }

    /// The service, for an operation on the whole store.
    pub(crate) fn account(&self, operation: Operation) -> Result<&Service> {
        self.check(operation, Resource::Account)?;
        Ok(self.call(operation, None))
    }

    /// The service, for an operation on a basin or bucket.
    pub(crate) fn basin(
        &self,
        operation: Operation,
        name: impl Into<ContainerName>,
    ) -> Result<&Service> {
        let name = name.into();
        self.check(operation, Resource::Basin(name.as_str()))?;
        RequestScope::current().note_container(&name);
        Ok(self.call(operation, Some(name)))
    }

    /// The service, for an operation on an access token.
    pub(crate) fn token(&self, operation: Operation, id: &TokenId) -> Result<&Service> {
        self.check(operation, Resource::Token(id.as_str()))?;
        Ok(self.call(operation, None))
    }

    /// The service, for operations on a stream, and the stored name of the stream.
    pub(crate) fn stream(
        &self,
        operations: &[Operation],
        container: impl Into<ContainerName>,
        name: &StreamName,
    ) -> Result<(&Service, StreamName)> {
        let container = container.into();
        let basin = container.as_str();
        if self
            .client
            .link
            .as_ref()
            .is_some_and(|link| !link.include(basin, name.as_str()))
        {
            return Err(denied(format!(
                "the link does not permit to read stream `{name}` of `{basin}`"
            )));
        }
        let prefix = self.stream_prefix();
        let stored = if prefix.is_empty() {
            Ok(name.clone())
        } else {
            StreamName::try_from(&*format!("{prefix}{name}"))
        };
        let stored = stored.map_err(|Invalid(why)| {
            HttpError::new(
                Code::BadPath,
                format!("with the prefix `{prefix}` of the access token, {why}"),
            )
        })?;
        // Parked events carry the responses of webhook receivers, which may quote events outside the client's query.
        if is_parked(&container, &stored) && self.client.is_limited(self.keeps) {
            return Err(denied(format!(
                "stream `{stored}` has the answers of receivers, so a token or link that is limited to a query cannot use it"
            )));
        }
        for operation in operations {
            self.check(*operation, Resource::Stream(basin, stored.as_str()))?;
            self.call(*operation, Some(container.clone()));
        }
        RequestScope::current().note_stream(&container, &stored);
        Ok((&self.service, stored))
    }

    /// The service, for erasing records of a stream, and the stored name of the stream.
    pub(crate) fn eraser(
        &self,
        container: &ContainerName,
        name: &StreamName,
    ) -> Result<(&Service, StreamName)> {
        let (service, stored) = self.stream(&[], container.clone(), name)?;
        self.client.check_erasure(container, &stored, self.keeps)?;
        Ok((service, stored))
    }

    /// Begins the authorization of a read.
    pub(crate) fn reading(
        &self,
        operation: Operation,
        container: impl Into<ContainerName>,
    ) -> Reading<'_> {
        Reading {
            access: self,
            operation,
            container: container.into(),
        }
    }

    /// The service, for an operation on the events of all streams whose stored names have this prefix.
    pub(crate) fn check_feed(
        &self,
        operation: Operation,
        container: &ContainerName,
        prefix: &str,
    ) -> Result<&Service> {
        let service = self.basin(operation, container.clone())?;
        let wanted = Names::Prefix(prefix.to_owned());
        let shown = prefix.trim_prefix(self.stream_prefix());
        let holder = match &self.client {
            Client {
                token: Some(issued),
                ..
            } if !wanted.are_within(&issued.token.scope.streams) => {
                format!("access token `{}`", issued.token.id)
            }
            Client {
                link: Some(link), ..
            } if !link.include_all(container.as_str(), shown) => "the link".to_owned(),
            _ => return Ok(service),
        };
        let which = if shown.is_empty() {
            String::new()
        } else {
            format!(" with the prefix `{shown}`")
        };
        Err(denied(format!(
            "this request concerns all streams{which} of {container}, and {holder} does not cover them"
        )))
    }

    /// Finds out who writes a stream, and returns that with the service. `None` if the client may not do this operation.
    pub(crate) async fn writers(
        &self,
        operation: Operation,
        container: &ContainerName,
        name: &StreamName,
    ) -> Option<(&Service, Writers)> {
        // This lookup must not count as usage: the request may be forwarded, and the server that handles it counts it.
        let uncounted = Self {
            called: Arc::default(),
            ..self.clone()
        };
        let (service, name) = uncounted
            .stream(&[operation], container.clone(), name)
            .ok()?;
        let writers = service.owners().writers(operation, container, &name).await;
        Some((&self.service, writers))
    }

    /// Whether the client has authenticated with a signed link (a read-only credential in the URL).
    pub(crate) fn has_link(&self) -> bool {
        self.client.link.is_some()
    }

    /// Access token of the client; `None` if everything is permitted.
    pub(crate) fn issuer(&self) -> Option<&StoredToken> {
        self.client.token.as_deref()
    }

    /// Text that is added to stream names in requests, and removed from those in responses.
    fn stream_prefix(&self) -> &str {
        self.client
            .token
            .as_ref()
            .map_or("", |issued| issued.token.stream_prefix())
    }

    /// Records the request's operation for the usage figures. Only the first of several is kept.
    fn call(&self, operation: Operation, container: Option<ContainerName>) -> &Service {
        self.called.get_or_init(|| (operation, container));
        &self.service
    }

    /// Counts the request for metrics.
    pub(crate) fn count(&self, is_streamed: bool) {
        if let Some((operation, container)) = self.called.get()
            && let Some(counter) = Counter::of_operation(*operation, is_streamed)
        {
            let container = if counter.is_account_operation() {
                None
            } else {
                container.as_ref()
            };
            self.service.metering().count_operation(counter, container);
        }
    }

    /// Refuses a request that changes something if the server is read-only.
    pub(crate) fn check_mode(&self, mode: Mode) -> Result<()> {
        if mode == Mode::Write && self.service.is_read_only() {
            return Err(denied(Denial::ReadOnlyServer.to_string()).with_reason(Reason::ReadOnly));
        }
        Ok(())
    }

    fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<()> {
        let (_, mode) = operation.group();
        self.check_mode(mode)?;
        self.client.check(operation, resource, self.keeps)
    }
}
