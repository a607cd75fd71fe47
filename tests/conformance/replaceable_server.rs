//! Runs scripts of other languages against a server that the script can replace.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::relay::Relay;
use crate::support::server::{Server, ServerOptions};

/// A script prints this line to replace the server.
const REPLACE: &str = "replace the server";
/// A script prints these lines to kill the server, and to start the next one.
const KILL: &str = "kill the server";
const START: &str = "start a server";

/// Maximum time for a shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// How the server is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Replacement {
    /// It is not replaced.
    Never,
    /// It shuts down regularly.
    ByShutdown,
    /// It is killed.
    ByKill,
}

/// A server that can be replaced by another one with the same store and address.
#[derive(Debug)]
pub(crate) struct ReplaceableServer {
    options: ServerOptions,
    replacing: Replacement,
    relay: Relay,
    server: Server,
}

impl ReplaceableServer {
    /// Starts the first server.
    pub(crate) fn start(options: &ServerOptions, replacing: Replacement) -> Self {
        let server = options.start();
        Self {
            options: options.clone(),
            replacing,
            relay: Relay::before(&server.address),
            server,
        }
    }

    /// Runs the script, and checks that all its steps passed.
    pub(crate) fn run(mut self, mut script: Command, steps: usize) {
        // A file keeps the errors for the failure message. An inherited pipe would be made non-blocking by Node, for all tests.
        let errors = tempfile::NamedTempFile::new().expect("a temporary file");
        endpoints(&mut script, &self.relay.url)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(errors.reopen().expect("a temporary file"));
        let mut child = script
            .spawn()
            .unwrap_or_else(|error| panic!("cannot run {script:?}: {error}"));
        let mut stdin = child.stdin.take().expect("stdin is piped");
        let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        let mut printed = Vec::new();
        let mut replaced = 0;
        for line in stdout.lines() {
            let line = line.expect("scripts print text");
            match line.as_str() {
                REPLACE => {
                    self.replace();
                    replaced += 1;
                }
                KILL => self.server.kill_9(),
                START => drop(self.turn_to_another()),
                _ => {}
            }
            if [REPLACE, KILL, START].contains(&line.as_str()) {
                stdin.write_all(b"done\n").expect("the script waits for it");
            }
            printed.push(line);
        }
        let status = child.wait().expect("a child can be waited for");
        let printed = printed.join("\n");
        assert!(
            status.success(),
            "{printed}\n--- server log ---\n{}\n--- stderr of the script, which ended with {status} ---\n{}",
            self.server.log(),
            String::from_utf8_lossy(&fs::read(&errors).expect("a temporary file"))
        );
        let last = printed.lines().last().unwrap_or_default();
        assert_eq!(last, format!("{steps} steps passed"), "{printed}");
        assert_eq!(
            replaced,
            usize::from(self.replacing != Replacement::Never),
            "{printed}"
        );
    }

    /// Starts the next server and returns the last one.
    fn turn_to_another(&mut self) -> Server {
        let next = self.options.start();
        self.relay.turn_to(&next.address);
        std::mem::replace(&mut self.server, next)
    }

    /// Starts the next server before the last one ends, like a rolling deployment.
    fn replace(&mut self) {
        let mut last = self.turn_to_another();
        match self.replacing {
            Replacement::Never => panic!("the script replaces the server unexpectedly"),
            Replacement::ByShutdown => {
                last.sigterm();
                let status = last.wait(DRAIN_TIMEOUT);
                assert!(
                    status.success(),
                    "it ended with {status}; its log:\n{}",
                    last.log()
                );
            }
            Replacement::ByKill => last.kill_9(),
        }
    }
}

/// Access token of the scripts. Servers without a root token accept any.
pub(crate) const ROOT_TOKEN: &str = "token-of-all-scripts";

/// Requires the token.
pub(crate) fn closed(options: ServerOptions) -> ServerOptions {
    options.variables(&[("LEAT_ROOT_TOKEN".to_owned(), ROOT_TOKEN.to_owned())])
}

/// Sets the environment variables with which SDKs find the server.
pub(crate) fn endpoints<'a>(command: &'a mut Command, url: &str) -> &'a mut Command {
    let for_sdks = [
        ("S2_ACCESS_TOKEN", ROOT_TOKEN),
        ("S2_ACCOUNT_ENDPOINT", url),
        ("S2_BASIN_ENDPOINT", url),
    ];
    command.envs(for_sdks).env("LEAT_URL", url)
}
