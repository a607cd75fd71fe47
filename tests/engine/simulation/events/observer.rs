//! Scans the stream without its index, and harms it. All that takes no simulated time.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::FutureExt;
use leat::repair::Repairer;
use leat::service::{Error, Service};
use leat::storage::key;
use leat::storage::placement::Placement;
use leat::store::{Listed, list_all};
use leat::types::config::{BasinConfig, RetentionPolicy};
use leat::types::machine::{Machine, simulate};
use leat::types::time::{Clock, monotonic};
use leat::{EventRead, History, SequencedRecord};
use tokio::runtime::{Builder, Runtime};

use super::super::plan::Role;
use super::super::world::{START_MS, World};
use super::super::{one_in, pick};
use super::clients::{RETENTION_SECS, STREAM};
use crate::cluster::{basin, from_seq, name, target};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Harm {
    /// A segment, or the object with its blocks, vanishes, flips a bit, or gets the content of another one.
    Segment,
    /// A chunk is missing for a while.
    HideChunk,
    /// A chunk is lost, and a repair puts placeholders in its place.
    LoseChunk,
    /// The express store loses everything, and the stream is recovered from an earlier copy.
    LoseExpressStore,
    Delete,
}

impl Harm {
    pub(super) const ALL: [Self; 5] =
        [Self::Segment, Self::HideChunk, Self::LoseChunk, Self::LoseExpressStore, Self::Delete];

    /// It follows one of so many calls.
    pub(super) fn rarity(self) -> u32 {
        match self {
            Self::Segment => 2,
            Self::HideChunk => 6,
            Self::LoseChunk | Self::LoseExpressStore | Self::Delete => 15,
        }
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
}

pub(super) struct Observer {
    runtime: Runtime,
    /// Its clock stands at the beginning, so that it sees expired records.
    scanner: Service,
    scanned_ms: u64,
    pub(super) eras: Vec<Era>,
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

/// Lists objects. It leaves out fine segments and blocks, which exist or not depending on the sizes of the events.
pub(super) fn list(world: &World, prefix: &str) -> Vec<Listed> {
    let depends_on_sizes =
        |key: &str| key.contains("/events/") && (key.contains("-m") || key.ends_with(".blocks"));
    list_everything(world, prefix).into_iter().filter(|listed| !depends_on_sizes(&listed.key)).collect()
}

fn list_everything(world: &World, prefix: &str) -> Vec<Listed> {
    list_all(&*world.network.store, prefix.to_owned()).now_or_never().expect("in memory").expect("listed")
}

pub(super) fn get(world: &World, key: &str) -> Bytes {
    world.network.store.get(key).now_or_never().expect("in memory").expect("readable").expect("listed").bytes
}

fn put(world: &World, key: &str, bytes: Bytes) {
    world.network.store.put(key, bytes).now_or_never().expect("in memory").expect("written");
}

fn delete(world: &World, key: &str) {
    world.network.store.delete(key).now_or_never().expect("in memory").expect("deleted");
}

fn service(world: &World, clock: Clock) -> Service {
    Service::new(world.network.store.clone(), clock, world.network.plan.options(Role::Function))
}

impl Observer {
    pub(super) fn new(world: &World) -> Self {
        let mut builder = Builder::new_current_thread();
        #[cfg(tokio_unstable)]
        builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&fastrand::u64(..).to_le_bytes()));
        let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
        let scanner = runtime.block_on(async { service(world, Clock::manual(START_MS)) });
        Self {
            runtime,
            scanner,
            scanned_ms: 0,
            eras: vec![Era::default()],
            hidden: Vec::new(),
            has_hidden_chunks: false,
        }
    }

    fn operate<T>(&self, world: &World, work: impl Future<Output = T>) -> T {
        let started = self.runtime.block_on(async { monotonic() });
        simulate(Arc::new(Operator(world.now_ms, started)), || self.runtime.block_on(Box::pin(work)))
    }

    pub(super) fn create_basin(&self, world: &World) {
        let mut config = BasinConfig::event_store();
        config.default_stream_config.retention_policy =
            Some(if one_in(3) { RetentionPolicy::Age(RETENTION_SECS) } else { RetentionPolicy::Infinite });
        self.operate(world, async { service(world, Clock::system()).ensure_basin(&basin(), config).await })
            .expect("created");
    }

    pub(super) fn era(&self) -> &Era {
        self.eras.last().expect("there is one")
    }

    pub(super) fn tail(&self) -> u64 {
        self.era().records.len() as u64
    }

    /// The records from a position on, by plain reads.
    fn read(&self, world: &World, mut from: u64) -> Vec<SequencedRecord> {
        self.operate(world, async {
            let mut all = Vec::new();
            loop {
                match self.scanner.read(&target(STREAM), from_seq(from)).await {
                    Ok(batch) if !batch.records.is_empty() => all.extend(batch.records),
                    Ok(_) | Err(Error::BeyondTail { .. } | Error::StreamNotFound(_)) => return all,
                    Err(error) => panic!("the stream cannot be scanned: {error:?}"),
                }
                from = all.last().map_or(from, |last| last.seq_num + 1);
            }
        })
    }

