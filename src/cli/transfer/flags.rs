//! Flags and settings of `leat export` and `leat import`.
//!
//! Combinations that would silently do the wrong thing are refused here, such as a tag filter on encrypted streams, or
//! a file name in the place of a stream. An encryption key comes from a file, and never appears in a message. Doc
//! comments on flags are `--help` texts.

use std::fs::File;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};

use crate::cli::common::flags::{CommonArgs, check_container, check_stream};
use crate::cli::common::selection::{Cursor, QueryArgs, parse_cursor};
use crate::process::Checker;
use crate::runtime::text_input::read_text;
use crate::types::name::{ContainerName, NamePart, StreamName, StreamNamePart};
use crate::types::query::Query;
use crate::types::{encryption::EncryptionKey, error::Invalid};

/// The largest key file. This is far more than a key with a byte order mark and line ends.
const KEY_FILE_BYTES_MAX: u64 = 1024;

pub(crate) const EXPORT_EXAMPLES: &str = "\
Examples:
  Write all streams of a basin to a file:
    leat export demo-basin --output orders.jsonl

  Print the bodies of one stream:
    leat export demo-basin order-42 | jq -r .body

  Write the events that follow those of an earlier export:
    leat export demo-basin events --events --after 999 --output new.jsonl

  Print the events of one order, then new ones as they arrive:
    leat export demo-basin events --events --tag order:42 --follow";

pub(crate) const IMPORT_EXAMPLES: &str = "\
Examples:
  Import an export, or continue after an interruption:
    leat import copy-basin --input orders.jsonl

  Put all streams of a basin into one, with their names as tags:
    leat export demo-basin --ordered --output all.jsonl
    leat import copy-basin events --stream-tag stream: --input all.jsonl

  Store each line of a file as the body of a record:
    jq -cR '{body: .}' events.jsonl | leat import demo-basin events";

#[derive(Debug, Args)]
struct ScopeArgs {
    /// The basin (or bucket, with --bucket)
    #[arg(value_name = "BASIN")]
    container: String,

    /// Read or write only this stream
    stream: Option<String>,

    /// Treat the first argument as a Durable Streams bucket instead of a basin
    #[arg(long)]
    bucket: bool,

    /// File with the base64 key for encrypted streams
    #[arg(long, value_name = "FILE", conflicts_with = "bucket")]
    key_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct ExportArgs {
    #[command(flatten)]
    scope: ScopeArgs,

    /// Write events in the format of the /events route instead of records
    #[arg(long)]
    events: bool,

    /// Start after this position in one stream or feed; with POSITION:HISTORY, fail if the stream was restored or recreated
    #[arg(long, value_name = "POSITION[:HISTORY]", requires = "stream", value_parser = parse_cursor)]
    after: Option<Cursor>,

    /// Only streams whose names begin with this text
    #[arg(long, value_name = "TEXT", conflicts_with = "stream")]
    prefix: Option<String>,

    #[command(flatten)]
    selection: QueryArgs,

    /// Write the records of all streams in arrival order, as in a feed
    #[arg(long, conflicts_with = "stream")]
    ordered: bool,

    /// Keep writing new records from one stream or feed until Ctrl-C or SIGTERM
    #[arg(long)]
    follow: bool,

    /// File to write; - is stdout
    #[arg(long, value_name = "FILE", default_value = "-")]
    output: PathBuf,

    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    scope: ScopeArgs,

    /// File to read; - is stdin
    #[arg(long, value_name = "FILE", default_value = "-")]
    input: PathBuf,

    /// Ignore the input's sequence numbers, and number each stream's records starting from this one
    #[arg(long, value_name = "SEQ_NUM")]
    start_at: Option<u64>,

    /// Put all lines into the given stream, and tag each with this prefix plus the name of its original stream
    #[arg(long, value_name = "PREFIX", requires = "stream", conflicts_with_all = ["bucket", "key_file"])]
    stream_tag: Option<String>,

    /// Unit of numeric timestamps: s, ms, us or ns [default: ms]
    #[arg(long, value_name = "UNIT", hide_possible_values = true)]
    time_unit: Option<TimeUnit>,

    /// Accept lines that are out of order, or whose timestamps must change by more than an hour; the originals are kept in
    /// the original-timestamp header
    #[arg(long)]
    adjust_times: bool,

    /// Write streams in parallel; a feed will not preserve the input order
    #[arg(long)]
    unordered: bool,

    #[command(flatten)]
    common: CommonArgs,
}

/// A unit, and its nanoseconds.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum TimeUnit {
    S = 1_000_000_000,
    Ms = 1_000_000,
    Us = 1_000,
    Ns = 1,
}

/// Streams to read or write.
#[derive(Debug)]
pub(crate) struct Scope {
    pub(crate) container: ContainerName,
    pub(crate) stream: Option<StreamName>,
    pub(crate) key: Option<EncryptionKey>,
}

