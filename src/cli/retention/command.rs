//! `leat retention`: shows what would change, asks if records would be deleted sooner, and changes it.
//!
//! `tools/retention.rs` does the work. On S3, a longer retention protects existing chunks only after a sweep has copied
//! them out of reach of the lifecycle rules, so the command reminds the operator of that.

use std::io::Write;

use crate::cli::common::output::Stdout;
use crate::cli::config::Stores;
use crate::cli::retention::Plan;
use crate::cli::retention::flags::RetentionConfig;
use crate::cli::transfer::command::service;
use crate::process::stores::{BoxError, open_mode};
use crate::runtime::question::confirm;
use crate::types::display::count;

pub(crate) async fn run(config: RetentionConfig, stores: &Stores) -> Result<(), BoxError> {
    let service = service(stores, open_mode(config.dry_run)).await?;
    let plan = Box::pin(Plan::new(&service, &config.basin, config.retention)).await?;
    write!(Stdout, "{plan}")?;
    plan.check_protection()?;
    if config.dry_run {
        return Ok(());
    }
    if plan.shortens() && !config.yes && !confirm(&mut Stdout, "Delete older records for good?")? {
        return Err("nothing was changed".into());
    }
    let changed = Box::pin(plan.apply()).await?;
    writeln!(
        Stdout,
        "Changed {}. All existing streams have this retention now.",
        count(changed, "stream")
    )?;
    if plan.lengthens() && stores.main.bucket().is_some() {
        writeln!(
            Stdout,
            "Sweeps now move older records out of reach of the bucket's lifecycle rules. If no server or function sweeps this store, run `leat sweep`."
        )?;
    }
    Ok(())
}
