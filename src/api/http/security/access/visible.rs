//! Listings that show only the names that a client may see.
//!
//! The request is narrowed to the token's scope before it reaches the store, so that pages are not filled with hidden
//! names. Each result is then checked again. If the token prefixes stream names automatically, the prefix is added to
//! the request and removed from the results.

use crate::api::http::security::access::Access;
use crate::service::{ServiceError, ServiceResult};
use crate::types::access::{Names, Scope};
use crate::types::name::{NamePart, StreamName};
use crate::types::stream::{ListRequest, Page};

/// Which names a client may see in a listing, and under which names.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visible<'a> {
    /// The names that the client may see; `None` for all.
    names: Option<&'a Names>,
    /// Prefix of the stored names that is hidden from the client.
    prefix: &'a str,
}

impl<'a> Visible<'a> {
    /// Names of basins and buckets that a client may see.
    pub(crate) fn basins(access: &'a Access) -> Self {
        Self::new(access, |scope| &scope.basins)
    }

    /// Names of streams that a client may see.
    pub(crate) fn streams(access: &'a Access) -> Self {
        Self {
            prefix: access.stream_prefix(),
            ..Self::new(access, |scope| &scope.streams)
        }
    }

    /// Ids of access tokens that a client may see.
    pub(crate) fn tokens(access: &'a Access) -> Self {
        Self::new(access, |scope| &scope.access_tokens)
    }

    fn new(access: &'a Access, names: fn(&Scope) -> &Names) -> Self {
        Self {
            names: access.issuer().map(|issued| names(&issued.token.scope)),
            prefix: "",
        }
    }

    /// Lists the visible part of what a request asks for. `shown` yields an item as the client may see it.
    pub(crate) async fn list<N: NamePart, T, F>(
        self,
        request: ListRequest<N>,
        list: impl FnOnce(ListRequest<N>) -> F,
        shown: impl Fn(T) -> Option<T>,
    ) -> std::result::Result<Page<T>, ServiceError>
    where
        F: Future<Output = ServiceResult<Page<T>>>,
    {
        let Some(request) = self.narrow(request) else {
            return Ok(Page {
                items: Vec::new(),
                has_more: false,
            });
        };
        let Page { items, has_more } = list(request).await?;
        let items = items.into_iter().filter_map(shown).collect();
        // A token for one exact name has no further page: that name sorts before all others with it as prefix.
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
