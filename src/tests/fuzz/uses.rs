//! What clients, the sweeper and operators do with a store. Each step may fail, and the next one runs anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::sync::Arc;

use fastrand::Rng;
use futures::FutureExt;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::backup::{Backup, Copies, Expired, Mode, Selection};
use crate::cli::inspect::{Inspector, Listing};
use crate::cli::recover;
use crate::cli::recover::RecoverConfig;
use crate::cli::repair::Repairer;
use crate::cli::transfer::export::Export;
use crate::cli::transfer::flags::{ExportConfig, Scope};
use crate::runtime::progress::Progress;
use crate::service::walk::Container;
use crate::storage::format::{manifest::Manifest, store_record::StoreRecord, subscription::Entry};
use crate::storage::key;
use crate::storage::startup::{self, OpenMode};
use crate::store::Store;
use crate::sweeper::{self, Sweeper};
use crate::tests::fuzz::bucket::{Bucket, Objects};
use crate::tests::fuzz::decoders::{container_of, manifests};
use crate::tests::fuzz::process::{Process, small_options};
use crate::tests::fuzz::sandbox;
use crate::tests::fuzz::scene::{MutatedStore, Scene};
use crate::types::{
    id::{Incarnation, random_below},
    name::ContainerName,
    time::Clock,
};

const HOUR_MS: u64 = 60 * 60 * 1_000;
/// The key of the encrypted fixtures.
const KEY_HEADER: &str = " | s2-encryption-key: AQIDBAUGBwgJCgsMDQ4PEBESExQVFhcYGRobHB0eHyA=";

/// Requests, which are sent for each basin, bucket, stream or subscription that has all their variables.
const READS: &str = r#"
GET /v1/access-tokens
GET /v1/basins
GET /v1/basins/<basin>/feed
GET /v1/metrics/<basin>?set=storage&<period>
GET /v1/metrics?set=estimated-billable-usage&<period>
GET /v1/metrics/<basin>/<stream>?set=storage&<period>
GET /v1/basins/<basin>/streams/<stream>
GET /v1/streams/<stream>/records?seq_num=0<key>
GET /v1/streams/<stream>/records?timestamp=2001&count=2<key>
GET /v1/streams/<stream>/records?tail_offset=12&wait=0 | content-type: s2s/proto<key>
GET /v1/streams/<stream>/events?tag=all&state=sum
GET /v1/streams/<stream>/events?type=a&type=changed&backwards=true&limit=3
GET /ds/<bucket>/streams
GET /v1/buckets/<bucket>/streams/<durable>
GET /ds/<bucket>/<durable>?offset=<oldest>
GET /ds/<bucket>/<durable>?offset=<oldest>&live=sse
GET /ds/<bucket>/<durable>/bootstrap
"#;
const WRITES: &str = r#"
POST /v1/streams/<stream>/records<key> | {"records":[{"timestamp":9000,"body":"small"}]}
POST /v1/streams/<stream>/records<key> | {"records":[{"timestamp":9000,"body":"LARGE"}]}
POST /v1/streams/<stream>/events | {"events":[{"type":"a","id":"new","data":1}],"condition":{"fail_if_events_match":[{"tags":["none"]}]}}
PUT /v1/streams/<stream>/index
POST /v1/streams/<stream>/erase | {"query":[{"tags":["odd"]},{"tags":["n1"]}]}
PATCH /v1/streams/<stream> | {"retention_policy":{"age":3000000}}
PUT /v1/streams/orders | {}
DELETE /v1/streams/<stream>
GET /v1/streams/$all/records?seq_num=0
POST /ds/<bucket>/<durable> | producer-id: a | producer-epoch: 0 | producer-seq: 1 | ["LARGE"]
PUT /ds/<bucket>/new-fork | stream-forked-from: /ds/<bucket>/<durable>
PUT /ds/<bucket>/<durable>/snapshot/<tail> | {}
DELETE /ds/<bucket>/<durable>
"#;
const BEFORE_DELIVERY: &str = r#"
GET /v1/basins/<basin>/subscriptions/<subscription>/timers
GET /v1/basins/<basin>/subscriptions/<subscription>/parked
PATCH /v1/basins/<basin>/subscriptions/<subscription> | {"paused":false}
GET /v1/stream/__ds/subscriptions/<waker>
"#;
const AFTER_DELIVERY: &str = r#"
PATCH /v1/basins/<basin>/subscriptions/<subscription> | {"position":1}
POST /v1/stream/__ds/subscriptions/<waker>/claim | {"worker":"w"}
"#;

