//! Authorization: handlers reach the service only through [`Access`], by naming the operation and its resource.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::extract::FromRequestParts;
use http::{HeaderValue, Uri, request::Parts};

use crate::api::http::error::{Code, HttpError};
use crate::api::http::permitted_events::PermittedEvents;
use crate::api::http::{feed_filter, link::Claims, respond::REQUEST_ID, uri::Query};
use crate::runtime::memory::Budget;
use crate::service::subscriptions::{self, Keys, Report, Subscription};
use crate::service::{self, Selection, Service, View, Writers};
use crate::types::access::{Names, Operation, Resource, Scope, StoredToken};
use crate::types::config::StorageClass;
use crate::types::error::Invalid;
use crate::types::name::{ContainerName, NamePart, StreamName, TokenId};
use crate::types::record::{AppendInput, Command};
use crate::types::stream::{ListRequest, Page};
use crate::types::subscription::SubscriptionName;
use crate::types::usage::Counter;

type Result<T> = std::result::Result<T, HttpError>;

/// The service for everything but requests for data, which need an [`Access`].
#[derive(Clone, Debug)]
pub(crate) struct Protected {
    all: Arc<Service>,
    /// For clients that may not see every stream of a basin.
    without_feeds: Arc<Service>,
}

impl Protected {
    pub(crate) fn new(service: Service) -> Self {
        let denied = service::Error::from(service::Denial::FeedNotCovered);
        let without_feeds = service.with_view(View::Refused(Arc::new(denied)));
        Self {
            all: Arc::new(service),
            without_feeds: Arc::new(without_feeds),
        }
    }

    /// Memory budget for what clients make the process hold.
    pub(crate) fn memory(&self) -> &Budget {
        self.all.memory()
    }

    /// Storage class of streams whose configuration names none.
    pub(crate) fn default_storage_class(&self) -> StorageClass {
        self.all.default_storage_class()
    }

    /// Whether appends to streams of class `express` are faster than others.
    pub(crate) fn has_express_store(&self) -> bool {
        self.all.has_express_store()
    }

    /// Checks that the object store answers.
    pub(crate) async fn check_store(&self) -> service::Result<()> {
        self.all.check_store().await
    }

    /// Checks the stores by new requests, for another server.
    pub(crate) async fn check_stores_now(&self) -> service::Result<()> {
        self.all.readiness().check_stores_now().await
    }

    /// Keys for webhooks. Receivers need no access token for the public ones.
    pub(crate) async fn webhook_keys(&self) -> subscriptions::Result<Keys> {
        self.all.subscriptions().webhook_keys().await
    }

    /// Finds a subscription, whose bucket then decides about the access.
    pub(crate) async fn durable_subscription(
        &self,
        name: &SubscriptionName,
    ) -> subscriptions::Result<Option<Subscription>> {
        self.all
            .subscriptions()
            .manage()
            .durable_subscription(name)
            .await
    }

    /// Applies the report of a worker, which has its own token.
    pub(crate) async fn report_wake(&self, report: &Report) -> subscriptions::Result<Subscription> {
        self.all.subscriptions().workers().report_wake(report).await
    }

    /// Looks up a token that is neither revoked nor expired. The answer is at most `age_max` old.
    pub(super) async fn access_token(
        &self,
        id: &TokenId,
        age_max: Duration,
    ) -> service::Result<Option<Arc<StoredToken>>> {
        self.all.tokens().access_token(id, age_max).await
    }
}

/// Who has sent a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Client {
    /// Access token of the client or of the signer of its link; `None` if everything is permitted.
    pub(super) token: Option<Arc<StoredToken>>,
    /// What the client's link permits, if it has one.
    pub(super) link: Option<Claims>,
}

impl Client {
    /// Whether neither the token nor the link leaves out any stream of its basins.
    fn has_all_streams(&self) -> bool {
        self.token
            .as_ref()
            .is_none_or(|issued| issued.token.scope.streams == Names::Prefix(String::new()))
            && self
                .link
                .as_ref()
                .is_none_or(|link| link.include_all(&link.basin, ""))
    }
}

/// The service, for a client with these rights.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    service: Arc<Service>,
    client: Client,
    /// Whether the handler keeps to the [`PermittedEvents`]. A client that is limited to a query may read only then.
    keeps_to_query: bool,
    /// The operation of the request, and its basin or bucket.
    called: Arc<OnceLock<(Operation, Option<ContainerName>)>>,
    /// Id of the request, for the audit log.
    pub(super) request_id: Option<HeaderValue>,
}

impl<S: Sync> FromRequestParts<S> for Access {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self> {
        // The authentication has added it, unless the path is public.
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
    pub(super) fn new(service: &Protected, client: Client) -> Self {
        let service = if client.has_all_streams() {
            &service.all
        } else {
            &service.without_feeds
        };
        Self {
            service: service.clone(),
            client,
            keeps_to_query: false,
            called: Arc::default(),
            request_id: None,
        }
    }

