//! The stdout and stderr of servers and functions, which must not wait for a reader.
//!
//! After [`start_queues`], the log, the banner, embedded metrics and the messages of panics go through a [`LineQueue`].
//! The process must then call [`flush`] before it is frozen, and [`finish`] before it ends. Other commands, and programs
//! that use the library, write directly.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::panic::{self, PanicHookInfo};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

use crate::runtime::telemetry::AUDIT;
use crate::runtime::telemetry::line_queue::{LineKind, LineQueue, PANIC_BYTES_MAX, REPORT_TARGET};

/// How long an audit line or a panic waits for its write, so that a kill or an abort right afterwards does not lose it.
const URGENT_WAIT_MAX: Duration = Duration::from_millis(20);
/// How long [`flush`] waits for a line.
const FLUSH_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long an exit waits for the ordinary lines of a slow output.
const EXIT_WAIT_MAX: Duration = Duration::from_secs(5);

/// The size of all messages of panics so far.
static PANIC_BYTES: AtomicUsize = AtomicUsize::new(0);
static STDOUT: OnceLock<Arc<LineQueue>> = OnceLock::new();
static STDERR: OnceLock<Arc<LineQueue>> = OnceLock::new();

/// Makes all later writes of this module go through queues. Repeated calls have no effect.
pub(crate) fn start_queues() -> io::Result<()> {
    for (queue, output) in [
        (&STDOUT, io::stdout().as_fd()),
        (&STDERR, io::stderr().as_fd()),
    ] {
        if queue.get().is_none() {
            // A duplicate, so that a blocked write holds no lock of the standard library.
            let output = File::from(output.try_clone_to_owned()?);
            let _ = queue.set(LineQueue::start(output)?);
        }
    }
    panic::set_hook(Box::new(print_panic));
    Ok(())
}

/// Stdout comes first, because it reports its dropped lines on stderr.
fn queues() -> impl Iterator<Item = &'static Arc<LineQueue>> {
    STDOUT.get().into_iter().chain(STDERR.get())
}

/// Writes whole lines to stdout, and ignores errors.
pub(crate) fn print(lines: &str) {
    match STDOUT.get() {
        Some(queue) => queue.push(LineKind::Ordinary, lines.as_bytes()),
        None => drop(io::stdout().write_all(lines.as_bytes())),
    }
}

/// Writes the error that ends the process to stderr.
pub(crate) fn print_error(error: &str) {
    write_stderr(LineKind::Notice, format!("error: {error}\n").as_bytes());
}

fn print_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let mut text = format!("thread '{name}' {panic}\n");
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        text += &backtrace.to_string();
    }
    // A panic in each request must not displace audit lines.
    let bytes = PANIC_BYTES.fetch_add(text.len(), Ordering::Relaxed) + text.len();
    let kind = if bytes <= PANIC_BYTES_MAX {
        LineKind::Notice
    } else {
        LineKind::Ordinary
    };
    write_stderr(kind, text.as_bytes());
    flush_urgent_line();
}

fn write_stderr(kind: LineKind, lines: &[u8]) {
    match STDERR.get() {
        Some(queue) => queue.push(kind, lines),
        None => drop(io::stderr().write_all(lines)),
    }
}

fn flush_urgent_line() {
    if let Some(queue) = STDERR.get() {
        queue.flush(URGENT_WAIT_MAX);
    }
}

/// Waits until the lines so far are written, unless their output has fallen behind.
pub(crate) async fn flush() {
    if queues().any(|queue| !queue.is_idle()) {
        let wait = || queues().for_each(|queue| queue.flush(FLUSH_WAIT_MAX));
        let _ = tokio::task::spawn_blocking(wait).await;
    }
}

/// Blocks until the last lines of the process are written, for a limited time.
pub(crate) fn finish() {
    queues().for_each(|queue| queue.finish(EXIT_WAIT_MAX));
}

/// The destination of the log.
pub(super) struct Log;

impl MakeWriter<'_> for Log {
    type Writer = LogLine;

    fn make_writer(&self) -> LogLine {
        LogLine(LineKind::Ordinary)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> LogLine {
        LogLine(match event.target() {
            AUDIT => LineKind::Audit,
            REPORT_TARGET => LineKind::Notice,
            _ => LineKind::Ordinary,
        })
    }
}

/// Takes one line of the log, which the formatter passes in a single write.
pub(super) struct LogLine(LineKind);

impl Write for LogLine {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write_stderr(self.0, line);
        if self.0 == LineKind::Audit {
            flush_urgent_line();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