#[derive(Clone, Copy, Debug)]
pub(super) enum Use {
    Read,
    Write,
    Deliver,
    Sweep,
    Inspect,
    Repair,
    /// A repair after the loss of another object, which makes it rely on the mutant.
    RepairLoss,
    Save,
    Restore,
    /// The commands that keep a backup: verify, list, prune, and save the next generation.
    Maintain,
}

impl Use {
    pub(super) fn all_for(scene: &Scene) -> Vec<Self> {
        if scene.is_backup() {
            return vec![Self::Restore, Self::Maintain];
        }
        let mut uses = vec![
            Self::Read,
            Self::Write,
            Self::Sweep,
            Self::Inspect,
            Self::Repair,
            Self::RepairLoss,
            Self::Save,
        ];
        if scene.objects.keys().any(|key| Entry::parse(key).is_some()) {
            uses.push(Self::Deliver);
        }
        uses
    }
}

/// The outcome of each kind of step. It is a success if one step of that kind has succeeded.
pub(super) type Outcomes = BTreeMap<&'static str, Result<(), String>>;

/// Tries the uses in a random order, until one has read the mutant.
pub(super) async fn until_read(scene: &Scene, store: MutatedStore, rng: &mut Rng) {
    let mut uses = Use::all_for(scene);
    rng.shuffle(&mut uses);
    for chosen in uses {
        println!("  {chosen:?}");
        let bucket = run(chosen, scene, &store, &mut Outcomes::new()).await;
        if bucket.was_read(&store.mutant_key) {
            return;
        }
    }
    // A whole store also has garbage, which nothing reads.
    assert!(
        scene.targets.len() > 1,
        "nothing reads `{}`",
        store.mutant_key
    );
}

/// Runs one use on a copy of a store, and returns that copy.
pub(super) async fn run(
    chosen: Use,
    scene: &Scene,
    store: &MutatedStore,
    outcomes: &mut Outcomes,
) -> Arc<Bucket> {
    sandbox::set_wall_ms(scene.now_ms + 1_000);
    let clock = Clock::system();
    let bucket = Bucket::new(store.objects.clone(), &clock);
    let has = |prefix| scene.objects.keys().any(|key| key.starts_with(prefix));
    let mut options = small_options();
    options.has_express_store = has(key::EXPRESS);
    if has("inbox/") {
        options.conflicts_before_inbox = 0;
    }
    let mut user = User {
        process: Process::new(&bucket, options),
        intact: &scene.objects,
        outcomes,
    };
    let work = match chosen {
        Use::Read => user.send(READS).boxed_local(),
        Use::Write => user.send(WRITES).boxed_local(),
        Use::Deliver => user.deliver().boxed_local(),
        Use::Sweep => user.sweep().boxed_local(),
        Use::Inspect => user.inspect().boxed_local(),
        Use::Repair => user.repair().boxed_local(),
        Use::RepairLoss => user.repair_loss(&store.mutant_key).boxed_local(),
        Use::Save => user.save().boxed_local(),
        Use::Restore => user.restore(Backup::new(bucket.clone())).boxed_local(),
        Use::Maintain => user.maintain().boxed_local(),
    };
    work.await;
    user.process.service.wait_until_idle().await;
    bucket
}

struct User<'a> {
    process: Process,
    /// The store without the mutant, from which the user knows the names.
    intact: &'a Objects,
    outcomes: &'a mut Outcomes,
}