#[derive(Debug)]
pub(crate) struct ExportConfig {
    pub(crate) scope: Scope,
    pub(crate) prefix: Option<StreamNamePart>,
    /// The filter of `--tag`, `--type` or `--query`. `None` selects all records, including commands.
    pub(crate) query: Option<Query>,
    /// Whether the lines are events instead of records.
    pub(crate) writes_events: bool,
    /// Where the export resumes. It is set only if the scope names a stream.
    pub(crate) after: Option<Cursor>,
    /// Whether the export waits for new records. Its scope then names a stream.
    pub(crate) follow: bool,
    /// Whether lines are sorted by arrival instead of by stream.
    pub(crate) is_ordered: bool,
    /// The file to write, or `None` for stdout.
    pub(crate) output: Option<PathBuf>,
}

#[derive(Debug)]
pub(crate) struct ImportConfig {
    pub(crate) scope: Scope,
    /// The file to read, or `None` for stdin.
    pub(crate) input: Option<PathBuf>,
    pub(crate) start_at: Option<u64>,
    /// Prefix of the tag that names the former stream of a line.
    pub(crate) stream_tag: Option<String>,
    pub(crate) time_unit_ns: Option<u64>,
    /// Whether timestamps that a stream cannot have are changed instead of refused.
    pub(crate) adjusts_times: bool,
    /// Whether lines of different streams may overtake each other.
    pub(crate) is_unordered: bool,
}

impl ScopeArgs {
    fn check(self, checker: &mut Checker<'_>) -> Scope {
        let any = || ContainerName::try_from("any-basin").expect("the name is valid");
        Scope {
            container: check_container(checker, Some(&self.container), self.bucket)
                .unwrap_or_else(any),
            stream: check_stream(checker, self.stream.as_deref()),
            // The error does not repeat the value, which may be the key itself.
            key: self.key_file.and_then(|path| {
                read_key(&path)
                    .map_err(|why| checker.problem(format!("--key-file: {why}")))
                    .ok()
            }),
        }
    }
}

impl ExportArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> (ExportConfig, CommonArgs) {
        let prefix = self.prefix.and_then(|text| {
            StreamNamePart::parse(&text, "--prefix")
                .map_err(|Invalid(why)| checker.problem(why))
                .ok()
        });
        let query = Some(self.selection.query()).filter(|query| !query.is_unrestricted());
        if let Some(Err(Invalid(why))) = query.as_ref().map(Query::check) {
            checker.problem(format!("--tag, --type and --query: {why}"));
        }
        if query.is_some() && self.scope.bucket {
            checker.problem("--tag, --type and --query do not work with --bucket, because messages of Durable Streams have no headers");
        }
        if self.events && self.scope.bucket {
            checker.problem("--events does not work with --bucket, because messages of Durable Streams have no type or tags");
        }
        if query.is_some() && self.scope.key_file.is_some() {
            checker.problem(
                "--tag, --type and --query do not work with --key-file, because encryption hides headers from queries",
            );
        }
        if self.follow && self.scope.stream.is_none() {
            checker.problem(
                "--follow needs the name of a stream; to follow all streams, name their feed, such as '$all'",
            );
        }
        let config = ExportConfig {
            scope: self.scope.check(checker),
            prefix,
            query,
            writes_events: self.events,
            after: self.after,
            follow: self.follow,
            is_ordered: self.ordered,
            output: file(self.output),
        };
        (config, self.common)
    }
}

impl ImportArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> (ImportConfig, CommonArgs) {
        let scope = self.scope.check(checker);
        let input = file(self.input);
        if let Some(name) = scope
            .stream
            .as_ref()
            .filter(|name| input.is_none() && Path::new(name.as_str()).is_file())
        {
            checker.problem(format!(
                "`{name}` is a file: import it with --input. If it is the stream, add `--input /dev/stdin`"
            ));
        }
        let config = ImportConfig {
            scope,
            input,
            start_at: self.start_at.or(self.stream_tag.is_some().then_some(0)),
            stream_tag: self.stream_tag,
            time_unit_ns: self.time_unit.map(|unit| unit as u64),
            adjusts_times: self.adjust_times,
            is_unordered: self.unordered,
        };
        (config, self.common)
    }
}

fn file(path: PathBuf) -> Option<PathBuf> {
    (path != Path::new("-")).then_some(path)
}

fn read_key(path: &Path) -> Result<EncryptionKey, Invalid> {
    let text = File::open(path)
        .and_then(|file| read_text(file, KEY_FILE_BYTES_MAX))
        .map_err(|error| Invalid(format!("cannot read the file: {error}")))?;
    let key = EncryptionKey::new(text.trim())?;
    key.decode().map(|_| key)
}
