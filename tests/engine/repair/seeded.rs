//! Repairs of random streams: outside the positions that the plan names, each record is as it was acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::{ops::Range, time::Duration};

use bytes::Bytes;
use fastrand::Rng;
use futures::FutureExt;
use leat::storage::key;
use leat::store::Operation;
use leat::types::record::AppendInput;
use leat::{Erase, Query, Record, SequencedRecord};

use crate::helpers::backups::{keeping, small};
use crate::helpers::cluster::{Cluster, Process};
use crate::helpers::erasure::{clean_up, erase, secret, secrets_in};
use crate::helpers::fake_store::Fault;
use crate::helpers::journals::eager;
use crate::helpers::objects::manifest;
use crate::helpers::repair::{
    Harm, copy, copy_keys, edit, empty_like, harm, heal, history, keys, repair,
};
use crate::helpers::seeds::seeds_or;

const LARGE: usize = 1_100;
const TAGS: usize = 7;
const ANY_OBJECT: [&str; 5] = ["data/", "data/", "index/", "index/", "manifest/"];

/// A stream with two writers, and what its clients know of it.
struct Scene {
    random: Rng,
    cluster: Cluster,
    writers: [Process; 2],
    sent: usize,
    /// The body at each acknowledged position. That of an erased record is empty.
    bodies: BTreeMap<u64, Bytes>,
    /// The number of each erased record, and the words by which a plan would name its erasure.
    erased: BTreeMap<usize, String>,
    /// The positions at which an earlier repair has left placeholders, which a later one may replace.
    placeholders: BTreeSet<u64>,
    /// The first position that was readable after that repair.
    known_from: u64,
    trim_point: u64,
}

fn number_of(body: &[u8]) -> Option<usize> {
    let text = std::str::from_utf8(body).ok()?.strip_prefix("<secret ")?;
    text.split_once('>')?.0.parse().ok()
}

/// Returns the acknowledged positions and bodies.
async fn send(writer: &Process, records: Vec<Record>, at: Option<u64>) -> Vec<(u64, Bytes)> {
    let input = AppendInput::new(records.clone(), at, None).expect("valid");
    match writer.append_input("s", input).boxed().await {
        Ok(ack) => (ack.start.seq_num..)
            .zip(records.into_iter().map(|record| record.body))
            .collect(),
        Err(error) => {
            assert!(at.is_some() && !error.is_indefinite(), "{error}");
            Vec::new()
        }
    }
}

