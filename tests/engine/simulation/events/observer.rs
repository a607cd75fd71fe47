//! Scans the stream without its index, and harms it. All that takes no simulated time.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use leat::cli::repair::Repairer;
use leat::service::Service;
use leat::storage::key;
use leat::storage::placement::Placement;
use leat::types::machine::{Machine, simulate};
use leat::types::time::{Clock, monotonic};
use leat::{EventRead, History, SequencedRecord};
use tokio::runtime::Runtime;

use super::STREAM;
use crate::simulation::bucket::{delete, get, keys, put, read_only};
use crate::simulation::history::{self, Call};
use crate::simulation::plan::Role;
use crate::simulation::world::{START_MS, World, seeded_runtime};
use crate::simulation::{DAY, SECOND, one_in, pick, s2};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::simulation) enum EventHarm {
    /// A segment, or the object with its blocks, vanishes, flips a bit, or gets the content of another one.
    Segment,
    /// A chunk is missing for a while.
    HideChunk,
    /// A chunk is lost, and a repair puts placeholders in its place.
    LoseChunk,
    /// The express store loses everything, and the stream is recovered from an earlier copy.
    LoseExpressStore,
}

impl EventHarm {
    /// About half of the harms. Frequent ones occur several times.
    pub(in crate::simulation) fn some() -> Vec<Self> {
        let all = [
            (Self::Segment, 6),
            (Self::HideChunk, 2),
            (Self::LoseChunk, 1),
            (Self::LoseExpressStore, 1),
        ];
        crate::simulation::subset(&all)
            .into_iter()
            .flat_map(|(harm, times)| vec![harm; times])
            .collect()
    }

    /// The objects that it can hit.
    fn objects(self, world: &World) -> Vec<String> {
        let store = &world.network.store;
        match self {
            Self::Segment => keys(store, "index/")
                .into_iter()
                .filter(|key| key.contains("/events/"))
                .collect(),
            Self::HideChunk | Self::LoseChunk => keys(store, "data/"),
            // Only the stream of events is recovered.
            Self::LoseExpressStore if has_other_streams(store) => Vec::new(),
            Self::LoseExpressStore => keys(store, key::EXPRESS),
        }
    }

    pub(super) fn is_possible(self, world: &World) -> bool {
        !self.objects(world).is_empty()
    }
}

/// Whether the store has more than one stream. The creation of an express stream begins in the express store.
fn has_other_streams(store: &Arc<dyn leat::store::Store>) -> bool {
    match &keys(store, key::MANIFESTS)[..] {
        [only] => keys(store, "express/manifest/")
            .iter()
            .any(|key| !key.contains(only)),
        _ => true,
    }
}

/// A record, and the times between which it was committed.
#[derive(Clone, Debug)]
pub(super) struct Scanned {
    pub(super) record: SequencedRecord,
    pub(super) absent_ms: u64,
    pub(super) present_ms: u64,
}

/// A time in which the stream only grows.
#[derive(Debug, Default)]
pub(super) struct Era {
    pub(super) from_ms: u64,
    pub(super) until_ms: Option<u64>,
    /// `None` while the stream does not exist.
    pub(super) history: Option<History>,
    /// All records that the stream has had, by position.
    pub(super) records: Vec<Scanned>,
    /// Number of those that an earlier era has left.
    pub(super) inherited: usize,
    /// The shortest retention that the stream can have.
    pub(super) retention_ms_min: u64,
}

impl Era {
    fn new(world: &World, from_ms: u64) -> Self {
        let retention = s2::target(&world.network.plan, STREAM)
            .config
            .retention_policy;
        let age_secs = retention.and_then(|retention| retention.age_secs());
        Self {
            from_ms,
            retention_ms_min: age_secs.map_or(DAY, |secs| DAY.min(secs * SECOND)),
            ..Self::default()
        }
    }
}

pub(in crate::simulation) struct Observer {
    runtime: Runtime,
    /// Its clock stands at the beginning, so that it sees expired records.
    scanner: Service,
    scanned_ms: u64,
    pub(super) eras: Vec<Era>,
    /// Times between two scans in which the stream may have been deleted, with records that no scan has seen.
    unseen: Vec<RangeInclusive<u64>>,
    /// Whether a scan has come too late, so that later answers cannot be explained.
    pub(in crate::simulation) is_blind: bool,
    hidden: Vec<(String, Bytes)>,
    pub(super) has_hidden_chunks: bool,
}

/// A machine whose clock is right when its work begins.
struct Operator(u64, Instant);

impl Machine for Operator {
    fn wall_ms(&self) -> u64 {
        START_MS + self.0 + (monotonic() - self.1).as_millis() as u64
    }

