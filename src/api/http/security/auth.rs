//! Authentication with the root token, an access token or a signed link.
//!
//! [`Authentication::admit`] finds out who sends a request, and yields the [`Access`] through which its handler reaches the
//! service. A long-poll or a streamed response can outlast its token, so a [`Grant`] keeps checking the token, and ends the
//! response when the token expires or is revoked. If the store does not answer, a new request with an access token gets 503,
//! while a running one continues until its token expires. See `docs/design/access.md`.

use std::task::{Context, Poll};
use std::{io, pin::Pin, sync::Arc, time::Duration};

use axum::body::Body;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderMap, HeaderValue, Uri, header};
use http_body::{Body as _, Frame};

use crate::api::http::error::{Code, HttpError, see_log};
use crate::api::http::failure::{self, FailureCause, RequestScope};
use crate::api::http::request::uri::Query;
use crate::api::http::response::streamed::Revocation;
use crate::api::http::security::access::Access;
use crate::api::http::security::link::{Claims, Link};
use crate::api::http::security::namespace::add_namespace;
use crate::api::http::security::protected::ProtectedService;
use crate::api::http::security::rights::Client;
use crate::api::http::security::root_token::{RootToken, TokenText};
use crate::api::http::security::scraper::{self, METRICS_PATH};
use crate::runtime::task::keep_polling;
use crate::types::access::StoredToken;
use crate::types::error::describe;
use crate::types::name::TokenId;
use crate::types::secret::{PublicKey, SigningKey, token_id};
use crate::types::time::Clock;

/// Who may send requests.
#[derive(Clone, Debug, Default)]
pub enum Auth {
    /// Everyone who can reach the server.
    #[default]
    Open,
    /// Clients with the root token.
    Token(RootToken),
}

impl Auth {
    /// The key pair that belongs to the root token, or to no token.
    pub(crate) fn signing_key(&self) -> SigningKey {
        match self {
            Self::Open => SigningKey::of_token(b""),
            Self::Token(root) => root.known().signing_key(),
        }
    }

    /// Whether a signature was made with the [`signing_key`](Self::signing_key) of a process that shares a root token with this one.
    pub(crate) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let has_signed = |key: SigningKey| key.public_key().has_signed(message, signature);
        match self {
            Self::Open => has_signed(self.signing_key()),
            Self::Token(root) => root
                .known()
                .iter()
                .map(TokenText::signing_key)
                .any(has_signed),
        }
    }
}

/// The token that a client has sent, or that has signed its link.
#[derive(Clone)]
enum Credential {
    Root(TokenText),
    Issued(Arc<StoredToken>),
}

impl Credential {
    fn public_key(&self) -> PublicKey {
        match self {
            Self::Root(token) => token.signing_key().public_key(),
            Self::Issued(token) => token.public_key,
        }
    }
}

/// A credential, and the claims of the link if the client has sent one.
type Identity = (Credential, Option<Claims>);

/// Checks the tokens and links of requests.
#[derive(Clone, Debug)]
pub(crate) struct Authentication {
    pub(crate) service: ProtectedService,
    pub(crate) clock: Clock,
    /// How long a known access token is trusted.
    pub(crate) token_age_max: Duration,
    /// Whether this process serves `/metrics`, where [`scraper`] makes an exception for outages.
    pub(crate) has_metrics: bool,
}

/// Query parameter with a signed link.
const LINK: &str = "link";
/// How often a running response checks whether its token is still valid.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Whether a request changes nothing, so that it may be refused after it has begun.
pub(crate) fn is_read(request: &Request) -> bool {
    let path = request.uri().path();
    request.method().is_safe()
        || path.starts_with("/v1/streams/") && path.ends_with("/events/query")
}

/// Whether a link is the credential of a request. The header `authorization` takes precedence.
pub(crate) fn relies_on_link(uri: &Uri, headers: &HeaderMap) -> bool {
    let has_link = |query| matches!(Query::new(query).text(LINK), Ok(Some(_)));
    !headers.contains_key(header::AUTHORIZATION) && uri.query().is_some_and(has_link)
}

