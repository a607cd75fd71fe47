//! A Lambda function on a local folder, and requests through its gateways.

use std::{collections::BTreeMap, path::Path, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::gateway_events::{Call, Gateway};
use super::runtime_api::{self, Head, Invocation, Piece, Runtime};
pub use crate::support::client::records;
use crate::support::{process::Process, server::leat};

/// The default timeout of the function.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// The basin of most tests.
pub const BASIN: &str = "lambda-basin";

/// An execution environment: the built binary with a runtime API.
pub struct Environment(Process);

impl Environment {
    /// Starts an environment on this store.
    pub fn start(runtime: &Runtime, store: &str, variables: &[(&str, &str)]) -> Self {
        let mut command = leat();
        command
            .env("AWS_LAMBDA_RUNTIME_API", &runtime.address)
            .env("AWS_LAMBDA_FUNCTION_NAME", "leat")
            .env("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST")
            .env("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "512")
            .env("LEAT_STORE", store)
            .env("LEAT_AUTH", "none");
        for (name, value) in variables {
            match *value {
                "" => command.env_remove(name),
                value => command.env(name, value),
            };
        }
        Self(Process::start("the function", &mut command))
    }

    /// Sends a signal; `STOP` and `CONT` freeze and thaw the environment.
    pub fn signal(&self, signal: &str) {
        self.0.signal(signal);
    }

    /// Kills the environment.
    pub fn kill_9(&mut self) {
        self.0.kill_9();
    }

    /// Waits until the environment ends.
    pub fn wait(&mut self, within: Duration) -> std::process::ExitStatus {
        self.0.wait(within)
    }

    /// The next line on stdout.
    pub fn line(&mut self) -> String {
        self.0.line(TIMEOUT)
    }

    /// The log so far.
    pub fn log(&self) -> String {
        self.0.stderr.text()
    }
}

/// A function with one environment and a folder of its own.
pub struct Function {
    pub runtime: Runtime,
    pub environment: Environment,
    folder: TempDir,
}

/// The response that a client receives.
#[derive(Debug)]
pub struct Reply {
    pub head: Head,
    pub body: Vec<u8>,
}

impl Function {
    /// Starts the function with these environment variables. An empty value removes a variable.
    pub async fn with(variables: &[(&str, &str)]) -> Self {
        let runtime = Runtime::start().await;
        let folder = tempfile::tempdir().unwrap();
        let environment = Environment::start(&runtime, &url(folder.path()), variables);
        Self {
            runtime,
            environment,
            folder,
        }
    }

    /// The same with a basin in which appends create streams.
    pub async fn with_basin(variables: &[(&str, &str)]) -> Self {
        let function = Self::with(variables).await;
        create_basin(&function.runtime).await;
        function
    }

    /// The store URL.
    pub fn store(&self) -> String {
        url(self.folder.path())
    }

    /// Sends a request and returns the complete response.
    pub async fn call(&self, gateway: Gateway, call: Call) -> Reply {
        send(&self.runtime, gateway, &call).await
    }
}

fn url(folder: &Path) -> String {
    format!("file://{}", folder.display())
}

/// Creates the basin.
pub async fn create_basin(runtime: &Runtime) {
    let config = json!({ "basin": BASIN, "config": { "create_stream_on_append": true } });
    send(
        runtime,
        Gateway::Url,
        &Call::new("POST", "/v1/basins").json(&config),
    )
    .await
    .is(201);
}

/// A request to the basin.
pub fn call(method: &'static str, target: &str) -> Call {
    Call::new(method, &format!("/v1{target}")).header("s2-basin", BASIN)
}

/// An append of one record.
pub fn append(stream: &str, body: &str) -> Call {
    call("POST", &records(stream)).json(&json!({ "records": [{ "body": body }] }))
}

/// A read.
pub fn read(stream: &str, query: &str) -> Call {
    call("GET", &format!("{}?{query}", records(stream)))
}

/// A read with server-sent events.
pub fn follow(stream: &str, query: &str) -> Call {
    read(stream, query).header("accept", "text/event-stream")
}

/// Sends a request and returns the complete response.
pub async fn send(runtime: &Runtime, gateway: Gateway, call: &Call) -> Reply {
    reply(runtime.invoke(&call.event(gateway), TIMEOUT), gateway).await
}

/// The response that the gateway returns to the client.
pub async fn reply(mut invocation: Invocation, gateway: Gateway) -> Reply {
    match invocation.piece().await {
        Piece::Whole(json) => whole(&json, gateway),
        Piece::Chunk(first) => {
            let head = invocation.head_from(&first).await;
            let mut body = Vec::new();
            while let Some(chunk) = invocation.chunk().await.expect("a whole body") {
                body.extend_from_slice(&chunk);
            }
            Reply { head, body }
        }
        other => panic!("no answer but {other:?}"),
    }
}

/// The response that the gateway makes of a buffered one.
pub fn whole(json: &[u8], gateway: Gateway) -> Reply {
    let answer: Value = serde_json::from_slice(json).expect("an answer is JSON");
    if gateway == Gateway::Balancer {
        assert!(
            json.len() <= 1024 * 1024,
            "{} bytes are too many for a load balancer",
            json.len()
        );
    }
    let headers = match answer["multiValueHeaders"].as_object() {
        Some(many) => many
            .iter()
            .map(|(name, values)| (name.clone(), values[0].as_str().unwrap().to_owned()))
            .collect(),
        None => runtime_api::headers(&answer["headers"]),
    };
    let text = answer["body"].as_str().unwrap();
    let body = match answer["isBase64Encoded"].as_bool().unwrap() {
        true => BASE64_STANDARD.decode(text).unwrap(),
        false => text.as_bytes().to_vec(),
    };
    Reply {
        head: Head {
            status: answer["statusCode"].as_u64().unwrap() as u16,
            headers,
        },
        body,
    }
}

impl Reply {
    /// Asserts the status.
    #[track_caller]
    pub fn is(self, status: u16) -> Self {
        assert_eq!(self.head.status, status, "{}", self.text());
        self
    }

    /// Asserts an error with this status and code, and this text in its message.
    #[track_caller]
    pub fn refused(self, status: u16, code: &str, part: &str) {
        let json = self.is(status).json();
        assert_eq!(json["code"], code, "{json}");
        assert!(json["message"].as_str().unwrap().contains(part), "{json}");
    }

    /// The body as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {}", self.text()))
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The bodies of the records.
    #[track_caller]
    pub fn bodies(&self) -> Vec<String> {
        let json = self.json();
        let records = json["records"].as_array().unwrap();
        records
            .iter()
            .map(|record| record["body"].as_str().unwrap_or_default().to_owned())
            .collect()
    }

    /// The headers.
    pub fn headers(&self) -> &BTreeMap<String, String> {
        &self.head.headers
    }
}