    /// Adds the new records to the current era.
    pub(super) fn scan(&mut self, world: &World) {
        self.hidden.iter().for_each(|(key, bytes)| put(world, key, bytes.clone()));
        let (records, history) =
            (self.read(world, self.tail()), self.era().history.or_else(|| self.history(world)));
        self.hidden.iter().for_each(|(key, _)| delete(world, key));
        let (absent_ms, present_ms) = (std::mem::replace(&mut self.scanned_ms, world.now_ms), world.now_ms);
        let era = self.eras.last_mut().expect("there is one");
        era.history = history;
        for record in records {
            assert_eq!(
                record.seq_num,
                era.records.len() as u64,
                "records were removed before they were scanned"
            );
            era.records.push(Scanned { record, absent_ms, present_ms });
        }
        super::check::check_writers(world);
    }

    fn history(&self, world: &World) -> Option<History> {
        let read = async {
            self.scanner.events().read(&target(STREAM), EventRead::default()).await?.next_page(0).await
        };
        self.operate(world, read).expect("readable").history
    }

    pub(super) fn return_chunks(&mut self, world: &World) {
        self.hidden.drain(..).for_each(|(key, bytes)| put(world, &key, bytes));
    }

    /// Follows a scan. Returns whether there was something to harm.
    pub(super) fn harm(&mut self, world: &World, harm: Harm) -> bool {
        let prefix = if harm == Harm::Segment { "index/" } else { "data/" };
        let objects: Vec<_> = list_everything(world, prefix)
            .into_iter()
            .map(|listed| listed.key)
            .filter(|key| harm != Harm::Segment || key.contains("/events/"))
            .collect();
        let victim = (!objects.is_empty()).then(|| pick(&objects));
        world.network.trace.line(world.now_ms, format_args!("! {harm:?} {victim:?}"));
        if !matches!(harm, Harm::Segment | Harm::HideChunk) || one_in(3) {
            self.return_chunks(world);
        }
        match (harm, victim) {
            (Harm::Segment, Some(key)) => {
                let mut bytes = get(world, &pick(&[key.clone(), key.clone(), pick(&objects)])).to_vec();
                let at = fastrand::usize(..bytes.len());
                bytes[at] ^= u8::from(!one_in(3));
                if one_in(2) { delete(world, &key) } else { put(world, &key, bytes.into()) }
            }
            (Harm::HideChunk, Some(key)) => {
                self.hidden.push((key.clone(), get(world, &key)));
                delete(world, &key);
                self.has_hidden_chunks = true;
            }
            (Harm::LoseChunk, Some(key)) if self.era().history.is_some() => {
                return self.lose_chunk(world, &key);
            }
            (Harm::LoseExpressStore, _) => return self.lose_express_store(world),
            (Harm::Delete, _) if self.era().history.is_some() => {
                self.operate(world, async {
                    service(world, Clock::system()).delete_stream(&basin(), &name(STREAM)).await
                })
                .expect("deleted");
                self.begin_era(world, Vec::new());
            }
            _ => return false,
        }
        true
    }

    fn lose_chunk(&mut self, world: &World, key: &str) -> bool {
        let bytes = get(world, key);
        delete(world, key);
        let is_repaired = self.operate(world, async {
            let repairer = Repairer::new(
                world.network.store.clone(),
                Clock::system(),
                world.network.plan.options(Role::Function).engine,
            );
            let plan = repairer.plan(Some(&(&basin()).into()), Some(&name(STREAM))).await.expect("planned");
            let has_work = plan.to_string().contains("replace 1 object");
            if has_work {
                repairer.apply(&plan).await;
            }
            has_work
        });
        if !is_repaired {
            // No version names it yet.
            put(world, key, bytes);
            return false;
        }
        self.has_hidden_chunks = true;
        self.begin_era(world, self.era().records.clone());
        true
    }

    fn lose_express_store(&mut self, world: &World) -> bool {
        let (manifests, placement) =
            (list(world, key::MANIFESTS), Placement::new(world.network.store.clone()));
        let objects: Vec<_> = list(world, key::EXPRESS)
            .into_iter()
            .map(|listed| (get(world, &listed.key), listed.key))
            .collect();
        objects.iter().for_each(|(_, key)| delete(world, key));
        let is_restored = self.operate(world, async {
            let lost = placement.find_lost(&manifests.first()?.key).await.expect("readable")?;
            // After a loss during the creation, or of a chunk that the copy names, the stream needs more than a recovery.
            let chunks = lost
                .copy
                .levels
                .iter()
                .flatten()
                .map(|r| r.key(&lost.copy.hash, lost.copy.header.incarnation));
            let is_whole =
                lost.copy.header.is_live() && chunks.into_iter().all(|key| !list(world, &key).is_empty());
            is_whole.then_some(())?;
            placement.restore(&lost).await.expect("restored").then_some(lost.copy.log.next_seq_num)
        });
        let Some(tail) = is_restored else {
            objects.into_iter().for_each(|(bytes, key)| put(world, &key, bytes));
            return false;
        };
        self.begin_era(world, self.era().records[..tail as usize].to_vec());
        true
    }

    /// Begins an era with these records, as the stream has them now.
    fn begin_era(&mut self, world: &World, mut records: Vec<Scanned>) {
        self.scanner = self.runtime.block_on(async { service(world, Clock::manual(START_MS)) });
        for record in self.read(world, 0) {
            let position = record.seq_num as usize;
            records[position].record = record;
        }
        self.eras.last_mut().expect("there is one").until_ms = Some(world.now_ms);
        let (history, inherited) = (self.history(world), records.len());
        self.eras.push(Era { from_ms: world.now_ms, until_ms: None, history, records, inherited });
    }
}
