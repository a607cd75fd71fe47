//! `leat inspect`: opens a store read-only, and prints an overview or the result of a verification.

use std::{process::ExitCode, sync::Arc};

use crate::cli::common::output::{exit_code, report};
use crate::cli::config::{InspectConfig, Stores};
use crate::cli::inspect::{Inspector, Listing};
use crate::process::stores::{BoxError, open};
use crate::runtime::progress::Progress;
use crate::storage::{placement::Placement, startup::OpenMode};
use crate::store::Retrying;
use crate::types::time::Clock;

pub(crate) async fn run(
    config: &InspectConfig,
    listing: Listing,
    stores: &Stores,
) -> Result<ExitCode, BoxError> {
    let container = config.container.as_ref();
    let stream = config.stream.as_ref();
    let clock = Clock::system();
    let (store, opened) = open(stores, OpenMode::ReadOnly, &clock).await?;
    let store = Arc::new(Retrying::without_timeouts(store));
    let inspector = Inspector::with_clock(Arc::new(Placement::new(store)), opened.record, clock);
    if config.verify {
        let progress = Progress::show("Verifying", "streams");
        let verification = inspector.verify(container, stream, progress).await?;
        report(config.format, &verification)?;
        return Ok(exit_code(verification.problems.is_empty()));
    }
    let progress = match (container, stream) {
        (Some(_), None) => Progress::show("Loading", "streams"),
        _ => Progress::default(),
    };
    let overview = inspector
        .inspect(container, stream, listing, progress)
        .await?;
    report(config.format, &overview)?;
    Ok(ExitCode::SUCCESS)
}
