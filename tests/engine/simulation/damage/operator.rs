//! The commands of an operator. Each has a service of its own, and shares the faults and the fate of a process.

use std::ops::Range;
use std::sync::Arc;

use leat::backup::{Backup, Copies, Expired, FeedUse, Gaps, Mode, Selection, Untrim};
use leat::cli::repair::Repairer;
use leat::runtime::progress::Progress;
use leat::service::Service;
use leat::store::Store;
use leat::types::time::{Clock, rfc3339_ms};

use super::audit::inspector;
use crate::helpers::cluster::{basin, name};
use crate::helpers::fake_store::mount::{self, Mount};
use crate::simulation::client::Client;
use crate::simulation::history::Request;
use crate::simulation::plan::Role;
use crate::simulation::site::{always_searching, sweep};
use crate::simulation::{DAY, backup, one_in, pick};

#[derive(Clone, Debug)]
pub(in crate::simulation) enum Command {
    Backup {
        copies: Copies,
        pack_bytes: u64,
    },
    /// Without an age, it prunes all that it may.
    Prune {
        keep_ms: Option<u64>,
    },
    /// Of one stream, or of its whole basin or bucket.
    Restore {
        stream: usize,
        with_container: bool,
        generation: Option<String>,
        feed_use: FeedUse,
    },
    /// Of an S2 stream.
    Untrim {
        stream: usize,
        position: u64,
        with_backup: bool,
    },
    Verify,
    Repair,
    Sweep,
}

impl Command {
    pub(in crate::simulation) fn any_backup() -> Self {
        let copies = if one_in(5) {
            Copies::Everything
        } else {
            Copies::Changes
        };
        Self::Backup {
            copies,
            pack_bytes: pick(&[200, 100_000]),
        }
    }

    pub(in crate::simulation) fn any_pruning() -> Self {
        Self::Prune {
            keep_ms: pick(&[None, None, Some(0), Some(0), Some(3 * DAY)]),
        }
    }
}

/// What a command reports.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Whether the exit code is 0.
    pub(super) is_success: bool,
    /// Whether the command has ended with an error instead of its report.
    pub(super) has_failed: bool,
    pub(super) text: String,
    /// The generation that was saved or restored.
    pub(super) generation: Option<String>,
    pub(super) restored_streams: u64,
    /// The positions that an untrim has brought back, or those that the generation has of a restored stream.
    pub(super) positions: Range<u64>,
}

impl Report {
    fn new(is_success: bool, text: &impl ToString) -> Self {
        Self {
            is_success,
            text: text.to_string(),
            ..Self::default()
        }
    }
}

/// The stores, as the machine of the operator sees them.
pub(super) struct Operator {
    pub(super) client: Client,
    pub(super) store: Arc<dyn Store>,
    pub(super) clock: Clock,
    pub(super) express: Mount,
    pub(super) backup: Mount,
}

impl Operator {
    pub(super) async fn run(self, command: Command) -> Report {
        Box::pin(self.try_run(command))
            .await
            .unwrap_or_else(|error| Report {
                has_failed: true,
                ..Report::new(false, &error)
            })
    }

    async fn try_run(
        self,
        command: Command,
    ) -> Result<Report, Box<dyn std::error::Error + Send + Sync>> {
        let Self { client, clock, .. } = self;
        let backup = Backup::new(self.backup.of(self.store.clone()));
        let has_express_store = client.plan.has_express_store;
        let store = if has_express_store {
            mount::with_express(self.store, &self.express)
        } else {
            self.store
        };
        let options = client.plan.options(Role::Function);
        let service = Service::new(store.clone(), clock.clone(), options.clone());
        Ok(match command {
            Command::Backup { copies, pack_bytes } => {
                // A generation counts as a read of every stream.
                let streams = 0..client.plan.streams.len();
                let reads: Vec<_> = streams
                    .map(|stream| client.begin(stream, Request::CheckTail))
                    .collect();
                let saved = backup
                    .with_pack_bytes(pack_bytes)
                    .save(&service, None, copies)
                    .await?;
                if client.is_intact() {
                    assert!(saved.generation.is_sound(), "{saved}");
                    backup::check_generation(&client, &saved.generation.started_at, &reads).await;
                }
                let report = Report::new(saved.generation.is_sound(), &saved);
                Report {
                    generation: Some(saved.generation.started_at),
                    ..report
                }
            }
            Command::Prune { keep_ms } => {
                let pruned = match keep_ms {
                    Some(keep_ms) => {
                        backup
                            .prune_older_than(keep_ms, clock.now_ms(), Mode::Apply)
                            .await
                    }
                    None => backup.prune(u64::MAX, Mode::Apply).await,
                };
                if client.is_intact() {
                    backup::verify(&client).await;
                }
                Report::new(true, &pruned?)
            }
            Command::Restore {
                stream,
                with_container,
                generation,
                feed_use,
            } => {
                let container = client.plan.streams[stream].container();
                let selection = if with_container {
                    Selection::Container(container)
                } else {
                    Selection::Stream(container, name(&format!("s{stream}")))
                };
                let at_ms = generation.as_deref().and_then(rfc3339_ms);
                let restore = backup.restore(&service, selection, at_ms).await?;
                let restore = restore.with_feed_use(feed_use);
                let restored = restore.run(Expired::Remove, Mode::Apply).await?;
                let report = Report::new(restored.problems.count == 0, &restored);
                Report {
                    generation: Some(restored.generation),
                    restored_streams: restored.streams,
                    positions: restored.saved_records.unwrap_or_default(),
                    ..report
                }
            }
            Command::Untrim {
                stream,
                position,
                with_backup,
            } => {
                let request = Untrim {
                    basin: basin(),
                    stream: name(&format!("s{stream}")),
                    position,
                    backup: with_backup.then_some(backup),
                    gaps: Gaps::Stop,
                };
                let untrimmed = Box::pin(request.run(&service, Mode::Apply)).await?;
                Report {
                    positions: untrimmed.returned(),
                    ..Report::new(untrimmed.is_complete(), &untrimmed)
                }
            }
            Command::Verify => {
                let verified = inspector(store)
                    .verify(None, None, Progress::default())
                    .await?;
                Report::new(verified.problems.is_empty(), &verified)
            }
            Command::Repair => repair(&Repairer::new(store, clock, options.engine)).await?,
            Command::Sweep => {
                let report = sweep(service, always_searching()).await?;
                Report::new(report.failures == 0, &report)
            }
        })
    }
}

/// Like `leat repair --yes`. The text has the plans that were carried out.
async fn repair(repairer: &Repairer) -> leat::cli::inspect::Result<Report> {
    let mut text = String::new();
    let mut last = String::new();
    for _ in 0..12 {
        let plan = repairer.plan(None, None).await?;
        let shown = plan.to_string();
        if plan.is_empty() || shown == last {
            return Ok(Report::new(plan.is_empty(), &text));
        }
        text += &format!("{shown}{:?}\n", repairer.apply(&plan).await);
        last = shown;
    }
    Ok(Report::new(false, &text))
}