/// The credential of an admitted request, which can become invalid before the response ends.
pub(crate) struct Grant<'a> {
    authentication: &'a Arc<Authentication>,
    root: &'a RootToken,
    credential: Credential,
    /// When the token or the link expires.
    ends_at_ms: Option<u64>,
}

/// An extension of a function's response, with which it renews the cached credential of the request afterwards.
#[derive(Clone)]
pub(crate) enum Renewal {
    Root(RootToken),
    Issued(Arc<Authentication>, TokenId),
}

impl Renewal {
    /// Loads the credential again if half of its maximum age has passed.
    pub(crate) async fn run(self) {
        match self {
            Self::Root(root) => root.renew_early().await,
            Self::Issued(authentication, id) => {
                let age_max = authentication.token_age_max;
                authentication.service.renew_token_early(&id, age_max).await;
            }
        }
    }
}

impl Grant<'_> {
    pub(crate) fn renewal(&self) -> Renewal {
        match &self.credential {
            Credential::Root(_) => Renewal::Root(self.root.clone()),
            Credential::Issued(issued) => {
                Renewal::Issued(self.authentication.clone(), issued.token.id.clone())
            }
        }
    }

    /// Refuses a read whose credential becomes invalid while it waits for records.
    pub(crate) async fn watch_read(self, response: impl Future<Output = Response>) -> Response {
        let invalid = self.authentication.wait_until_invalid(
            self.root,
            self.credential.clone(),
            self.ends_at_ms,
        );
        tokio::select! {
            biased;
            response = response => self.finish(response),
            () = invalid => refusal(HttpError::revoked()),
        }
    }

    /// Adds the namespace of the credential to a response, and lets a streamed one fail when the credential becomes invalid.
    pub(crate) fn finish(self, mut response: Response) -> Response {
        let Self {
            authentication,
            root,
            credential,
            ends_at_ms,
        } = self;
        if let Credential::Issued(issued) = &credential {
            add_namespace(&mut response, issued.token.stream_prefix());
        }
        if response.body().size_hint().exact().is_some() {
            return response;
        }
        let own = authentication.clone();
        let root = root.clone();
        let revocation = response.extensions_mut().remove::<Revocation>();
        let invalid = async move {
            own.wait_until_invalid(&root, credential, ends_at_ms).await;
            if let Some(revocation) = revocation {
                revocation.end_body();
                // The body reports the error itself, and must not be aborted.
                std::future::pending::<()>().await;
            }
        };
        // The client may stop reading while the token is being loaded.
        let ended = Box::pin(keep_polling(invalid));
        response.map(|body| Body::new(Revocable { body, ended }))
    }
}

impl Authentication {
    /// The rights of every client of a server without a root token.
    pub(crate) fn full_access(&self) -> Access {
        Access::new(&self.service, Client::default())
    }

