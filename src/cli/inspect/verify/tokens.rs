//! Finds access tokens that cannot be read.
//!
//! Only its holder has the secret of a token, so a repair cannot replace one. A missing token looks like a revoked one,
//! and only the comparison with a backup names it.

use futures::{StreamExt, TryStreamExt};

use crate::cli::inspect::verify::finding::{Damage, Verification};
use crate::service::walk::{self, STREAMS_AT_ONCE};
use crate::storage::{Error, format::salvage::SalvageOutcome, key};
use crate::store::{Listed, Store};
use crate::types::{access::StoredToken, display::printable};

/// Reads all tokens, with one request for each.
pub(super) async fn check_all(store: &dyn Store) -> Result<Verification, Error> {
    let mut done = Verification::default();
    let mut messages = walk::objects(store, key::TOKENS, None)
        .map_ok(move |listed| describe_damage(store, listed))
        .try_buffered(STREAMS_AT_ONCE)
        .boxed();
    while let Some(message) = messages.try_next().await? {
        done.report((None, None), Damage::SubscriptionOrToken, message);
    }
    Ok(done)
}

/// Says why a token cannot be read, and what helps. `None` if it is intact, or was revoked meanwhile.
async fn describe_damage(store: &dyn Store, listed: Listed) -> Result<Option<String>, Error> {
    let Some(id) = key::parse_token(&listed.key) else {
        return Ok(None);
    };
    let Some(object) = store.get(&listed.key).await.map_err(Error::Store)? else {
        return Ok(None);
    };
    let id = printable(id.as_str());
    let message = match SalvageOutcome::read(&object.bytes, StoredToken::decode) {
        Ok(SalvageOutcome::Intact(_)) => return Ok(None),
        Ok(_) => format!(
            "access token `{id}` is damaged, so its requests fail: revoke it, and issue it again"
        ),
        // A newer release has written the token, so it must not be revoked.
        Err(why) => format!("access token `{id}` was not checked: {why}"),
    };
    Ok(Some(message))
}
