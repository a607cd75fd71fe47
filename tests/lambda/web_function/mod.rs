//! The built binary as a Lambda Web Function. The tests connect to it as the proxy of AWS does.

mod announcements;
mod deadlines;
mod ending;
mod requests;
mod start;

use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::support::client::{Client, WITHIN, eventually, unique};
use crate::support::fault_proxy::FaultProxy;
use crate::support::process::{Process, free_port, wait_for};
use crate::support::s3::{self, S3};

const BASIN: &str = "web-basin";
const TOKEN: &str = "the-root-token-of-the-web-function";

/// A store of its own in the shared S3 server, behind a proxy that injects faults.
struct Bucket {
    proxy: FaultProxy,
    store: String,
    _server: Arc<S3>,
}

/// An execution environment, and a client with the root token.
struct Environment {
    process: Process,
    client: Client,
}

impl Bucket {
    async fn new() -> Self {
        let server = S3::shared().await;
        Self {
            proxy: FaultProxy::before(&server.address).await,
            store: server.store(&unique("web")),
            _server: server,
        }
    }

    /// The program with only the variables of AWS and of the template, and with the file descriptors that AWS allows.
    fn command(&self, address: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command
            .args(["-c", "ulimit -n 1024 && exec \"$0\""])
            .arg(env!("CARGO_BIN_EXE_leat"))
            .env_clear()
            .envs(s3::variables(&self.proxy.address))
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("AWS_CONFIG_FILE", "/dev/null")
            .env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null")
            .env("AWS_LAMBDA_INITIALIZATION_TYPE", "native-http")
            .env("AWS_LAMBDA_HTTP_ENDPOINT", address)
            // A request to the runtime API would appear in the log of the proxy.
            .env("AWS_LAMBDA_RUNTIME_API", &self.proxy.address)
            .env("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "2048")
            .env("LEAT_STORE", &self.store)
            .env("LEAT_ROOT_TOKEN", TOKEN)
            .env("LEAT_LOG_FORMAT", "json");
        command
    }

    /// Starts an environment with these further variables, and waits until it answers.
    fn start(&self, variables: &[(&str, &str)]) -> Environment {
        let address = format!("127.0.0.1:{}", free_port());
        let mut command = self.command(&address);
        command.envs(variables.iter().copied());
        let mut process = Process::start("the Web Function", &mut command);
        wait_for(&mut process, &address, "/health", WITHIN);
        let client = Client::at(&format!("http://{address}"), BASIN).with_token(TOKEN);
        Environment { process, client }
    }

    /// Starts the first environment, and creates the stream `s` with one record.
    async fn start_with_stream(&self, variables: &[(&str, &str)]) -> Environment {
        let environment = self.start(variables);
        let config = json!({"create_stream_on_append": true});
        environment.client.create_basin(config).await;
        environment.client.append_bodies("s", &["first"]).await;
        environment
    }
}

impl Environment {
    fn log(&self) -> String {
        self.process.stderr.text()
    }

    async fn has_logged(&self, text: &str) {
        eventually(text, async || self.log().contains(text)).await;
    }

    /// The next entry with embedded metrics.
    fn metrics(&mut self) -> Value {
        let line = self.process.line(WITHIN);
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"))
    }
}

fn one_record(body: &str) -> Value {
    json!({"records": [{"body": body}]})
}
