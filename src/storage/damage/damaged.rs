//! Loads, sets aside and replaces objects that may be damaged.
//!
//! Repairs need these steps because an ordinary commit requires a readable base version. They bypass the checks of the
//! commit protocol, but the replacing write is still conditional, so it cannot undo a concurrent change. The damaged
//! bytes can first be copied to `meta/damaged/`, where an operator may examine them.

use bytes::Bytes;

use crate::storage::Error;
use crate::storage::cas::header::Document;
use crate::storage::format::salvage::SalvageOutcome;
use crate::store::{self, ETag, Object, Store};

/// Prefix of the copies of damaged objects. Only an erasure removes them. A repair lists the copies of the records of
/// erasures, so that it takes no erased content from a backup.
pub(crate) const SET_ASIDE: &str = "meta/damaged/";

/// Loads a document that may be damaged, with its raw object. A newer format is an error, so that it is not replaced.
pub(crate) async fn salvage<D: Document>(
    store: &dyn Store,
    id: &D::Id,
) -> Result<Option<(SalvageOutcome<D>, Object)>, Error> {
    let key = D::key(id);
    let Some(object) = store.get(&key).await.map_err(Error::Store)? else {
        return Ok(None);
    };
    let read = SalvageOutcome::read(&object.bytes, |bytes| D::decode(bytes, id));
    Ok(Some((
        read.map_err(|why| Error::damaged(key, why))?,
        object,
    )))
}

/// Keeps a copy of a damaged object. The key of the copy depends on the content, so a retry is idempotent.
pub(crate) async fn set_aside(store: &dyn Store, key: &str, bytes: Bytes) -> Result<(), Error> {
    let copy = format!("{SET_ASIDE}{key}.{:08x}", crc32c::crc32c(&bytes));
    store
        .put(&copy, bytes)
        .await
        .map(drop)
        .map_err(Error::Store)
}

/// Writes a document over a version that no commit can follow, or over nothing.
///
/// After an unclear response, the object is read back. Unless it has the new bytes, the outcome is indefinite.
pub(crate) async fn overwrite(
    store: &dyn Store,
    key: &str,
    bytes: Bytes,
    base: Option<&ETag>,
) -> Result<(), Error> {
    let written = match base {
        Some(base) => store.replace(key, bytes.clone(), base).await,
        None => store.create(key, bytes.clone()).await,
    };
    match written {
        Ok(_) => Ok(()),
        Err(error @ store::Error::Refused { .. }) => Err(Error::Store(error)),
        Err(error) => match store.get(key).await {
            Ok(Some(found)) if found.bytes == bytes => Ok(()),
            _ => {
                let why = "the store has not confirmed it";
                Err(Error::Indefinite {
                    key: key.to_owned(),
                    why,
                    source: Some(Box::new(error)),
                })
            }
        },
    }
}
