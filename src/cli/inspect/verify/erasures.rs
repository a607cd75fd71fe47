//! Verifies that the documents of erasures can be read, and that the sweeper will finish them.
//!
//! Without its due marker, an erasure would leave erased bytes in the store for ever. A concurrent sweep replaces
//! markers, so one counts as missing only if two listings lack it and the erasure has not changed meanwhile.

use futures::StreamExt;

use crate::cli::inspect::verify::finding::{Damage, Verification};
use crate::runtime::concurrent::each;
use crate::storage::Error;
use crate::storage::erasures::{Listing, StoredErasure, drop_scheduled};
use crate::store::Store;

pub(super) async fn check_all(store: &dyn Store) -> Result<Verification, Error> {
    let Listing {
        mut erasures,
        damaged,
    } = StoredErasure::list_pending(store).await?;
    let mut checked = Verification::default();
    for key in damaged {
        let message = format!("object `{key}` is damaged, so erased records may stay or come back");
        checked.report((None, None), Damage::Erasure(key), [message]);
    }
    // List twice, because one listing can miss a marker that a sweep is just replacing.
    for _ in 0..2 {
        drop_scheduled(store, &mut erasures)
            .await
            .map_err(Error::Store)?;
    }
    let mut loads = each(erasures, |listed: StoredErasure| async move {
        let current = StoredErasure::load(store, &listed.key).await;
        (listed, current)
    });
    while let Some((StoredErasure { key, doc, .. }, current)) = loads.next().await {
        if current?.is_some_and(|now| now.doc == doc) {
            let message = format!(
                "the erasure `{key}` has no due marker, so no sweep removes its last bytes"
            );
            let container = doc.container();
            let stream = doc.own().identity().name;
            checked.report(
                (Some(&container), Some(&stream)),
                Damage::Erasure(key),
                [message],
            );
        }
    }
    Ok(checked)
}
