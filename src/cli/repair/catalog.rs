//! Repairs the records of basins and buckets, catalog entries and due markers.
//!
//! Entries and markers can be derived from a manifest without loss. A destroyed record of a basin cannot: the new one
//! takes the incarnation of the orphaned catalog, which keeps the streams reachable, but its settings are gone. It gets
//! infinite retention and the cipher of its newest stream, so that a guess neither deletes nor exposes records. With a backup,
//! it gets the saved name and settings, apart from those that delete.

use bytes::Bytes;
use futures::TryStreamExt;

use crate::cli::repair::erasures::warn_of_revival;
use crate::cli::repair::feed::header_with_feed;
use crate::cli::repair::rebuild::describe_limits;
use crate::cli::repair::work::{Error, Result, Work};
use crate::service::walk::{self, Container};
use crate::storage::cas::document::load;
use crate::storage::cas::header::{Document, State};
use crate::storage::damage::damaged::salvage;
use crate::storage::damage::lost_container::LostContainer;
use crate::storage::format::{basin::BasinRecord, bucket::BucketRecord, due_marker::DueMarker};
use crate::storage::format::{identity::Identity, manifest::Manifest, salvage::SalvageOutcome};
use crate::storage::header::DocumentHeader;
use crate::storage::key::{self, CatalogEntry, DataClass, StreamKind};
use crate::store::{Object, Store, list_all};
use crate::types::config::{BasinConfig, RetentionPolicy};
use crate::types::encryption::Cipher;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::name::{BasinName, ContainerName};

/// Replaces the damaged record of a basin or bucket.
pub(super) async fn replace_container(work: &mut Work<'_>, name: &ContainerName) -> Result<()> {
    let (kind, destroyed) = match name {
        ContainerName::Basin(name) => (StreamKind::S2, correct::<BasinRecord>(work, name).await?),
        ContainerName::Bucket(name) => (
            StreamKind::Durable,
            correct::<BucketRecord>(work, name).await?,
        ),
    };
    let Some(object) = destroyed else {
        return Ok(());
    };
    let listed: Vec<_> = basin_entries(work.store()).await?;
    let (catalogs, damaged) = walk::unowned_catalogs(work.store(), kind).await?;
    // A catalog belongs to the record if the list of basins or the remains of the record name it, or if nothing else can own it.
    let is_named = |id: &&Incarnation| {
        listed.contains(&(name.clone(), **id))
            || object
                .bytes
                .windows(Incarnation::BYTES)
                .any(|bytes| bytes == id.as_bytes())
    };
    let is_only = |id: &&Incarnation| {
        catalogs.len() == 1 && damaged == 1 && listed.iter().all(|(_, listed_id)| listed_id != *id)
    };
    let found = catalogs
        .iter()
        .find(is_named)
        .or_else(|| catalogs.first().filter(is_only));
    work.does(match found {
        Some(_) => "write a new record, which keeps all streams",
        None => "write a new record without streams, because none are known to belong to it",
    });
    let id = found.copied().unwrap_or_else(Incarnation::fresh);
    write_record(work, name, id, Some(&object)).await
}

/// Corrects a flipped bit. Returns the object if it has other damage.
async fn correct<D: Document>(work: &mut Work<'_>, name: &D::Id) -> Result<Option<Object>> {
    match salvage::<D>(work.store(), name).await? {
        Some((SalvageOutcome::Corrected(_, original), object)) => {
            work.correct(&D::key(name), original, &object).await?;
            Ok(None)
        }
        Some((SalvageOutcome::Destroyed, object)) => Ok(Some(object)),
        Some((SalvageOutcome::Intact(_), _)) | None => Err(Error::Changed),
    }
}

/// Writes a record for streams that have none: under the former name, if that is known and free.
pub(super) async fn add_container(
    work: &mut Work<'_>,
    kind: StreamKind,
    id: Incarnation,
) -> Result<()> {
    let new_name = LostContainer(id).new_name(kind);
    let mut name = new_name.clone();
    for former in former_names(work, id).await? {
        match Container::load(work.store(), &former).await? {
            None => name = former,
            Some(found) if found.header().incarnation == id => return Err(Error::Changed),
            Some(_) => {}
        }
    }
    work.does(format!("keep all its streams in {name}"));
    if name == new_name {
        work.loses(
            "its name: restart the servers, which may still use these streams under that name",
        );
    }
    write_record(work, &name, id, None).await
}

