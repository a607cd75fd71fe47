//! Sends the steps of the table to one process. The top of `operations.yaml` explains their notation.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::Body;
use http::HeaderName;
use prost::encoding::bytes::encode as encode_field;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::api::{Auth, RootToken};
use crate::engine::JournalOptions;
use crate::process::ProcessKind;
use crate::store::SimulatedBucket;
use crate::tests::recovery::server::{BASIN, LARGE_RECORD_BYTES, SERVER, Server};
use crate::tests::recovery::table::commands::{self, BACKUP_PREFIX};
use crate::tests::recovery::table::reply::{Reply, SESSION_TYPE};
use crate::tests::recovery::table::rows::TABLE;

const ROOT_TOKEN: &str = "root-token-of-the-table-test";
/// Ends a request that hangs, so that the other trials still run.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// The latest value of each top-level field of the responses.
pub(super) type Variables = BTreeMap<String, String>;

pub(super) struct Client {
    server: Server,
    bucket: SimulatedBucket,
    pub(super) variables: Variables,
}

impl Client {
    /// Starts a process, and returns its client.
    pub(super) fn start(
        bucket: &SimulatedBucket,
        process: ProcessKind,
        variables: Variables,
    ) -> Self {
        let auth = Auth::Token(RootToken::new(ROOT_TOKEN).unwrap());
        let journal = (process == SERVER).then(JournalOptions::default);
        let server = Server::open(bucket, process, journal, auth);
        Self {
            server,
            bucket: bucket.clone(),
            variables,
        }
    }

    /// Runs steps that must succeed.
    pub(super) async fn run(&mut self, steps: &[String]) -> Result<(), String> {
        for step in expand(steps) {
            if let Some(secs) = step.strip_prefix("WAIT ") {
                sleep(Duration::from_secs_f64(secs.parse().unwrap())).await;
            } else if step == "LOSE STORE" {
                self.bucket.lose(|key| !key.starts_with(BACKUP_PREFIX));
            } else if let Some(prefix) = step.strip_prefix("LOSE ") {
                self.bucket.lose(|key| key.starts_with(prefix));
            } else {
                require_success(&step, &self.send(&step).await)?;
            }
        }
        Ok(())
    }

    /// Sends requests that may get any status.
    pub(super) async fn send_all(&mut self, steps: &[String]) -> Vec<Reply> {
        let mut replies = Vec::new();
        for step in expand(steps) {
            replies.push(self.send(&step).await);
        }
        replies
    }

    pub(super) async fn send(&mut self, step: &str) -> Reply {
        if commands::is_command(step) {
            return Reply::of_command(commands::run(step, &self.bucket).await);
        }
        if step == "START" {
            let opened = commands::open(&self.bucket, SERVER.open_mode()).await;
            *self = Self::start(&self.bucket, SERVER, self.variables.clone());
            return Reply::of_command(opened.map(|()| Value::Null));
        }
        let mut step = step.split(" => ").next().unwrap().to_owned();
        for (name, value) in &self.variables {
            step = step.replace(&format!("<{name}>"), value);
        }
        let request = parse_request(&step);
        let reply = Box::pin(async { Reply::read(self.server.respond(request).await).await });
        let Ok(reply) = timeout(RESPONSE_TIMEOUT, reply).await else {
            return Reply::broken_off("no response");
        };
        for (name, value) in reply.body.as_object().into_iter().flatten() {
            if value.is_string() || value.is_number() {
                let text = value.to_string().trim_matches('"').to_owned();
                self.variables.insert(name.clone(), text);
            }
        }
        reply.without_varying_fields()
    }
}

/// Checks that a step has got the status that it names, or else any status below 400.
pub(super) fn require_success(step: &str, reply: &Reply) -> Result<(), String> {
    match step.split_once(" => ") {
        Some((_, status)) if status.parse() == Ok(reply.status) => Ok(()),
        None if reply.status < 400 => Ok(()),
        _ => Err(format!("`{step}` got {reply:?}")),
    }
}

/// Replaces scripts and repetitions by their steps.
fn expand(steps: &[String]) -> Vec<String> {
    let mut expanded = Vec::new();
    for step in steps {
        if let Some(script) = TABLE.scripts.get(step) {
            expanded.extend(expand(script));
        } else if let Some((count, step)) = step.split_once(" times ") {
            let once = expand(&[step.to_owned()]);
            for number in 0..count.parse::<u32>().unwrap() {
                expanded.extend(
                    once.iter()
                        .map(|step| step.replace("<n>", &number.to_string())),
                );
            }
        } else {
            expanded.push(step.clone());
        }
    }
    expanded
}

fn parse_request(step: &str) -> http::Request<Body> {
    let (head, body) = step.split_at(step.find(['{', '[']).unwrap_or(step.len()));
    let mut lines = head.split(" | ").map(str::trim);
    let (method, path) = lines.next().unwrap().split_once(' ').expect(step);
    let mut body = body
        .replace("<large>", &"x".repeat(LARGE_RECORD_BYTES))
        .into_bytes();
    if method == "POST" && head.contains(SESSION_TYPE) {
        body = session_frame(&body);
    }
    let mut request = http::Request::builder()
        .method(method)
        .uri(path)
        .version(http::Version::HTTP_2)
        .header("host", "localhost")
        .header("authorization", format!("Bearer {ROOT_TOKEN}"))
        .header("s2-basin", BASIN)
        .header("content-type", "application/json")
        .body(Body::from(body))
        .expect(step);
    for line in lines {
        let (name, value) = line.split_once('=').expect(step);
        let name: HeaderName = name.parse().unwrap();
        request.headers_mut().insert(name, value.parse().unwrap());
    }
    request
}

/// Encodes the input of an append session for one record.
fn session_frame(body: &[u8]) -> Vec<u8> {
    let mut record = Vec::new();
    encode_field(3, &body.to_vec(), &mut record);
    let mut flag_and_input = vec![0];
    encode_field(1, &record, &mut flag_and_input);
    let length = u32::try_from(flag_and_input.len()).unwrap().to_be_bytes();
    [&length[1..], &flag_and_input[..]].concat()
}