    /// Checks the token or link of a request, and yields the rights of its sender.
    pub(crate) async fn admit<'a>(
        self: &'a Arc<Self>,
        root: &'a RootToken,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Result<(Access, Grant<'a>), HttpError> {
        let (credential, link) = self.identify(root, uri, headers).await?;
        let token = match &credential {
            Credential::Root(_) => None,
            Credential::Issued(token) => Some(token.clone()),
        };
        let link_end_ms = link.as_ref().map(|link| link.exp.saturating_mul(1_000));
        let token_end_ns = token.as_ref().and_then(|issued| issued.token.expires_at_ns);
        let token_end_ms = token_end_ns.map(|end_ns| end_ns / 1_000_000);
        let ends_at_ms = link_end_ms.into_iter().chain(token_end_ms).min();
        let grant = Grant {
            authentication: self,
            root,
            credential,
            ends_at_ms,
        };
        Ok((Access::new(&self.service, Client { token, link }), grant))
    }

    /// Finds out who sends a request.
    async fn identify(
        &self,
        root: &RootToken,
        uri: &Uri,
        headers: &HeaderMap,
    ) -> Result<Identity, HttpError> {
        if self.has_metrics
            && uri.path() == METRICS_PATH
            && let Ok(given) = bearer(headers)
            && let Some(issued) = scraper::known_token(&self.service, given, self.token_age_max)
                .boxed()
                .await
        {
            return Ok((Credential::Issued(issued), None));
        }
        let query = Query::new(uri.query().unwrap_or_default());
        let link = query
            .text(LINK)
            .map_err(|error| HttpError::new(Code::BadQuery, error.to_string()))?;
        match link {
            Some(text) if !headers.contains_key(header::AUTHORIZATION) => {
                self.of_link(root, &text).await?.ok_or_else(|| {
                    HttpError::new(
                        Code::Authn,
                        Link::explain_refusal(&text, self.clock.now_ms()),
                    )
                })
            }
            _ => {
                let credential = self
                    .of_token(root, bearer(headers).map_err(refused)?)
                    .await?;
                Ok((
                    credential
                        .ok_or_else(|| refused("the token is wrong, has expired or was revoked"))?,
                    None,
                ))
            }
        }
    }

    /// Finds a token by its text. Clients with an access token never wait for the source of the root token.
    async fn of_token(
        &self,
        root: &RootToken,
        given: &[u8],
    ) -> Result<Option<Credential>, HttpError> {
        if let Some(id) = token_id(given)
            && let Some(issued) = self.look_up(&id).await?
            && issued.public_key == SigningKey::of_token(given).public_key()
        {
            return Ok(Some(Credential::Issued(issued)));
        }
        if let Some(id) = token_id(given) {
            self.report_if_expired(&id, |key| key == SigningKey::of_token(given).public_key());
        }
        Ok(root.current().await.find(given).map(Credential::Root))
    }

    /// Finds the token that has signed a link.
    async fn of_link(&self, root: &RootToken, text: &str) -> Result<Option<Identity>, HttpError> {
        let Ok(link) = Link::parse(text) else {
            return Ok(None);
        };
        let signers: Vec<_> = match &link.signer {
            None => root
                .current()
                .await
                .iter()
                .cloned()
                .map(Credential::Root)
                .collect(),
            Some(id) => self
                .look_up(id)
                .await?
                .into_iter()
                .map(Credential::Issued)
                .collect(),
        };
        if let Some(id) = &link.signer
            && signers.is_empty()
        {
            self.report_if_expired(id, |key| link.verify(key).is_some());
        }
        Ok(signers.into_iter().find_map(|signer| {
            let claims = link
                .verify(signer.public_key())
                .filter(|claims| claims.check_time(self.clock.now_ms()).is_ok())?;
            Some((signer, Some(claims)))
        }))
    }

    async fn look_up(&self, id: &TokenId) -> Result<Option<Arc<StoredToken>>, HttpError> {
        self.service
            .access_token(id, self.token_age_max)
            .await
            .map_err(|error| {
                let cause = if error.is_damage() {
                    FailureCause::Internal
                } else {
                    FailureCause::Unavailable
                };
                failure::report_error(cause, "an access token cannot be checked", &error);
                let why = "the token cannot be checked, because the object store does not answer";
                HttpError::new(Code::Unavailable, see_log(why))
            })
    }

    /// Reports the use of an expired token. The client must have proof for its key, or anybody could raise an alarm.
    fn report_if_expired(&self, id: &TokenId, has_proof: impl FnOnce(PublicKey) -> bool) {
        if let Some(expired) = self.service.expired_token(id)
            && has_proof(expired.public_key)
        {
            RequestScope::current().note_token(id);
            failure::report(
                FailureCause::TokenExpired,
                "a client uses an access token that has expired: give it a new one",
            );
        }
    }

    /// Completes when a token was revoked, or when it or its link expires.
    async fn wait_until_invalid(
        &self,
        root: &RootToken,
        credential: Credential,
        ends_at_ms: Option<u64>,
    ) {
        tokio::select! {
            biased;
            () = self.wait_until(ends_at_ms.unwrap_or(u64::MAX)) => {}
            () = self.wait_until_revoked(root, credential) => {}
        }
    }

    /// Completes at a time. It does not depend on the store, which may fail or hang.
    async fn wait_until(&self, end_ms: u64) {
        loop {
            let left = Duration::from_millis(end_ms.saturating_sub(self.clock.now_ms()));
            if left.is_zero() {
                return;
            }
            // The clock can jump, as after the freeze of a function.
            tokio::time::sleep(left.min(CHECK_INTERVAL)).await;
        }
    }

    /// Checks the token of a running request again.
    async fn is_revoked(&self, issued: &StoredToken) -> bool {
        let id = &issued.token.id;
        match self.service.access_token(id, self.token_age_max).await {
            Ok(found) => found.is_none_or(|found| found.public_key != issued.public_key),
            // The request goes on until the next check decides, so it does not count as failed.
            Err(error) => {
                tracing::error!(error = describe(&error), token = %id, "an access token cannot be checked");
                false
            }
        }
    }

    async fn wait_until_revoked(&self, root: &RootToken, credential: Credential) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let is_revoked = match &credential {
                Credential::Root(token) => root.current().await.iter().all(|valid| valid != token),
                Credential::Issued(issued) => self.is_revoked(issued).await,
            };
            if is_revoked {
                return;
            }
        }
    }
}

