//! `leat repair`: makes a damaged store usable again.
//!
//! A repair can lose data, so the operator first sees what each step would do and lose. When the step is carried out,
//! it loads its objects again, and fails if it would lose more than was accepted. Damaged objects are set aside before
//! they are replaced. See `docs/design/repairs.md`.
//!
//! A [`Plan`] has a step for each finding of a verification. A step takes effect with one conditional write, so a repair can be
//! interrupted anywhere. One problem can hide another, so plans are made until one is empty.
//!
//! | file | content |
//! |---|---|
//! | `flags`, `command`, `untrim` | the flags, the dialog with the operator, and `--untrim` |
//! | `plan`, `effect` | what the steps do and lose, and how that is printed |
//! | `missing` | prints what the store still lacks of its backup afterwards |
//! | `work`, `memory` | what all steps share, and how many run at once |
//! | `catalog` | records of basins and buckets, catalog entries, due markers |
//! | `manifest`, `rebuild` | manifests, and the content of one that is lost |
//! | `feed` | feeds, their checkpoints and markers |
//! | `deliveries` | the objects by which senders and sweeps find subscriptions |
//! | `journal` | journals and their streams |
//! | `objects`, `rewrite` | chunks, index pages, snapshots, producer pages and event indexes |
//! | `erasures` | records of erasures; erases again what a repair may have brought back |
//! | `renewal` | begins another edition or history of streams that seem intact |
//! | `chunk` | finds the records of a lost chunk in other chunks |
//! | `saved` | takes lost records from a backup |
//! | `erased_copies` | keeps saved records erased if only a chunk shows their erasure |
//! | `unreferenced` | lists the objects whose refs are lost |
//! | `numbering`, `guess` | give their records the stored sequence numbers, or guessed ones |
//! | `piece`, `overlap` | runs of records, and how their copies are recognised |
//! | `writer` | writes chunks and index pages, with placeholders for lost records |

mod catalog;
mod chunk;
pub(crate) mod command;
mod deliveries;
mod effect;
mod erased_copies;
mod erasures;
mod feed;
pub(crate) mod flags;
mod guess;
mod journal;
mod manifest;
mod memory;
mod missing;
mod numbering;
mod objects;
mod overlap;
mod piece;
mod plan;
mod rebuild;
mod renewal;
mod rewrite;
mod saved;
mod unreferenced;
mod untrim;
mod work;
mod writer;

use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt, StreamExt, future::LocalBoxFuture, stream};

pub(crate) use missing::Missing;
pub use plan::Plan;
pub(crate) use plan::Summary;
pub(crate) use renewal::Renewal;

use crate::backup::{self, Backup, Comparison, Mode, Rescue, Selection};
use crate::cli::inspect::{self, Damage, Finding, Problem};
use crate::cli::repair::journal::Journals;
use crate::cli::repair::rewrite::Flaw;
use crate::cli::repair::work::{Error, Work, new_service};
use crate::cli::repair::{effect::Effect, memory::Memory};
use crate::engine::{self, Engine};
use crate::runtime::progress::Progress;
use crate::storage::placement::Placement;
use crate::store::Store;
use crate::types::name::{ContainerName, StreamName};
use crate::types::{error::describe, time::Clock};

/// Steps that run at the same time, as far as their [`Memory`] allows.
const STEPS_AT_ONCE: usize = 128;

/// Plans and carries out repairs of a store.
#[derive(Debug)]
pub struct Repairer {
    placement: Placement,
    clock: Clock,
    options: engine::Options,
    shows_progress: bool,
    backup: Option<Backup>,
}

/// The repair of one finding.
struct RepairStep<'a> {
    finding: &'a Finding,
    /// The effect that the operator has accepted; `None` while the step is planned.
    accepted: Option<&'a Effect>,
}

