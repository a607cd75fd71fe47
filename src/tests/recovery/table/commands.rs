//! The steps that stand for commands of the program. Each opens the store as `src/cli` does.

use std::sync::Arc;

use futures::FutureExt;
use serde_json::{Value, json};

use crate::backup::{Backup, Copies, Expired, Mode, Selection};
use crate::cli::repair::Repairer;
use crate::process::{BoxError, command::transfer_options};
use crate::runtime::priority::Priority;
use crate::service::{Options, Service};
use crate::storage::startup::{self, OpenMode};
use crate::store::{Retrying, SimulatedBucket, Store};
use crate::types::time::Clock;

/// The backup lies in the same bucket as the store, so that its requests get faults, too.
pub(super) const BACKUP_PREFIX: &str = "backup/";

/// Whether a step is a command for which no client waits.
pub(super) fn is_command(step: &str) -> bool {
    matches!(step, "BACKUP" | "VERIFY" | "RESTORE" | "REPAIR")
}

/// Runs a command. Returns the figures of its report that are equal in all correct runs.
pub(super) async fn run(command: &str, bucket: &SimulatedBucket) -> Result<Value, BoxError> {
    let work = match command {
        "BACKUP" => save(bucket).boxed_local(),
        "VERIFY" => verify(bucket).boxed_local(),
        "RESTORE" => restore(bucket).boxed_local(),
        "REPAIR" => repair(bucket).boxed_local(),
        _ => panic!("there is no command {command}"),
    };
    Priority::Background.scope(work).await
}

/// Checks the store as a starting process does.
pub(super) async fn open(bucket: &SimulatedBucket, mode: OpenMode) -> Result<(), BoxError> {
    let store = Retrying::new(bucket.store());
    Box::pin(startup::open(&store, "simulated", mode, &Clock::system())).await?;
    Ok(())
}

async fn save(bucket: &SimulatedBucket) -> Result<Value, BoxError> {
    let source = service(bucket, OpenMode::ReadOnly).await?;
    let backup = Box::pin(backup(bucket).probed()).await?;
    let saved = Box::pin(backup.save(&source, None, Copies::Changes)).await?;
    Ok(json!({"streams": saved.generation.streams, "damage": saved.generation.damage.count}))
}

async fn verify(bucket: &SimulatedBucket) -> Result<Value, BoxError> {
    let verified = Box::pin(backup(bucket).verify()).await?;
    Ok(json!({"generations": verified.generations, "problems": verified.problems.count}))
}

async fn restore(bucket: &SimulatedBucket) -> Result<Value, BoxError> {
    let target = service(bucket, OpenMode::ReuseProbe).await?;
    let restore = Box::pin(backup(bucket).restore(&target, Selection::Store, None)).await?;
    let restored = Box::pin(restore.run(Expired::Remove, Mode::Apply)).await?;
    Ok(json!({"streams": restored.streams, "problems": restored.problems.count}))
}

/// Carries out plans for as long as they make progress.
async fn repair(bucket: &SimulatedBucket) -> Result<Value, BoxError> {
    open(bucket, OpenMode::Existing).await?;
    let repairer = Repairer::new(patient(bucket.store()), Clock::system(), options().engine);
    let mut previous = None;
    loop {
        let plan = Box::pin(repairer.plan(None, None)).await?;
        if plan.is_empty() {
            return Ok(json!({"has_repaired": previous.is_some()}));
        }
        if !plan.is_progress_after(previous.as_ref()) {
            return Err(format!("problems remain: {plan}").into());
        }
        Box::pin(repairer.apply(&plan)).await;
        previous = Some(plan);
    }
}

async fn service(bucket: &SimulatedBucket, mode: OpenMode) -> Result<Service, BoxError> {
    open(bucket, mode).await?;
    let store = patient(bucket.store());
    Ok(Service::new(store, Clock::system(), options()))
}

fn backup(bucket: &SimulatedBucket) -> Backup {
    Backup::new(patient(bucket.store_below(BACKUP_PREFIX)))
}

fn patient(store: Arc<dyn Store>) -> Arc<dyn Store> {
    Arc::new(Retrying::without_timeouts(store))
}

fn options() -> Options {
    Options {
        engine: transfer_options(),
        ..Options::default()
    }
}
