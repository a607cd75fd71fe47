//! A club's list of members: events in Leat, and a searchable table in SQLite.

mod events;
mod members;
mod rate;
#[cfg(test)]
mod tests;

use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use leat::typed::EventStream;
use leat::{Erase, Leat, Query};
use tokio::time::sleep;

use crate::events::{ClubEvent, member_tag, open_club};
use crate::members::Members;

/// Keeps the members of a club in ./leat-data, and their list in ./members.db
#[derive(Parser)]
enum Command {
    /// Add a member, or change the name
    Register { member: u32, name: String },
    /// Take a member off the list
    Leave { member: u32 },
    /// Erase all data of a member
    Erase { member: u32 },
    /// Print the members whose names contain a text
    List {
        #[arg(default_value = "")]
        text: String,
        #[arg(long, default_value = "1")]
        page: NonZeroU32,
        #[arg(long, default_value = "20")]
        size: u16,
    },
    /// Keep the list current until Ctrl-C
    Follow,
    /// Compare the rate of a build with that of its inserts alone, in a temporary folder
    Rate {
        #[arg(default_value = "100000")]
        events: NonZeroU32,
    },
}

#[tokio::main]
async fn main() -> Result<()> {
    let command = Command::parse();
    let leat = Leat::open("./leat-data").await?;
    let outcome = run(&leat, command).await;
    leat.close().await;
    outcome
}

async fn run(leat: &Leat, command: Command) -> Result<()> {
    let club = open_club(leat).await?;
    let members = Members::open(Path::new("members.db")).await?;
    let outcome = execute(command, &club, &members).await;
    // A catch-up can remove erased rows, and then fail.
    outcome.and(members.vacuum_if_due().await)
}

async fn execute(command: Command, club: &EventStream<ClubEvent>, members: &Members) -> Result<()> {
    match command {
        Command::Register { member, name } => {
            club.append([ClubEvent::Registered { member, name }])
                .await?;
        }
        Command::Leave { member } => {
            club.append([ClubEvent::Left { member }]).await?;
        }
        Command::Erase { member } => {
            let events = Query::tag(member_tag(member));
            club.erase(Erase::matching(events)).await?;
            club.catch_up(members).await?;
        }
        Command::List { text, page, size } => {
            let search = || members.search(&text, page, size);
            for (member, name) in club.select(members, search).await? {
                println!("{member} {name}");
            }
        }
        Command::Follow => tokio::select! {
            () = follow(club, members) => {}
            () = vacuum_regularly(members) => {}
            interrupted = tokio::signal::ctrl_c() => interrupted?,
        },
        Command::Rate { events } => rate::compare(events.get()).await?,
    }
    Ok(())
}

async fn follow(club: &EventStream<ClubEvent>, members: &Members) {
    while let Err(error) = club.keep_current(members).await {
        eprintln!("the list is not current: {error}");
        sleep(Duration::from_secs(5)).await;
    }
}

async fn vacuum_regularly(members: &Members) {
    loop {
        sleep(Duration::from_secs(60 * 60)).await;
        if let Err(error) = members.vacuum_if_due().await {
            eprintln!("the file may still have erased bytes: {error}");
        }
    }
}