impl RepairStep<'_> {
    /// Whether a stream may still be attached to a damaged journal after this step.
    fn may_leave_attached(&self, outcome: &Result<Effect, String>) -> bool {
        match self.finding.damage {
            Damage::Attached(..) => outcome.is_err(),
            Damage::Objects(..)
            | Damage::Placeholders(..)
            | Damage::EventIndex(..)
            | Damage::LostEvents { .. }
            | Damage::Marker(_)
            | Damage::JournalMarker(_)
            | Damage::Feed(_)
            | Damage::Checkpoint(..)
            | Damage::Member(..)
            | Damage::Erasure(_)
            | Damage::UnlistedBasin(..)
            | Damage::UnlistedSubscription(_)
            | Damage::AnyFeed
            | Damage::LostManifest(..) => false,
            _ => true,
        }
    }
}

impl Repairer {
    /// A repairer for a store, which includes its express store.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, clock: Clock, options: engine::Options) -> Self {
        let options = engine::Options {
            journal: None,
            has_express_store: false,
            ..options
        };
        Self {
            placement: Placement::new(store),
            clock,
            options,
            shows_progress: false,
            backup: None,
        }
    }

    /// Takes what the store has lost from this backup, and keeps everything newer.
    #[must_use]
    pub fn with_backup(self, backup: Backup) -> Self {
        Self {
            backup: Some(backup),
            ..self
        }
    }

    /// Shows the progress on the terminal.
    pub(crate) fn with_progress(self) -> Self {
        Self {
            shows_progress: true,
            ..self
        }
    }

    /// A new engine, whose empty caches cannot hide damage or an earlier step's repair.
    fn engine(&self) -> Engine {
        Engine::new(
            Arc::new(self.placement.clone()),
            self.clock.clone(),
            self.options.clone(),
        )
    }

    fn progress(&self, activity: &'static str, things: &'static str) -> Progress {
        if self.shows_progress {
            Progress::show(activity, things)
        } else {
            Progress::default()
        }
    }

    /// Fails if the backup belongs to another store. A repair would find nothing in it, and give up what the right one has.
    pub(crate) async fn check_backup(&self) -> backup::Result<()> {
        match &self.backup {
            Some(backup) => backup.check_source(&self.engine()).await,
            None => Ok(()),
        }
    }

    /// Finds what the backup has of the selection, and the store lacks. Without a backup, that is nothing.
    pub(crate) async fn compare(&self, selection: &Selection) -> backup::Result<Comparison> {
        match &self.backup {
            Some(backup) => {
                backup
                    .compare(&self.engine(), selection)
                    .boxed_local()
                    .await
            }
            None => Ok(Comparison::default()),
        }
    }

    /// Verifies a stream, a container if `stream` is `None`, or the store if both are `None`, and plans its repair.
    pub async fn plan(
        &self,
        container: Option<&ContainerName>,
        stream: Option<&StreamName>,
    ) -> inspect::Result<Plan> {
        let mut verified = inspect::verify(
            &self.engine(),
            container,
            stream,
            self.progress("Verifying", "streams"),
        )
        .await?;
        if self.backup.is_some() {
            verified.findings.append(&mut verified.placeholders);
        }
        let steps: Vec<_> = verified
            .findings
            .iter()
            .map(|finding| RepairStep {
                finding,
                accepted: None,
            })
            .collect();
        let effects = self.run(&steps, self.progress("Planning", "repairs")).await;
        let mut steps: Vec<_> = verified.findings.into_iter().zip(effects).collect();
        // Placeholders are no problem unless the backup has their records.
        let mut notes = BTreeMap::<_, Vec<_>>::new();
        steps.retain(|(finding, effect)| {
            let idle = effect
                .as_ref()
                .ok()
                .filter(|effect| effect.lines.is_empty());
            let Some(why) = idle.and_then(|effect| effect.refusal.as_ref()) else {
                return true;
            };
            let streams = notes.entry(why.clone()).or_default();
            streams.extend_from_slice(&finding.problems);
            false
        });
        Ok(Plan {
            streams: verified.streams,
            scope: container.cloned(),
            has_backup: self.backup.is_some(),
            steps,
            notes,
        })
    }

    /// Carries out a plan. Returns the steps that have failed, or would have lost more than the plan says.
    pub async fn apply(&self, plan: &Plan) -> Vec<Problem> {
        let steps = plan.steps.iter().filter_map(|(finding, effect)| {
            let accepted = Some(effect.as_ref().ok()?);
            Some(RepairStep { finding, accepted })
        });
        let (journals, others): (Vec<_>, Vec<_>) =
            steps.partition(|step| matches!(step.finding.damage, Damage::Journal(_)));
        let mut effects = self
            .run(&others, self.progress("Repairing", "problems"))
            .await;

        // Closing the gaps of a journal must wait until its streams are detached. An attached stream would lose records
        // without a report.
        let may_be_attached = others
            .iter()
            .zip(&effects)
            .any(|(step, outcome)| step.may_leave_attached(outcome));
        let has_unplanned = plan.steps.iter().any(|(finding, effect)| {
            effect.is_err()
                && !matches!(
                    finding.damage,
                    Damage::Inconsistent | Damage::SubscriptionOrToken
                )
        });
        if !may_be_attached && !has_unplanned {
            let progress = self.progress("Repairing", "journals");
            effects.extend(self.run(&journals, progress).await);
        }
        let waits =
            "a journal is repaired after the other problems, which may hide streams that need it";
        effects.resize(others.len() + journals.len(), Err(waits.to_owned()));
        let markers = self.remove_markers(plan).await;
        let erasures = self.repeat_erasures().await;
        let outcomes = others.iter().chain(&journals).zip(effects);
        outcomes
            .filter_map(|(step, outcome)| {
                Some(Problem {
                    message: outcome.err()?,
                    ..step.finding.problems.first()?.clone()
                })
            })
            .chain(markers)
            .chain(erasures)
            .collect()
    }

    /// Lets erasures begin again in the scope of a plan, also after an interrupted repair. Returns the problem if that fails.
    pub(crate) async fn remove_markers(&self, plan: &Plan) -> Option<Problem> {
        self.backup.as_ref()?;
        let error = backup::remove_repair_markers(&self.placement, plan.scope.as_ref())
            .await
            .err()?;
        let message = format!(
            "erasures are refused for a day, or until you repeat this command: {}",
            describe(&error)
        );
        Some(Problem {
            basin: None,
            bucket: None,
            stream: None,
            message,
        })
    }

    /// Begins a new edition or history for one stream, for all streams of a container, or for the whole store. Returns
    /// the number of changed streams.
    pub(crate) async fn renew(
        &self,
        container: Option<&ContainerName>,
        stream: Option<&StreamName>,
        renewal: Renewal,
    ) -> inspect::Result<u64> {
        let engine = self.engine();
        let renewed = renewal::renew_all(&engine, container, stream, renewal).await;
        engine.wait_until_idle().await;
        renewed
    }

    /// Lets models and views use a feed that may lack events after a restore or repair. Returns whether there was such a feed.
    pub async fn accept_feed(&self, container: &ContainerName) -> inspect::Result<bool> {
        feed::accept(&self.engine(), container).await
    }

    /// Erases again what a repair or an earlier copy may have brought back. Returns the problem if that fails.
    pub(crate) async fn repeat_erasures(&self) -> Option<Problem> {
        let service = new_service(&self.placement, &self.clock, &self.options);
        let repeated = erasures::repeat_all(&service).await;
        service.wait_until_idle().await;
        let message = format!(
            "erased records may be back until the cleanup of their erasure: {}",
            repeated.err()?
        );
        Some(Problem {
            basin: None,
            bucket: None,
            stream: None,
            message,
        })
    }

    /// Carries out the steps that have an accepted effect, and plans the others.
    async fn run(
        &self,
        steps: &[RepairStep<'_>],
        progress: Progress,
    ) -> Vec<Result<Effect, String>> {
        let engine = self.engine();
        let memory = Memory::new();
        let journals = Journals::new(steps.iter().map(|step| &step.finding.damage));
        let is_planned = steps.iter().all(|step| step.accepted.is_none());
        let mode = if is_planned {
            Mode::DryRun
        } else {
            Mode::Apply
        };
        let containers = steps
            .iter()
            .filter_map(|step| step.finding.container.clone());
        let mut containers: Vec<_> = containers.collect();
        containers.dedup();
        let backup = self
            .backup
            .as_ref()
            .map(|backup| Rescue::new(backup, &engine, mode, containers));
        let backup = backup.as_ref();
        let engine = &engine;
        let journals = &journals;
        let memory = &memory;
        let progress = &progress;
        let runs = stream::iter(steps).map(|step| async move {
            let damage = &step.finding.damage;
            let mut work = Work {
                engine,
                placement: &self.placement,
                accepted: step.accepted,
                effect: Effect::default(),
                backup,
                container: step.finding.container.clone(),
                saved: None,
                memory,
                share: None,
            };
            let done = repair(&mut work, journals, damage).await;
            progress.add(1);
            done.map(|()| work.effect).map_err(|error| describe(&error))
        });
        let effects = runs.buffered(STEPS_AT_ONCE).collect().await;
        engine.wait_until_idle().await;
        effects
    }
}

