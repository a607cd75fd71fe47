//! Keeps manifests of express streams in the faster express store.
//!
//! A manifest has one key, `manifest/…` in the main store. If its newest version is in the express store, a *pointer* lies
//! under that key. It names the object in the express store. [`Placement`] hides this: it reads and replaces the newest
//! version, wherever that is. Each version says where it belongs ([`Place`]).
//!
//! | from → to | how |
//! |---|---|
//! | main → main, express → express | one conditional PUT |
//! | main → express | the version is created under a fresh key, then a conditional PUT of the pointer commits it |
//! | express → main | a conditional PUT in the express store commits the version. Because it does not belong there, it is the last one. Then it replaces the pointer |
//!
//! If the last step is interrupted, the next read repeats it.
//!
//! A pointer also has a copy of an earlier version, in case the express store loses its data.
//!
//! Each move is decided by one conditional PUT, so concurrent writers have one winner, as in a single store. A crash
//! before the PUT of a new pointer leaves an unused object, which the sweeper removes after a day. A pointer whose
//! target is gone is an error until `leat recover` accepts the copy. See `docs/design/express.md`.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::{BufMut, Bytes};

use crate::storage::damage::stream_notes::note_history;
use crate::storage::feed_marking::mark_shortened;
use crate::storage::format::manifest::Manifest;
use crate::storage::frame::{self, Damaged, Kind, Place};
use crate::storage::key::{MANIFESTS, all_in_express, in_express};
use crate::store::{
    ETag, Error, Fetched, Listed, Object, Operation, Result, Store, delegate, list_all,
};
use crate::types::id::ObjectId;

/// Most pointers that one read follows before it gives up on a manifest that keeps moving.
const MOVES_MAX: usize = 8;
/// Age at which versions that are not in use are removed. Until then, a process may still look for them.
pub(crate) const OUTDATED_MS: u64 = 24 * 60 * 60 * 1_000;

/// Content of a pointer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pointer {
    /// Last part of the key in the express store.
    pub id: ObjectId,
    /// Stored form of an earlier version.
    pub copy: Bytes,
}

impl Pointer {
    /// Stored form.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let bytes = ObjectId::BYTES + self.copy.len();
        frame::build((Kind::Manifest, 4, Place::Pointer), bytes, |out| {
            out.put_slice(self.id.as_bytes());
            out.put_slice(&self.copy);
        })
    }

    /// Reads the stored form; `None` if it is a manifest.
    pub fn decode(bytes: &Bytes) -> std::result::Result<Option<Self>, Damaged> {
        if Place::of(bytes) != Place::Pointer {
            return Ok(None);
        }
        let payload = frame::open_any(Kind::Manifest, "pointer", bytes)?.payload;
        let id = payload
            .get(..ObjectId::BYTES)
            .and_then(ObjectId::from_slice);
        let id = id.ok_or_else(|| Damaged::new("pointer", "it is too short"))?;
        Ok(Some(Self {
            id,
            copy: payload.slice(ObjectId::BYTES..),
        }))
    }
}

/// A manifest that the express store has lost.
#[derive(Clone, Debug)]
pub struct Lost {
    /// Key in the main store.
    key: String,
    /// Version of the pointer.
    pointer: ETag,
    /// Newest version that the main store has.
    pub copy: Manifest,
}

/// Error for a manifest that the express store has lost.
#[derive(Debug, thiserror::Error)]
#[error("the express store has lost this stream: `leat recover` restores an earlier state")]
pub(super) struct LostInExpress;

/// Whether a request has failed because the express store has lost a manifest.
#[must_use]
pub(crate) fn is_lost(error: &Error) -> bool {
    matches!(error, Error::Refused { source, .. } if source.is::<LostInExpress>())
}

/// Whether a request has failed because the pointer to a manifest in the express store is damaged.
pub(crate) fn is_damaged_pointer(error: &Error) -> bool {
    matches!(error, Error::Refused { source, .. } if source.is::<Damaged>())
}

/// Store that reads and writes each manifest where it belongs. All other objects pass through.
#[derive(Clone, Debug)]
pub struct Placement {
    inner: Arc<dyn Store>,
}

impl Placement {
    /// Wraps a store that contains an express store.
    #[must_use]
    pub fn new(inner: Arc<dyn Store>) -> Self {
        Self { inner }
    }

