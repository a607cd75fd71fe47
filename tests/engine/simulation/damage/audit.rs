//! Looks at the store and the backup between two steps of the simulation, without faults and in no time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leat::backup::{Backup, Expired, Mode, Selection};
use leat::cli::inspect::Inspector;
use leat::engine::Engine;
use leat::runtime::progress::Progress;
use leat::service::{Service, ServiceError as Error};
use leat::storage::cas::document::load;
use leat::storage::format::store_record::StoreRecord;
use leat::storage::format::{basin::BasinRecord, identity::Identity, manifest::Manifest};
use leat::storage::key::StreamKind;
use leat::storage::placement::Placement;
use leat::store::{Store, memory};
use leat::types::id::Incarnation;
use leat::types::record::{ReadLimits, SequencedRecord};
use leat::types::time::{Clock, rfc3339_ms};

use super::BACKUP;
use crate::helpers::cluster::{self, basin};
use crate::helpers::erasure::secrets_in;
use crate::helpers::fake_store::Faulty;
use crate::simulated_time;
use crate::simulation::bucket::{get, keys, now, put, read_only, stored_manifests};
use crate::simulation::history::{COMMAND, mark, marks_in};
use crate::simulation::ledger::Marks;
use crate::simulation::network::Network;
use crate::simulation::plan::{Plan, Role};
use crate::simulation::s2;
use crate::simulation::world::START_MS;

/// What a restore of a generation yields.
struct Restorable {
    records: Marks,
    /// The objects of the backup that it has read.
    objects: BTreeSet<String>,
}

pub(super) struct Audit {
    store: Arc<dyn Store>,
    plan: Arc<Plan>,
    /// By the name of the generation.
    generations: BTreeMap<String, Restorable>,
}

pub(super) fn inspector(store: Arc<dyn Store>) -> Inspector {
    Inspector::new(
        Arc::new(Placement::new(store)),
        StoreRecord::new(Incarnation::fresh(), 0, None),
        Clock::system(),
    )
}

impl Audit {
    pub(super) fn new(network: &Network) -> Self {
        Self {
            store: read_only(&network.store),
            plan: network.plan.clone(),
            generations: BTreeMap::new(),
        }
    }

    /// The records of each stream; `None` if it cannot be read.
    pub(super) fn streams(&self, now_ms: u64) -> Vec<Option<Marks>> {
        simulated_time::run(async {
            let clock = Clock::manual(START_MS + now_ms);
            let service =
                Service::new(self.store.clone(), clock, self.plan.options(Role::Function));
            let streams = 0..self.plan.streams.len();
            futures::future::join_all(streams.map(|stream| self.read(&service, stream))).await
        })
    }

    async fn read(&self, service: &Service, stream: usize) -> Option<Marks> {
        use leat::service::DurableError::{BucketNotFound, DeletedWithForks, StreamNotFound};
        let mut records = Vec::new();
        if self.plan.streams[stream].is_durable() {
            let target = crate::simulation::durable::target(&self.plan, stream);
            let mut reader = match service.durable().snapshots().snapshot(&target).await {
                Err(StreamNotFound(_) | BucketNotFound(_) | DeletedWithForks(_)) => {
                    return Some(Marks::new());
                }
                found => found.ok()?.1,
            };
            while !reader.is_at_tail() {
                records.extend(reader.read_messages(1 << 20).await.ok()?);
            }
        } else {
            records = match s2::records(service, &s2::target(&self.plan, stream), 0).await {
                Err(Error::BasinNotFound(_) | Error::BasinDeletionPending(_)) => Vec::new(),
                records => records.ok()?,
            };
        }
        Some(
            records
                .iter()
                .filter_map(mark)
                .filter(|mark| *mark != COMMAND)
                .collect(),
        )
    }

    /// The records of an S2 stream, or of the feed without those that it has yet to collect; `None` if they cannot be read.
    pub(super) fn records(&self, name: &str, now_ms: u64) -> Option<Vec<SequencedRecord>> {
        simulated_time::run(async {
            let clock = Clock::manual(START_MS + now_ms);
            let store = Arc::new(Placement::new(self.store.clone()));
            let engine = Engine::new(store, clock, self.plan.options(Role::Function).engine);
            let basin = load::<BasinRecord>(&*self.store, &basin()).await.ok()??;
            let stream = engine.stream(&Identity {
                kind: StreamKind::S2,
                container: basin.doc.header.incarnation,
                name: cluster::name(name),
            });
            let version = stream.refresh_live().await.ok()?;
            let mut records = Vec::new();
            let mut next = 0;
            while next < version.doc.log.next_seq_num {
                let read = stream.read_batch(&version, next, ReadLimits::default(), 1 << 20);
                let batch = read.await.ok()?;
                next = batch.next_seq_num;
                records.extend(batch.records);
            }
            Some(records)
        })
    }