impl Scene {
    async fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let mut cluster = small();
        if random.u8(..3) == 0 {
            cluster.options.manifest_limits.refs_max = 16;
            cluster.options.manifest_limits.page_refs_max = 64;
        }
        cluster.options.journal = (random.u8(..3) == 0).then(eager);
        let first = keeping(&cluster).await;
        cluster.options.journal = None;
        let mut scene = Self {
            random,
            writers: [first, cluster.process()],
            cluster,
            sent: 0,
            bodies: BTreeMap::new(),
            erased: BTreeMap::new(),
            placeholders: BTreeSet::new(),
            known_from: 0,
            trim_point: 0,
        };
        scene.append(LARGE).await;
        scene
    }

    fn tail(&self) -> u64 {
        self.bodies.len() as u64
    }

    fn records(&mut self, size: usize) -> Vec<Record> {
        let numbers = self.sent..self.sent + self.random.usize(1..=2);
        self.sent = numbers.end;
        let record = |number| {
            Record::new(format!("{:size$}", secret(number)))
                .with_header("tag", (number % TAGS).to_string())
        };
        numbers.map(record).collect()
    }

    async fn append(&mut self, size: usize) {
        let records = self.records(size);
        self.bodies
            .extend(send(&self.writers[0], records, None).await);
    }

    /// Lets one writer overtake the upload of the other, which is then refused or committed later.
    async fn race(&mut self) {
        let size = if self.random.bool() { LARGE } else { 150 };
        let [first, second, quick] = [LARGE, LARGE, size].map(|size| self.records(size));
        let tail = self.tail();
        let at = self.random.bool().then_some(tail);
        let [slow, other] = &self.writers;
        slow.faults.inject(
            Operation::Put,
            "data/",
            2,
            Fault::Delay(Duration::from_millis(200)),
        );
        if self.random.bool() {
            slow.faults
                .inject(Operation::Delete, "data/", 2, Fault::Refused);
        }
        let overtake = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            other.clock.advance_ms(20);
            send(other, quick, None).await
        };
        let (first, second, quick) = tokio::join!(
            send(slow, first, at),
            send(slow, second, Some(tail + 2)),
            overtake
        );
        self.bodies.extend([first, second, quick].concat());
    }

    async fn erase(&mut self) {
        let position = self.random.u64(self.trim_point..self.tail());
        let Some(chosen) = number_of(&self.bodies[&position]) else {
            return;
        };
        let is_by_tag = self.random.bool();
        let query = Query::tag((chosen % TAGS).to_string());
        let (selection, request) = match is_by_tag {
            true => (
                serde_json::to_string(&query).expect("JSON"),
                Erase::matching(query),
            ),
            false => (
                format!("the positions [{position}]"),
                Erase::positions([position]),
            ),
        };
        assert!(
            erase(&self.writers[0], &request)
                .await
                .expect("erased")
                .is_complete
        );
        for body in self.bodies.values_mut() {
            if let Some(number) = number_of(body)
                && (number == chosen || is_by_tag && number % TAGS == chosen % TAGS)
            {
                self.erased
                    .insert(number, format!("the erasure of {selection}"));
                body.clear();
            }
        }
    }

    async fn work(&mut self, steps: Range<u32>) {
        for _ in 0..self.random.u32(steps) {
            self.cluster.clock.advance_ms(self.random.u64(..8));
            if self.random.u8(..4) == 0 {
                self.writers.reverse();
            }
            match self.random.u8(..32) {
                0 => {
                    self.trim_point = self.trim_point.max(self.random.u64(..=self.tail() / 2));
                    let trim =
                        Record::new(self.trim_point.to_be_bytes().to_vec()).with_header("", "trim");
                    self.bodies
                        .extend(send(&self.writers[0], vec![trim], None).await);
                    self.cluster.clock.advance_ms(100_000);
                }
                1 => clean_up(&self.cluster).await,
                2..4 => {
                    self.erase().await;
                    // Across histories, an erasure also selects the records of its own millisecond.
                    self.cluster.clock.advance_ms(1);
                }
                4..10 => self.race().await,
                10..18 => self.append(LARGE).await,
                _ => self.append(150).await,
            }
            tokio::time::sleep(Duration::from_millis(500)).await;
            self.writers[0].faults.heal();
        }
    }

    /// Goes on in a repaired store, whose clients take what it serves for the truth.
    async fn continue_in(&mut self, repaired: Cluster, shown: &str) {
        self.writers = [repaired.process(), repaired.process()];
        self.cluster = repaired;
        let records = self.writers[0].read_all("s", 0).await.expect(shown);
        let tail = self.writers[0].tail("s").await.expect(shown);
        self.trim_point = records.first().map_or(tail, |first| first.seq_num);
        self.known_from = self.trim_point;
        let is_lost =
            |record: &&SequencedRecord| record.headers.iter().any(|it| it.name == "leat-lost");
        self.placeholders = records
            .iter()
            .filter(is_lost)
            .map(|it| it.seq_num)
            .collect();
        let trimmed = (0..self.trim_point).map(|position| (position, Bytes::new()));
        let served = records
            .into_iter()
            .map(|record| (record.seq_num, record.body));
        self.bodies = trimmed.chain(served).collect();
        self.erased.retain(|_, erasure| !shown.contains(&*erasure));
        self.cluster.clock.advance_ms(1);
        self.append(LARGE).await;
    }

    /// A copy of the store that has lost one or two objects of the stream with these prefixes, and their keys.
    async fn damaged(&mut self, prefixes: &[&str]) -> (Cluster, Vec<String>) {
        let damaged = copy(&self.cluster).await;
        let stream = manifest(&damaged).await;
        let incarnation = stream.header.incarnation.to_string();
        let mut lost = Vec::new();
        for _ in 0..self.random.u8(1..=2) {
            let prefix = prefixes[self.random.usize(..prefixes.len())];
            let mut all = keys(&damaged, prefix).await;
            all.retain(|key| {
                key.contains(&incarnation) && !key.contains("events")
                    || *key == key::manifest(&stream.hash)
            });
            let Some(key) = self.random.choice(all).filter(|key| !lost.contains(key)) else {
                continue;
            };
            match self.random.u8(..4) {
                0 => harm(&damaged, &key, Harm::Overwritten).await,
                1 => {
                    let smudge = |bytes: &mut Vec<u8>| {
                        let end = bytes.len().min(40);
                        bytes[14..end].fill(0xff);
                    };
                    edit(&damaged, &key, smudge).await;
                }
                _ => harm(&damaged, &key, Harm::Removed).await,
            }
            lost.push(key);
        }
        (damaged, lost)
    }

    /// Compares a repaired store with its plan. `survivors` are the records that were in intact chunks.
    async fn check(&self, repaired: &Cluster, survivors: &BTreeSet<usize>, shown: &str) {
        // No record of an erasure is ever lost here, so a repair must not erase a record on that suspicion.
        assert!(!shown.contains("the saved content stays out"), "{shown}");
        let named = named_positions(shown);
        let records = repaired.process().read_all("s", 0).await.expect(shown);
        let served: BTreeMap<_, _> = records
            .into_iter()
            .map(|record| (record.seq_num, record.body))
            .collect();
        let is_known = |position: &u64| *position >= self.known_from;
        for position in
            (self.trim_point..self.tail()).chain(served.keys().copied().filter(is_known))
        {
            assert!(
                served.get(&position) == self.bodies.get(&position)
                    || named.iter().any(|range| range.contains(&position))
                    || self.placeholders.contains(&position),
                "position {position} has {:?} instead of {:?}: {shown}",
                served.get(&position).map(|body| number_of(body)),
                self.bodies.get(&position).map(|body| number_of(body))
            );
        }
        let served: BTreeSet<_> = served.values().filter_map(|body| number_of(body)).collect();
        let aside = secrets_under(repaired, &keys(repaired, "meta/damaged/").await).await;
        for number in self
            .bodies
            .range(self.trim_point..)
            .filter_map(|(_, body)| number_of(body))
        {
            let is_kept = served.contains(&number) || aside.contains(&number);
            assert!(
                is_kept || !survivors.contains(&number),
                "{number} is discarded: {shown}"
            );
        }
        if !shown.contains("LOST:   records from") && !shown.contains("LOST:   its records") {
            let last = self.tail() - 1;
            let is_new = history(repaired, last).await != history(&self.cluster, last).await;
            assert_eq!(is_new, shown.contains("a guess"), "{shown}");
        }
        let unnamed = self
            .erased
            .iter()
            .filter(|(_, erasure)| !shown.contains(*erasure));
        let erased: BTreeSet<_> = unnamed.map(|(number, _)| *number).collect();
        assert_eq!(&served & &erased, BTreeSet::new(), "{shown}");
        clean_up(repaired).await;
        let mut in_store = keys(repaired, "").await;
        in_store.retain(|key| !key.starts_with("objects/"));
        assert_eq!(
            &secrets_under(repaired, &in_store).await & &erased,
            BTreeSet::new(),
            "{shown}"
        );
    }
}