    /// Finds the newest version of a document. `found` is what the main store has.
    async fn follow(&self, key: &str, mut found: Option<Object>) -> Result<Option<Object>> {
        let mut missing = None;
        for _ in 0..MOVES_MAX {
            let Some(object) = found else { return Ok(None) };
            // Anything but a valid pointer is returned as it is, so that the caller can detect damage and replace the
            // object.
            let Ok(Some(pointer)) = Pointer::decode(&object.bytes) else {
                return Ok(Some(object));
            };
            match self.inner.get(&in_express(key, pointer.id)).await? {
                Some(current) if !is_last_version(&current.bytes) => {
                    let etag = join(pointer.id, &current.etag);
                    return Ok(Some(Object { etag, ..current }));
                }
                // The manifest is moving back to the main store. Finish the move first: this version may be reported
                // only after it has replaced the pointer.
                Some(last) => match self
                    .inner
                    .replace(key, last.bytes.clone(), &object.etag)
                    .await
                {
                    Ok(etag) => return Ok(Some(Object { etag, ..last })),
                    Err(Error::Conflict { .. }) => {}
                    // A process with read-only access, such as `leat inspect`, cannot finish the move.
                    Err(Error::Refused { .. }) => {
                        return Ok(Some(Object {
                            etag: object.etag,
                            ..last
                        }));
                    }
                    Err(error) => return Err(error),
                },
                None if missing == Some(pointer.id) => {
                    return Err(refused(Operation::Get, key, LostInExpress));
                }
                // The manifest may have moved since the pointer was read.
                None => missing = Some(pointer.id),
            }
            found = self.inner.get(key).await?;
        }
        Err(Error::unanswered(Operation::Get, key))
    }

    /// Writes a version of a manifest, over `base` or over nothing.
    async fn write(&self, key: &str, bytes: Bytes, base: Option<&ETag>) -> Result<ETag> {
        let is_express = Place::of(&bytes) == Place::Express;
        if let Some((id, etag)) = base.and_then(split) {
            let written = self
                .inner
                .replace(&in_express(key, id), bytes.clone(), &etag)
                .await?;
            return if is_express {
                Ok(join(id, &written))
            } else {
                self.replace_pointer(key, id, bytes).await
            };
        }
        if !is_express {
            return self.write_to_main(key, bytes, base).await;
        }
        // Under a fresh id, so that a late copy of this request cannot replace a later version.
        let id = ObjectId::fresh();
        let written = self
            .inner
            .create(&in_express(key, id), bytes.clone())
            .await?;
        self.write_to_main(key, Pointer { id, copy: bytes }.encode(), base)
            .await?;
        Ok(join(id, &written))
    }

    async fn write_to_main(&self, key: &str, bytes: Bytes, base: Option<&ETag>) -> Result<ETag> {
        match base {
            Some(base) => self.inner.replace(key, bytes, base).await,
            None => self.inner.create(key, bytes).await,
        }
    }

    /// Replaces a pointer by the last version in the express store. That one is committed already, so any error means that the
    /// caller must look for it.
    async fn replace_pointer(&self, key: &str, id: ObjectId, bytes: Bytes) -> Result<ETag> {
        let replaced = async {
            let found = self.inner.get(key).await?;
            let pointer = found
                .as_ref()
                .map(|object| decode(key, &object.bytes))
                .transpose()?
                .flatten();
            match (found, pointer) {
                (Some(object), Some(pointer)) if pointer.id == id => {
                    self.inner.replace(key, bytes, &object.etag).await
                }
                _ => Err(Error::unanswered(Operation::Replace, key)),
            }
        };
        replaced.await.map_err(|error: Error| Error::Indefinite {
            operation: Operation::Replace,
            key: key.to_owned(),
            source: error.into(),
        })
    }

