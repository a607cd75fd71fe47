//! A bounded queue of lines, which a thread writes to stdout or stderr.
//!
//! A write to a pipe blocks while nobody reads it. With this queue, only its own thread blocks. Lines that find no room,
//! or whose write fails, are dropped and counted. The log reports their number when a write succeeds again.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use crate::runtime::telemetry::LOG_LINES_DROPPED;
use crate::types::time::{Deadline, monotonic};

/// Target of the line that reports dropped lines.
pub(super) const REPORT_TARGET: &str = module_path!();
/// Queued bytes from which on ordinary lines are dropped. That is the log of about 40,000 requests.
const ORDINARY_BYTES_MAX: usize = (8 << 20) - PANIC_BYTES_MAX;
/// Bytes of a process's first panics that count as notices. Their room is taken from ordinary lines, not from audit lines.
pub(super) const PANIC_BYTES_MAX: usize = 32 << 10;
/// Queued bytes from which on audit lines are dropped, too.
const AUDIT_BYTES_MAX: usize = 12 << 20;
/// Queued bytes from which on all lines are dropped.
const BYTES_MAX: usize = AUDIT_BYTES_MAX + (64 << 10);
/// Linux does not mix a write of up to this size with other writes to the same pipe.
const WRITE_BYTES_MAX: usize = 4_096;
/// Shortest time between two reports of an output that stays too slow.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which a full, non-blocking output is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// An output that takes nothing for this time does not delay an exit further.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// What a line is. A filling queue drops the kinds in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LineKind {
    Ordinary,
    Audit,
    /// The error that ends the process, one of its first panics, or the report of dropped lines.
    Notice,
}

struct Line {
    bytes: Box<[u8]>,
    kind: LineKind,
    queued_at: Instant,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Line>,
    /// The size of `lines`.
    bytes: usize,
    /// When the first line of the running write was queued.
    writing: Option<Instant>,
    /// Dropped lines that are not reported yet, including audit lines.
    dropped: u64,
    dropped_audit: u64,
    next_report: Option<Deadline>,
    /// Whether a failed write has left a part of a line in the output.
    is_within_line: bool,
}

impl State {
    /// When the oldest unwritten line was queued.
    fn oldest(&self) -> Option<Instant> {
        self.writing
            .or(self.lines.front().map(|line| line.queued_at))
    }

    fn count_dropped(&mut self, kind: LineKind) {
        self.dropped += 1;
        if kind == LineKind::Audit {
            self.dropped_audit += 1;
            metrics::counter!(LOG_LINES_DROPPED, "kind" => "audit").increment(1);
        } else {
            metrics::counter!(LOG_LINES_DROPPED, "kind" => "other").increment(1);
        }
    }

    fn drop_ordinary_lines(&mut self) {
        for line in std::mem::take(&mut self.lines) {
            if line.kind == LineKind::Ordinary {
                self.bytes -= line.bytes.len();
                self.count_dropped(line.kind);
            } else {
                self.lines.push_back(line);
            }
        }
    }
}

/// The lines that wait for one output.
#[derive(Default)]
pub(super) struct LineQueue {
    state: Mutex<State>,
    line_queued: Condvar,
    write_ended: Condvar,
}

impl LineQueue {
    /// Starts the thread of a new queue, which runs until the process ends.
    pub(super) fn start(mut output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let shared = queue.clone();
        thread::Builder::new()
            .name("leat-output".to_owned())
            .spawn(move || {
                loop {
                    shared.write_next(&mut output);
                }
            })?;
        Ok(queue)
    }

    /// Queues or drops a line, which includes its line break.
    pub(super) fn push(&self, kind: LineKind, line: &[u8]) {
        let bytes_max = match kind {
            LineKind::Ordinary => ORDINARY_BYTES_MAX,
            LineKind::Audit => AUDIT_BYTES_MAX,
            LineKind::Notice => BYTES_MAX,
        };
        let bytes = Box::from(line);
        let mut state = self.state.lock();
        if state.bytes >= bytes_max {
            return state.count_dropped(kind);
        }
        state.bytes += line.len();
        state.lines.push_back(Line {
            bytes,
            kind,
            queued_at: monotonic(),
        });
        drop(state);
        self.line_queued.notify_one();
    }

    pub(super) fn is_idle(&self) -> bool {
        self.state.lock().oldest().is_none()
    }

    /// Blocks until the lines so far are written, or one of them has waited for `age_max`. So a stalled output delays
    /// only the calls at the start of its stall.
    pub(super) fn flush(&self, age_max: Duration) {
        let called_at = monotonic();
        let mut state = self.state.lock();
        while let Some(oldest) = state.oldest().filter(|oldest| *oldest <= called_at) {
            let left = (oldest + age_max).saturating_duration_since(monotonic());
            if left.is_zero() {
                return;
            }
            self.write_ended.wait_for(&mut state, left);
        }
    }

    /// Blocks until all lines are written, or the output stalls. After `time_max`, a slow output gets another
    /// [`STALL_TIMEOUT`] for audit lines and notices alone.
    pub(super) fn finish(&self, time_max: Duration) {
        let ordinary_end = Deadline::after(time_max);
        let end = Deadline::after(time_max + STALL_TIMEOUT);
        let mut state = self.state.lock();
        while state.oldest().is_some() && !end.has_passed() {
            if ordinary_end.has_passed() {
                state.drop_ordinary_lines();
            }
            if self
                .write_ended
                .wait_for(&mut state, STALL_TIMEOUT)
                .timed_out()
            {
                return;
            }
        }
    }

