//! Restores the access tokens of a generation, unless they were revoked later.
//!
//! A revocation deletes the token's object, and leaves no other trace. So a token is restored only if the newest
//! generation of the whole store still has it unchanged, and only into a store that cannot have revoked it itself.

use futures::StreamExt;

use crate::backup::archive::Archive;
use crate::backup::archive::selection::Selection;
use crate::backup::archive::table::{Rows, load_section, section_of};
use crate::backup::report::Restored;
use crate::backup::{Mode, Result};
use crate::runtime::concurrent::each;
use crate::storage::format::backup::{Generation, Row, Subject};
use crate::storage::key;
use crate::store::{Store, write_despite_throttling};
use crate::types::error::describe;

/// What happens to the access tokens that a store lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tokens {
    /// The tokens are created.
    Restored,
    /// The tokens are only listed in the report, because the store may have revoked them.
    Named,
}

/// The restore of the access tokens of one generation.
pub(super) struct TokenRestore<'a> {
    pub(super) archive: &'a Archive,
    pub(super) generation: &'a Generation,
    pub(super) store: &'a dyn Store,
    pub(super) mode: Mode,
    pub(super) tokens: Tokens,
}

/// What happens to a token that the store lacks.
enum Verdict {
    Restore,
    Revoked,
    /// Nobody can tell whether the token was revoked. Holds the reason for the report.
    Unknown(String),
}

impl TokenRestore<'_> {
    pub(super) async fn run(self, report: &mut Restored) -> Result<()> {
        let sections = &self.generation.sections;
        for section in sections.iter().skip(section_of(sections, key::TOKENS)) {
            let mut saved = match load_section(self.archive, section).await {
                // The pass over all rows reports the damage.
                Err(error) if error.is_damage() => continue,
                rows => rows?,
            };
            saved.retain(|key, _| key.starts_with(key::TOKENS));
            if !saved.is_empty() {
                self.restore_section(&saved, report).await?;
            }
        }
        Ok(())
    }

    async fn restore_section(&self, saved: &Rows, report: &mut Restored) -> Result<()> {
        let newest = match self.load_newest_rows(saved).await {
            Err(error) if error.is_damage() => Err(describe(&error)),
            rows => Ok(rows?),
        };
        let verdict_on = |row: &Row| match &newest {
            Ok(Some(rows))
                if rows
                    .get(&row.key)
                    .is_none_or(|it| it.document != row.document) =>
            {
                Verdict::Revoked
            }
            Err(damage) => {
                Verdict::Unknown(format!(", and a later generation is unreadable: {damage}"))
            }
            Ok(_) if self.tokens == Tokens::Named => Verdict::Unknown(String::new()),
            Ok(_) => Verdict::Restore,
        };
        let verdicts: Vec<_> = saved.values().map(|row| (row, verdict_on(row))).collect();
        let mut outcomes = each(verdicts, |(row, verdict)| async move {
            let is_missing = self.store.get(&row.key).await?.is_none();
            if is_missing && matches!(verdict, Verdict::Restore) && self.mode == Mode::Apply {
                self.create(row).await?;
            }
            Result::Ok(is_missing.then_some((row, verdict)))
        });
        while let Some(outcome) = outcomes.next().await {
            let Some((row, verdict)) = outcome? else {
                continue;
            };
            let token = Subject::describe(&row.key);
            match verdict {
                Verdict::Restore => report.tokens += 1,
                Verdict::Revoked => report.revoked_tokens.add(token),
                Verdict::Unknown(why) => report.problems.add(format!(
                    "{token}: not restored, because it may have been revoked{why}"
                )),
            }
        }
        Ok(())
    }

    /// The rows that the newest generation of the whole store has under the keys of `saved`. Returns `None` if that is
    /// the restored generation.
    async fn load_newest_rows(&self, saved: &Rows) -> Result<Option<Rows>> {
        let Some(newest) = self.load_newest().await? else {
            return Ok(None);
        };
        let mut indexes: Vec<_> = saved
            .keys()
            .map(|key| section_of(&newest.sections, key))
            .collect();
        indexes.dedup();
        let mut rows = Rows::new();
        for section in indexes.iter().filter_map(|at| newest.sections.get(*at)) {
            let mut of_section = load_section(self.archive, section).await?;
            of_section.retain(|key, _| saved.contains_key(key));
            rows.append(&mut of_section);
        }
        Ok(Some(rows))
    }

    /// The newest generation of the whole store, if it is later than the restored one. A damaged generation is an
    /// error, because it may be the only one that knows of a revocation.
    async fn load_newest(&self) -> Result<Option<Generation>> {
        let restored = self.generation.key();
        let keys = self.archive.generations().await?;
        for key in keys.iter().rev().take_while(|key| **key > restored) {
            if let Some(later) = self.archive.load(key).await?
                && Selection::Store.may_be_in(&later.doc)
            {
                return Ok(Some(later.doc));
            }
        }
        Ok(None)
    }

    async fn create(&self, row: &Row) -> Result<()> {
        let written = write_despite_throttling(self.store, &row.key, row.document(), None).await;
        // An earlier attempt may have stored the token.
        if let Err(error) = written
            && self.store.get(&row.key).await?.is_none()
        {
            return Err(error.into());
        }
        Ok(())
    }
}
