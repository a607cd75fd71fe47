//! The list on real files of SQLite, with a store in memory.

use std::num::NonZeroU32;

use anyhow::Result;
use leat::typed::{EventStream, ReadModel, Step};
use leat::{Erase, Leat};
use tempfile::TempDir;

use crate::events::{ClubEvent, open_club};
use crate::members::Members;

type Club = EventStream<ClubEvent>;

fn registered(member: u32, name: &str) -> ClubEvent {
    let name = name.to_owned();
    ClubEvent::Registered { member, name }
}

async fn club_of_four() -> Result<(Club, Members, TempDir)> {
    let club = open_club(&Leat::open("memory:").await?).await?;
    let names = (0..).zip(["Joanna", "Bob", "Ann", "Hannah"]);
    let events = names.map(|(member, name)| registered(member, name));
    club.append(events).await?;
    let folder = tempfile::tempdir()?;
    let members = Members::open(&folder.path().join("members.db")).await?;
    club.catch_up(&members).await?;
    Ok((club, members, folder))
}

/// A page with up to two names.
async fn names(club: &Club, members: &Members, text: &str, page: u32) -> Result<Vec<String>> {
    let page = NonZeroU32::try_from(page)?;
    let search = || members.search(text, page, 2);
    let rows = club.select(members, search).await?;
    Ok(rows.into_iter().map(|(_, name)| name).collect())
}

#[tokio::test]
async fn a_search_has_pages_and_sees_earlier_writes() -> Result<()> {
    let (club, members, _folder) = club_of_four().await?;
    assert_eq!(names(&club, &members, "ann", 1).await?, ["Ann", "Hannah"]);
    assert_eq!(names(&club, &members, "ann", 2).await?, ["Joanna"]);
    club.append([ClubEvent::Left { member: 2 }]).await?;
    // In a task, as in the handler of a web server.
    let request = tokio::spawn(async move { names(&club, &members, "", 1).await });
    assert_eq!(request.await??, ["Bob", "Hannah"]);
    Ok(())
}

#[tokio::test]
async fn an_erasure_leaves_the_rows_of_a_new_build_and_no_bytes() -> Result<()> {
    let (club, members, folder) = club_of_four().await?;
    let left = ClubEvent::Left { member: 2 };
    let changes = [registered(0, "Jo"), registered(1, "Robert"), left];
    club.append(changes).await?;
    club.catch_up(&members).await?;
    members.vacuum_if_due().await?;
    // A former name, a current name, and a departure.
    club.erase(Erase::positions([0, 5, 6])).await?;
    let new_build = Members::open(&folder.path().join("new.db")).await?;
    for members in [&members, &new_build] {
        assert_eq!(names(&club, members, "", 1).await?, ["Hannah", "Jo"]);
        assert!(names(&club, members, "", 2).await?.is_empty());
    }

    members.vacuum_if_due().await?;
    let file = std::fs::read(folder.path().join("members.db"))?;
    let file = String::from_utf8_lossy(&file);
    assert!(file.contains("Hannah") && !file.contains("Robert"));
    Ok(())
}

#[tokio::test]
async fn an_outdated_step_changes_nothing_and_a_new_stream_replaces_all() -> Result<()> {
    let (club, members, _folder) = club_of_four().await?;
    members.commit(Step::Rebuild, "outdated", "next").await?;
    assert_eq!(names(&club, &members, "", 1).await?, ["Ann", "Bob"]);
    club.untyped().delete().await?;
    club.append([registered(9, "Dee")]).await?;
    assert_eq!(names(&club, &members, "", 1).await?, ["Dee"]);
    Ok(())
}