    fn fill(&self, bytes: &mut [u8]) {
        fastrand::fill(bytes);
    }
}

fn scanner(runtime: &Runtime, world: &World) -> Service {
    let _entered = runtime.enter();
    let options = world.network.plan.options(Role::Function);
    Service::new(
        read_only(&world.network.store),
        Clock::manual(START_MS),
        options,
    )
}

impl Observer {
    pub(in crate::simulation) fn new(world: &World) -> Self {
        let runtime = seeded_runtime();
        Self {
            scanner: scanner(&runtime, world),
            runtime,
            scanned_ms: 0,
            eras: vec![Era::new(world, 0)],
            unseen: Vec::new(),
            is_blind: false,
            hidden: Vec::new(),
            has_hidden_chunks: false,
        }
    }

    fn operate<T>(&self, world: &World, work: impl Future<Output = T>) -> T {
        let started = self.runtime.block_on(async { monotonic() });
        simulate(Arc::new(Operator(world.now_ms, started)), || {
            self.runtime.block_on(Box::pin(work))
        })
    }

    fn era(&self) -> &Era {
        self.eras.last().expect("there is one")
    }

    pub(in crate::simulation) fn tail(&self) -> u64 {
        self.era().records.len() as u64
    }

    pub(in crate::simulation) fn has_placeholder_at(&self, positions: &[u64]) -> bool {
        let mut scans = self.eras.iter().flat_map(|era| &era.records);
        scans.any(|Scanned { record, .. }| {
            positions.contains(&record.seq_num)
                && history::header_values(record, "leat-lost").next().is_some()
        })
    }

    /// Whether the scans show everything that a call between these times can have met.
    pub(super) fn has_seen(&self, from_ms: u64, until_ms: u64) -> bool {
        !self
            .unseen
            .iter()
            .any(|times| *times.start() <= until_ms && from_ms <= *times.end())
    }

    /// The records from a position on, by plain reads.
    fn read(&self, world: &World, from: u64) -> Vec<SequencedRecord> {
        let target = s2::target(&world.network.plan, STREAM);
        self.operate(world, s2::records(&self.scanner, &target, from))
            .expect("the stream can be scanned")
    }

    fn history(&self, world: &World) -> Option<History> {
        let target = s2::target(&world.network.plan, STREAM);
        let read = async {
            self.scanner
                .events()
                .open_reader(&target, EventRead::default())
                .await?
                .read_page(0)
                .await
        };
        match self.operate(world, read) {
            Err(leat::service::ServiceError::StreamNotFound(_)) => None,
            page => page.expect("readable").history,
        }
    }

    /// Adds the new records to the current era, or begins another one after a deletion.
    pub(in crate::simulation) fn scan(&mut self, world: &World, calls: &mut history::History) {
        let store = &world.network.store;
        if calls.calls_of(STREAM).next().is_none() {
            // The basin may not exist yet.
            return;
        }
        let absent_ms = std::mem::replace(&mut self.scanned_ms, world.now_ms);
        self.hidden
            .iter()
            .for_each(|(key, bytes)| put(store, key, bytes.clone()));
        let known = self.era().history;
        let may_be_deleted = calls.calls_of(STREAM).any(Call::may_delete);
        let history = if may_be_deleted {
            self.history(world)
        } else {
            known.or_else(|| self.history(world))
        };
        if may_be_deleted && (history != known || history.is_none()) {
            self.unseen.push(absent_ms..=world.now_ms);
            if known.is_some() {
                self.eras.last_mut().expect("there is one").until_ms = Some(world.now_ms);
                self.eras.push(Era::new(world, absent_ms));
            }
        }
        let records = self.read(world, self.tail());
        self.note_records(world, &records, calls);
        self.hidden.iter().for_each(|(key, _)| delete(store, key));
        let era = self.eras.last_mut().expect("there is one");
        era.history = history;
        // A slow trim can reach a later stream of the name, and remove records that no scan has seen.
        if may_be_deleted
            && records
                .first()
                .is_some_and(|first| first.seq_num > era.records.len() as u64)
        {
            self.unseen.push(absent_ms..=u64::MAX);
            self.is_blind = true;
            return;
        }
        for record in records {
            assert_eq!(
                record.seq_num,
                era.records.len() as u64,
                "records were removed before they were scanned"
            );
            era.records.push(Scanned {
                record,
                absent_ms,
                present_ms: world.now_ms,
            });
        }
    }

