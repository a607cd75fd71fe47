//! Opens or creates the basin or bucket of an import, and its streams.
//!
//! New streams keep their records for ever, unless the basin sets a retention, and begin at the sequence number of
//! their first line. Lines are checked against the cipher, the content type and the timestamping before a stream is
//! created, so that a refused import does not leave a stream with wrong settings.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::cli::transfer::flags::ImportConfig;
use crate::cli::transfer::input::Entry;
use crate::cli::transfer::summary::{Note, Summary};
use crate::cli::transfer::timeline::Timeline;
use crate::cli::transfer::{BoxError, Failure, explain};
use crate::engine::{ManifestVersion, Stream};
use crate::service::walk::Container;
use crate::service::{EmptyStream, Service, durable};
use crate::storage::format::{basin::BasinRecord, bucket::BucketRecord};
use crate::types::config::{BasinConfig, RetentionPolicy, StreamConfigLayer, Timestamping};
use crate::types::{
    durable::ContentType, encryption::Cipher, error::describe, name::ContainerName,
};

/// Loads the basin or bucket, and creates it if it is missing.
pub(super) async fn open_container(
    service: &Service,
    config: &ImportConfig,
    summary: &Mutex<Summary>,
) -> Result<Container, BoxError> {
    let name = &config.scope.container;
    if let Some(found) = Container::load(&**service.engine().store(), name)
        .await?
        .filter(Container::is_open)
    {
        return Ok(found);
    }
    let created = match name {
        ContainerName::Basin(basin) => {
            let stream_cipher = config.scope.key.as_ref().map(|_| Cipher::Aegis256);
            service
                .basins()
                .create_basin(
                    basin,
                    BasinConfig {
                        stream_cipher,
                        default_stream_config: for_good(),
                        ..BasinConfig::default()
                    },
                    None,
                )
                .await?;
            Container::Basin(service.containers().open_container(basin).await?)
        }
        ContainerName::Bucket(bucket) => {
            Container::Bucket(service.durable().buckets().ensure_bucket(bucket).await?)
        }
    };
    summary.lock().new_container = Some(name.clone());
    Ok(created)
}

/// A configuration with infinite retention. With the built-in retention, imported history would be gone after a week.
fn for_good() -> StreamConfigLayer {
    StreamConfigLayer {
        retention_policy: Some(RetentionPolicy::Infinite),
        ..StreamConfigLayer::default()
    }
}

/// The streams into which lines are imported.
pub(super) struct Destination<'a> {
    pub(super) service: &'a Service,
    pub(super) config: &'a ImportConfig,
    pub(super) container: &'a Container,
    pub(super) summary: &'a Mutex<Summary>,
}

impl Destination<'_> {
    /// Loads or creates a stream, and checks that it can take these records.
    pub(super) async fn open(
        &self,
        stream: &Stream,
        first: &Entry,
        entries: &[Entry],
    ) -> Result<Arc<ManifestVersion>, Failure> {
        let failed = |why| Failure(first.line, why);
        let version = match crate::service::live_version(stream)
            .await
            .map_err(|error| failed(explain(&error)))?
        {
            Some(version) => version,
            None => self.create(stream, first, entries).await?,
        };
        if version.doc.is_feed() {
            return Err(failed(
                "it is a feed, which gets its events from the other streams: import those"
                    .to_owned(),
            ));
        }
        let durable = version.doc.log.durable.as_deref();
        if durable.is_some_and(|durable| durable.check_usable(self.now_ms()).is_err()) {
            return Err(failed(
                "its name is not free yet: it has expired, was deleted or is being created"
                    .to_owned(),
            ));
        }
        self.check(
            version.doc.cipher,
            durable.map(|durable| &durable.content_type),
            entries,
        )?;
        Ok(version)
    }

    async fn create(
        &self,
        stream: &Stream,
        first: &Entry,
        entries: &[Entry],
    ) -> Result<Arc<ManifestVersion>, Failure> {
        let config = for_good();
        let mut empty = EmptyStream {
            next_seq_num: first.seq_num,
            config,
            cipher: None,
            content_type: None,
            has_events: entries.iter().any(Entry::has_event),
        };
        let created = match self.container {
            Container::Basin(basin) => {
                empty.config = basin.config.default_stream_config.merge(config);
                empty.cipher = basin.config.stream_cipher;
                self.check(empty.cipher, None, entries)?;
                self.check_times(&empty.config, entries)?;
                self.service
                    .transfer()
                    .create_empty::<BasinRecord>(&basin.name, stream, &empty)
                    .await
                    .map_err(|error| explain(&error))
            }
            Container::Bucket(bucket) => {
                empty.content_type = first
                    .content_type
                    .clone()
                    .or_else(|| ContentType::new("application/json").ok());
                self.check(None, empty.content_type.as_ref(), entries)?;
                self.check_times(&empty.config, entries)?;
                self.service
                    .transfer()
                    .create_empty::<BucketRecord>(&bucket.name, stream, &empty)
                    .await
                    .map_err(|error| describe(&error))
            }
        };
        let version = created.map_err(|why| Failure(first.line, why))?;
        let mut summary = self.summary.lock();
        summary.new_streams += 1;
        match first.seq_num {
            1 if first.is_place_given => summary.note(Note::FromOne, first.line),
            2.. if first.is_place_given => summary.note(Note::FromLater, first.line),
            _ => {}
        }
        Ok(version)
    }

    /// Checks the timestamps for a new stream with this configuration.
    fn check_times(&self, config: &StreamConfigLayer, entries: &[Entry]) -> Result<(), Failure> {
        if self.config.adjusts_times {
            return Ok(());
        }
        let timeline = Timeline {
            timestamping: Timestamping {
                mode: config.timestamping_mode.unwrap_or_default(),
                uncapped: config.timestamping_uncapped.unwrap_or_default(),
            },
            now_ms: self.now_ms(),
            last_ms: 0,
        };
        timeline.check(entries)
    }

    /// Checks records for a stream with this cipher and content type.
    fn check(
        &self,
        cipher: Option<Cipher>,
        content_type: Option<&ContentType>,
        entries: &[Entry],
    ) -> Result<(), Failure> {
        let check = |entry: &Entry| {
            match (content_type, &entry.content_type) {
            _ if cipher.is_none() && self.config.scope.key.is_some() => {
                Err("it has no cipher, so that the records would not be encrypted: leave out --key-file"
                    .to_owned())
            }
            (Some(own), Some(given)) if !own.matches(given) => {
                Err(format!("its content type is `{}`, not `{}`", own.as_str(), given.as_str()))
            }
            (Some(own), _) => durable::check_message(own, &entry.record),
            (None, _) => Ok(()),
        }
        };
        entries
            .iter()
            .try_for_each(|entry| check(entry).map_err(|why| Failure(entry.line, why)))
    }

    fn now_ms(&self) -> u64 {
        self.service.engine().clock().now_ms()
    }
}