async fn secrets_under(cluster: &Cluster, keys: &[String]) -> BTreeSet<usize> {
    let part = empty_like(cluster);
    copy_keys(cluster, &part, keys).await;
    secrets_in(&*part.store).await.into_keys().collect()
}

/// The records in the chunks that were not `lost`.
async fn survivors(damaged: &Cluster, lost: &[String]) -> BTreeSet<usize> {
    let mut intact = keys(damaged, "data/").await;
    intact.retain(|key| !lost.contains(key));
    secrets_under(damaged, &intact).await
}

/// The positions that a plan calls lost or guessed.
fn named_positions(shown: &str) -> Vec<Range<u64>> {
    let range = |line: &str| {
        let loss = line.strip_prefix("  LOST:   ")?;
        let words: Vec<_> = loss
            .trim_start_matches("the sequence numbers of ")
            .split([' ', ':', ','])
            .collect();
        let number = |word: &str| word.parse::<u64>().expect("a position");
        match words[..] {
            ["record", at, ..] => Some(number(at)..number(at) + 1),
            ["records", first, "to", last, ..] => Some(number(first)..number(last) + 1),
            ["records", "from", first, ..] => Some(number(first)..u64::MAX),
            ["the", "records", "before", end, ..] => Some(0..number(end)),
            ["its", "records", ..] => Some(0..u64::MAX),
            _ => None,
        }
    };
    shown.lines().filter_map(range).collect()
}