impl User<'_> {
    fn note<T>(&mut self, step: &'static str, outcome: Result<T, impl Debug>) -> Option<T> {
        if self.outcomes.get(step) != Some(&Ok(())) {
            let noted = outcome
                .as_ref()
                .map(drop)
                .map_err(|error| format!("{error:?}"));
            self.outcomes.insert(step, noted);
        }
        outcome.ok()
    }

    /// Like [`Self::note`], for a report that a command prints.
    fn show(&mut self, step: &'static str, outcome: Result<impl Display, impl Debug>) {
        self.note(step, outcome.map(|report| report.to_string()));
    }

    fn clock(&self) -> Clock {
        self.process.bucket.clock.clone()
    }

    fn let_pass(&self, ms: u64) {
        sandbox::set_wall_ms(self.clock().now_ms() + ms);
        self.clock().accept_jump();
    }

    /// A process on an empty store.
    fn elsewhere(&self) -> Process {
        Process::new(&Bucket::new(Objects::new(), &self.clock()), small_options())
    }

    /// The basins and buckets with their streams.
    fn containers(&self) -> Vec<(ContainerName, Vec<Manifest>)> {
        let with_streams = |(key, bytes): (&String, _)| {
            let name = container_of(key)?;
            let container = Container::decode(bytes, &name).unwrap();
            let is_own = |stream: &Manifest| {
                stream
                    .identity
                    .as_ref()
                    .is_some_and(|own| *own == container.identity(&own.name))
            };
            Some((name, manifests(self.intact).filter(is_own).collect()))
        };
        self.intact.iter().filter_map(with_streams).collect()
    }

    /// The values of the variables in requests, for each basin, bucket, stream and subscription.
    fn variables(&self) -> Vec<Vec<(&'static str, String)>> {
        let now_secs = self.clock().now_ms() / 1_000;
        let period = format!("start={}&end={now_secs}", now_secs.saturating_sub(600));
        let mut all = Vec::new();
        for (name, streams) in self.containers() {
            let [container, stream, subscription] = match name {
                ContainerName::Basin(_) => ["<basin>", "<stream>", "<subscription>"],
                ContainerName::Bucket(_) => ["<bucket>", "<durable>", "<waker>"],
            };
            let common = [
                (container, name.as_str().to_owned()),
                ("<period>", period.clone()),
            ];
            all.push(common.to_vec());
            for Manifest {
                identity,
                log,
                cipher,
                ..
            } in streams
            {
                let name = identity.unwrap().name;
                let own = [
                    (
                        stream,
                        utf8_percent_encode(name.as_str(), NON_ALPHANUMERIC).to_string(),
                    ),
                    ("<oldest>", format!("{:016x}", log.trim_point)),
                    ("<tail>", format!("{:016x}", log.next_seq_num)),
                    ("<key>", cipher.map_or("", |_| KEY_HEADER).to_owned()),
                ];
                all.push([&common[..], &own].concat());
            }
            for entry in self.intact.keys().filter_map(|key| Entry::parse(key)) {
                all.push([&common[..], &[(subscription, entry.name.to_string())]].concat());
            }
        }
        all
    }

    async fn send(&mut self, script: &'static str) {
        let variables = self.variables();
        for template in script.trim().lines() {
            self.outcomes
                .entry(template)
                .or_insert_with(|| Err("never sent".to_owned()));
            let fill = |values: &Vec<(&str, String)>| {
                values
                    .iter()
                    .fold(template.to_owned(), |line, (name, value)| {
                        line.replace(name, value)
                    })
            };
            let lines: BTreeSet<_> = variables.iter().map(fill).collect();
            for line in lines.iter().filter(|line| !line.contains('<')) {
                self.note(template, self.process.send(line).await);
            }
        }
    }

    async fn deliver(&mut self) {
        self.send(BEFORE_DELIVERY).await;
        for (name, _) in self.containers() {
            for _ in 0..2 {
                self.note("deliver", self.process.deliver(&name).await);
                self.let_pass(HOUR_MS);
            }
        }
        self.send(AFTER_DELIVERY).await;
    }

    async fn sweep(&mut self) {
        let sweeper = Sweeper::new(self.process.service.clone(), sweeper::Options::default());
        for hours in [2, 30, 400 * 24] {
            self.let_pass(hours * HOUR_MS);
            self.note("sweep", sweeper.sweep(None).boxed_local().await);
        }
    }

    async fn inspect(&mut self) {
        let store = self.process.service.engine().store().clone();
        let opened = startup::open(&*store, "memory", OpenMode::ReadOnly, &self.clock()).await;
        let record = opened.map_or(StoreRecord::new(Incarnation::fresh(), 0, None), |opened| {
            opened.record
        });
        let inspector = Inspector::new(store, record, self.clock());
        let overview = async |container: Option<&_>, stream: Option<&_>| {
            let overview = inspector.inspect(container, stream, Listing::All, Progress::default());
            overview.boxed_local().await
        };
        self.show("inspect", overview(None, None).await);
        for (container, streams) in self.containers() {
            self.show("inspect", overview(Some(&container), None).await);
            for identity in streams.into_iter().filter_map(|stream| stream.identity) {
                self.show(
                    "inspect",
                    overview(Some(&container), Some(&identity.name)).await,
                );
            }
            self.export(container).boxed_local().await;
        }
    }

    async fn export(&mut self, container: ContainerName) {
        let config = ExportConfig {
            scope: Scope {
                container,
                stream: None,
                key: None,
            },
            prefix: None,
            query: None,
            writes_events: false,
            after: None,
            follow: false,
            is_ordered: false,
            output: None,
        };
        let service = self.process.service.clone();
        if let Some(export) = self.note("open an export", Export::open(&service, &config).await) {
            self.show(
                "export",
                export.run(&mut Vec::new(), Progress::default()).await,
            );
        }
    }

    async fn repair(&mut self) {
        let repairer = Repairer::new(self.process.bucket.clone(), self.clock(), small_options());
        for _ in 0..2 {
            let plan = repairer.plan(None, None).boxed_local().await;
            self.show("repair", plan.as_ref());
            let problems = match plan {
                Ok(plan) if !plan.is_empty() => repairer.apply(&plan).boxed_local().await,
                _ => break,
            };
            self.note("apply a repair", problems.first().map_or(Ok(()), Err));
        }
    }

    async fn repair_loss(&mut self, mutant_key: &str) {
        let bucket = self.process.bucket.clone();
        let others = self
            .intact
            .iter()
            .filter(|(key, bytes)| *key != mutant_key && !bytes.is_empty());
        let keys: Vec<_> = others.map(|(key, _)| key).collect();
        let lost = keys[usize::try_from(random_below(keys.len() as u64)).unwrap()];
        println!("  {lost} is lost");
        bucket.delete(lost).await.unwrap();
        let config = RecoverConfig {
            dry_run: false,
            yes: true,
        };
        self.note(
            "recover",
            recover::run(bucket, config, &mut Vec::new())
                .boxed_local()
                .await,
        );
        self.repair().await;
    }

    async fn save(&mut self) {
        let backup = Backup::new(Bucket::new(Objects::new(), &self.clock()));
        let saved = backup
            .save(&self.process.service, None, Copies::Changes)
            .boxed_local()
            .await;
        self.show("save", saved);
        self.restore(backup).await;
    }

    async fn restore(&mut self, backup: Backup) {
        let target = self.elsewhere();
        let found = backup
            .restore(&target.service, Selection::Store, None)
            .boxed_local()
            .await;
        if let Some(restore) = self.note("find a generation", found) {
            self.show(
                "restore",
                restore.run(Expired::Keep, Mode::Apply).boxed_local().await,
            );
        }
    }

    async fn maintain(&mut self) {
        let backup = Backup::new(self.process.bucket.clone());
        self.show("list", backup.list().boxed_local().await);
        self.show("verify", backup.verify().boxed_local().await);
        let emptied = self.elsewhere();
        self.show(
            "save",
            backup
                .save(&emptied.service, None, Copies::Changes)
                .boxed_local()
                .await,
        );
        let pruned = backup.prune_older_than(0, self.clock().now_ms(), Mode::Apply);
        self.show("prune", pruned.boxed_local().await);
    }
}
