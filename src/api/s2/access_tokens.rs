//! Handlers for access tokens.

use axum::{extract::State, response::Response};
use http::StatusCode;

use crate::api::destructive::Deletion;
use crate::api::http::{access::Access, audit::Audit, respond::json};
use crate::api::s2::error::{Code, Error, Result};
use crate::api::s2::extract::{InPath, Json, Query, list_request};
use crate::api::s2::respond;
use crate::api::s2::wire::access_tokens::{IssueAccessToken, IssuedAccessToken, ListAccessTokens};
use crate::api::state::Api;
use crate::types::access::{AccessToken, Operation};
use crate::types::name::{TokenId, TokenIdPart};
use crate::types::secret::{SigningKey, new_token};

/// `GET /v1/access-tokens`
pub(crate) async fn list(access: Access, Query(query): Query) -> Result<Response> {
    let service = access.account(Operation::ListAccessTokens)?;
    let visible = access.visible_tokens();
    let request = list_request::<TokenIdPart>(&query)?;
    let shown = |token: AccessToken| visible.shown(token.id.as_str()).is_some().then_some(token);
    let page = visible
        .list(
            request,
            |request| service.list_access_tokens(request),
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
    let mut token: AccessToken = body.try_into()?;
    let service = access.token(Operation::IssueAccessToken, &token.id)?;
    if let Some(issuer) = access.issuer().map(|issuer| &issuer.token) {
        token.expires_at_ns = token.expires_at_ns.or(issuer.expires_at_ns);
        let is_longer = issuer
            .expires_at_ns
            .is_some_and(|at| token.expires_at_ns.is_none_or(|own| own > at));
        if is_longer || !token.scope.is_within(&issuer.scope) {
            let why = if is_longer {
                "expire later"
            } else {
                "permit more"
            };
            let why = format!(
                "a token must not {why} than the one that issues it, `{}`",
                issuer.id
            );
            return Err(Error::new(Code::PermissionDenied, why));
        }
    }
    if token.has_expired(api.options.clock.now_ms()) {
        return Err(Error::invalid("`expires_at` must be in the future"));
    }
    let access_token = new_token(&token.id);
    let public_key = SigningKey::of_token(access_token.as_bytes()).public_key();
    let audit =
        Audit::new(&access, Operation::IssueAccessToken.as_str()).detail(token.id.to_string());
    audit
        .run(service.issue_access_token(token, public_key))
        .await?;
    Ok(json(
        StatusCode::CREATED,
        &IssuedAccessToken { access_token },
    ))
}

/// `DELETE /v1/access-tokens/{id}`
pub(crate) async fn revoke(
    access: Access,
    InPath(id): InPath<TokenId>,
    deletion: Deletion,
) -> Result<Response> {
    let service = access.token(Operation::RevokeAccessToken, &id)?;
    deletion.check_is_bare()?;
    let audit = Audit::new(&access, Operation::RevokeAccessToken.as_str()).detail(id.to_string());
    if audit
        .run_change(service.revoke_access_token(&id), |existed| {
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
