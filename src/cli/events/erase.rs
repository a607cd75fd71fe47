//! `leat events erase`: previews an erasure, asks for confirmation, and carries it out.
//!
//! An erasure cannot be undone, and may need several requests. A failure in between leaves it partly done, so the error
//! tells the user to run the command again, which continues it.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};

use serde::{Deserialize, Serialize};

use crate::cli::events::client::{Client, Patience};
use crate::cli::events::flags::EraseArgs;
use crate::cli::events::output::{note, print};
use crate::process::BoxError;
use crate::runtime::question::confirm;
use crate::types::{display::count, query::Query};

/// The body of an erasure or its dry run.
#[derive(Serialize)]
struct EraseRequest {
    #[serde(flatten)]
    selection: Selection,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    confirm_all: bool,
    copies_only: bool,
}

/// The events to erase.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Selection {
    Query(Query),
    Positions(Vec<u64>),
}

impl EraseRequest {
    fn new(args: &EraseArgs) -> Self {
        let selection = if args.positions.is_empty() {
            Selection::Query(args.selection.query())
        } else {
            Selection::Positions(args.positions.clone())
        };
        Self {
            selection,
            dry_run: false,
            confirm_all: args.confirm_all,
            copies_only: args.copies_only,
        }
    }
}

/// The response to an erasure or its dry run. It has types and tags only in a dry run whose token may read.
#[derive(Deserialize)]
struct EraseResponse {
    records: u64,
    copies: u64,
    is_complete: bool,
    #[serde(default)]
    types: BTreeMap<String, u64>,
    #[serde(default)]
    has_more_types: bool,
    #[serde(default)]
    other_tags: BTreeMap<String, u64>,
    #[serde(default)]
    has_more_tags: bool,
}

/// Shows what would be erased. Without `--dry-run` or `--yes`, it then asks, and fails if the user does not agree.
pub(crate) async fn preview(client: &Client<'_>, args: &EraseArgs) -> Result<(), BoxError> {
    let body = EraseRequest {
        dry_run: true,
        ..EraseRequest::new(args)
    };
    let body = serde_json::to_string(&body)?;
    let call = client.call::<EraseResponse>("erase", "", Some(&body), Patience::Short);
    let answer = call.await?;
    let lines = answer.body.preview();
    if args.dry_run {
        return Ok(print(&answer.json, &lines)?);
    }
    lines.iter().for_each(|line| note(line));
    if !args.yes && !confirm(&mut io::stderr(), "Erase their data and metadata for good?")? {
        return Err("nothing was erased".into());
    }
    Ok(())
}

/// Sends the erasure request until the erasure is complete. Each request continues where the last one stopped.
pub(crate) async fn run(client: &Client<'_>, args: &EraseArgs) -> Result<(), BoxError> {
    let body = serde_json::to_string(&EraseRequest::new(args))?;
    let mut has_begun = false;
    loop {
        let call = client.call::<EraseResponse>("erase", "", Some(&body), Patience::Short);
        let answer = match call.await {
            Ok(answer) => answer,
            Err(failure) if has_begun || failure.is_indefinite => {
                return Err(unknown(&failure.to_string()));
            }
            Err(failure) => return Err(failure.into()),
        };
        let amount = answer.body.amount();
        if answer.body.is_complete {
            let summary = format!("Erased {amount}.");
            // Otherwise the last note would be the preview, as if nothing had happened.
            if !io::stdout().is_terminal() {
                note(&summary);
            }
            return Ok(print(&answer.json, &[summary])?);
        }
        note(&format!("Erased {amount} so far."));
        has_begun = true;
    }
}

/// The error for an erasure that may have begun.
pub(crate) fn unknown(why: &str) -> BoxError {
    format!("it is unknown how much is erased: {why}; repeat the command to complete the erasure")
        .into()
}

impl EraseResponse {
    fn amount(&self) -> String {
        let events = count(self.records, "event");
        match self.copies {
            0 => events,
            1 => format!("{events} and 1 copy"),
            copies => format!("{events} and {copies} copies"),
        }
    }

    fn preview(&self) -> Vec<String> {
        let bound = if self.is_complete { "" } else { "at least " };
        let mut lines = vec![format!("This would erase {bound}{}.", self.amount())];
        for (title, counts, has_more) in [
            ("Types:", &self.types, self.has_more_types),
            (
                "Other tags of these events:",
                &self.other_tags,
                self.has_more_tags,
            ),
        ] {
            if has_more || !counts.is_empty() {
                lines.push(title.to_owned());
            }
            for (name, number) in counts {
                lines.push(format!("{number:>8}  {name}"));
            }
            if has_more {
                lines.push("  and more that are not listed".to_owned());
            }
        }
        lines
    }
}