    /// The answers about events name no incarnation, so the search for an order of the calls needs these records.
    fn note_records(
        &self,
        world: &World,
        records: &[SequencedRecord],
        calls: &mut history::History,
    ) {
        let Some(first) = records.first() else { return };
        let target = s2::target(&world.network.plan, STREAM);
        let session = self
            .scanner
            .records()
            .read_session(&target, crate::helpers::cluster::from_seq(first.seq_num));
        let incarnation = self
            .operate(world, session)
            .expect("it was just read")
            .incarnation();
        for record in records {
            if let Some(mark) = history::mark(record) {
                calls.note_record((incarnation, record.seq_num), mark);
            }
        }
    }

    pub(in crate::simulation) fn return_chunks(&mut self, world: &World) {
        self.hidden
            .drain(..)
            .for_each(|(key, bytes)| put(&world.network.store, &key, bytes));
    }

    /// Follows a scan. Returns whether there was something to harm.
    pub(super) fn harm(&mut self, world: &World, harm: EventHarm) -> bool {
        let store = &world.network.store;
        if !matches!(harm, EventHarm::Segment | EventHarm::HideChunk) || one_in(3) {
            self.return_chunks(world);
        }
        let objects = harm.objects(world);
        let key = pick(&objects);
        world
            .network
            .trace
            .line(world.now_ms, format_args!("! {harm:?} {key}"));
        match harm {
            EventHarm::Segment => {
                let mut bytes =
                    get(store, &pick(&[key.clone(), key.clone(), pick(&objects)])).to_vec();
                let at = fastrand::usize(..bytes.len());
                bytes[at] ^= u8::from(!one_in(3));
                if one_in(2) {
                    delete(store, &key);
                } else {
                    put(store, &key, bytes.into());
                }
            }
            EventHarm::HideChunk => {
                self.hidden.push((key.clone(), get(store, &key)));
                delete(store, &key);
                self.has_hidden_chunks = true;
            }
            EventHarm::LoseChunk => {
                return self.era().history.is_some() && self.lose_chunk(world, &key);
            }
            EventHarm::LoseExpressStore => return self.lose_express_store(world, &objects),
        }
        true
    }

    fn lose_chunk(&mut self, world: &World, key: &str) -> bool {
        let store = &world.network.store;
        let bytes = get(store, key);
        delete(store, key);
        let is_repaired = self.operate(world, async {
            let options = world.network.plan.options(Role::Function);
            let repairer = Repairer::new(store.clone(), Clock::system(), options.engine);
            let target = s2::target(&world.network.plan, STREAM);
            let plan = repairer
                .plan(Some(&(&target.basin).into()), Some(&target.name))
                .await
                .expect("planned");
            let has_work = plan.to_string().contains("replace 1 object");
            if has_work {
                repairer.apply(&plan).await;
            }
            has_work
        });
        if !is_repaired {
            // No version of this stream names it.
            put(store, key, bytes);
            return false;
        }
        self.has_hidden_chunks = true;
        self.begin_era(world, self.era().records.clone());
        true
    }

    fn lose_express_store(&mut self, world: &World, lost_keys: &[String]) -> bool {
        let store = &world.network.store;
        let placement = Placement::new(store.clone());
        let objects: Vec<_> = lost_keys.iter().map(|key| (key, get(store, key))).collect();
        lost_keys.iter().for_each(|key| delete(store, key));
        let recovered_tail = self.operate(world, async {
            let lost = placement
                .find_lost(keys(store, key::MANIFESTS).first()?)
                .await
                .expect("readable")?;
            // After a loss during the creation, or of a chunk that the copy names, the stream needs more than a recovery.
            let copy = &lost.copy;
            let mut chunks = copy
                .levels
                .iter()
                .flatten()
                .map(|it| it.key(&copy.hash, copy.header.incarnation));
            let is_whole = copy.header.is_live() && chunks.all(|key| !keys(store, &key).is_empty());
            let is_recovered = is_whole
                && self.era().history.is_some()
                && placement.restore(&lost).await.expect("restored");
            is_recovered.then_some(copy.log.next_seq_num)
        });
        let Some(tail) = recovered_tail else {
            objects
                .into_iter()
                .for_each(|(key, bytes)| put(store, key, bytes));
            return false;
        };
        self.begin_era(world, self.era().records[..tail as usize].to_vec());
        true
    }

    /// Begins an era with these records, as the stream has them now.
    fn begin_era(&mut self, world: &World, mut records: Vec<Scanned>) {
        self.scanner = scanner(&self.runtime, world);
        for record in self.read(world, 0) {
            let position = record.seq_num as usize;
            records[position].record = record;
        }
        self.eras.last_mut().expect("there is one").until_ms = Some(world.now_ms);
        let inherited = records.len();
        let history = self.history(world);
        self.eras.push(Era {
            history,
            records,
            inherited,
            ..Era::new(world, world.now_ms)
        });
    }
}
