//! Measures a build of the read model beside its inserts alone.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use leat::Leat;

use crate::events::{ClubEvent, open_club};
use crate::members::{Members, insert};

/// Rows in each transaction, which is also the size of a full step.
const BATCH_ROWS: u16 = 1_000;
const ROUNDS: usize = 5;

pub async fn compare(events: u32) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let store = folder.path().to_str().context("the path is not UTF-8")?;
    fill(store, events).await?;
    println!("inserts alone/s  read model/s  ratio");
    for _ in 0..ROUNDS {
        let alone = rate_of(events, async |members| insert_alone(members, events).await).await?;
        let built = rate_of(events, async |members| build(members, store).await).await?;
        println!("{alone:15.0}  {built:12.0}  {:5.2}", built / alone);
    }
    Ok(())
}

/// Lets `work` fill a new database, and returns its rows per second.
async fn rate_of(rows: u32, work: impl AsyncFnOnce(&Members) -> Result<Duration>) -> Result<f64> {
    let folder = tempfile::tempdir()?;
    let members = Members::open(&folder.path().join("members.db")).await?;
    let time = work(&members).await?;
    let count = sqlx::query_scalar("SELECT count(*) FROM members");
    let count: u32 = count.fetch_one(&members.pool).await?;
    ensure!(count == rows, "the table has {count} of {rows} rows");
    members.pool.close().await;
    Ok(f64::from(rows) / time.as_secs_f64())
}

async fn fill(store: &str, events: u32) -> Result<()> {
    let leat = Leat::open(store).await?;
    let club = open_club(&leat).await?;
    for batch in batches(events) {
        let events = batch.map(|member| ClubEvent::Registered {
            member,
            name: name_of(member),
        });
        club.append(events).await?;
    }
    leat.wait_until_idle().await;
    leat.close().await;
    Ok(())
}

async fn insert_alone(members: &Members, rows: u32) -> Result<Duration> {
    let start = Instant::now();
    for batch in batches(rows) {
        let mut transaction = members.pool.begin().await?;
        for member in batch {
            insert(&mut transaction, member, name_of(member), member.into()).await?;
        }
        transaction.commit().await?;
    }
    Ok(start.elapsed())
}

/// Opens the store again, so that Leat has no events in its caches.
async fn build(members: &Members, store: &str) -> Result<Duration> {
    let leat = Leat::open(store).await?;
    let club = open_club(&leat).await?;
    let start = Instant::now();
    club.catch_up(members).await?;
    let time = start.elapsed();
    leat.close().await;
    Ok(time)
}

fn batches(rows: u32) -> impl Iterator<Item = Range<u32>> {
    let starts = (0..rows).step_by(BATCH_ROWS.into());
    starts.map(move |start| start..rows.min(start.saturating_add(BATCH_ROWS.into())))
}

fn name_of(member: u32) -> String {
    format!("Member {member:010}")
}
