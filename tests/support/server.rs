//! The built server as a child process on a free port.

use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use super::process::{Process, wait_for};

/// Maximum time until a server answers its health check.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The built binary, without the settings of the user.
pub fn leat() -> Command {
    without_settings(env!("CARGO_BIN_EXE_leat"))
}

/// A program without the `LEAT_*` and `AWS_*` variables and the AWS profiles of the user.
pub fn without_settings(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("LEAT_") || name.starts_with("AWS_"))
        {
            command.env_remove(name);
        }
    }
    for name in ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"] {
        command.env(name, "there-is-no-such-file");
    }
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

/// The configuration of a server to start.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// Value of `--store`.
    pub store: String,
    /// Other flags.
    pub flags: Vec<String>,
    /// Environment variables.
    pub variables: Vec<(String, String)>,
}

impl ServerOptions {
    /// A server on this store.
    pub fn on(store: &str) -> Self {
        Self {
            store: store.to_owned(),
            flags: Vec::new(),
            variables: Vec::new(),
        }
    }

    /// A server on a local folder.
    pub fn on_folder(folder: &Path) -> Self {
        Self::on(&format!("file://{}", folder.display()))
    }

    /// Adds a flag and its value.
    #[must_use]
    pub fn flag(mut self, flag: &str, value: &str) -> Self {
        self.flags.extend([flag.to_owned(), value.to_owned()]);
        self
    }

    /// Adds `--read-only`.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.flags.push("--read-only".to_owned());
        self
    }

    /// Adds variables.
    #[must_use]
    pub fn variables(mut self, variables: &[(String, String)]) -> Self {
        self.variables.extend_from_slice(variables);
        self
    }

    /// The command that starts the server.
    pub fn command(&self) -> Command {
        let mut command = leat();
        command.args(["serve", "--store", &self.store]);
        if !self.flags.iter().any(|flag| flag == "--listen") {
            // The system chooses the port, and the first line of the output names it.
            command.args(["--listen", "127.0.0.1:0"]);
        }
        command.args(&self.flags);
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Starts the server and waits until it is healthy.
    pub fn start(&self) -> Server {
        Server::start(&mut self.command())
    }
}

/// A running server, which is killed when dropped.
#[derive(Debug)]
pub struct Server {
    process: Process,
    /// `127.0.0.1:port`.
    pub address: String,
    /// `http://127.0.0.1:port`.
    pub url: String,
    /// The first four lines of its output.
    pub banner: [String; 4],
}

impl Server {
    /// Runs a command that starts a server, and waits until that is healthy.
    pub fn start(command: &mut Command) -> Self {
        let mut process = Process::start("leat", command);
        let banner = [(); 4].map(|()| process.line(START_TIMEOUT));
        let url = banner[0]
            .split_whitespace()
            .last()
            .unwrap_or_default()
            .to_owned();
        let address = url.rsplit('/').next().unwrap_or_default().to_owned();
        assert!(
            address.contains(':'),
            "the first line does not end in an address: {banner:?}"
        );
        if url.starts_with("http://") {
            wait_for(&mut process, &address, "/health", START_TIMEOUT);
        }
        Self {
            process,
            address,
            url,
            banner,
        }
    }

    /// The log so far.
    pub fn log(&self) -> String {
        self.process.stderr.text()
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Kills the server.
    pub fn kill_9(&mut self) {
        self.process.kill_9();
    }

    /// Asks the server to shut down.
    pub fn sigterm(&self) {
        self.process.signal("TERM");
    }

    /// Sends a signal by name; `STOP` and `CONT` freeze and thaw the server.
    pub fn signal(&self, signal: &str) {
        self.process.signal(signal);
    }

    /// Waits until it has ended.
    pub fn wait(&mut self, within: Duration) -> ExitStatus {
        self.process.wait(within)
    }
}