    /// Waits for lines, and writes as many as fit into one write.
    fn write_next(&self, output: &mut impl Write) {
        let mut bytes = Vec::with_capacity(WRITE_BYTES_MAX);
        let mut kinds = Vec::new();
        let mut state = self.state.lock();
        while state.lines.is_empty() {
            self.line_queued.wait(&mut state);
        }
        state.writing = state.oldest();
        while let Some(line) = state.lines.pop_front_if(|line| {
            bytes.is_empty() || bytes.len() + line.bytes.len() <= WRITE_BYTES_MAX
        }) {
            bytes.extend_from_slice(&line.bytes);
            kinds.push(line.kind);
        }
        state.bytes -= bytes.len();
        let mut output = Blocking {
            output,
            is_within_line: state.is_within_line,
        };
        drop(state);
        let line_break: &[u8] = if output.is_within_line { b"\n" } else { b"" };
        let written = output
            .write_all(line_break)
            .and_then(|()| output.write_all(&bytes));
        self.state.lock().is_within_line = written.is_err() && output.is_within_line;
        if written.is_ok() {
            // The report is queued before this write counts as ended, so that an exit waits for it.
            self.report_dropped_lines();
        } else {
            for kind in kinds {
                self.state.lock().count_dropped(kind);
            }
        }
        self.state.lock().writing = None;
        self.write_ended.notify_all();
    }

    fn report_dropped_lines(&self) {
        let mut state = self.state.lock();
        let is_due = state.lines.is_empty() || state.next_report.is_none_or(|at| at.has_passed());
        if state.dropped == 0 || !is_due {
            return;
        }
        state.next_report = Some(Deadline::after(REPORT_INTERVAL));
        let lines = std::mem::take(&mut state.dropped);
        let audit_lines = std::mem::take(&mut state.dropped_audit);
        drop(state);
        tracing::error!(
            target: REPORT_TARGET,
            lines,
            audit_lines,
            "log lines were dropped, because their output was too slow or has failed"
        );
    }
}

/// Waits for a full pipe even if it is non-blocking. Another process that shares the pipe, such as Node, can make it so.
struct Blocking<W> {
    output: W,
    /// Whether the last written byte was not a line break.
    is_within_line: bool,
}

impl<W: Write> Write for Blocking<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match self.output.write(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(POLL_INTERVAL),
                Ok(count @ 1..) => {
                    self.is_within_line = bytes.get(count - 1) != Some(&b'\n');
                    return Ok(count);
                }
                outcome => return outcome,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::net::UnixStream;

    use super::*;

    fn written(queue: &LineQueue) -> Vec<u8> {
        let mut output = Vec::new();
        while !queue.is_idle() {
            queue.write_next(&mut output);
        }
        output
    }

    fn dropped(queue: &LineQueue) -> (u64, u64) {
        let state = queue.state.lock();
        (state.dropped, state.dropped_audit)
    }

    #[test]
    fn a_full_queue_drops_audit_lines_last() {
        let queue = LineQueue::default();
        let mebibyte = vec![b'x'; 1 << 20];
        (0..10).for_each(|_| queue.push(LineKind::Ordinary, &mebibyte));
        assert_eq!(dropped(&queue), (2, 0));
        (0..5).for_each(|_| queue.push(LineKind::Audit, &mebibyte));
        assert_eq!(dropped(&queue), (3, 1));
        assert_eq!(written(&queue).len(), AUDIT_BYTES_MAX);
        queue.push(LineKind::Ordinary, b"again\n");
        assert_eq!(written(&queue), b"again\n");
    }

    #[test]
    fn the_lines_of_a_failed_write_are_counted() {
        let queue = LineQueue::default();
        queue.push(LineKind::Ordinary, b"request\n");
        queue.push(LineKind::Audit, b"audit\n");
        let mut full_disk: &mut [u8] = &mut [];
        queue.write_next(&mut full_disk);
        assert_eq!(dropped(&queue), (2, 1));
    }

    #[test]
    fn a_line_is_not_joined_to_the_fragment_of_a_failed_write() {
        for (room, expected) in [(0, "audit\n"), (3, "\naudit\n")] {
            let queue = LineQueue::default();
            queue.push(LineKind::Ordinary, b"request\n");
            let mut disk = vec![0_u8; room];
            queue.write_next(&mut disk.as_mut_slice());
            queue.push(LineKind::Audit, b"audit\n");
            assert_eq!(written(&queue), expected.as_bytes());
        }
    }

    #[test]
    fn an_exit_that_runs_out_of_time_prefers_audit_lines() {
        let queue = LineQueue::default();
        queue.push(LineKind::Ordinary, b"request\n");
        queue.push(LineKind::Audit, b"audit\n");
        queue.finish(Duration::ZERO);
        assert_eq!(written(&queue), b"audit\n");
    }

    #[test]
    fn a_burst_reaches_a_non_blocking_output_completely_and_in_order() {
        let (output, mut reader) = UnixStream::pair().unwrap();
        output.set_nonblocking(true).unwrap();
        let queue = LineQueue::start(output.try_clone().unwrap()).unwrap();
        let lines: Vec<_> = (0..20_000)
            .map(|number| format!("{number:200}\n"))
            .collect();
        for line in &lines {
            queue.push(LineKind::Ordinary, line.as_bytes());
        }
        let read = thread::spawn(move || {
            let mut text = String::new();
            reader.read_to_string(&mut text).unwrap();
            text
        });
        queue.flush(Duration::from_secs(600));
        output.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(read.join().unwrap() == lines.concat());
    }
}