/// Plans or carries out the repair of one kind of damage.
fn repair<'a>(
    work: &'a mut Work<'_>,
    journals: &'a Journals,
    damage: &'a Damage,
) -> LocalBoxFuture<'a, work::Result<()>> {
    let impossible =
        |why: &str| std::future::ready(Err(Error::Impossible(why.to_owned()))).boxed_local();
    match damage {
        Damage::Container(name) => catalog::replace_container(work, name).boxed_local(),
        Damage::LostContainer(kind, id) => catalog::add_container(work, *kind, *id).boxed_local(),
        Damage::UnlistedBasin(name, id) => catalog::list_basin(work, name, *id).boxed_local(),
        Damage::CatalogKey(key) => catalog::remove_key(work, key).boxed_local(),
        Damage::UnlistedStream(identity) => catalog::list_stream(work, identity).boxed_local(),
        Damage::Marker(identity) => catalog::add_marker(work, identity).boxed_local(),
        Damage::Manifest(identity) => {
            manifest::replace_damaged(work, journals, identity).boxed_local()
        }
        Damage::StrayManifest(hash) => manifest::replace_stray(work, journals, hash).boxed_local(),
        Damage::LostManifest(identity, entry) => {
            manifest::replace_lost(work, journals, identity, entry).boxed_local()
        }
        Damage::Attached(identity, at) => {
            journal::detach(work, journals, identity, *at).boxed_local()
        }
        Damage::Journal(id) => journal::repair(work, *id).boxed_local(),
        Damage::JournalMarker(id) => journal::add_marker(work, *id).boxed_local(),
        Damage::Objects(identity, ids) => {
            objects::replace(work, identity, ids, Flaw::Damage).boxed_local()
        }
        Damage::Placeholders(identity, ids) => {
            objects::replace(work, identity, ids, Flaw::Placeholders).boxed_local()
        }
        Damage::EventIndex(identity, id) => {
            objects::renew_event_index(work, identity, *id).boxed_local()
        }
        Damage::LostEvents {
            identity,
            history,
            from,
        } => objects::end_history(work, identity, *history, *from).boxed_local(),
        Damage::Feed(link) => feed::rebuild(work, link).boxed_local(),
        Damage::Checkpoint(events, link) => {
            feed::replace_checkpoint(work, events, link).boxed_local()
        }
        Damage::Member(identity, feed_ref) => {
            feed::add_member(work, identity, feed_ref).boxed_local()
        }
        Damage::Erasure(key) => erasures::repair(work, key).boxed_local(),
        Damage::UnlistedSubscription(entry) => {
            deliveries::list_subscription(work, entry).boxed_local()
        }
        Damage::AnyFeed => deliveries::resume_sweeps(work).boxed_local(),
        Damage::SubscriptionOrToken => impossible("a repair replaces no subscription or token"),
        Damage::Inconsistent => {
            impossible("its checksums are valid; delete the stream, and restore it from a backup")
        }
        Damage::Unchecked => impossible("it may be intact; run the command again"),
    }
}
