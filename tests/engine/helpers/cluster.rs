//! Several processes on one store in memory, and short forms for their requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use leat::engine;
use leat::runtime::memory::Held;
use leat::service::s2::{AppendSession, StreamRef};
use leat::service::{Options, Service, ServiceError as Error};
use leat::storage::format::manifest_limits::ManifestLimits;
use leat::storage::key;
use leat::store::Operation::{Create, Delete, Get, GetRange, List, Put, Replace};
use leat::store::memory;
use leat::store::{Metered, Store, WithExpress};
use leat::sweeper::{self, Report, Sweeper};
use leat::types::config::{BasinConfig, StorageClass};
use leat::types::name::{BasinName, StreamName};
use leat::types::record::{
    AppendAck, AppendInput, BeyondTail, ReadBatch, ReadLimits, ReadRequest, ReadStart, Record,
    SequencedRecord,
};
use leat::types::time::Clock;

use crate::helpers::fake_store::{Fault, Faulty, timed};

/// Small limits, so that few appends create chunks and index pages, and few producers create producer pages.
pub(crate) const SMALL: ManifestLimits = ManifestLimits {
    inline_bytes_max: 1_024,
    refs_max: 4,
    page_refs_max: 4,
    producer_bytes_max: 60,
    copied_bytes_min: 1_024,
};

/// A store, and the settings that all its processes share.
pub(crate) struct Cluster {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) clock: Clock,
    pub(crate) options: engine::Options,
}

/// One process with its own caches. It counts its store requests and can inject faults.
pub(crate) struct Process {
    pub(crate) service: Service,
    pub(crate) faults: Faulty,
    pub(crate) meter: Arc<Metered>,
    /// Clock of the cluster.
    pub(crate) clock: Clock,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Self {
            store: memory(),
            clock: Clock::system(),
            options: engine::Options::default(),
        }
    }

    /// The same with a clock that the test sets.
    pub(crate) fn timed() -> Self {
        // A time in 2026.
        let clock = Clock::manual(1_790_000_000_000);
        Self {
            store: timed(&clock),
            clock,
            options: engine::Options::default(),
        }
    }

    /// The same with an express store.
    pub(crate) fn with_express(self) -> Self {
        let express = timed(&self.clock);
        let options = engine::Options {
            has_express_store: true,
            ..self.options
        };
        Self {
            store: Arc::new(WithExpress::new(self.store, express, key::EXPRESS)),
            options,
            ..self
        }
    }

    /// A process without caches.
    pub(crate) fn process(&self) -> Process {
        let faults = Faulty::over(self.store.clone());
        let meter = Arc::new(Metered::new(Arc::new(faults.clone())));
        let default_storage_class = match self.options.has_express_store {
            true => StorageClass::Express,
            false => StorageClass::Standard,
        };
        let options = Options {
            default_storage_class,
            engine: self.options.clone(),
            ..Options::default()
        };
        let service = Service::new(meter.clone(), self.clock.clone(), options);
        Process {
            service,
            faults,
            meter,
            clock: self.clock.clone(),
        }
    }

    /// The same after creating the basin, in which appends and reads create streams.
    pub(crate) async fn process_with_basin(&self) -> Process {
        let process = self.process();
        let config = BasinConfig {
            create_stream_on_append: true,
            create_stream_on_read: true,
            ..BasinConfig::default()
        };
        process
            .service
            .basins()
            .ensure_basin(&basin(), config)
            .await
            .expect("created");
        process
    }
}

impl Process {
    /// Runs one sweep in this process.
    pub(crate) async fn sweep(&self) -> Result<Report, sweeper::Error> {
        self.sweep_as(sweeper::Options {
            collect_every_ms: 0,
            ..sweeper::Options::default()
        })
        .await
    }

    pub(crate) async fn sweep_as(
        &self,
        options: sweeper::Options,
    ) -> Result<Report, sweeper::Error> {
        Sweeper::new(self.service.clone(), options)
            .sweep(None)
            .await
    }

    pub(crate) async fn append(&self, stream: &str, bodies: &[&str]) -> Result<AppendAck, Error> {
        self.append_input(
            stream,
            batch(bodies.iter().map(|b| record(b.as_bytes())).collect()),
        )
        .await
    }

    pub(crate) async fn append_input(
        &self,
        stream: &str,
        input: AppendInput,
    ) -> Result<AppendAck, Error> {
        self.service.records().append(&target(stream), input).await
    }