    /// The access for a read of events by a query, and the queries to which the caller must keep.
    pub(crate) fn for_query(&self) -> (Self, PermittedEvents) {
        let Client { token, link } = &self.client;
        let permitted = PermittedEvents {
            of_link: link.as_ref().and_then(|link| link.query.clone()),
            of_token: token.as_ref().and_then(|token| token.read_events.clone()),
        };
        let access = Self {
            keeps_to_query: true,
            ..self.clone()
        };
        (access, permitted)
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
        for operation in operations {
            self.check(*operation, Resource::Stream(basin, stored.as_str()))?;
            self.call(*operation, Some(container.clone()));
        }
        Ok((&self.service, stored))
    }

    /// The service, for erasing records of a stream, and the stored name of the stream.
    pub(crate) fn eraser(
        &self,
        container: &ContainerName,
        name: &StreamName,
    ) -> Result<(&Service, StreamName)> {
        if self.client.link.is_some() {
            return Err(denied(
                "a link only permits to read, not to erase".to_owned(),
            ));
        }
        let (service, stored) = self.stream(&[], container.clone(), name)?;
        let Some(StoredToken { token, .. }) = self.issuer() else {
            return Ok((service, stored));
        };
        let why = if !token.scope.operations.may_erase {
            r#": its scope needs `"erase":true`"#.to_owned()
        } else if !token.scope.basins.contain(container.as_str())
            || !token.scope.streams.contain(stored.as_str())
        {
            format!(" in stream `{stored}` of {container}")
        } else {
            return Ok((service, stored));
        };
        Err(denied(format!(
            "access token `{}` does not permit to erase{why}",
            token.id
        )))
    }

    /// Like [`Access::stream`], for a request that reads, and whose query may filter a feed. Other streams ignore the filter.
    pub(crate) async fn reader(
        &self,
        operation: Operation,
        container: ContainerName,
        name: &StreamName,
        uri: &Uri,
    ) -> Result<(Cow<'_, Service>, StreamName)> {
        self.filtered_reader(
            operation,
            container,
            name,
            &Query::new(uri.query().unwrap_or_default()),
        )
        .await
    }

    /// Like [`Access::reader`], with the parameters of the filter.
    pub(crate) async fn filtered_reader(
        &self,
        operation: Operation,
        container: ContainerName,
        name: &StreamName,
        query: &Query,
    ) -> Result<(Cow<'_, Service>, StreamName)> {
        let has_all = self.client.has_all_streams();
        if !has_all
            && feed_filter::has_prefix(query)
            && Box::pin(self.may_be_feed(operation, &container, name)).await
        {
            let filter =
                feed_filter::parse(query).map_err(|why| HttpError::new(Code::Invalid, why))?;
            let filter = filter.unwrap_or_default();
            let hidden = self.stream_prefix();
            let service =
                self.check_feed(operation, &container, &format!("{hidden}{}", filter.prefix))?;
            let view = View::OnlyFeed(Selection::new(filter, hidden));
            return Ok((Cow::Owned(service.with_view(view)), name.clone()));
        }
        let (service, name) = self.stream(&[operation], container, name)?;
        let service = match feed_filter::parse(query) {
            Ok(Some(filter)) if has_all => Cow::Owned(service.with_feed_filter(filter)),
            Err(why) if has_all => {
                Cow::Owned(service.with_view(View::Refused(Arc::new(service::Error::invalid(why)))))
            }
            _ => Cow::Borrowed(service),
        };
        Ok((service, name))
    }

    /// Whether a name is that of the feed. If the store does not say, the read finds out, and can wait for the store.
    async fn may_be_feed(
        &self,
        operation: Operation,
        container: &ContainerName,
        name: &StreamName,
    ) -> bool {
        let basin = container.as_str();
        self.check(operation, Resource::Basin(basin)).is_ok()
            && self
                .client
                .link
                .as_ref()
                .is_none_or(|link| link.basin == basin)
            && self
                .service
                .feeds()
                .is_feed_name(container, name)
                .await
                .unwrap_or_else(|error| error.is_outage())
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
        let shown = prefix.strip_prefix(self.stream_prefix()).unwrap_or(prefix);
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

    /// Finds out who writes a stream. `None` if the client may not do this operation.
    pub(crate) async fn writers(
        &self,
        operation: Operation,
        container: &ContainerName,
        name: &StreamName,
    ) -> Option<Writers> {
        // The server that handles the request counts it.
        let uncounted = Self {
            called: Arc::default(),
            ..self.clone()
        };
        let (service, name) = uncounted
            .stream(&[operation], container.clone(), name)
            .ok()?;
        Some(service.writers(operation, container, &name).await)
    }

    /// Checks the commands in a batch for a stream to which the client may append.
    pub(crate) fn check_commands(&self, input: &AppendInput) -> Result<()> {
        for record in input.records() {
            // An invalid command is refused later.
            let operation = match record.command() {
                Ok(Some(Command::Trim(_))) => Operation::Trim,
                Ok(Some(Command::Fence(_))) => Operation::Fence,
                _ => continue,
            };
            self.check(operation, Resource::Account)?;
        }
        Ok(())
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

    /// Names of basins and buckets that the client may see.
    pub(crate) fn visible_basins(&self) -> Visible<'_> {
        self.visible(|scope| &scope.basins)
    }

    /// Names of streams that the client may see.
    pub(crate) fn visible_streams(&self) -> Visible<'_> {
        Visible {
            prefix: self.stream_prefix(),
            ..self.visible(|scope| &scope.streams)
        }
    }