    /// The incarnation of the live stream with this name.
    pub(super) fn incarnation(&self, name: &str) -> Option<Incarnation> {
        let mut live = stored_manifests(&self.store).filter(|manifest| manifest.header.is_live());
        let has_name = |manifest: &Manifest| {
            let identity = manifest.identity.as_ref();
            identity.is_some_and(|identity| identity.name.as_str() == name)
        };
        Some(live.find(has_name)?.header.incarnation)
    }

    /// For each problem that `leat inspect --verify` finds, the stream that it names.
    pub(super) fn problems(&self) -> Vec<Option<String>> {
        simulated_time::run(async {
            let verified = inspector(self.store.clone())
                .verify(None, None, Progress::default())
                .await
                .expect("in memory");
            verified
                .problems
                .into_iter()
                .map(|problem| problem.stream)
                .collect()
        })
    }

    /// The records that can be restored from any generation.
    pub(super) fn restorable(&mut self) -> Marks {
        self.generations().into_values().flatten().collect()
    }

    /// The records that can be restored from each complete generation.
    pub(super) fn generations(&mut self) -> BTreeMap<String, Marks> {
        let objects: BTreeSet<_> = BACKUP
            .iter()
            .flat_map(|prefix| keys(&self.store, prefix))
            .collect();
        self.generations
            .retain(|_, restorable| restorable.objects.is_subset(&objects));
        simulated_time::run(async {
            let mut all = Backup::new(self.store.clone())
                .list()
                .await
                .expect("in memory")
                .generations;
            all.retain(|generation| generation.finished_at.is_some());
            self.generations
                .retain(|name, _| all.iter().any(|generation| generation.started_at == *name));
            for name in all.into_iter().map(|generation| generation.started_at) {
                if !self.generations.contains_key(&name) {
                    self.generations
                        .insert(name.clone(), self.restore(&name).await);
                }
            }
        });
        self.generations
            .iter()
            .map(|(name, restorable)| (name.clone(), restorable.records.clone()))
            .collect()
    }

    /// The records whose bytes are in any object of a generation, also in rows that it has replaced.
    pub(super) fn contents(&mut self, name: &str) -> Marks {
        self.generations();
        let copy = memory();
        for key in self.generations.get(name).iter().flat_map(|it| &it.objects) {
            put(&copy, key, get(&self.store, key));
        }
        let marks = now(secrets_in(&*copy)).into_keys();
        marks.filter_map(|mark| mark.try_into().ok()).collect()
    }

    /// Forgets the results that depend on an object which has changed.
    pub(super) fn forget(&mut self, key: &str) {
        self.generations
            .retain(|_, restorable| !restorable.objects.contains(key));
    }

    async fn restore(&self, name: &str) -> Restorable {
        let at_ms = rfc3339_ms(name);
        let source = Faulty::over(self.store.clone());
        let store = memory();
        let mut options = self.plan.options(Role::Function);
        options.engine.has_express_store = false;
        let target = Service::new(
            store.clone(),
            Clock::manual(at_ms.expect("a time")),
            options,
        );
        if let Ok(restore) = Backup::new(Arc::new(source.clone()))
            .restore(&target, Selection::Store, at_ms)
            .await
        {
            // A damaged generation gives a part.
            drop(restore.run(Expired::Keep, Mode::Apply).await);
        }
        let mut records = Marks::new();
        for key in [keys(&store, "manifest/"), keys(&store, "data/")].concat() {
            let bytes = get(&store, &key);
            // Copies in a feed and among parked events do not bring a stream back.
            let text = String::from_utf8_lossy(&bytes);
            if !text.contains("leat-incarnation") && !text.contains("leat-parked") {
                records.extend(marks_in(&bytes));
            }
        }
        let stored = keys(&self.store, BACKUP[1]);
        let read = source.log().into_iter().map(|(_, key)| key);
        Restorable {
            records,
            objects: read.filter(|key| stored.contains(key)).collect(),
        }
    }
}
