//! `leat recover`: checks that the express store is lost, restores its streams from the main store, and adopts its replacement.

use std::process::ExitCode;

use crate::cli::common::output::Stdout;
use crate::cli::config::{RecoverConfig, Stores};
use crate::cli::recover;
use crate::process::stores::{BoxError, StorePair, check_is_lost, open_both};
use crate::storage::startup::{self, OpenMode};
use crate::types::time::Clock;

pub(crate) async fn run(config: RecoverConfig, stores: &Stores) -> Result<ExitCode, BoxError> {
    let StorePair {
        store,
        main,
        express,
        ..
    } = open_both(stores, [OpenMode::ReuseProbe; 2], &Clock::system()).await?;
    let express = express.transpose()?;
    if let Some(express) = &express {
        main.claim(express, &express.record)?;
        check_is_lost(&main, express).await?;
    }
    let is_dry_run = config.dry_run;
    let outcome = recover::run(store, config, &mut Stdout).await?;
    if outcome == recover::RecoveryOutcome::Cancelled {
        return Ok(ExitCode::FAILURE);
    }
    if !is_dry_run && let Some(express) = express {
        // The express store may be a new one.
        startup::join_express(&main, &express).await?;
    }
    Ok(ExitCode::SUCCESS)
}