async fn run(seed: u64) {
    let mut scene = Box::pin(Scene::new(seed)).await;
    Box::pin(scene.work(5..60)).await;
    scene.writers[0].save().await;
    let saved_tail = scene.tail();
    Box::pin(scene.work(0..25)).await;
    for _ in 0..3 {
        let (damaged, lost) = scene.damaged(&ANY_OBJECT).await;
        let survivors = survivors(&damaged, &lost).await;
        let healed = copy(&damaged).await;
        let shown = format!(
            "seed {seed} with its backup, {lost:?}\n{}",
            heal(&healed).await
        );
        let is_saved =
            |range: &Range<u64>| range.start.max(scene.trim_point) < range.end.min(saved_tail);
        assert!(!named_positions(&shown).iter().any(is_saved), "{shown}");
        Box::pin(scene.check(&healed, &survivors, &shown)).await;

        let shown = format!("seed {seed}, {lost:?}\n{}", repair(&damaged).await);
        Box::pin(scene.check(&damaged, &survivors, &shown)).await;
    }
}

#[apply(simulated_test!)]
async fn a_repair_changes_only_the_positions_that_its_plan_names() {
    for seed in seeds_or("1-12") {
        Box::pin(run(seed)).await;
    }
}

/// A stream is repaired, used further, and repaired again after the loss of its manifest or a page.
async fn run_twice(seed: u64) {
    let mut scene = Box::pin(Scene::new(seed)).await;
    Box::pin(scene.work(5..30)).await;
    scene.writers[0].save().await;
    Box::pin(scene.work(0..15)).await;
    let (damaged, first_lost) = scene.damaged(&ANY_OBJECT).await;
    let first = match scene.random.bool() {
        true => heal(&damaged).await,
        false => repair(&damaged).await,
    };
    Box::pin(scene.continue_in(damaged, &first)).await;
    Box::pin(scene.work(0..10)).await;
    if scene.random.bool() {
        scene.writers[0].save().await;
    }
    Box::pin(scene.work(0..10)).await;
    let (damaged, lost) = scene.damaged(&["index/", "manifest/"]).await;
    let survivors = survivors(&damaged, &lost).await;
    let shown = format!(
        "seed {seed}, {first_lost:?} and then {lost:?}\n{}",
        heal(&damaged).await
    );
    Box::pin(scene.check(&damaged, &survivors, &shown)).await;
}

#[apply(simulated_test!)]
async fn a_second_repair_changes_only_the_positions_that_its_plan_names() {
    for seed in seeds_or("1-6") {
        Box::pin(run_twice(seed)).await;
    }
}