/// The names that the list of basins, or else the backup, has for an incarnation of a basin or bucket.
async fn former_names(work: &Work<'_>, id: Incarnation) -> Result<Vec<ContainerName>> {
    let mut entries = basin_entries(work.store()).await?;
    entries.retain(|(_, listed_id)| *listed_id == id);
    let mut names: Vec<_> = entries.into_iter().map(|(name, _)| name).collect();
    if names.is_empty()
        && let Some(backup) = work.backup
    {
        names.extend(backup.container_name(id).await?);
    }
    Ok(names)
}

async fn write_record(
    work: &mut Work<'_>,
    name: &ContainerName,
    id: Incarnation,
    base: Option<&Object>,
) -> Result<()> {
    let header = DocumentHeader::first(id, State::Live).restored();
    if let Some(backup) = work.backup
        && let Some(saved) = backup.container(name, id).await?
    {
        let header = header.with_protection_of(saved.header());
        return write_saved_record(work, saved, header, base).await;
    }
    work.ignores_backup("it has no readable record of this name and incarnation");
    let created_at_ms = work.now_ms();
    let name = match name {
        ContainerName::Basin(name) => name,
        ContainerName::Bucket(name) => {
            work.loses("its time of creation and its protection");
            let mut record = BucketRecord {
                header,
                name: name.clone(),
                created_at_ms,
            };
            record.header =
                header_with_feed(work, &Container::Bucket(record.clone()), None).await?;
            return work
                .overwrite(&key::bucket(name), record.encode(), base)
                .await;
        }
    };
    work.loses("its time of creation, protection and configuration: new streams keep their records for ever");
    // New streams must not be stored unencrypted, so the basin gets the cipher of its newest stream.
    let stream_cipher = newest_cipher(work.store(), id).await?;
    let mut config = BasinConfig {
        stream_cipher,
        ..BasinConfig::default()
    };
    config.default_stream_config.retention_policy = Some(RetentionPolicy::Infinite);
    let mut record = BasinRecord {
        header,
        name: name.clone(),
        created_at_ms,
        deleted_at_ms: None,
        creation_digest: None,
        config,
    };
    record.header = header_with_feed(work, &Container::Basin(record.clone()), None).await?;
    work.put(&key::basin_entry(name, id), Bytes::new()).await?;
    work.overwrite(&key::basin(name), record.encode(), base)
        .await
}

/// Writes the record that a backup has of a basin or bucket, with a new header.
async fn write_saved_record(
    work: &mut Work<'_>,
    saved: Container,
    header: DocumentHeader,
    base: Option<&Object>,
) -> Result<()> {
    work.does("take its settings from the backup");
    work.loses("changes of its protection and configuration since the backup");
    let id = header.incarnation;
    let saved_feed = saved.header().feed_link().cloned();
    let mut record = match saved {
        Container::Basin(saved) => BasinRecord { header, ..saved },
        Container::Bucket(saved) => {
            let mut record = BucketRecord { header, ..saved };
            record.header =
                header_with_feed(work, &Container::Bucket(record.clone()), saved_feed).await?;
            return work
                .overwrite(&key::bucket(&record.name), record.encode(), base)
                .await;
        }
    };
    let defaults = &mut record.config.default_stream_config;
    let limits = describe_limits(
        defaults
            .retention_policy
            .replace(RetentionPolicy::Infinite)
            .unwrap_or_default(),
        defaults
            .delete_on_empty_min_age_secs
            .take()
            .unwrap_or_default(),
    );
    work.loses(format!(
        "the defaults that delete, which stay off: the backup has {limits}"
    ));
    // Encryption may have been turned on since the backup.
    record.config.stream_cipher = record
        .config
        .stream_cipher
        .or(newest_cipher(work.store(), id).await?);
    record.header = header_with_feed(work, &Container::Basin(record.clone()), saved_feed).await?;
    work.put(&key::basin_entry(&record.name, id), Bytes::new())
        .await?;
    work.overwrite(&key::basin(&record.name), record.encode(), base)
        .await
}

/// The cipher of the stream in a catalog that was created last.
async fn newest_cipher(store: &dyn Store, container: Incarnation) -> Result<Option<Cipher>> {
    let mut newest_ms = 0;
    let mut cipher = None;
    let mut entries = walk::objects(store, &key::catalog(container), None);
    while let Some(listed) = entries.try_next().await? {
        if let Some(entry) = key::parse_catalog_entry(container, &listed.key)
            && entry.created_at_ms >= newest_ms
        {
            newest_ms = entry.created_at_ms;
            cipher = entry.cipher;
        }
    }
    Ok(cipher)
}

