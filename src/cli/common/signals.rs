//! The signals that stop a server or a long-running command.
//!
//! Once a handler is installed, a signal no longer ends the process by itself. So a command must wait for its signals
//! beside each later step. It cannot do that while its thread is blocked, for example by a pipe that nobody reads. A task
//! on another thread therefore ends the process if the command does not react.

use std::io::{self, IsTerminal};
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::runtime::telemetry::output;
use crate::types::error::ErrorWithCause;

/// Time that a command has to end after the first signal, unless it has requests to drain.
const FIRST_SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a command has to end by itself after the second signal.
const SECOND_SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Some terminals send SIGHUP shortly before they close.
const TERMINAL_CLOSING_TIME: Duration = Duration::from_secs(1);

/// Counts SIGTERM and Ctrl-C.
#[derive(Clone)]
pub(crate) struct Signals(watch::Sender<u32>);

impl Signals {
    /// Installs the handlers of a command that ends at the first signal.
    pub(crate) fn for_command() -> Result<Self, ErrorWithCause> {
        let signals = Self::install()?;
        tokio::spawn(signals.clone().force_exit(1, FIRST_SIGNAL_TIMEOUT));
        Ok(signals)
    }

    /// Installs the handlers of a server. Service managers and logrotate send SIGHUP for a reload, so that signal starts
    /// the shutdown only if the server's terminal has closed.
    pub(crate) fn for_server() -> Result<Self, ErrorWithCause> {
        let mut hangups = signal(SignalKind::hangup())
            .map_err(|error| ErrorWithCause::new("cannot install the handler of SIGHUP", error))?;
        let signals = Self::install()?;
        let count = signals.0.clone();
        let had_terminal = has_terminal();
        tokio::spawn(async move {
            while hangups.recv().await.is_some() {
                tracing::info!("received SIGHUP, which only reloads a TLS certificate");
                sleep(TERMINAL_CLOSING_TIME).await;
                if had_terminal && !has_terminal() {
                    count.send_modify(|count| *count = (*count).max(1));
                }
            }
        });
        Ok(signals)
    }

    fn install() -> Result<Self, ErrorWithCause> {
        let failed =
            |error| ErrorWithCause::new("cannot install the handlers of SIGTERM and Ctrl-C", error);
        let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
        let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
        let signals = Self(watch::Sender::new(0));
        let count = signals.0.clone();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
                count.send_modify(|count| *count += 1);
            }
        });
        tokio::spawn(signals.clone().force_exit(2, SECOND_SIGNAL_TIMEOUT));
        Ok(signals)
    }

    /// Completes once a signal has arrived, also before this call.
    pub(crate) async fn first(&self) {
        self.wait_for(1).await;
    }

    /// Completes once two signals have arrived.
    pub(crate) async fn second(&self) {
        self.wait_for(2).await;
    }

    /// Runs the start of a server. A signal cancels it, and the result is then `None`.
    pub(crate) async fn during_start<T>(&self, start: impl Future<Output = T>) -> Option<T> {
        let _watchdog = AbortOnDropHandle::new(tokio::spawn(
            self.clone().force_exit(1, FIRST_SIGNAL_TIMEOUT),
        ));
        tokio::select! {
            started = start => Some(started),
            () = self.first() => {
                tracing::info!("stopped by a signal during the start");
                None
            }
        }
    }

    /// The number of signals so far.
    pub(crate) fn count(&self) -> watch::Receiver<u32> {
        self.0.subscribe()
    }

    async fn wait_for(&self, count: u32) {
        let _ = self.count().wait_for(|received| *received >= count).await;
    }

    /// Ends the process if it still runs some time after `count` signals.
    #[expect(clippy::disallowed_methods, reason = "the main thread is blocked")]
    async fn force_exit(self, count: u32, timeout: Duration) {
        self.wait_for(count).await;
        sleep(timeout).await;
        // Stderr may be blocked, too.
        if output::start_queues().is_ok() {
            output::print_error(
                "stopped by a signal while waiting for a file or pipe; the output may be incomplete",
            );
            output::finish();
        }
        std::process::exit(1);
    }
}

/// Whether the process has an open terminal. In a pipeline, that may be only its stdin.
fn has_terminal() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}
