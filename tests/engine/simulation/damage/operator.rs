//! The commands of an operator, each in a process of its own.

use std::sync::Arc;

use leat::backup::{Backup, Copies, Expired, Mode, Selection};
use leat::inspect::Inspector;
use leat::repair::Repairer;
use leat::service::{Options, Service};
use leat::storage::format::store_record::StoreRecord;
use leat::storage::placement::Placement;
use leat::store::Store;
use leat::sweeper::{self, Sweeper};
use leat::types::id::Incarnation;
use leat::types::time::{Clock, rfc3339_ms};

use super::clients::{Kind, stream_name};
use crate::mount::{self, Mount};

#[derive(Clone, Debug)]
pub(super) enum Command {
    Backup {
        copies: Copies,
        pack_bytes: u64,
    },
    Prune {
        keep_ms: u64,
    },
    /// Of one stream, or of the basin or bucket.
    Restore {
        stream: Option<usize>,
        generation: Option<String>,
    },
    Verify,
    Repair,
    Sweep,
}

/// What a command reports.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Whether the exit code is 0.
    pub(super) is_success: bool,
    pub(super) text: String,
    /// The generation that was saved or restored.
    pub(super) generation: Option<String>,
    pub(super) restored_streams: u64,
}

impl Report {
    fn new(is_success: bool, text: &impl ToString) -> Self {
        Self { is_success, text: text.to_string(), ..Self::default() }
    }
}

/// The stores, as the machine of the operator sees them.
pub(super) struct Operator {
    pub(super) kind: Kind,
    pub(super) store: Arc<dyn Store>,
    pub(super) options: Options,
    pub(super) express: Mount,
    pub(super) backup: Mount,
}

impl Operator {
    pub(super) async fn run(self, command: Command) -> Report {
        Box::pin(self.try_run(command)).await.unwrap_or_else(|error| Report::new(false, &error))
    }

    async fn try_run(self, command: Command) -> Result<Report, Box<dyn std::error::Error + Send + Sync>> {
        let backup = Backup::new(self.backup.of(self.store.clone()));
        let store = match self.options.engine.has_express_store {
            true => mount::with_express(self.store, &self.express),
            false => self.store,
        };
        let (clock, engine) = (Clock::system(), self.options.engine.clone());
        let service = Service::new(store.clone(), clock.clone(), self.options);
        Ok(match command {
            Command::Backup { copies, pack_bytes } => {
                let saved = backup.with_pack_bytes(pack_bytes).save(&service, None, copies).await?;
                let report = Report::new(saved.generation.damage.count == 0, &saved);
                Report { generation: Some(saved.generation.started_at), ..report }
            }
            Command::Prune { keep_ms } => {
                Report::new(true, &backup.prune_older_than(keep_ms, clock.now_ms(), Mode::Apply).await?)
            }
            Command::Restore { stream, generation } => {
                let selection = match stream {
                    Some(stream) => Selection::Stream(self.kind.container(), stream_name(stream)),
                    None => Selection::Container(self.kind.container()),
                };
                let restore =
                    backup.restore(&service, selection, generation.as_deref().and_then(rfc3339_ms)).await?;
                let restored = restore.run(Expired::Remove, Mode::Apply).await?;
                let report = Report::new(restored.problems.count == 0, &restored);
                Report { generation: Some(restored.generation), restored_streams: restored.streams, ..report }
            }
            Command::Verify => {
                let record = StoreRecord::new(Incarnation::fresh(), 0, None);
                let verified =
                    Inspector::new(Arc::new(Placement::new(store)), record).verify(None, None).await?;
                Report::new(verified.problems.is_empty(), &verified)
            }
            Command::Repair => repair(&Repairer::new(store, clock, engine)).await?,
            Command::Sweep => {
                let options = sweeper::Options { collect_every_ms: 0, ..sweeper::Options::default() };
                let report = Sweeper::new(service, options).sweep(None).await?;
                Report::new(report.failures == 0, &report)
            }
        })
    }
}

/// Like `leat repair --yes`. The text has the plans that were carried out.
async fn repair(repairer: &Repairer) -> leat::inspect::Result<Report> {
    let (mut text, mut last) = (String::new(), String::new());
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
