//! Links and tokens that are limited to a query.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use leat::store::Operation;
use leat::types::secret::SigningKey;
use leat::types::time::{Clock, rfc3339};
use serde_json::{Value, json};

use super::{ROOT, add, event, get, page, positions, post, server, servers};
use crate::fake_store::Fault;
use crate::support::client::{Answer, Call, Client, encode, unique};
use crate::support::openapi::document;

fn own_order() -> Value {
    json!([{"tags": ["order:1"]}, {"types": ["opened", "closed"]}])
}

/// A stream in which the events 0, 2 and 3 match `own_order`.
async fn shop() -> Client {
    let root = server().await;
    add(&root, "placed", &["order:1"]).await;
    add(&root, "placed", &["order:2", "secret"]).await;
    add(&root, "opened", &[]).await;
    add(&root, "paid", &["order:1", "card:7"]).await;
    root
}

pub(super) async fn issue(issuer: &Client, mut scope: Value) -> Answer {
    scope["basins"] = json!({"prefix": ""});
    scope["streams"] = json!({"prefix": ""});
    scope["access_tokens"] = json!({"prefix": ""});
    let body = json!({"id": unique("t"), "scope": scope});
    issuer.post("/access-tokens").json(&body).send().await
}

pub(super) async fn token(root: &Client, scope: Value) -> Client {
    let issued = issue(root, scope).await.is(201).json();
    root.with_token(issued["access_token"].as_str().unwrap())
}

pub(super) async fn ask_for_link(signer: &Client, query: Value) -> Answer {
    let body = json!({"basin": "test-basin", "prefix": "", "query": query});
    signer.post("/links").json(&body).send().await
}

fn sign(claims: &Value) -> String {
    let parts = [&json!({"alg": "EdDSA"}), claims];
    let signed = parts
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let signature = SigningKey::of_token(ROOT.as_bytes()).sign(signed.as_bytes());
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
}

/// A client that has a token, or else a link.
struct Reader {
    client: Client,
    link: String,
}

impl Reader {
    fn with_link(root: &Client, link: &str) -> Self {
        Self {
            client: root.without_token(),
            link: format!("&link={link}"),
        }
    }

    async fn with_new_link(signer: &Client, query: Value) -> Self {
        let created = ask_for_link(signer, query).await.is(201).json();
        Self::with_link(signer, created["link"].as_str().unwrap())
    }

    /// A link and a token for `own_order`.
    async fn both(root: &Client) -> [Self; 2] {
        let with_token = Self {
            client: token(root, json!({"read_events": own_order()})).await,
            link: String::new(),
        };
        [with_token, Self::with_new_link(root, own_order()).await]
    }

    fn call(&self, method: &str, path: &str, parameters: &str) -> Call {
        let path = format!("{path}?basin=test-basin{}&{parameters}", self.link);
        self.client.root(method, &path)
    }

    async fn read(&self, parameters: &str) -> Answer {
        self.call("GET", "/v1/streams/s/events", parameters)
            .send()
            .await
    }

    async fn positions(&self, parameters: &str) -> Vec<u64> {
        positions(&self.read(parameters).await.is(200).json())
    }
}

#[apply(simulated_test!)]
async fn a_read_gets_the_permitted_events_or_some_of_them() {
    let root = shop().await;
    for reader in Reader::both(&root).await {
        assert_eq!(reader.positions("").await, [0, 2, 3]);
        assert_eq!(reader.positions("query=[]&backwards=true").await, [3, 2, 0]);
        assert_eq!(reader.positions("tag=order:1&type=paid").await, [3]);
        assert_eq!(reader.positions("tag=card:7&tag=order:1").await, [3]);
        assert_eq!(reader.positions("type=opened").await, [2]);
        let posted = reader.call("POST", "/v1/streams/s/events/query", "");
        let posted = posted.json(&json!({"query": []})).send().await;
        assert_eq!(positions(&posted.is(200).json()), [0, 2, 3]);
    }
}

#[apply(simulated_test!)]
async fn a_query_that_could_match_other_events_is_refused() {
    let root = shop().await;
    for reader in Reader::both(&root).await {
        for query in [
            json!([{}]),
            json!([{"tags": ["order:2"]}]),
            json!([{"types": ["placed"]}]),
            json!([{"types": ["opened", "placed"]}]),
            json!([{"tags": ["order:1"]}, {"tags": ["secret"]}]),
        ] {
            let parameter = format!("query={}", encode(&query.to_string()));
            let follow = reader.call("GET", "/v1/streams/s/events", &parameter);
            let posted = reader.call("POST", "/v1/streams/s/events/query", "");
            for answer in [
                reader.read(&parameter).await,
                follow.header("accept", "text/event-stream").send().await,
                posted.json(&json!({"query": query})).send().await,
            ] {
                assert_eq!(answer.json()["reason"], "query_not_permitted");
                answer.refused(403, "permission_denied", "order:1");
            }
        }
    }
}

