//! Flags and settings of `leat events`.
//!
//! The checks catch what a script could get wrong without noticing, such as an erasure without a filter or a condition
//! that is `null`. The token has no flag, because other users can see a process's arguments. Doc comments on flags are
//! `--help` texts.

use clap::{Args, Subcommand, value_parser};
use serde_json::value::RawValue;

use crate::cli::common::selection::{Cursor, QueryArgs, parse_cursor};
use crate::client::Address;
use crate::process::Checker;
use crate::types::date::{TimeBound, check_is_no_date_in_digits};
use crate::types::due::DueTime;
use crate::types::name::{BasinName, StreamName};
use crate::types::subscription::SubscriptionName;
use crate::types::{error::Invalid, text::parse_json};

pub(crate) const EXAMPLES: &str = r#"Examples:
  leat events append demo-basin bank --type opened --tag account:7 --data '{"balance":100}'
  leat events read demo-basin bank --tag account:7 --backwards --limit 10
  leat events follow demo-basin bank --type opened | jq .data
  leat events erase demo-basin bank --type registered --tag account:7
  leat events drop-states demo-basin bank
  leat events timers demo-basin renewals --limit 10

Set LEAT_TOKEN to your token. Output is JSON Lines, or a compact format in a terminal."#;

#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Address of the server or function. The token is read from LEAT_TOKEN
    #[arg(long, env = "LEAT_URL", global = true, display_order = 100)]
    #[arg(default_value = "http://127.0.0.1:4437")]
    url: String,

    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Print matching events
    Read {
        #[command(flatten)]
        args: ReadArgs,

        #[command(flatten)]
        times: TimeArgs,

        /// Print the newest event first
        #[arg(long)]
        backwards: bool,
    },
    /// Print matching events, then new ones as they arrive, until Ctrl-C or SIGTERM
    Follow(ReadArgs),
    /// Append one event from flags, or all events from stdin (JSON Lines or an array), atomically
    Append(AppendArgs),
    /// Show matching events and, once confirmed, permanently erase their data and metadata
    Erase(EraseArgs),
    /// Drop all saved states, including those in running clients, so that clients replay the events
    DropStates(StreamArgs),
    /// Print the timers that a subscription has yet to deliver, earliest first
    Timers(TimersArgs),
}

/// The stream or subscription to which a subcommand sends its requests.
pub(crate) enum Target<'a> {
    Stream(&'a StreamArgs),
    Subscription(&'a BasinName, &'a SubscriptionName),
}

#[derive(Debug, Args)]
pub(crate) struct StreamArgs {
    /// The basin
    #[arg(value_parser = |text: &str| BasinName::try_from(text))]
    pub(crate) basin: BasinName,

    /// The stream
    #[arg(value_parser = |text: &str| StreamName::try_from(text))]
    pub(crate) stream: StreamName,
}

#[derive(Debug, Args)]
pub(crate) struct ReadArgs {
    #[command(flatten)]
    stream: StreamArgs,

    #[command(flatten)]
    pub(crate) selection: QueryArgs,

    /// Only events after this position; with POSITION:HISTORY, fail if the stream was restored or recreated. With -1, fail
    /// if its earliest events are gone
    #[arg(long, value_name = "POSITION[:HISTORY]", value_parser = parse_after, allow_negative_numbers = true)]
    pub(crate) after: Option<After>,

    /// Stop after this many events
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
}

/// The value of `--after`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum After {
    /// The position -1, which asks for the whole history.
    Start,
    Cursor(Cursor),
}

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct TimeArgs {
    /// Only events at or after this time, such as 2030-01-01 (midnight UTC) or 2030-01-01T12:00:00Z, or in milliseconds
    /// since 1970
    #[arg(long, value_name = "TIME", value_parser = TimeBound::parse)]
    pub(crate) from_time: Option<TimeBound>,

    /// Only events before this time
    #[arg(long, value_name = "TIME", value_parser = TimeBound::parse)]
    pub(crate) until: Option<TimeBound>,
}

#[derive(Debug, Args)]
pub(crate) struct AppendArgs {
    #[command(flatten)]
    stream: StreamArgs,

    /// Event type. If omitted, events are read from stdin
    #[arg(long = "type", value_name = "TYPE")]
    pub(crate) event_type: Option<String>,

    /// Event tag; repeat to add several tags
    #[arg(long = "tag", value_name = "TAG", requires = "event_type")]
    pub(crate) tags: Vec<String>,

    /// Event data as JSON; - reads it from stdin
    #[arg(long, value_name = "JSON", value_parser = parse_data, requires = "event_type", allow_negative_numbers = true)]
    pub(crate) data: Option<Data>,

    /// Due time of a timer, such as 2030-01-31T12:00:00Z, or in milliseconds since 1970
    #[arg(long, value_name = "TIME", value_parser = parse_due_time, requires = "event_type")]
    pub(crate) due_at: Option<DueTime>,

