//! Repairs records of basins and buckets, catalog entries and due markers.

use bytes::Bytes;
use futures::TryStreamExt;

use crate::storage::cas::document::load;
use crate::storage::cas::header::{Document, DocumentHeader, State};
use crate::storage::damaged::salvage;
use crate::storage::format::{basin::BasinRecord, bucket::BucketRecord, due_marker::DueMarker};
use crate::storage::format::{identity::Identity, manifest::Manifest, salvage::Salvaged};
use crate::storage::key::{self, CatalogEntry, DataClass, StreamKind};
use crate::store::{Object, Store, list_all};
use crate::tools::repair::erasures::warn_of_revival;
use crate::tools::repair::feed::header_with_feed;
use crate::tools::repair::work::{Error, Result, Work};
use crate::tools::walk::{self, Container};
use crate::types::config::{BasinConfig, RetentionPolicy};
use crate::types::id::{Incarnation, StreamHash};
use crate::types::name::{BasinName, BucketName, ContainerName};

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
    let is_named = |id: &&Incarnation| {
        listed.contains(&(name.clone(), **id))
            || object
                .bytes
                .windows(Incarnation::BYTES)
                .any(|at| at == id.as_bytes())
    };
    let is_only = |id: &&Incarnation| {
        (catalogs.len(), damaged) == (1, 1) && listed.iter().all(|(_, of)| of != *id)
    };
    let found = catalogs
        .iter()
        .find(is_named)
        .or_else(|| catalogs.first().filter(is_only));
    work.does(match found {
        Some(_) => "write a new record, which keeps all streams",
        None => "write a new record without streams, because none are known to belong to it",
    });
    write_record(
        work,
        name,
        found.copied().unwrap_or_else(Incarnation::fresh),
        Some(&object),
    )
    .await
}

/// Corrects a flipped bit. Returns the object if it has other damage.
async fn correct<D: Document>(work: &mut Work<'_>, name: &D::Id) -> Result<Option<Object>> {
    match salvage::<D>(work.store(), name).await? {
        Some((Salvaged::Corrected(_, original), object)) => work
            .correct(&D::key(name), original, &object)
            .await
            .map(|()| None),
        Some((Salvaged::Destroyed, object)) => Ok(Some(object)),
        Some((Salvaged::Intact(_), _)) | None => Err(Error::Changed),
    }
}

/// Writes a record for streams that have none: under the former name, if that is known and free.
pub(super) async fn add_container(
    work: &mut Work<'_>,
    kind: StreamKind,
    id: Incarnation,
) -> Result<()> {
    let text = format!("lost-{id}");
    let valid = "37 letters, digits and hyphens are a valid name";
    let mut name = match kind {
        StreamKind::S2 => ContainerName::Basin(BasinName::try_from(text.as_str()).expect(valid)),
        StreamKind::Durable => {
            ContainerName::Bucket(BucketName::try_from(text.as_str()).expect(valid))
        }
    };
    for (former, _) in basin_entries(work.store())
        .await?
        .into_iter()
        .filter(|(_, of)| *of == id)
    {
        match Container::load(work.store(), &former).await? {
            None => name = former,
            Some(found) if found.header().incarnation == id => return Err(Error::Changed),
            Some(_) => {}
        }
    }
    work.does(format!("keep all its streams in {name}"));
    if name.as_str() == text {
        work.loses(
            "its name: restart the servers, which may still use these streams under that name",
        );
    }
    write_record(work, &name, id, None).await
}

async fn write_record(
    work: &mut Work<'_>,
    name: &ContainerName,
    id: Incarnation,
    base: Option<&Object>,
) -> Result<()> {
    let header = DocumentHeader::first(id, State::Live).restored();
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
            record.header = header_with_feed(work, &Container::Bucket(record.clone())).await?;
            return work
                .overwrite(&key::bucket(name), record.encode(), base)
                .await;
        }
    };
    work.loses("its time of creation, protection and configuration: new streams keep their records for ever");
    let newer = |newest: (u64, _), listed: crate::store::Listed| async move {
        let entry = key::parse_catalog_entry(id, &listed.key)
            .filter(|entry| entry.created_at_ms >= newest.0);
        Ok(entry.map_or(newest, |entry| (entry.created_at_ms, entry.cipher)))
    };
    // New streams must not be stored unencrypted.
    let (_, stream_cipher) = walk::objects(work.store(), &key::catalog(id), None)
        .try_fold((0, None), newer)
        .await?;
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
    record.header = header_with_feed(work, &Container::Basin(record.clone())).await?;
    work.put(&key::basin_entry(name, id), Bytes::new()).await?;
    work.overwrite(&key::basin(name), record.encode(), base)
        .await
}

async fn basin_entries(store: &dyn Store) -> Result<Vec<(ContainerName, Incarnation)>> {
    let parse = |key: &str| {
        Some((
            ContainerName::Basin(key::parse_basin_entry(key)?),
            Incarnation::parse(key.rsplit('!').next()?)?,
        ))
    };
    Ok(list_all(store, key::BASIN_ENTRIES.to_owned())
        .await?
        .iter()
        .filter_map(|of| parse(&of.key))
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
        // It is sent once (I-20). A deletion that has ended meanwhile has missed it.
        work.overwrite(&key, Bytes::new(), None).await?;
        if load_live(work, identity)
            .await?
            .is_none_or(|now| now.header.incarnation != entry.incarnation)
        {
            work.store().delete(&key).await?;
        }
    }
    Ok(())
}

pub(super) async fn add_marker(work: &mut Work<'_>, identity: &Identity) -> Result<()> {
    let manifest = load_live(work, identity).await?.ok_or(Error::Changed)?;
    work.does("write the due marker again");
    work.put(
        &manifest.due,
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

/// An incarnation with this hash that has a due marker and chunks.
pub(super) async fn find_by_marker(
    work: &Work<'_>,
    hash: &StreamHash,
) -> Result<Option<(Identity, Incarnation)>> {
    let store = work.store();
    let text = hash.to_string();
    let mut markers = walk::objects(store, key::DUE, None);
    while let Some(listed) = markers.try_next().await? {
        let object = if listed.key.contains(&text) {
            store.get(&listed.key).await?
        } else {
            None
        };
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
            if walk::objects(store, &key::chunks(class, hash, incarnation), None)
                .try_next()
                .await?
                .is_some()
            {
                return Ok(Some((
                    Identity {
                        kind,
                        container,
                        name,
                    },
                    incarnation,
                )));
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
    let mut cipher = None;
    for name in Container::names(work.store()).await? {
        if let Some(Container::Basin(basin)) = Container::load(work.store(), &name).await?
            && basin.header.incarnation == identity.container
        {
            cipher = basin.config.stream_cipher;
        }
    }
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
