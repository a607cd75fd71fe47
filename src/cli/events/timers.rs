//! `leat events timers`: prints the waiting timers of a subscription, the earliest first.
//!
//! The server bounds the work of each page, so a page can be empty although more timers follow. Only a page without a
//! cursor ends the list.

use std::io::{self, IsTerminal};

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::cli::events::client::{Client, Patience};
use crate::cli::events::flags::TimersArgs;
use crate::cli::events::output::{note, print_events};
use crate::client::parameter;
use crate::process::BoxError;

#[derive(Deserialize)]
struct TimerPage {
    timers: Vec<Box<RawValue>>,
    cursor: Option<String>,
}

pub(crate) async fn list(client: &Client<'_>, args: &TimersArgs) -> Result<(), BoxError> {
    let mut cursor = None;
    let mut printed = 0;
    while args.limit.is_none_or(|limit| printed < limit) {
        let wanted = args.limit.map(|limit| limit - printed);
        let parameters = [parameter("limit", wanted), parameter("cursor", cursor)].concat();
        let response = client.call("timers", &parameters, None, Patience::Short);
        let page: TimerPage = response.await?.body;
        print_events(&page.timers)?;
        printed += page.timers.len() as u64;
        cursor = page.cursor;
        if cursor.is_none() {
            break;
        }
    }
    if printed == 0 && io::stdout().is_terminal() {
        note("No timer waits.");
    }
    Ok(())
}
