//! The commands of the program, with their help texts and examples.
//!
//! clap derives the parser from these types, and prints their doc comments in `--help`. Without a subcommand, `leat`
//! runs a server. Skipped variants cannot be typed: the environment of AWS Lambda selects them. Scripts depend on
//! the commands, so their names must stay.

use std::ffi::OsString;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use crate::cli::common::flags::{
    HealthArgs, InspectArgs, LambdaArgs, RecoverArgs, ServeArgs, SetupArgs, SweepArgs,
};
use crate::cli::events::flags as events;
use crate::cli::short_help::with_short_help;
use crate::cli::usage::ToolArgs;

const SERVE_EXAMPLES: &str = "\
Examples:
  Store the data in the folder ./leat-data:
    leat
  Store the data in memory, for tests:
    leat --store memory:
  Prepare a bucket, then store the data in it:
    leat setup --store s3://my-bucket/leat
    leat --store s3://my-bucket/leat
  Use an S3-compatible store:
    AWS_ENDPOINT_URL=http://127.0.0.1:9000 leat --store s3://my-bucket/leat
  Accept HTTPS requests from other machines:
    LEAT_ROOT_TOKEN=... leat --listen 0.0.0.0:443 --tls-cert cert.pem --tls-key key.pem

The `s2` command line manages basins, streams and access tokens. Set S2_ACCOUNT_ENDPOINT and
S2_BASIN_ENDPOINT to the address of the server, and S2_ACCESS_TOKEN to your token.

For an s3:// store, Leat finds credentials, region and endpoint like the AWS command line: in the
variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL, in the profile
AWS_PROFILE, or in the role of the machine or container.";

const SETUP_EXAMPLES: &str = "\
Examples:
  Show what would be done:
    leat setup --store s3://my-bucket/leat --dry-run
  Create or check the bucket. This is safe to run again:
    leat setup --store s3://my-bucket/leat
  Prepare a bucket in an S3-compatible store:
    AWS_ENDPOINT_URL=http://127.0.0.1:9000 leat setup --store s3://my-bucket/leat

Exit codes: 0 success, 1 a step failed or the bucket needs a change first, 2 wrong usage.";

const RECOVER_EXAMPLES: &str = "\
Stop all servers and functions first. Examples:
  Show which streams would lose records:
    leat recover --store s3://my-bucket/leat --express-store s3://new--x-s3/leat --dry-run
  Restore them, after confirmation:
    leat recover --store s3://my-bucket/leat --express-store s3://new--x-s3/leat

Exit codes: 0 success, 1 the command failed or was not confirmed, 2 wrong usage.";

const INSPECT_EXAMPLES: &str = "\
Examples:
  leat inspect                            the store, its basins and buckets
  leat inspect demo-basin                 a basin and its streams
  leat inspect demo-basin --largest 10    its ten largest streams
  leat inspect demo-basin my-stream       a stream
  leat inspect --bucket chats room/42     a stream in a Durable Streams bucket
  leat inspect --verify                   read all data and report errors

Exit codes: 0 success, 1 the command failed or found errors, 2 wrong usage.";

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  source <(leat completions bash)     in ~/.bashrc
  source <(leat completions zsh)      in ~/.zshrc, after compinit
  leat completions fish | source      in ~/.config/fish/config.fish";

/// The version of the crate, followed by its commit if `build.rs` has found one.
const VERSION: &str = match option_env!("LEAT_VERSION") {
    Some(with_commit) => with_commit,
    None => env!("CARGO_PKG_VERSION"),
};

/// A serverless event store and stream store on an object-store bucket
#[derive(Debug, Parser)]
#[command(name = "leat", version = VERSION, after_help = SERVE_EXAMPLES, args_conflicts_with_subcommands = true)]
pub(crate) struct CommandLine {
    #[command(subcommand)]
    pub(crate) role: Option<RoleArgs>,
    #[command(flatten)]
    pub(crate) serve: ServeArgs,
}

impl CommandLine {
    /// Parses the arguments of a process, which begin with the name of the program.
    pub(crate) fn from_arguments(arguments: Vec<OsString>) -> Result<Self, clap::Error> {
        let mut command = Self::command();
        if arguments.iter().any(|argument| argument == "-h") {
            command = with_short_help(command);
        }
        Self::from_arg_matches(&command.try_get_matches_from(arguments)?)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum RoleArgs {
    /// Run a server (default)
    #[command(after_help = SERVE_EXAMPLES)]
    Serve(ServeArgs),
    /// Run as an AWS Lambda function (default inside AWS Lambda)
    Lambda(LambdaArgs),
    #[command(skip)]
    WebFunction(LambdaArgs),
    /// Create or check a bucket, install its lifecycle rules and test the store
    #[command(after_help = SETUP_EXAMPLES)]
    Setup(SetupArgs),
    /// Check whether the server on this machine is healthy
    Health(HealthArgs),
    /// Clean up expired and deleted data, then exit
    Sweep(SweepArgs),
    #[command(skip)]
    SweepFunction(SweepArgs),
    /// Show what the store contains
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect(InspectArgs),
    /// Read, follow, append or erase events, drop saved states, or list timers, through a server or function
    #[command(after_help = events::EXAMPLES)]
    Events(events::EventsArgs),
    #[command(flatten)]
    Tool(ToolArgs),
    /// After the loss of the express store: continue its streams from the main store
    #[command(after_help = RECOVER_EXAMPLES)]
    Recover(RecoverArgs),
    /// Print a shell completion script
    #[command(after_help = COMPLETIONS_EXAMPLES)]
    Completions {
        /// Shell to print the script for
        shell: clap_complete::Shell,
    },
}
