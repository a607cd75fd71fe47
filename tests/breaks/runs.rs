//! Runs one seed of a test in a process of its own, with or without a break.

use std::collections::BTreeMap;
use std::io::read_to_string;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::copy::SWITCH;

/// Real time after which a run is stopped. A break can make the product loop without letting simulated time pass.
const RUN_TIME_MAX: Duration = Duration::from_secs(120);

#[derive(Debug, PartialEq)]
pub(crate) enum Outcome {
    Passed,
    /// With the message of the first panic.
    Failed(String),
    /// It was stopped. That does not count as catching the break.
    Endless,
}

pub(crate) struct Runner {
    executable: PathBuf,
    /// Whether a seed of a test passes without a break. Many breaks are caught by the same seed.
    unbroken: Mutex<BTreeMap<(String, u64), bool>>,
}

impl Runner {
    pub(crate) fn new(executable: PathBuf) -> Self {
        Self {
            executable,
            unbroken: Mutex::default(),
        }
    }

    fn command(&self, test: &str) -> Command {
        let mut command = Command::new(&self.executable);
        command.args(["--exact", test]).env("RUST_BACKTRACE", "0");
        command
    }

    /// A name without a test would pass with every break.
    pub(crate) fn check_exists(&self, test: &str) -> Result<(), String> {
        let listed = self.command(test).arg("--list").output();
        let listed = listed.expect("the tests start").stdout;
        if listed.starts_with(test.as_bytes()) {
            Ok(())
        } else {
            Err(format!("`{test}` names no test"))
        }
    }

    pub(crate) fn run(&self, test: &str, switch: &str, seed: u64) -> Outcome {
        let running = self
            .command(test)
            .arg("--nocapture")
            .env(SWITCH, switch)
            // A single number would print the trace.
            .env("LEAT_SEEDS", format!("{seed}..{}", seed + 1))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn();
        let mut running = running.expect("the tests start");
        let stderr = running.stderr.take().expect("piped");
        let (sender, output) = mpsc::channel();
        std::thread::spawn(move || sender.send(read_to_string(stderr).unwrap_or_default()));
        let Ok(output) = output.recv_timeout(RUN_TIME_MAX) else {
            running.kill().expect("the test can be stopped");
            running.wait().expect("the test ends");
            println!("seed {seed} of `{test}` does not end with the break `{switch}`");
            return Outcome::Endless;
        };
        let status = running.wait().expect("the test ends");
        if status.success() {
            return Outcome::Passed;
        }
        let mut from_panic = output
            .lines()
            .skip_while(|line| !line.contains("panicked at"));
        let message = from_panic.nth(1).map(str::to_owned);
        Outcome::Failed(message.unwrap_or_else(|| status.to_string()))
    }

    pub(crate) fn passes_unbroken(&self, test: &str, seed: u64) -> bool {
        let key = (test.to_owned(), seed);
        if let Some(passes) = self.unbroken.lock().get(&key) {
            return *passes;
        }
        let passes = self.run(test, "", seed) == Outcome::Passed;
        self.unbroken.lock().insert(key, passes);
        passes
    }
}
