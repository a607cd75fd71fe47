//! Random limited credentials send random requests to every operation of the OpenAPI document.
//!
//! Each seed runs in two stores that differ only in the events outside the query. Both must give the same answers, and no request
//! may change those events.

use std::collections::BTreeSet;

use fastrand::Rng;
use serde_json::{Value, json};

use super::permitted::{ask_for_link, token};
use super::{page, post, server};
use crate::support::client::{Client, encode};
use crate::support::openapi::document;

const SEEDS: u64 = 12;
const METHODS: [&str; 6] = ["get", "head", "put", "post", "patch", "delete"];
/// The operations that keep to a query. Every other one must be refused, also one that is added later.
const KEEP_TO_QUERY: [&str; 9] = [
    "delete /v1/access-tokens/{id}",
    "get /v1/access-tokens",
    "get /v1/streams/{stream}/events",
    "post /v1/access-tokens",
    "post /v1/links",
    "post /v1/streams/{stream}/erase",
    "post /v1/streams/{stream}/events",
    "post /v1/streams/{stream}/events/query",
    "put /v1/streams/{stream}/state",
];
/// Requests for each of them. The others get one.
const REQUESTS: usize = 10;
const TYPES: [&str; 2] = ["placed", "paid"];
const TAGS: [&str; 5] = [
    "tenant:ann",
    "tenant:bob",
    "order:1",
    "command:1",
    "command:2",
];
/// A part of all data that the credentials must not see.
const SECRET: &str = "secret";
/// Fields of answers that depend on the clock or on random numbers.
const VARYING: [&str; 9] = [
    "access_token",
    "access_tokens",
    "edition",
    "expires_at",
    "history",
    "link",
    "mark",
    "metadata",
    "timestamp",
];

/// What the events outside the query are like.
#[derive(Clone, Copy, PartialEq)]
enum Others {
    /// They have the types, tags and ids that requests name.
    Similar,
    Unrelated,
}

/// A token or a link.
#[derive(Clone)]
struct Credential {
    client: Client,
    link: Option<String>,
}

struct Run {
    rng: Rng,
    root: Client,
    permitted: Value,
    /// The first is that of the run. It has obtained the others.
    credentials: Vec<Credential>,
    answers: Vec<String>,
    succeeded: BTreeSet<String>,
}

fn matches(query: &Value, event: &Value) -> bool {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    list(query).iter().any(|item| {
        let types = list(&item["types"]);
        let has_tags = list(&item["tags"])
            .iter()
            .all(|tag| list(&event["tags"]).contains(tag));
        has_tags && (types.is_empty() || types.contains(&event["type"]))
    })
}

fn without_varying_fields(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| !VARYING.contains(&name.as_str()));
            fields.values_mut().for_each(without_varying_fields);
        }
        Value::Array(elements) => elements.iter_mut().for_each(without_varying_fields),
        _ => {}
    }
}

impl Run {
    async fn new(seed: u64, others: Others) -> Self {
        let permitted = match seed % 3 {
            0 => json!([{"tags": ["tenant:ann"]}]),
            1 => {
                json!([{"tags": ["tenant:ann"], "types": ["paid"]}, {"tags": ["tenant:bob", "order:1"]}])
            }
            _ => json!([{"types": ["placed"]}]),
        };
        let mut run = Self {
            rng: Rng::with_seed(seed),
            root: server().await,
            permitted,
            credentials: Vec::new(),
            answers: Vec::new(),
            succeeded: BTreeSet::new(),
        };
        run.fill_store(others).await;
        let credential = run.credential(seed).await;
        run.credentials.push(credential);
        run
    }

    async fn fill_store(&mut self, others: Others) {
        for number in 0..16 {
            let mut event = self.event();
            event["id"] = json!(format!("id-{number}"));
            if !matches(&self.permitted, &event) {
                event["data"] = json!(SECRET);
                if others == Others::Unrelated {
                    event =
                        json!({"type": "other", "id": format!("other-{number}"), "data": SECRET});
                }
            }
            post(&self.root, json!({"events": [event]})).await.is(200);
        }
        let root = &self.root;
        let durable = root.root("PUT", "/v1/stream/test-basin/s");
        durable.json(&json!(SECRET)).send().await.is(201);
        for kind in ["basins", "buckets"] {
            let feed = root.put(&format!("/{kind}/test-basin/feed"));
            feed.json(&json!({"history": true, "retention_policy": {"age": 604_800}}))
                .send()
                .await
                .is(200);
        }
        let edition = page(root, "").await["edition"].take();
        let state = json!({"name": "n", "query": self.permitted, "position": 0, "edition": edition, "data": SECRET});
        root.put("/streams/s/state")
            .json(&state)
            .send()
            .await
            .is(204);
    }

