//! Shows the progress of a long command on the terminal.
//!
//! The line goes to stderr, and only if that is a terminal, so it never mixes with piped output. While it is shown,
//! print through [`Progress::say`], or the next redraw garbles the message.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::types::display::size;

/// How often the line is redrawn while nothing is counted.
const TICK: Duration = Duration::from_millis(200);

/// Counts what a command has done. Clones share the line, which is removed with the last of them. The default shows nothing.
#[derive(Clone, Debug, Default)]
pub struct Progress(Option<Arc<(ProgressBar, AtomicU64)>>);

impl Progress {
    /// Shows a line such as `Verifying: 1,200 streams, 3.5 MiB (4s)`.
    pub(crate) fn show(activity: &'static str, things: &'static str) -> Self {
        Self::with(
            ProgressBar::new_spinner(),
            &format!("{activity}: {{human_pos}} {things}{{msg}} ({{elapsed}})"),
        )
    }

    /// Shows the progress of an activity with a known number of things.
    pub(crate) fn show_of(activity: &'static str, total: u64, things: &'static str) -> Self {
        let template =
            format!("{activity}: {{human_pos}} of {{human_len}} {things}{{msg}} ({{eta}} left)");
        Self::with(ProgressBar::new(total), &template)
    }

    fn with(bar: ProgressBar, template: &str) -> Self {
        if bar.is_hidden() {
            return Self(None);
        }
        let style = ProgressStyle::with_template(&format!("{{spinner}} {template}"));
        let bar = bar
            .with_style(style.expect("the template is valid"))
            .with_finish(ProgressFinish::AndClear);
        bar.enable_steady_tick(TICK);
        Self(Some(Arc::new((bar, AtomicU64::new(0)))))
    }

    /// Writes a line to stderr, also if that is no terminal.
    pub(crate) fn say(&self, line: &str) {
        let write = || {
            let _ = writeln!(io::stderr(), "{line}");
        };
        self.0
            .as_deref()
            .map_or_else(write, |(bar, _)| bar.suspend(write));
    }

    /// Counts things that are done.
    pub(crate) fn add(&self, things: u64) {
        if let Some((bar, _)) = self.0.as_deref() {
            bar.inc(things);
        }
    }

    /// Counts bytes that were read or written.
    pub(crate) fn add_bytes(&self, bytes: u64) {
        if let Some((bar, sum)) = self.0.as_deref() {
            bar.set_message(format!(
                ", {}",
                size(sum.fetch_add(bytes, Ordering::Relaxed) + bytes)
            ));
        }
    }
}