    /// Refreshes the copy in the pointer with `manifest`, unless that copy is at least as new. This limits what a loss
    /// of the express store destroys.
    pub(crate) async fn save_copy(&self, key: &str, manifest: &Manifest) -> Result<()> {
        let Some(object) = self.inner.get(key).await? else {
            return Ok(());
        };
        let Some(pointer) = decode(key, &object.bytes)? else {
            return Ok(());
        };
        let saved = Manifest::decode_any(&pointer.copy)
            .map_err(|error| refused(Operation::Get, key, error))?;
        if saved.header.version >= manifest.header.version {
            return Ok(());
        }
        let pointer = Pointer {
            copy: manifest.to_stored(),
            ..pointer
        };
        match self
            .inner
            .replace(key, pointer.encode(), &object.etag)
            .await
        {
            // The manifest has moved, or another process has saved a copy.
            Ok(_) | Err(Error::Conflict { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Finds out whether the express store has lost a manifest. An express store that does not answer is an error.
    pub async fn find_lost(&self, key: &str) -> Result<Option<Lost>> {
        self.find_unless(key, |_| true).await
    }

    /// Finds a manifest whose version in the express store is missing or fails `is_usable`.
    pub(crate) async fn find_unless(
        &self,
        key: &str,
        is_usable: fn(&Bytes) -> bool,
    ) -> Result<Option<Lost>> {
        let Some(object) = self.inner.get(key).await? else {
            return Ok(None);
        };
        let Some(pointer) = decode(key, &object.bytes)? else {
            return Ok(None);
        };
        if self
            .inner
            .get(&in_express(key, pointer.id))
            .await?
            .is_some_and(|found| is_usable(&found.bytes))
        {
            return Ok(None);
        }
        let copy = Manifest::decode_any(&pointer.copy)
            .map_err(|error| refused(Operation::Get, key, error))?;
        Ok(Some(Lost {
            key: key.to_owned(),
            pointer: object.etag,
            copy,
        }))
    }

    /// Makes the copy of a lost manifest the newest version. Returns whether it did; not if the manifest has moved meanwhile.
    pub async fn restore(&self, lost: &Lost) -> Result<bool> {
        let header = lost.copy.header.restored();
        // A new epoch invalidates uncommitted uploads, which were made for a lost version.
        let collection_epoch = lost.copy.collection_epoch + 1;
        // The journal of the lost version is lost, too.
        let journal = None;
        let place = Place::Main;
        let mut restored = Manifest {
            header,
            collection_epoch,
            journal,
            place,
            ..lost.copy.clone()
        };
        mark_shortened(&*self.inner, &mut restored).await?;
        match self
            .inner
            .replace(&lost.key, restored.to_stored(), &lost.pointer)
            .await
        {
            Ok(_) => {
                if restored.header.is_live() {
                    note_history(&*self.inner, &restored).await;
                }
                Ok(true)
            }
            // A conflict does not prove that another write succeeded: S3 also responds with 409 to concurrent requests.
            // So check whether the manifest is still lost.
            Err(error @ Error::Conflict { .. }) => self
                .find_lost(&lost.key)
                .await?
                .map_or(Ok(false), |_| Err(error)),
            Err(error) => Err(error),
        }
    }

    /// Removes versions of a manifest from the express store that have not been in use for a day.
    /// Ignores the version with the ETag `known`. Returns the time at which the first of the younger versions can be removed.
    pub(crate) async fn remove_outdated(
        &self,
        key: &str,
        known: Option<&ETag>,
        now_ms: u64,
    ) -> Result<Option<u64>> {
        let mut listed = list_all(&*self.inner, all_in_express(key)).await?;
        if let Some((id, _)) = known.and_then(split) {
            listed.retain(|listed| listed.key != in_express(key, id));
        }
        let old_from_ms = |listed: &Listed| listed.last_modified_ms.saturating_add(OUTDATED_MS + 1);
        let (old, young): (Vec<_>, Vec<_>) = listed
            .into_iter()
            .partition(|listed| old_from_ms(listed) <= now_ms);
        let next_ms = young.iter().map(old_from_ms).min();
        if old.is_empty() {
            return Ok(next_ms);
        }
        // Reading the manifest completes an interrupted move between the stores.
        self.get(key).await?;
        let found = self.inner.get(key).await?;
        let pointer = found
            .map(|object| decode(key, &object.bytes))
            .transpose()?
            .flatten();
        let in_use = pointer.map(|pointer| in_express(key, pointer.id));
        for listed in old
            .iter()
            .filter(|listed| in_use.as_ref() != Some(&listed.key))
        {
            self.inner.delete(&listed.key).await?;
        }
        Ok(next_ms)
    }
}

fn refused(operation: Operation, key: &str, source: impl Into<crate::store::BoxedError>) -> Error {
    Error::Refused {
        operation,
        key: key.to_owned(),
        source: source.into(),
    }
}

fn decode(key: &str, bytes: &Bytes) -> Result<Option<Pointer>> {
    Pointer::decode(bytes).map_err(|damaged| refused(Operation::Get, key, damaged))
}

/// Whether a version in the express store is to replace its pointer. A damaged one must not: the pointer has the only copy.
fn is_last_version(bytes: &Bytes) -> bool {
    Place::of(bytes) != Place::Express && frame::open(Kind::Manifest, "manifest", bytes).is_ok()
}

/// Combines the id and the ETag of an object in the express store, so that later requests can skip the pointer.
fn join(id: ObjectId, etag: &ETag) -> ETag {
    ETag::new(format!("{id} {}", etag.as_str()))
}

/// Takes an ETag apart that [`join`] has made.
fn split(etag: &ETag) -> Option<(ObjectId, ETag)> {
    let (id, etag) = etag.as_str().split_once(' ')?;
    Some((ObjectId::parse(id)?, ETag::new(etag.to_owned())))
}

#[async_trait]
impl Store for Placement {
    delegate!(get_range, put, copy, delete, list => self.inner);

    async fn get(&self, key: &str) -> Result<Option<Object>> {
        let found = self.inner.get(key).await?;
        if key.starts_with(MANIFESTS) {
            self.follow(key, found).await
        } else {
            Ok(found)
        }
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        if !key.starts_with(MANIFESTS) {
            return self.inner.get_if_changed(key, etag).await;
        }
        let found = match split(etag) {
            Some((id, own)) => match self
                .inner
                .get_if_changed(&in_express(key, id), &own)
                .await?
            {
                Fetched::Unchanged => return Ok(Fetched::Unchanged),
                Fetched::Changed(object) if Place::of(&object.bytes) == Place::Express => {
                    return Ok(Fetched::Changed(Object {
                        etag: join(id, &object.etag),
                        ..object
                    }));
                }
                Fetched::Changed(_) | Fetched::Absent => self.inner.get(key).await?,
            },
            None => match self.inner.get_if_changed(key, etag).await? {
                Fetched::Unchanged => return Ok(Fetched::Unchanged),
                Fetched::Changed(object) => Some(object),
                Fetched::Absent => None,
            },
        };
        Ok(self
            .follow(key, found)
            .await?
            .map_or(Fetched::Absent, Fetched::Changed))
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write(key, bytes, None).await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        self.write(key, bytes, Some(etag)).await
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::store::memory;

    fn version(place: Place, text: &str) -> Bytes {
        frame::build((Kind::Manifest, 4, place), text.len(), |out| {
            out.put_slice(text.as_bytes());
        })
    }

    const KEY: &str = "manifest/aa/bb";

    #[tokio::test]
    async fn the_newest_version_is_found_wherever_it_belongs() {
        let main = memory();
        let store = Placement::new(main.clone());
        let mut etag = store
            .create(KEY, version(Place::Express, "0"))
            .await
            .unwrap();
        for (place, text) in [
            (Place::Express, "1"),
            (Place::Main, "2"),
            (Place::Main, "3"),
            (Place::Express, "4"),
            (Place::Main, "5"),
        ] {
            let bytes = version(place, text);
            let next = store.replace(KEY, bytes.clone(), &etag).await.unwrap();
            let old = std::mem::replace(&mut etag, next);
            let found = store.get(KEY).await.unwrap().unwrap();
            assert_eq!((&found.bytes, &found.etag), (&bytes, &etag), "{text}");
            assert!(
                matches!(
                    store.get_if_changed(KEY, &etag).await,
                    Ok(Fetched::Unchanged)
                ),
                "{text}"
            );
            assert!(
                matches!(
                    store.get_if_changed(KEY, &old).await,
                    Ok(Fetched::Changed(_))
                ),
                "{text}"
            );
            let late = store.replace(KEY, version(place, "late"), &old).await;
            assert!(
                matches!(late, Err(Error::Conflict { .. })),
                "{text}: {late:?}"
            );
            let is_in_main = Place::of(&main.get(KEY).await.unwrap().unwrap().bytes) == Place::Main;
            assert_eq!(is_in_main, place == Place::Main, "{text}");
        }
    }

    /// The last version in the express store is committed before it replaces the pointer.
    #[tokio::test]
    async fn an_error_after_the_commit_does_not_say_that_nothing_was_written() {
        let main = memory();
        let store = Placement::new(main.clone());
        let etag = store
            .create(KEY, version(Place::Express, "0"))
            .await
            .unwrap();
        let pointer = main.get(KEY).await.unwrap().unwrap();
        // Another process has saved a copy, and a third one has already replaced the pointer.
        main.replace(KEY, version(Place::Main, "other"), &pointer.etag)
            .await
            .unwrap();
        let moved = store.replace(KEY, version(Place::Main, "1"), &etag).await;
        assert_matches!(moved, Err(Error::Indefinite { .. }));
    }

    #[tokio::test]
    async fn an_interrupted_move_is_completed_by_the_next_read() {
        for reads_if_changed in [false, true] {
            let main = memory();
            let store = Placement::new(main.clone());
            let etag = store
                .create(KEY, version(Place::Express, "0"))
                .await
                .unwrap();
            let (id, own) = split(&etag).unwrap();
            let last = version(Place::Main, "1");
            main.replace(&in_express(KEY, id), last.clone(), &own)
                .await
                .unwrap();
            let found = if reads_if_changed {
                match store.get_if_changed(KEY, &etag).await.unwrap() {
                    Fetched::Changed(found) => found,
                    other => panic!("{other:?}"),
                }
            } else {
                store.get(KEY).await.unwrap().unwrap()
            };
            assert_eq!(found.bytes, last);
            let in_main = main.get(KEY).await.unwrap().unwrap();
            assert_eq!((in_main.bytes, in_main.etag), (last, found.etag));
        }
    }
}