    /// Ids of access tokens that the client may see.
    pub(crate) fn visible_tokens(&self) -> Visible<'_> {
        self.visible(|scope| &scope.access_tokens)
    }

    fn visible(&self, names: fn(&Scope) -> &Names) -> Visible<'_> {
        Visible {
            names: self
                .client
                .token
                .as_ref()
                .map(|issued| names(&issued.token.scope)),
            prefix: "",
        }
    }

    /// Notes what the request does. The first of several operations counts.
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
            self.service.count_operation(counter, container);
        }
    }

    fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<()> {
        if self.client.link.is_some()
            && !matches!(operation, Operation::Read | Operation::CheckTail)
        {
            return Err(denied(format!(
                "a link only permits to read, not `{}`",
                operation.as_str()
            )));
        }
        let reads_by_query = operation == Operation::Read && self.keeps_to_query;
        let link = self.client.link.as_ref();
        if link.is_some_and(|link| link.query.is_some()) && !reads_by_query {
            return Err(denied(
                "the link only permits to read the events of its query, at `…/events`".to_owned(),
            ));
        }
        let Some(StoredToken {
            token, read_events, ..
        }) = self.issuer()
        else {
            return Ok(());
        };
        let is_permitted =
            token.scope.permits(operation) || (reads_by_query && read_events.is_some());
        if is_permitted && token.scope.covers(resource) {
            return Ok(());
        }
        let detail = match resource {
            _ if !is_permitted && operation == Operation::Read && read_events.is_some() => {
                ": with `read_events`, it only reads the events of that query, at `…/events`"
                    .to_owned()
            }
            Resource::Account => String::new(),
            Resource::Basin(basin) => format!(" for basin `{basin}`"),
            Resource::Stream(..) if token.scope.streams == Names::None => {
                ": its scope has no `streams`".to_owned()
            }
            Resource::Stream(basin, stream) => format!(" for stream `{stream}` of basin `{basin}`"),
            Resource::Token(id) => format!(" for access token `{id}`"),
        };
        Err(denied(format!(
            "access token `{}` does not permit `{}`{detail}",
            token.id,
            operation.as_str()
        )))
    }
}

fn denied(why: String) -> HttpError {
    HttpError::new(Code::PermissionDenied, why)
}

/// Which names a client may see in a listing, and under which names.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visible<'a> {
    /// `None` for all.
    names: Option<&'a Names>,
    /// Text that stored names have in addition.
    prefix: &'a str,
}

impl Visible<'_> {
    /// Lists the visible part of what a request asks for. `shown` yields an item as the client may see it.
    pub(crate) async fn list<N: NamePart, T, F>(
        self,
        request: ListRequest<N>,
        list: impl FnOnce(ListRequest<N>) -> F,
        shown: impl Fn(T) -> Option<T>,
    ) -> std::result::Result<Page<T>, service::Error>
    where
        F: Future<Output = service::Result<Page<T>>>,
    {
        let Some(request) = self.narrow(request) else {
            return Ok(Page {
                items: Vec::new(),
                has_more: false,
            });
        };
        let Page { items, has_more } = list(request).await?;
        let items = items.into_iter().filter_map(shown).collect();
        // The only name comes first.
        Ok(Page {
            items,
            has_more: has_more && !matches!(self.names, Some(Names::Exact(_))),
        })
    }

    /// The stored names that a request asks for, without those that the client may not see.
    pub(crate) fn narrow<N: NamePart>(self, request: ListRequest<N>) -> Option<ListRequest<N>> {
        let Self { names, prefix } = self;
        let asked = format!("{prefix}{}", request.prefix.text());
        let first = names.map_or(Some(&*asked), |names| names.common_prefix(&asked))?;
        let start_after = match request.start_after.text() {
            "" => request.start_after,
            after => N::parse(&format!("{prefix}{after}"), "start_after").ok()?,
        };
        if matches!(names, Some(Names::Exact(only)) if start_after.text() >= only.as_str()) {
            return None;
        }
        Some(ListRequest {
            prefix: N::parse(first, "prefix").ok()?,
            start_after,
            ..request
        })
    }

    /// The name under which the client knows a stored one; `None` if it may not see it.
    pub(crate) fn shown(self, stored: &str) -> Option<&str> {
        if self.names.is_some_and(|names| !names.contain(stored)) {
            return None;
        }
        stored.strip_prefix(self.prefix)
    }

    /// The name under which the client knows a stored stream; `None` if it may not see it.
    pub(crate) fn stream(self, stored: &StreamName) -> Option<StreamName> {
        StreamName::try_from(self.shown(stored.as_str())?).ok()
    }
}