    async fn credential(&mut self, seed: u64) -> Credential {
        let client = match seed {
            0 => {
                return self.with_link(
                    &ask_for_link(&self.root, self.permitted.clone())
                        .await
                        .json(),
                );
            }
            1 => {
                token(
                    &self.root,
                    json!({"read_events": self.permitted, "ops": ["issue-access-token"]}),
                )
                .await
            }
            _ => {
                let mut scope = self.rights();
                scope["only_events"] = self.permitted.clone();
                token(&self.root, scope).await
            }
        };
        Credential { client, link: None }
    }

    fn with_link(&self, created: &Value) -> Credential {
        Credential {
            client: self.root.without_token(),
            link: Some(created["link"].as_str().unwrap().to_owned()),
        }
    }

    /// Most rights, or all of them.
    fn rights(&mut self) -> Value {
        let mut often = || self.rng.u8(..8) > 0;
        let groups = json!({
            "account": {"read": often(), "write": often()},
            "basin": {"read": true, "write": true},
            "stream": {"read": often(), "write": often()},
        });
        json!({"op_groups": groups, "erase": often()})
    }

    fn some_of(&mut self, names: &[&'static str], one_in: u8) -> Vec<&'static str> {
        let names = names.iter().copied();
        names.filter(|_| self.rng.u8(..one_in) == 0).collect()
    }

    fn event(&mut self) -> Value {
        let id = format!("id-{}", self.rng.u8(..24));
        json!({"type": self.rng.choice(TYPES), "tags": self.some_of(&TAGS, 2), "id": id, "data": 1})
    }

    fn query(&mut self) -> Value {
        match self.rng.u8(..6) {
            0 => json!([]),
            1 | 2 => self.permitted.clone(),
            3 => json!([{"tags": [self.rng.choice(TAGS)]}]),
            _ => (0..self.rng.u8(1..3))
                .map(|_| json!({"types": self.some_of(&TYPES, 3), "tags": self.some_of(&TAGS, 3)}))
                .collect(),
        }
    }

    /// The body for an operation: a random one if it keeps to a query, and otherwise the example of the document.
    async fn body(&mut self, name: &str, operation: &Value) -> Option<Value> {
        let content = &operation.get("requestBody")?["content"]["application/json"];
        let query = self.query();
        Some(match name.rsplit('/').next().unwrap() {
            "events" if self.rng.bool() => json!({"events": [self.event()]}),
            "events" => {
                let condition = json!({"fail_if_events_match": query, "after": self.rng.u8(..16)});
                json!({"events": [self.event()], "condition": condition})
            }
            "query" => json!({"query": query}),
            "state" => {
                let edition = page(&self.root, "").await["edition"].take();
                json!({"name": "n", "query": query, "position": 3, "edition": edition, "data": "of a tenant"})
            }
            "erase" if self.rng.u8(..4) == 0 => json!({"positions": [self.rng.u8(..16)]}),
            "erase" => json!({"query": query, "dry_run": self.rng.bool(), "confirm_all": true}),
            "links" if self.rng.bool() => json!({"basin": "test-basin", "prefix": ""}),
            "links" => json!({"basin": "test-basin", "prefix": "", "query": query}),
            "access-tokens" => {
                let mut scope = match self.rng.u8(..4) {
                    0 => json!({"ops": ["read"]}),
                    1 => json!({"read_events": query}),
                    _ => json!({"ops": ["read", "append"], "erase": true, "only_events": query}),
                };
                scope["basins"] = json!({"prefix": ""});
                scope["streams"] = json!({"prefix": ""});
                json!({"id": format!("issued-{}", self.answers.len()), "scope": scope})
            }
            _ => {
                let mut example = content.get("example").cloned().unwrap_or(json!({}));
                // No test may call the receiver in an example.
                for field in ["url", "webhook"] {
                    example.as_object_mut().map(|fields| fields.remove(field));
                }
                example
            }
        })
    }

    fn path(&mut self, template: &str, method: &str) -> String {
        let stream = self.rng.choice(["s", "s", "s", "$all"]).unwrap();
        let segments = template.split('/').map(|segment| match segment {
            "{basin}" | "{bucket}" => "test-basin",
            "{path}" => "test-basin/s",
            "{stream}" => stream,
            "{id}" => "spare",
            name if name.starts_with('{') => "s",
            fixed => fixed,
        });
        let path = segments.collect::<Vec<_>>().join("/");
        let parameters = match (method, template.rsplit('/').next().unwrap()) {
            ("get", "events") => {
                let option = self
                    .rng
                    .choice(["state=n", "backwards=true", "limit=3"])
                    .unwrap();
                format!("query={}&{option}", encode(&self.query().to_string()))
            }
            ("get", "records") => "seq_num=0".to_owned(),
            _ => String::new(),
        };
        format!("{path}?{parameters}")
    }

    async fn send(&mut self, method: &str, template: &str, operation: &Value) {
        let name = format!("{method} {template}");
        let index = self.rng.usize(..2 * self.credentials.len());
        let credential = self.credentials.get(index).unwrap_or(&self.credentials[0]);
        let Credential { client, link } = credential.clone();
        let mut path = self.path(template, method);
        if let Some(link) = link {
            path = format!("{path}&link={link}");
        }
        let body = self.body(&name, operation).await;
        let mut call = client
            .root(&method.to_uppercase(), &path)
            .header("s2-basin", "test-basin");
        if let Some(body) = &body {
            call = call.json(body);
        }
        // A random request need not be as documented.
        let response = call.open().await.unwrap();
        let status = response.status();
        let text = response.text().await.unwrap();
        assert!(!text.contains(SECRET), "{method} {path} {body:?}: {text}");
        assert!(
            !status.is_server_error(),
            "{method} {path} {body:?}: {text}"
        );

        let mut answer: Value = serde_json::from_str(&text).unwrap_or_default();
        if status.is_success() {
            self.adopt(&answer);
            self.succeeded.insert(name.clone());
        }
        for event in answer["events"].as_array().into_iter().flatten() {
            assert!(
                matches(&self.permitted, event),
                "{method} {path} {body:?}: {event}"
            );
        }
        without_varying_fields(&mut answer);
        // Messages have the ids of tokens, which each run chooses anew.
        answer
            .as_object_mut()
            .map(|fields| fields.remove("message"));
        self.answers.push(format!("{name}: {status} {answer}"));
    }

    /// Lets later requests use a token or link that was just created.
    fn adopt(&mut self, answer: &Value) {
        if let Some(text) = answer["access_token"].as_str() {
            let client = self.root.with_token(text);
            self.credentials.push(Credential { client, link: None });
        }
        if answer.get("link").is_some() {
            self.credentials.push(self.with_link(answer));
        }
    }

    /// Everything in the store that lies outside the query.
    async fn outside(&self) -> Vec<Value> {
        let mut outside = Vec::new();
        for stream in ["s", "$all"] {
            let read = self.root.get(&format!("/streams/{stream}/events"));
            let page = read.send().await.is(200).json();
            assert_eq!(page["has_more"], false);
            let events = page["events"].as_array().unwrap().iter();
            outside.extend(
                events
                    .filter(|event| !matches(&self.permitted, event))
                    .cloned(),
            );
        }
        for path in [
            "/v1/streams",
            "/v1/streams/s",
            "/v1/basins/test-basin",
            "/v1/stream/test-basin/s",
        ] {
            let read = self.root.root("GET", path).header("s2-basin", "test-basin");
            outside.push(read.send().await.is(200).json());
        }
        outside
    }

    /// Fails if an unlimited reader gets a state that a limited writer has saved.
    async fn check_state(&self) {
        let query = encode(&self.permitted.to_string());
        let page = page(&self.root, &format!("query={query}&state=n")).await;
        assert!(
            page.get("state")
                .is_none_or(|state| state["data"] == SECRET),
            "{page}"
        );
    }

    async fn try_every_operation(mut self) -> Self {
        let foreign = json!([{"tags": [SECRET]}]);
        for (id, query) in [("spare", &self.permitted), ("foreign", &foreign)] {
            let body = json!({"id": id, "scope": {"ops": ["read"], "only_events": query}});
            let issue = self.root.post("/access-tokens");
            issue.json(&body).send().await.is(201);
        }
        let wakes = self.root.put("/stream/test-basin/wakes");
        wakes.json(&json!([])).send().await.is(201);
        let spare = json!({"type": "pull-wake", "streams": ["test-basin/s"], "wake_stream": "test-basin/wakes"});
        let subscribe = self.root.put("/stream/__ds/subscriptions/spare");
        subscribe.json(&spare).send().await.is(201);
        let mut requests = Vec::new();
        for (template, item) in document()["paths"].as_object().unwrap() {
            for method in METHODS {
                let Some(operation) = item.get(method) else {
                    continue;
                };
                let keeps_to_query =
                    KEEP_TO_QUERY.contains(&format!("{method} {template}").as_str());
                let is_public = operation["security"] == json!([]);
                let count = if keeps_to_query {
                    REQUESTS
                } else {
                    usize::from(!is_public)
                };
                requests.extend(vec![(method, template, operation); count]);
            }
        }
        self.rng.shuffle(&mut requests);

        let before = self.outside().await;
        for (method, template, operation) in requests {
            self.send(method, template, operation).await;
            if template.ends_with("/state") {
                self.check_state().await;
            }
        }
        assert_eq!(self.outside().await, before);
        self
    }
}

#[apply(simulated_test!)]
async fn no_request_shows_or_changes_an_event_outside_the_query() {
    let mut succeeded = BTreeSet::new();
    for seed in 0..SEEDS {
        let similar = Run::new(seed, Others::Similar)
            .await
            .try_every_operation()
            .await;
        let unrelated = Run::new(seed, Others::Unrelated)
            .await
            .try_every_operation()
            .await;
        for (one, other) in similar.answers.iter().zip(&unrelated.answers) {
            assert_eq!(one, other, "seed {seed}");
        }
        succeeded.extend(similar.succeeded);
    }
    assert_eq!(succeeded, BTreeSet::from(KEEP_TO_QUERY.map(str::to_owned)));
}