    pub(crate) async fn tail(&self, stream: &str) -> Result<u64, Error> {
        self.service
            .records()
            .check_tail(&target(stream))
            .await
            .map(|tail| tail.seq_num)
    }

    /// All records from this sequence number on.
    pub(crate) async fn read_all(
        &self,
        stream: &str,
        from: u64,
    ) -> Result<Vec<SequencedRecord>, Error> {
        let mut all = Vec::new();
        let mut next = from;
        loop {
            match self
                .service
                .read_once(&target(stream), from_seq(next))
                .await
            {
                Ok(batch) if batch.records.is_empty() => return Ok(all),
                Ok(batch) => {
                    next = batch.records.last().map_or(next, |r| r.seq_num + 1);
                    all.extend(batch.records);
                }
                Err(Error::BeyondTail { .. }) => return Ok(all),
                Err(error) => return Err(error),
            }
        }
    }

    /// The bodies of all records.
    pub(crate) async fn bodies(&self, stream: &str) -> Vec<String> {
        let all = self.read_all(stream, 0).await.expect("readable");
        for (expected, r) in (all.first().map_or(0, |r| r.seq_num)..).zip(&all) {
            assert_eq!(r.seq_num, expected, "dense");
        }
        all.iter()
            .map(|r| String::from_utf8_lossy(&r.body).into_owned())
            .collect()
    }
}

/// Lets a test read one batch of a stream, as a GET of its records does.
pub(crate) trait ReadOnce {
    fn read_once(
        &self,
        target: &StreamRef,
        request: ReadRequest,
    ) -> impl Future<Output = Result<ReadBatch, Error>> + Send;
}

impl ReadOnce for Service {
    async fn read_once(
        &self,
        target: &StreamRef,
        request: ReadRequest,
    ) -> Result<ReadBatch, Error> {
        let mut session = self.records().read_session(target, request).await?;
        session.read_first_batch().await
    }
}

pub(crate) const ROUND_TRIP: Duration = Duration::from_millis(100);

/// A process whose requests each take one round trip.
pub(crate) fn distant(cluster: &Cluster) -> Process {
    at_distance(cluster, ROUND_TRIP)
}

/// A process whose requests each take this much longer.
pub(crate) fn at_distance(cluster: &Cluster, distance: Duration) -> Process {
    let process = cluster.process();
    for operation in [Get, GetRange, List, Put, Create, Replace, Delete] {
        process
            .faults
            .inject(operation, "", usize::MAX, Fault::Delay(distance));
    }
    process
}

pub(crate) fn basin() -> BasinName {
    BasinName::try_from("test-basin").expect("valid")
}

pub(crate) fn name(stream: &str) -> StreamName {
    StreamName::try_from(stream).expect("valid")
}

pub(crate) fn target(stream: &str) -> StreamRef {
    StreamRef::new(basin(), name(stream))
}

pub(crate) fn record(body: &[u8]) -> Record {
    Record {
        body: Bytes::copy_from_slice(body),
        ..Record::default()
    }
}

pub(crate) fn batch(records: Vec<Record>) -> AppendInput {
    AppendInput::new(records, None, None).expect("valid")
}

pub(crate) fn from_seq(seq_num: u64) -> ReadRequest {
    ReadRequest {
        start: ReadStart::SeqNum(seq_num),
        beyond_tail: BeyondTail::Refuse,
        limits: ReadLimits {
            count: Some(1_000),
            bytes: Some(1024 * 1024),
            until: None,
        },
        wait_secs: None,
    }
}

/// Queues an input of a session on a plain stream at once.
pub(crate) fn submit(
    session: &AppendSession,
    memory: Option<Held>,
    input: AppendInput,
) -> impl Future<Output = Result<AppendAck, Error>> + Send + 'static {
    let batch = session
        .prepare(input)
        .now_or_never()
        .expect("the stream is not encrypted");
    session.submit(batch, memory)
}

/// Engine options with short timeouts.
pub(crate) fn impatient() -> engine::Options {
    engine::Options {
        write_timeout: Duration::from_millis(900),
        ..engine::Options::default()
    }
}

impl Process {
    /// All objects with this prefix.
    pub(crate) async fn service_list(&self, prefix: &str) -> Vec<leat::store::Listed> {
        let query = leat::store::ListQuery {
            prefix: prefix.to_owned(),
            start_after: None,
            limit: 100_000,
        };
        self.faults.list(query).await.expect("listed")
    }
}