    /// Version of the data, which clients use for upcasting. Required if the stream's newest events of the type have a
    /// version above 1 [default: 1]
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u32).range(1..))]
    pub(crate) event_version: Option<u32>,

    /// Id of the first event, used to deduplicate retries [default: the id on the first line, or a random one]
    #[arg(long)]
    pub(crate) id: Option<String>,

    /// Append condition: a JSON object with fail_if_events_match and after
    #[arg(long, value_name = "JSON", value_parser = parse_condition)]
    pub(crate) condition: Option<Box<RawValue>>,

    /// Skip events whose id is already in the stream, and store the rest. Each event needs an id
    #[arg(long, conflicts_with = "condition")]
    pub(crate) skip_stored: bool,
}

/// The value of `--data`.
#[derive(Clone, Debug)]
pub(crate) enum Data {
    Given(Box<RawValue>),
    Stdin,
}

#[derive(Debug, Args)]
pub(crate) struct EraseArgs {
    #[command(flatten)]
    stream: StreamArgs,

    #[command(flatten)]
    pub(crate) selection: QueryArgs,

    /// Only the event at this position, instead of a query; repeat to erase several events
    #[arg(long = "position", value_name = "POSITION", conflicts_with_all = ["tags", "types", "query"])]
    pub(crate) positions: Vec<u64>,

    /// Allow a selection without a tag, which erases all events of its types, or of the stream (confirm_all)
    #[arg(long)]
    pub(crate) confirm_all: bool,

    /// Erase only the copies in a feed or among parked events (copies_only); the original streams keep the data
    #[arg(long)]
    pub(crate) copies_only: bool,

    /// Show what would be done, but change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// Skip the confirmation prompt
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TimersArgs {
    /// The basin
    #[arg(value_parser = |text: &str| BasinName::try_from(text))]
    basin: BasinName,

    /// The subscription
    #[arg(value_parser = |text: &str| SubscriptionName::try_from(text))]
    subscription: SubscriptionName,

    /// Stop after this many timers
    #[arg(long, value_name = "COUNT", value_parser = value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
}

/// The settings of `leat events`.
#[derive(Debug)]
pub(crate) struct EventsConfig {
    pub(crate) url: Address,
    pub(crate) token: Option<String>,
    pub(crate) action: Action,
}

impl EventsArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> EventsConfig {
        let url = Address::parse(&self.url);
        if url.is_none() {
            checker.problem(format!("--url (LEAT_URL) must be {}", Address::FORM));
        }
        // The token has no flag, because other users of the machine can see the command line.
        let token = checker.variable("LEAT_TOKEN").unwrap_or_default();
        let token = token.trim().to_owned();
        if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            checker.problem("LEAT_TOKEN must consist of visible ASCII characters, without spaces");
        }
        if let Action::Erase(args) = &self.action
            && args.positions.is_empty()
            && !args.confirm_all
            && !args.dry_run
        {
            let query = args.selection.query();
            if query.is_unrestricted() {
                checker.problem("this would erase every event: select some with --tag, --query or --position, or add --confirm-all");
            } else if !query.is_narrowed_by_tags_or_streams() {
                checker.problem("this would erase every event of a type: add --tag, or a tag to each item of --query, or add --confirm-all");
            }
        }
        EventsConfig {
            url: url.unwrap_or_default(),
            token: Some(token).filter(|token| !token.is_empty()),
            action: self.action,
        }
    }
}

impl Action {
    pub(crate) fn target(&self) -> Target<'_> {
        match self {
            Self::Read { args, .. } | Self::Follow(args) => Target::Stream(&args.stream),
            Self::Append(args) => Target::Stream(&args.stream),
            Self::Erase(args) => Target::Stream(&args.stream),
            Self::DropStates(stream) => Target::Stream(stream),
            Self::Timers(args) => Target::Subscription(&args.basin, &args.subscription),
        }
    }
}

fn parse_after(text: &str) -> Result<After, Invalid> {
    match text.trim() {
        "-1" => Ok(After::Start),
        _ => parse_cursor(text).map(After::Cursor),
    }
}

fn parse_due_time(text: &str) -> Result<DueTime, Invalid> {
    let due_time = DueTime::parse(text)?;
    check_is_no_date_in_digits(text)?;
    Ok(due_time)
}

fn parse_value(text: &str) -> Result<Box<RawValue>, Invalid> {
    parse_json(text.as_bytes()).map_err(|why| Invalid(format!("it must be JSON: {why}")))
}

fn parse_data(text: &str) -> Result<Data, Invalid> {
    if text == "-" {
        return Ok(Data::Stdin);
    }
    parse_value(text).map(Data::Given)
}

/// Parses `--condition`, which must be an object. The server checks its fields, but would treat `null`, which `jq`
/// prints for a missing value, as no condition at all.
fn parse_condition(text: &str) -> Result<Box<RawValue>, Invalid> {
    let condition = parse_value(text)?;
    if !condition.get().starts_with('{') {
        let example = r#"{"fail_if_events_match":[{"tags":["a"]}],"after":7}"#;
        return Err(Invalid(format!("it must be like `{example}`")));
    }
    Ok(condition)
}
