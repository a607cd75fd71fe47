//! `leat sweep`: runs the sweeper once, or at each invocation of a scheduled Lambda function.

use std::{process::ExitCode, sync::Arc};

use crate::cli::common::output::{exit_code, report};
use crate::cli::config::{Stores, SweepConfig};
use crate::lambda;
use crate::process::stores::{BoxError, for_command, open, open_mode};
use crate::service::Service;
use crate::storage::startup::OpenMode;
use crate::store::{BoundedStore, Retrying};
use crate::sweeper::{self, Sweeper};
use crate::types::time::Clock;

pub(crate) async fn run(config: SweepConfig, stores: &Stores) -> Result<ExitCode, BoxError> {
    let sweeper = sweeper(config, stores, open_mode(config.dry_run), None).await?;
    let done = sweeper.sweep_once(None).await?;
    report(config.format, &done)?;
    Ok(exit_code(done.is_successful()))
}

pub(crate) async fn run_with_orphans(
    config: SweepConfig,
    stores: &Stores,
) -> Result<ExitCode, BoxError> {
    let sweeper = sweeper(config, stores, open_mode(config.dry_run), None).await?;
    let failures = sweeper.request_orphan_searches().await?;
    let mut done = sweeper.sweep_once(None).await?;
    done.failures += failures;
    report(config.format, &done)?;
    Ok(exit_code(done.is_successful()))
}

pub(crate) async fn run_function(
    config: SweepConfig,
    stores: &Stores,
    queue: Option<String>,
) -> Result<ExitCode, BoxError> {
    let queue = Some(lambda::Queue(queue));
    // The sweep can run before the first request creates the store.
    let sweeper = sweeper(config, stores, OpenMode::ReuseProbe, queue).await?;
    lambda::run_sweeps(sweeper).await?;
    Ok(ExitCode::SUCCESS)
}

async fn sweeper(
    config: SweepConfig,
    stores: &Stores,
    mode: OpenMode,
    queue: Option<lambda::Queue>,
) -> Result<Sweeper, BoxError> {
    let clock = Clock::system();
    let (store, _) = open(stores, mode, &clock).await?;
    let store = Arc::new(Retrying::without_timeouts(store));
    // The sweeper limits its own requests, but catalogs, journals, basins and erasures go through the service.
    let store = Arc::new(BoundedStore::new(store, sweeper::REQUESTS_MAX));
    let service = Service::new(store, clock, for_command(stores));
    service.subscriptions().copy_check().set_url(&stores.main);
    if let Some(queue) = queue {
        service.subscriptions().set_delivery_queue(Arc::new(queue));
    }
    let options = sweeper::Options {
        dry_run: config.dry_run,
        visits_max: config.visits_max,
        ..sweeper::Options::default()
    };
    Ok(Sweeper::new(service, options).for_store(&stores.main))
}
