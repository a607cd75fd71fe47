//! Handlers that list, issue and revoke access tokens.
//!
//! These handlers prevent privilege escalation: a new token may neither permit more nor expire later than its issuer.
//! The token's text is returned once, and only a public key is stored. Other processes cache tokens, so a revocation
//! reaches them with a delay. See `docs/design/access.md`.

use std::time::Duration;

use axum::{extract::State, response::Response};
use http::StatusCode;

use crate::api::destructive::Deletion;
use crate::api::http::respond::json;
use crate::api::http::security::access::{Access, Visible};
use crate::api::http::security::audit::Audit;
use crate::api::s2::respond;
use crate::api::s2::wire::access_tokens::{IssueAccessToken, IssuedAccessToken, ListAccessTokens};
use crate::api::state::Api;
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::extract::{InPath, Json, Query, list_request};
use crate::types::access::{Operation, StoredToken};
use crate::types::name::{TokenId, TokenIdPart};

/// `GET /v1/access-tokens`
pub(crate) async fn list(access: Access, Query(query): Query) -> Result<Response> {
    let access = access.for_tokens();
    let service = access.account(Operation::ListAccessTokens)?;
    let visible = Visible::tokens(&access);
    let within = access.issuer().and_then(StoredToken::only_query);
    let request = list_request::<TokenIdPart>(&query)?;
    let shown = |stored: StoredToken| {
        visible
            .shown(stored.token.id.as_str())
            .is_some()
            .then_some(stored)
    };
    let page = visible
        .list(
            request,
            |request| service.tokens().list_access_tokens(request, within),
            shown,
        )
        .await?;
    Ok(json(StatusCode::OK, &ListAccessTokens::from(page)))
}

/// `POST /v1/access-tokens`
pub(crate) async fn issue(
    State(api): State<Api>,
    access: Access,
    Json(body): Json<IssueAccessToken>,
) -> Result<Response> {
    let (mut new, access_token) = body.into_token()?;
    let access = access.for_tokens();
    let service = access.token(Operation::IssueAccessToken, &new.token.id)?;
    if let Some(issuer) = access.issuer() {
        let latest_ns = issuer.token.expires_at_ns;
        new.token.expires_at_ns = new.token.expires_at_ns.or(latest_ns);
        let is_longer = latest_ns.is_some() && new.token.expires_at_ns > latest_ns;
        if is_longer || !new.is_within(issuer) {
            let why = if is_longer {
                "expire later"
            } else {
                "permit more"
            };
            let why = format!(
                "a token must not {why} than the one that issues it, `{}`",
                issuer.token.id
            );
            return Err(Error::new(Code::PermissionDenied, why));
        }
    }
    if new.token.has_expired(api.options.clock.now_ms()) {
        return Err(Error::invalid("`expires_at` must be in the future"));
    }
    let audit =
        Audit::new(&access, Operation::IssueAccessToken.as_str()).detail(new.token.id.to_string());
    let issue = service
        .tokens()
        .issue_with_retries(new.clone(), access_token);
    let access_token = audit.run(issue).await?;
    Ok(json(
        StatusCode::CREATED,
        &IssuedAccessToken::new(&new, access_token),
    ))
}

/// `DELETE /v1/access-tokens/{id}`
pub(crate) async fn revoke(
    access: Access,
    InPath(id): InPath<TokenId>,
    deletion: Deletion,
) -> Result<Response> {
    let access = access.for_tokens();
    let service = access.token(Operation::RevokeAccessToken, &id)?;
    deletion.check_is_bare()?;
    if let Some(within) = access.issuer().and_then(StoredToken::only_query) {
        let stored = service.tokens().access_token(&id, Duration::ZERO).await?;
        if stored.is_some_and(|stored| !stored.is_limited_within(within)) {
            let why = format!(
                "access token `{id}` is not limited to events within your `only_events`: revoke it with a token that has no query"
            );
            return Err(Error::new(Code::PermissionDenied, why));
        }
    }
    let audit = Audit::new(&access, Operation::RevokeAccessToken.as_str()).detail(id.to_string());
    if audit
        .run_change(service.tokens().revoke_access_token(&id), |existed| {
            existed.then(|| id.to_string())
        })
        .await?
    {
        return Ok(respond::no_content());
    }
    Err(Error::new(
        Code::AccessTokenNotFound,
        format!("access token `{id}` does not exist"),
    ))
}