#[apply(simulated_test!)]
async fn a_follower_sees_only_its_own_events() {
    for index in 0..2 {
        let root = shop().await;
        let reader = &Reader::both(&root).await[index];
        let follow = reader.call("GET", "/v1/streams/s/events", "after=3&wait=5");
        let mut events = follow.events().await;
        add(&root, "paid", &["order:2"]).await;
        add(&root, "shipped", &["order:1"]).await;
        let pages = events.rest().await;
        let pages = pages.iter().filter(|event| event.name == "batch");
        let seen: Vec<_> = pages.flat_map(|page| positions(&page.json())).collect();
        assert_eq!(seen, [5]);
    }
}

#[apply(simulated_test!)]
async fn a_feed_shows_only_the_permitted_events() {
    let root = shop().await;
    let feed = root.put("/basins/test-basin/feed");
    feed.json(&json!({"history": true, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    for reader in Reader::both(&root).await {
        for parameters in ["", "prefix=s"] {
            let read = reader.call("GET", "/v1/streams/$all/events", parameters);
            let read = read.send().await.is(200);
            assert_eq!(positions(&read.json()).len(), 3, "{}", read.text());
            assert!(!read.text().contains("secret"), "{}", read.text());
            let records = reader.call("GET", "/v1/streams/$all/records", parameters);
            records.send().await.is(403);
        }
    }
}

#[apply(simulated_test!)]
async fn no_other_route_answers_with_stored_content() {
    let root = shop().await;
    let feed = root.put("/basins/test-basin/feed");
    feed.json(&json!({"history": true, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    let durable = root.root("PUT", "/v1/stream/test-basin/s");
    durable.json(&json!("secret")).send().await.is(201);
    for reader in Reader::both(&root).await {
        let mut answered = Vec::new();
        for (template, item) in document()["paths"].as_object().unwrap() {
            let path = template
                .replace("{basin}", "test-basin")
                .replace("{bucket}", "test-basin")
                .replace("{path}", "test-basin/s");
            let named = |segment| {
                if str::starts_with(segment, '{') {
                    "s"
                } else {
                    segment
                }
            };
            let path = path.split('/').map(named).collect::<Vec<_>>().join("/");
            for method in ["GET", "HEAD"] {
                if item.get(method.to_lowercase()).is_none() {
                    continue;
                }
                let answer = reader.call(method, &path, "").send().await;
                let stranger = Reader::with_link(&root, "none");
                let is_public = stranger.call(method, &path, "").send().await.status != 401;
                if answer.status < 400 && !is_public {
                    answered.push(template.as_str());
                }
            }
        }
        assert_eq!(answered, ["/v1/streams/{stream}/events"]);
        for path in ["/v1/streams/s/records", "/v1/stream/test-basin/s"] {
            let answer = reader.call("GET", path, "").send().await.is(403);
            assert!(answer.text().contains("/events"), "{}", answer.text());
        }
    }
}

#[apply(simulated_test!)]
async fn conditions_states_and_previews_need_the_whole_stream() {
    let root = shop().await;
    let scope = json!({"read_events": own_order(), "ops": ["append"], "erase": true});
    let client = token(&root, scope).await;
    add(&client, "viewed", &["order:1"]).await;
    let condition = json!({"fail_if_events_match": [{"tags": ["secret"]}]});
    post(
        &client,
        json!({"events": [event("a", &[])], "condition": condition}),
    )
    .await
    .refused(403, "permission_denied", "with a `condition`");

    let query = json!([{"tags": ["order:1"]}]);
    let edition = page(&root, "").await["edition"].take();
    let state =
        json!({"name": "n", "query": query, "position": 3, "edition": edition, "data": "secret"});
    client
        .put("/streams/s/state")
        .json(&state)
        .send()
        .await
        .is(403);
    root.put("/streams/s/state")
        .json(&state)
        .send()
        .await
        .is(204);
    assert_eq!(
        page(&root, "tag=order:1&state=n").await["state"]["data"],
        "secret"
    );
    let read = page(&client, "tag=order:1&state=n").await;
    assert_eq!((read.get("state"), positions(&read)), (None, vec![0, 3, 4]));

    let preview = json!({"query": [{"tags": ["order:2"]}], "dry_run": true});
    let preview = client.post("/streams/s/erase").json(&preview).send().await;
    assert!(!preview.is(200).text().contains("secret"));
}

#[apply(simulated_test!)]
async fn a_limited_token_passes_on_no_more_than_it_has() {
    let root = shop().await;
    let scope = json!({"read_events": own_order(), "ops": ["issue-access-token"]});
    let issuer = token(&root, scope).await;
    let wider = json!([{"types": ["placed"]}]);
    let narrower = json!([{"types": ["paid"], "tags": ["order:1"]}]);
    issue(&issuer, json!({"ops": ["read"]})).await.is(403);
    issue(&issuer, json!({"read_events": wider})).await.is(403);
    let issued = token(&issuer, json!({"read_events": narrower})).await;
    assert_eq!(positions(&page(&issued, "").await), [3]);
    let blind = token(&root, json!({"ops": ["issue-access-token"]})).await;
    issue(&blind, json!({"read_events": narrower}))
        .await
        .is(403);
    get(&blind, "").await.is(403);

    ask_for_link(&issuer, wider).await.is(403);
    let link = Reader::with_new_link(&issuer, narrower).await;
    assert_eq!(link.positions("").await, [3]);
    let whole = json!({"basin": "test-basin", "stream": "s"});
    let created = issuer
        .post("/links")
        .json(&whole)
        .send()
        .await
        .is(201)
        .json();
    let link = Reader::with_link(&root, created["link"].as_str().unwrap());
    assert_eq!(link.positions("").await, [0, 2, 3]);
    link.call("GET", "/v1/streams/s/records", "")
        .send()
        .await
        .is(403);

    let listed = root.get("/access-tokens").send().await.is(200).json();
    let scopes = listed["access_tokens"].as_array().unwrap().iter();
    let own = scopes.filter(|listed| listed["scope"]["read_events"] == own_order());
    assert_eq!(own.count(), 1);
}

#[apply(simulated_test!)]
async fn a_limit_that_would_not_limit_is_refused() {
    let root = shop().await;
    for (query, part) in [
        (json!([]), "would permit all events"),
        (
            json!([{"tags": ["a"]}, {"tags": []}]),
            "would permit all events",
        ),
        (
            json!([{"tags": ["a"], "stream": "s"}]),
            "cannot name a `stream`",
        ),
        (json!([{"tags": [""]}]), "tag must be"),
    ] {
        let issued = issue(&root, json!({"read_events": query})).await;
        issued.refused(422, "invalid", part);
        let issued = issue(&root, json!({"ops": ["read"], "only_events": query})).await;
        issued.refused(422, "invalid", part);
        ask_for_link(&root, query)
            .await
            .refused(422, "invalid", part);
    }
    let scope = json!({"read_events": own_order(), "op_groups": {"stream": {"read": true}}});
    issue(&root, scope)
        .await
        .refused(422, "invalid", "takes the place of `read`");
    issue(&root, json!({"ops": ["read"], "only_events": null}))
        .await
        .refused(400, "bad_json", "`scope.only_events`: it is null");
    let scope = json!({"read_events": own_order(), "only_events": own_order()});
    issue(&root, scope)
        .await
        .refused(422, "invalid", "remove `read_events`");
    ask_for_link(&root, Value::Null)
        .await
        .refused(422, "invalid", "`query` is null");
    let long: Vec<_> = (0..200)
        .map(|order| json!({"tags": [format!("order:{order:030}")]}))
        .collect();
    ask_for_link(&root, json!(long))
        .await
        .refused(422, "invalid", "shorten its `query`");
}

#[apply(simulated_test!)]
async fn a_self_signed_link_has_a_form_that_earlier_releases_refuse() {
    let root = shop().await;
    let exp = 9_000_000_000_u64;
    let events = json!({"basin": "test-basin", "stream": "s", "query": own_order()});
    let signed = Reader::with_link(
        &root,
        &sign(&json!({"events": events, "exp": exp, "iat": 1})),
    );
    assert_eq!(signed.positions("").await, [0, 2, 3]);
    signed
        .call("GET", "/v1/streams/t/events", "")
        .send()
        .await
        .is(403);

    // They would read everything with these claims.
    for (name, value) in [
        ("events", &events),
        ("query", &own_order()),
        ("tag", &json!("order:1")),
        ("read_events", &own_order()),
        ("only_events", &own_order()),
        ("tenant", &json!("ann")),
        ("query", &Value::Null),
        ("events", &Value::Null),
    ] {
        let claims = json!({"basin": "test-basin", "stream": "s", name: value, "exp": exp});
        let refused = Reader::with_link(&root, &sign(&claims)).read("").await;
        refused.refused(401, "authn", "to limit it to a query");
    }
    let created = ask_for_link(&root, own_order()).await.json();
    let claims = created["link"].as_str().unwrap().split('.').nth(1).unwrap();
    let claims: Value =
        serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(claims).unwrap()).unwrap();
    assert_eq!(claims.get("basin"), None);
}

#[apply(simulated_test!)]
async fn a_link_may_have_the_claims_that_libraries_add() {
    let root = shop().await;
    let now = Clock::system().now_ms() / 1_000;
    let mut claims = json!({
        "basin": "test-basin", "stream": "s", "exp": now + 900,
        "iss": "shop", "sub": "ann", "aud": ["leat"], "jti": "7", "iat": now, "nbf": now + 5,
    });
    let reader = Reader::with_link(&root, &sign(&claims));
    assert_eq!(reader.positions("").await, [0, 1, 2, 3]);

    claims["nbf"] = json!(now + 600);
    let reader = Reader::with_link(&root, &sign(&claims));
    reader.read("").await.refused(401, "authn", "not valid yet");
    tokio::time::sleep(Duration::from_secs(600)).await;
    reader.read("").await.is(200);
}

#[apply(simulated_test!)]
async fn a_link_signs_no_other_link() {
    let root = shop().await;
    let reader = Reader::with_new_link(&root, own_order()).await;
    let request = reader.call("POST", "/v1/links", "");
    let body = json!({"basin": "test-basin", "stream": "s"});
    let refused = request.json(&body).send().await;
    refused.refused(403, "permission_denied", "not to sign links");
}

#[apply(simulated_test!)]
async fn read_events_beside_a_right_to_write_gets_a_warning() {
    let root = shop().await;
    for (mut scope, has_warning) in [
        (json!({}), false),
        (
            json!({"ops": ["list-streams", "issue-access-token"]}),
            false,
        ),
        (json!({"ops": ["append"]}), true),
        (json!({"ops": ["delete-stream"]}), true),
        (json!({"op_groups": {"stream": {"write": true}}}), true),
        (json!({"erase": true}), true),
    ] {
        scope["read_events"] = own_order();
        let issued = issue(&root, scope.clone()).await.is(201).json();
        assert_eq!(issued.get("warning").is_some(), has_warning, "{scope}");
    }
    let scope = json!({"only_events": own_order(), "ops": ["append"]});
    assert_eq!(
        issue(&root, scope).await.is(201).json().get("warning"),
        None
    );
}

/// A token for `own_order` that expires in a minute, and its `expires_at`.
async fn short_lived_token(root: &Client) -> (Client, String) {
    let expires_at = rfc3339((Clock::system().now_ms() / 1_000 + 60) * 1_000);
    let scope =
        json!({"basins": {"prefix": ""}, "streams": {"prefix": ""}, "read_events": own_order()});
    let body = json!({"id": "short", "expires_at": expires_at, "scope": scope});
    let issued = root.post("/access-tokens").json(&body).send().await;
    let issued = issued.is(201).json();
    let client = root.with_token(issued["access_token"].as_str().unwrap());
    (client, expires_at)
}

#[apply(simulated_test!)]
async fn a_link_expires_no_later_than_its_token() {
    let root = shop().await;
    let (signer, expires_at) = short_lived_token(&root).await;
    let created = ask_for_link(&signer, own_order()).await.is(201).json();
    assert_eq!(created["expires_at"], expires_at);
}

#[apply(simulated_test!)]
async fn a_follower_ends_with_its_token_although_the_store_does_not_return_that() {
    for fault in [Fault::Unavailable, Fault::Hang] {
        let (store, [root, _]) = servers().await;
        add(&root, "placed", &["order:1"]).await;
        let (client, _) = short_lived_token(&root).await;
        let follow = client.get("/streams/s/events");
        let follow = follow.header("accept", "text/event-stream");
        let response = follow.open().await.unwrap();
        assert_eq!(response.status(), 200);
        store.inject(Operation::Get, "tokens/", usize::MAX, fault);
        let body = tokio::time::timeout(Duration::from_secs(61), response.bytes()).await;
        assert!(body.expect("the response has ended").is_err());
    }
}
