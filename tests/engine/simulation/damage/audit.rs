//! Looks at the store and the backup between two steps of the simulation, without faults and in no time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::FutureExt;
use leat::backup::{Backup, Expired, Mode, Selection};
use leat::inspect::Inspector;
use leat::service::{Options, Service};
use leat::storage::format::store_record::StoreRecord;
use leat::storage::placement::Placement;
use leat::store::{Store, WithExpress, list_all, memory};
use leat::types::id::Incarnation;
use leat::types::time::{Clock, rfc3339_ms};

use super::clients::Kind;
use super::ledger::{Serials, serials};
use crate::faulty::Faulty;
use crate::simulated_time;
use crate::simulation::world::START_MS;

/// The objects of the backup have these prefixes, in the same store as all others.
pub(super) const BACKUP: [&str; 2] = ["generations/", "objects/"];

/// What a restore of a generation yields.
struct Restorable {
    records: Serials,
    /// The objects of the backup that it has read.
    objects: BTreeSet<String>,
}

pub(super) struct Audit {
    store: Arc<dyn Store>,
    options: Options,
    /// By the name of the generation.
    generations: BTreeMap<String, Restorable>,
}

pub(super) fn keys(store: &dyn Store, prefix: &str) -> Vec<String> {
    let listed = list_all(store, prefix.to_owned()).now_or_never().expect("in memory").expect("listed");
    listed.into_iter().map(|listed| listed.key).collect()
}

impl Audit {
    pub(super) fn new(store: &Arc<dyn Store>, options: Options) -> Self {
        let store = Arc::new(WithExpress::new(store.clone(), store.clone(), "express/").read_only());
        Self { store, options, generations: BTreeMap::new() }
    }

    /// The records of each stream; `None` if it cannot be read.
    pub(super) fn streams(&self, kind: Kind, count: usize, now_ms: u64) -> Vec<Option<Serials>> {
        simulated_time::run(async {
            let service =
                Service::new(self.store.clone(), Clock::manual(START_MS + now_ms), self.options.clone());
            futures::future::join_all((0..count).map(|stream| kind.read(&service, stream))).await
        })
    }

    /// For each problem that `leat inspect --verify` finds, the stream that it names.
    pub(super) fn problems(&self) -> Vec<Option<String>> {
        simulated_time::run(async {
            let record = StoreRecord::new(Incarnation::fresh(), 0, None);
            let inspector = Inspector::new(Arc::new(Placement::new(self.store.clone())), record);
            let verified = inspector.verify(None, None).await.expect("in memory");
            verified.problems.into_iter().map(|problem| problem.stream).collect()
        })
    }

    /// The records that can be restored from each complete generation.
    pub(super) fn generations(&mut self) -> BTreeMap<String, Serials> {
        let objects: BTreeSet<_> = BACKUP.iter().flat_map(|prefix| keys(&*self.store, prefix)).collect();
        self.generations.retain(|_, restorable| restorable.objects.is_subset(&objects));
        simulated_time::run(async {
            let mut all = Backup::new(self.store.clone()).list().await.expect("in memory").generations;
            all.retain(|generation| generation.finished_at.is_some());
            self.generations.retain(|name, _| all.iter().any(|generation| generation.started_at == *name));
            for name in all.into_iter().map(|generation| generation.started_at) {
                if !self.generations.contains_key(&name) {
                    self.generations.insert(name.clone(), self.restore(&name).await);
                }
            }
        });
        self.generations.iter().map(|(name, restorable)| (name.clone(), restorable.records.clone())).collect()
    }

    /// Forgets the results that depend on an object which has changed.
    pub(super) fn forget(&mut self, key: &str) {
        self.generations.retain(|_, restorable| !restorable.objects.contains(key));
    }

    async fn restore(&self, name: &str) -> Restorable {
        let (at_ms, backup, store) = (rfc3339_ms(name), Faulty::over(self.store.clone()), memory());
        let mut options = self.options.clone();
        options.engine.has_express_store = false;
        let target = Service::new(store.clone(), Clock::manual(at_ms.expect("a time")), options);
        if let Ok(restore) =
            Backup::new(Arc::new(backup.clone())).restore(&target, Selection::Store, at_ms).await
        {
            // A damaged generation gives a part.
            drop(restore.run(Expired::Keep, Mode::Apply).await);
        }
        let mut records = Serials::new();
        for key in [keys(&*store, "manifest/"), keys(&*store, "data/")].concat() {
            records.extend(serials(&store.get(&key).await.expect("in memory").expect("listed").bytes));
        }
        let stored = keys(&*self.store, BACKUP[1]);
        Restorable {
            records,
            objects: backup
                .log()
                .into_iter()
                .map(|(_, key)| key)
                .filter(|key| stored.contains(key))
                .collect(),
        }
    }
}
