//! Report of `leat setup`, as text or JSON.
//!
//! Each step is printed as soon as it ends. A failed step is a line of the report and not an `Err`, so callers must
//! take the exit status from [`Report::end`].

use std::io::{self, Write};

use serde::Serialize;

use crate::runtime::telemetry::OutputFormat;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SetupOutcome {
    /// Nothing needed to be changed.
    Ok,
    /// The step changed something.
    Done,
    /// The step would change something without `--dry-run`.
    Planned,
    /// The step does not apply, or the store does not support the setting.
    Skipped,
    /// The step failed, or found a problem that the user must fix.
    Failed,
}

impl SetupOutcome {
    fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Done => "done",
            Self::Planned => "plan",
            Self::Skipped => "skip",
            Self::Failed => "FAILED",
        }
    }
}

#[derive(Serialize)]
struct Line<'a> {
    step: &'a str,
    outcome: SetupOutcome,
    what: &'a str,
}

/// Writes the report and counts the results.
pub(crate) struct Report {
    out: Box<dyn Write + Send>,
    format: OutputFormat,
    changes: usize,
    planned: usize,
    failures: usize,
}

impl Report {
    #[must_use]
    pub(crate) fn new(out: Box<dyn Write + Send>, format: OutputFormat) -> Self {
        Self {
            out,
            format,
            changes: 0,
            planned: 0,
            failures: 0,
        }
    }

    /// Writes the line of a step.
    pub(crate) fn step(&mut self, step: &str, outcome: SetupOutcome, what: &str) -> io::Result<()> {
        match outcome {
            SetupOutcome::Done => self.changes += 1,
            SetupOutcome::Planned => self.planned += 1,
            SetupOutcome::Failed => self.failures += 1,
            SetupOutcome::Ok | SetupOutcome::Skipped => {}
        }
        self.line(step, outcome, what)
    }

    /// Whether no step has failed so far.
    #[must_use]
    pub(crate) fn is_ok(&self) -> bool {
        self.failures == 0
    }

    /// Writes the summary and returns whether all steps succeeded.
    pub(crate) fn end(mut self) -> io::Result<bool> {
        let is_ok = self.is_ok();
        let (outcome, what) = match (self.failures, self.changes, self.planned) {
            (0, 0, 0) => (
                SetupOutcome::Ok,
                "nothing changed; the store was already set up".to_owned(),
            ),
            (0, 0, planned) => (
                SetupOutcome::Planned,
                format!("nothing changed; changes to make: {planned}"),
            ),
            (0, changes, _) => (
                SetupOutcome::Done,
                format!("the store is set up; changes made: {changes}"),
            ),
            (failures, ..) => (
                SetupOutcome::Failed,
                format!("the store is not set up; problems to fix: {failures}"),
            ),
        };
        self.line("setup", outcome, &what)?;
        self.out.flush()?;
        Ok(is_ok)
    }

    fn line(&mut self, step: &str, outcome: SetupOutcome, what: &str) -> io::Result<()> {
        match self.format {
            OutputFormat::Text => writeln!(self.out, "{:<7}{step:<15}{what}", outcome.as_str()),
            OutputFormat::Json => {
                let line = serde_json::to_string(&Line {
                    step,
                    outcome,
                    what,
                })
                .map_err(io::Error::other)?;
                writeln!(self.out, "{line}")
            }
        }
    }
}
