//! `leat setup`: prepares the buckets of a store, and then probes them as a starting server would.

use std::process::ExitCode;

use crate::cli::common::output::{Stdout, exit_code};
use crate::cli::config::{SetupConfig, Stores};
use crate::cli::setup::Setup;
use crate::process::stores::{BoxError, open_both};
use crate::storage::startup::{self, OpenMode};
use crate::store::check_profile;
use crate::types::time::Clock;

pub(crate) async fn run(config: SetupConfig, stores: &Stores) -> Result<ExitCode, BoxError> {
    let mut urls = std::iter::once(&stores.main).chain(stores.separate_express());
    if urls.any(|url| url.bucket().is_some()) {
        check_profile(None).await?;
    }
    let mut setup = Setup::new(&stores.main, config, Box::new(Stdout)).await;
    setup.bucket().await?;
    if let Some(express) = stores.separate_express() {
        setup.express_bucket(express).await?;
    }
    if setup.should_probe()? {
        let modes = [OpenMode::Probe; 2];
        let opened = open_both(stores, modes, &Clock::system()).await;
        match opened.and_then(|both| Ok((both.express.transpose()?, both.main, both.opened))) {
            Ok((express, main, opened)) => {
                let known = startup::check_express(&main, express.as_ref(), modes[0]).await;
                setup.probed(Ok(opened))?;
                setup.express_store(known)?;
            }
            Err(error) => setup.probed(Err(error))?,
        }
    }
    Ok(exit_code(setup.end()?))
}
