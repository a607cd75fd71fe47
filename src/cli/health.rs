//! `leat health`: asks the server on this machine whether it is healthy, for containers that have no `curl`.

use std::process::ExitCode;

use clap::Args;

use crate::cli::common::flags::{CommonArgs, check_listen, from_environment};
use crate::cli::common::job::Job;
use crate::cli::common::service_flags::check_delivery_queue;
use crate::process::Checker;
use crate::serve::check_health;
use crate::types::access::Mode;

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(super) struct HealthArgs {
    /// Address and port of the server
    #[arg(long, env = "LEAT_LISTEN", value_name = "HOST:PORT")]
    #[arg(default_value = "127.0.0.1:4437")]
    listen: String,
}

pub(super) fn job(args: HealthArgs, checker: &mut Checker<'_>) -> Result<Job, clap::Error> {
    let mut common: CommonArgs = from_environment()?;
    // This command opens no store, and does not know the flags of the server.
    common.store.get_or_insert_with(|| "memory:".to_owned());
    let (_, log) = common.check(checker);
    check_listen(checker, &args.listen);
    check_delivery_queue(checker);
    let ask = async move {
        check_health(&args.listen).await?;
        Ok(ExitCode::SUCCESS)
    };
    Ok(Job::command(log, Mode::Read, ask))
}
