//! Verifies that the records of erasures can be read, and that the sweeper will finish them.

use futures::TryStreamExt;

use crate::storage::erasures::{Listing, StoredErasure};
use crate::storage::{Error, key};
use crate::store::Store;
use crate::tools::inspect::verify::finding::{Damage, Verification};
use crate::tools::walk;

pub(super) async fn check_all(store: &dyn Store) -> Result<Verification, Error> {
    let Listing { mut erasures, damaged } = StoredErasure::list_pending(store).await?;
    let mut checked = Verification::default();
    for key in damaged {
        let message = format!("object `{key}` is damaged, so erased records may stay or come back");
        checked.report((None, None), Damage::Erasure(key), [message]);
    }
    // A listing can miss a marker that a sweep is just replacing.
    for _ in 0..2 {
        drop_scheduled(store, &mut erasures).await?;
    }
    for StoredErasure { key, doc, .. } in erasures {
        if StoredErasure::load(store, &key).await?.is_some_and(|now| now.doc == doc) {
            let message =
                format!("the erasure `{key}` has no due marker, so no sweep removes its last bytes");
            let (container, stream) = (doc.container(), doc.own().identity().name);
            checked.report((Some(&container), Some(&stream)), Damage::Erasure(key), [message]);
        }
    }
    Ok(checked)
}

/// Leaves only the erasures that no due marker names.
async fn drop_scheduled(store: &dyn Store, erasures: &mut Vec<StoredErasure>) -> Result<(), Error> {
    let mut markers = walk::objects(store, key::DUE, None);
    while !erasures.is_empty()
        && let Some(listed) = markers.try_next().await?
    {
        if key::is_due_erasure(&listed.key)
            && let Some(marker) = store.get(&listed.key).await.map_err(Error::Store)?
        {
            erasures.retain(|erasure| erasure.key != marker.bytes);
        }
    }
    Ok(())
}
