//! `leat events read` and `leat events follow`: prints the events of a stream, page by page.
//!
//! Each request carries the position and the history of the previous page. So the command fails, instead of silently
//! skipping events, if the stream was restored or trimmed meanwhile. A follower uses long polls, and retries through
//! outages.

use std::io::{self, IsTerminal};

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::cli::events::client::{Client, Failure, Patience};
use crate::cli::events::flags::{After, ReadArgs, TimeArgs};
use crate::cli::events::output::{note, print_events};
use crate::client::{WaitLimit, parameter, place_query};
use crate::process::BoxError;
use crate::types::{limits::BATCH_RECORDS_MAX, query::Query};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Forwards,
    Backwards,
    Follow,
}

/// A position, or -1 for the place before the first event.
type Position = i128;

#[derive(Deserialize)]
struct ReadAnswer {
    events: Vec<Box<RawValue>>,
    head: Option<Position>,
    next: Option<Position>,
    has_more: bool,
    oldest: u64,
    history: Option<String>,
    warning: Option<String>,
}

/// Where a later command can continue: the position and the history of the last page that was printed.
#[derive(Default)]
pub(crate) struct ResumePoint(Option<(Position, String)>);

impl ResumePoint {
    pub(crate) fn report(&self) {
        if let Some((position, history)) = &self.0 {
            note(&format!(
                "To continue later, use --after {position}:{history}"
            ));
        }
    }
}

pub(crate) async fn run(
    client: &Client<'_>,
    args: &ReadArgs,
    times: TimeArgs,
    mode: Mode,
    reached: &mut ResumePoint,
) -> Result<(), BoxError> {
    let query = args.selection.query();
    let limit = args.limit.unwrap_or(u64::MAX);
    let (mut after, given_history) = match args.after {
        None => (None, None),
        Some(After::Start) => (Some(-1), None),
        Some(After::Cursor(cursor)) => (Some(cursor.position.into()), cursor.history),
    };
    let mut before = None;
    let mut history = given_history.map(|history| history.to_string());
    let mut printed = 0;
    let mut last_warning = None;
    let mut wait_limit = WaitLimit::default();
    // The first request does not wait, so that a wrong position is noticed at once.
    let mut may_wait = false;
    while printed < limit {
        let page_limit = (limit - printed).min(BATCH_RECORDS_MAX as u64);
        let wait_secs = wait_limit.secs().filter(|_| may_wait);
        let parameters = [
            parameter("limit", Some(page_limit)),
            parameter("after", after),
            parameter("before", before),
            parameter("from_time", times.from_time.map(|bound| bound.ms)),
            parameter("until", times.until.map(|bound| bound.ms)),
            parameter("history", history.as_deref()),
            parameter("backwards", (mode == Mode::Backwards).then_some(true)),
            parameter("wait", wait_secs),
        ];
        let patience = match (mode, wait_secs) {
            (Mode::Follow, Some(_)) => Patience::LongPoll,
            (Mode::Follow, None) => Patience::Follower,
            (Mode::Forwards | Mode::Backwards, _) => Patience::Short,
        };
        let page = match fetch(client, &query, parameters.concat(), patience).await {
            Err(Failure {
                cut_after: Some(waited),
                ..
            }) => {
                wait_limit.note_cut(waited);
                may_wait = false;
                continue;
            }
            page => page?,
        };
        may_wait = mode == Mode::Follow;
        if let Some(warning) = &page.warning
            && page.warning != last_warning
        {
            note(&format!("warning: {warning}"));
            last_warning.clone_from(&page.warning);
        }
        if mode == Mode::Backwards {
            before = page.next;
        } else {
            check_continues(&page, after, times)?;
            after = page.next.or(after);
        }
        print_events(&page.events)?;
        printed += page.events.len() as u64;
        history = page.history.or(history);
        if mode != Mode::Backwards {
            reached.0 = after.filter(|after| *after >= 0).zip(history.clone());
        }
        if !page.has_more && mode != Mode::Follow {
            break;
        }
        if !page.has_more && page.events.is_empty() {
            tokio::time::sleep(wait_limit.idle_pause()).await;
        }
    }
    if printed == 0 && io::stdout().is_terminal() {
        note("No event matches.");
    }
    Ok(())
}

async fn fetch(
    client: &Client<'_>,
    query: &Query,
    mut parameters: String,
    patience: Patience,
) -> Result<ReadAnswer, Failure> {
    let (route, body) = place_query(query, &mut parameters);
    let answer = client.call(route, &parameters, body.as_deref(), patience);
    Ok(answer.await?.body)
}

/// Fails if a page does not continue directly after the position `after`. The client must check this itself, because
/// the server accepts a position beyond the end if the read has a limit.
///
/// `--until` ends a page before the end of the stream, and `--from-time` begins it later, where the server checks for a gap.
fn check_continues(
    page: &ReadAnswer,
    after: Option<Position>,
    times: TimeArgs,
) -> Result<(), String> {
    let last_removed = Position::from(page.oldest) - 1;
    match after {
        Some(after) if Some(after) > page.head && times.until.is_none() => Err(format!(
            "position {after} lies beyond the end of the stream"
        )),
        Some(after) if last_removed > after && times.from_time.is_none() => Err(format!(
            "events after position {after} were trimmed or have expired: to go on without them, use --after {last_removed}"
        )),
        _ => Ok(()),
    }
}