/// Name and incarnation of each entry in the list of basins.
async fn basin_entries(store: &dyn Store) -> Result<Vec<(ContainerName, Incarnation)>> {
    let parse = |key: &str| {
        let name = ContainerName::Basin(key::parse_basin_entry(key)?);
        let incarnation = Incarnation::parse(key.rsplit('!').next()?)?;
        Some((name, incarnation))
    };
    let entries = list_all(store, key::BASIN_ENTRIES.to_owned()).await?;
    Ok(entries
        .iter()
        .filter_map(|listed| parse(&listed.key))
        .collect())
}

pub(super) async fn list_basin(
    work: &mut Work<'_>,
    name: &BasinName,
    id: Incarnation,
) -> Result<()> {
    work.does("add the entry");
    work.put(&key::basin_entry(name, id), Bytes::new()).await
}

pub(super) async fn remove_key(work: &mut Work<'_>, key: &str) -> Result<()> {
    work.does("set the entry aside");
    if work.may_commit()? {
        work.set_aside(key).await?;
        work.store().delete(key).await?;
    }
    Ok(())
}

pub(super) async fn list_stream(work: &mut Work<'_>, identity: &Identity) -> Result<()> {
    let entry = load_live(work, identity)
        .await?
        .ok_or(Error::Changed)?
        .catalog_entry(&identity.name);
    let key = key::catalog_entry(identity.container, &entry);
    work.does("add its catalog entry");
    if work.may_commit()? {
        // The PUT must not be retried (I-20). If the stream was deleted meanwhile, the deletion could not remove the
        // new entry, so it is removed here.
        work.overwrite(&key, Bytes::new(), None).await?;
        let current = load_live(work, identity).await?;
        if current.is_none_or(|now| now.header.incarnation != entry.incarnation) {
            work.store().delete(&key).await?;
        }
    }
    Ok(())
}

pub(super) async fn add_marker(work: &mut Work<'_>, identity: &Identity) -> Result<()> {
    let manifest = load_live(work, identity).await?.ok_or(Error::Changed)?;
    work.does("write the due marker again");
    work.put(
        &manifest.due_marker,
        DueMarker::stream(identity, manifest.header.incarnation, false).encode(),
    )
    .await
}

async fn load_live(work: &Work<'_>, identity: &Identity) -> Result<Option<Manifest>> {
    let found = load::<Manifest>(work.store(), identity).await?;
    Ok(found
        .map(|found| found.doc)
        .filter(|manifest| manifest.header.is_live()))
}

/// Identifies the stream behind a manifest's hash by its due marker. Only an incarnation that has chunks counts.
pub(super) async fn find_by_marker(
    work: &Work<'_>,
    hash: &StreamHash,
) -> Result<Option<(Identity, Incarnation)>> {
    let store = work.store();
    let text = hash.to_string();
    let mut markers = walk::objects(store, key::DUE, None);
    while let Some(listed) = markers.try_next().await? {
        if !listed.key.contains(&text) {
            continue;
        }
        let object = store.get(&listed.key).await?;
        let marker = object.and_then(|object| DueMarker::decode(&object.bytes).ok());
        let Some(DueMarker::Stream {
            kind,
            container,
            name,
            incarnation,
            is_final: false,
        }) = marker
        else {
            continue;
        };
        for class in DataClass::ALL {
            let mut chunks = walk::objects(store, &key::chunks(class, hash, incarnation), None);
            if chunks.try_next().await?.is_some() {
                let identity = Identity {
                    kind,
                    container,
                    name,
                };
                return Ok(Some((identity, incarnation)));
            }
        }
    }
    Ok(None)
}

/// Lists a stream that has neither a catalog entry nor a readable manifest. The next plan rebuilds it.
pub(super) async fn list_again(
    work: &mut Work<'_>,
    identity: &Identity,
    incarnation: Incarnation,
) -> Result<()> {
    // A damaged tombstone looks the same until the sweeper has removed the chunks, and only the operator can tell.
    if work.backup.is_some() {
        return Err(Error::Impossible(format!(
            "the stream {:?} may just have been deleted: if so, delete it once more; if not, repair without --from",
            identity.name.as_str()
        )));
    }
    let cipher = match work.container_of(identity).await? {
        Some(Container::Basin(basin)) => basin.config.stream_cipher,
        _ => None,
    };
    work.does(format!(
        "list the stream {:?} again, because it has chunks",
        identity.name.as_str()
    ));
    work.loses(
        "its time of creation, and whether it was just deleted; it gets the cipher of its basin",
    );
    warn_of_revival(work, identity, incarnation).await?;
    let entry = CatalogEntry {
        name: identity.name.clone(),
        created_at_ms: work.now_ms(),
        incarnation,
        cipher,
    };
    work.overwrite(
        &key::catalog_entry(identity.container, &entry),
        Bytes::new(),
        None,
    )
    .await
}
