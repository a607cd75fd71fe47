//! The read model: a table of members in SQLite.

use std::num::NonZeroU32;
use std::path::Path;

use anyhow::{Context, Result};
use leat::typed::{ReadModel, RecordedEvent, Step};
use leat::{Query, QueryItem};
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection, SqlitePool};

use crate::events::{ClubEvent, member_in};

const SCHEMA: &str = "
    CREATE TABLE IF NOT EXISTS members (member INTEGER PRIMARY KEY, name TEXT NOT NULL, position INTEGER NOT NULL);
    CREATE INDEX IF NOT EXISTS members_by_name ON members (name);
    CREATE TABLE IF NOT EXISTS progress (
        id INTEGER PRIMARY KEY,
        checkpoint TEXT NOT NULL DEFAULT '',
        erasures INTEGER NOT NULL DEFAULT 0,
        vacuumed_erasures INTEGER NOT NULL DEFAULT 0
    );
    INSERT OR IGNORE INTO progress (id) VALUES (1);
";

pub struct Members {
    pub pool: SqlitePool,
}

impl ReadModel for Members {
    type Event = ClubEvent;
    type Error = anyhow::Error;

    fn query(&self) -> Query {
        QueryItem::of_type("registered").with_type("left").into()
    }

    async fn checkpoint(&self) -> Result<String> {
        let checkpoint = sqlx::query_scalar("SELECT checkpoint FROM progress");
        Ok(checkpoint.fetch_one(&self.pool).await?)
    }

    async fn commit(&self, step: Step<ClubEvent>, from: &str, to: &str) -> Result<()> {
        let mut transaction = self.pool.begin().await?;
        let db = &mut *transaction;
        let moved = sqlx::query("UPDATE progress SET checkpoint = ? WHERE checkpoint = ?")
            .bind(to)
            .bind(from)
            .execute(&mut *db)
            .await?;
        if moved.rows_affected() == 0 {
            // Another call or process was faster.
            return Ok(());
        }
        match step {
            Step::Events(events) => {
                for event in events {
                    apply(db, event).await?;
                }
            }
            Step::Erased(events) => {
                for event in events {
                    erase(db, event).await?;
                }
                note_erasure(db).await?;
            }
            Step::Rebuild => {
                sqlx::query("DELETE FROM members").execute(&mut *db).await?;
                note_erasure(db).await?;
            }
        }
        Ok(transaction.commit().await?)
    }
}

async fn apply(db: &mut SqliteConnection, event: RecordedEvent<ClubEvent>) -> Result<()> {
    match event.data {
        Ok(ClubEvent::Registered { member, name }) => {
            insert(db, member, name, event.position).await
        }
        Ok(ClubEvent::Left { member }) => remove(db, member).await,
        // Tables that got this event before its erasure have no row for the member either.
        Err(_erased) => {
            remove(
                db,
                member_in(&event.tags).context("an event names no member")?,
            )
            .await?;
            // A transaction that was rolled back can have left the event's data in the file.
            note_erasure(db).await
        }
    }
}

pub async fn insert(
    db: &mut SqliteConnection,
    member: u32,
    name: String,
    position: u64,
) -> Result<()> {
    sqlx::query("INSERT OR REPLACE INTO members VALUES (?, ?, ?)")
        .bind(member)
        .bind(name)
        .bind(i64::try_from(position)?)
        .execute(db)
        .await?;
    Ok(())
}

async fn remove(db: &mut SqliteConnection, member: u32) -> Result<()> {
    let delete = sqlx::query("DELETE FROM members WHERE member = ?");
    delete.bind(member).execute(db).await?;
    Ok(())
}

/// Deletes the row that an event has written, unless a later event has replaced it.
async fn erase(db: &mut SqliteConnection, event: RecordedEvent<ClubEvent>) -> Result<()> {
    sqlx::query("DELETE FROM members WHERE member = ? AND position = ?")
        .bind(member_in(&event.tags).context("an event names no member")?)
        .bind(i64::try_from(event.position)?)
        .execute(db)
        .await?;
    Ok(())
}

/// Makes [`Members::vacuum_if_due`] clean the file, also after a crash.
async fn note_erasure(db: &mut SqliteConnection) -> Result<()> {
    let update = sqlx::query("UPDATE progress SET erasures = erasures + 1");
    update.execute(db).await?;
    Ok(())
}

impl Members {
    pub async fn open(file: &Path) -> Result<Self> {
        let options = SqliteConnectOptions::new().filename(file);
        let pool = SqlitePool::connect_with(options.create_if_missing(true)).await?;
        sqlx::raw_sql(SCHEMA).execute(&pool).await?;
        Ok(Self { pool })
    }

    /// One page of the members whose names contain a text, sorted by name.
    pub async fn search(
        &self,
        text: &str,
        page: NonZeroU32,
        size: u16,
    ) -> Result<Vec<(u32, String)>> {
        let sql = "SELECT member, name FROM members WHERE instr(lower(name), lower(?)) > 0
                   ORDER BY name, member LIMIT ? OFFSET ?";
        let offset = i64::from(page.get() - 1) * i64::from(size);
        let rows = sqlx::query_as(sql).bind(text).bind(size).bind(offset);
        Ok(rows.fetch_all(&self.pool).await?)
    }

    /// Rewrites the file after an erasure, because `DELETE` leaves the bytes of its rows there.
    pub async fn vacuum_if_due(&self) -> Result<()> {
        let sql = "SELECT erasures FROM progress WHERE erasures > vacuumed_erasures";
        let due: Option<i64> = sqlx::query_scalar(sql).fetch_optional(&self.pool).await?;
        if let Some(erasures) = due {
            sqlx::query("VACUUM").execute(&self.pool).await?;
            let update = sqlx::query("UPDATE progress SET vacuumed_erasures = ?");
            update.bind(erasures).execute(&self.pool).await?;
        }
        Ok(())
    }
}