/// The response to a request that was not admitted. If the token is at fault, the response asks for one.
pub(crate) fn refusal(error: HttpError) -> Response {
    if error.code != Code::Authn {
        return error.into_response();
    }
    (
        [(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))],
        error,
    )
        .into_response()
}

fn refused(why: &'static str) -> HttpError {
    HttpError::new(Code::Authn, why)
}

/// A response body that fails when the client's token is not valid any more.
struct Revocable<F> {
    body: Body,
    ended: Pin<Box<F>>,
}

impl<F: Future<Output = ()>> http_body::Body for Revocable<F> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.ended.as_mut().poll(context).is_ready() {
            let why = "the client's token was revoked or has expired";
            return Poll::Ready(Some(Err(axum::Error::new(io::Error::other(why)))));
        }
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

/// The token in the header `authorization`.
pub(crate) fn bearer(headers: &HeaderMap) -> Result<&[u8], &'static str> {
    let Some(value) = headers.get(header::AUTHORIZATION) else {
        return Err("header `authorization` is missing; it must be `Bearer` and a token");
    };
    match value.as_bytes().split_first_chunk::<7>() {
        Some((scheme, given)) if scheme.eq_ignore_ascii_case(b"bearer ") => Ok(given.trim_ascii()),
        _ => Err("header `authorization` must be `Bearer` and a token"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_complete_token_is_accepted() {
        let token = RootToken::new("0123456789abcdef").unwrap();
        let is_accepted = |value: &[u8]| {
            let headers = HeaderMap::from_iter([(
                header::AUTHORIZATION,
                HeaderValue::from_bytes(value).unwrap(),
            )]);
            bearer(&headers).is_ok_and(|given| token.known().find(given).is_some())
        };
        for good in [
            "Bearer 0123456789abcdef",
            "bearer 0123456789abcdef",
            "BEARER  0123456789abcdef ",
        ] {
            assert!(is_accepted(good.as_bytes()), "{good}");
        }
        for bad in [
            "",
            "Bearer",
            "Bearer ",
            "0123456789abcdef",
            "Basic 0123456789abcdef",
            "Bearer 0123456789abcde",
            "Bearer 0123456789abcdeg",
            "Bearer 0123456789abcdef0",
            "Bearer 0123456789ABCDEF",
            "Bearer é",
        ] {
            assert!(!is_accepted(bad.as_bytes()), "{bad}");
        }
        assert!(bearer(&HeaderMap::new()).is_err());
        assert!(!format!("{token:?}").contains("0123"));
    }
}
