//! Access tokens and signed links.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::client::{Answer, Client, encode, unique};
use crate::support::server::{Server, ServerOptions};

const ROOT: &str = "0123456789abcdef";
const BASIN: &str = "token-basin";

/// Every operation of the S2 API.
const OPERATIONS: [&str; 24] = [
    "list-basins",
    "create-basin",
    "delete-basin",
    "reconfigure-basin",
    "get-basin-config",
    "issue-access-token",
    "revoke-access-token",
    "list-access-tokens",
    "list-streams",
    "create-stream",
    "delete-stream",
    "get-stream-config",
    "reconfigure-stream",
    "check-tail",
    "append",
    "read",
    "trim",
    "fence",
    "account-metrics",
    "basin-metrics",
    "stream-metrics",
    "list-locations",
    "get-default-location",
    "set-default-location",
];

/// A server with a root token.
struct Closed {
    server: Server,
    root: Client,
}

impl Closed {
    async fn start() -> Self {
        let token = [("LEAT_ROOT_TOKEN".to_owned(), ROOT.to_owned())];
        let server = ServerOptions::on("memory:").variables(&token).start();
        let root = Client::on(&server, BASIN).with_token(ROOT);
        root.create_basin(json!({})).await;
        Self { server, root }
    }

    /// A client with a new token of this scope.
    async fn client(&self, scope: Value) -> Client {
        self.root
            .with_token(&issue(&self.root, json!({"id": unique("t"), "scope": scope})).await)
    }

    /// A client that may use these operations on everything.
    async fn with_operations(&self, operations: &[&str]) -> Client {
        self.client(everywhere(json!({"ops": operations}))).await
    }
}

/// Adds all basins, streams and tokens to a scope.
fn everywhere(mut scope: Value) -> Value {
    for names in ["basins", "streams", "access_tokens"] {
        scope[names] = json!({"prefix": ""});
    }
    scope
}

async fn try_issue(client: &Client, token: Value) -> Answer {
    client.post("/access-tokens").json(&token).send().await
}

async fn issue(client: &Client, token: Value) -> String {
    let answer = try_issue(client, token).await.is(201).json();
    answer["access_token"].as_str().expect("a token").to_owned()
}

/// Requests, and the operations that each needs. Later ones use what earlier ones have created.
fn requests() -> Vec<(&'static str, &'static str, Value, &'static [&'static str])> {
    let trim = json!({"records": [{"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\0"}]});
    let fence = json!({"records": [{"headers": [["", "fence"]], "body": "f"}]});
    let token = json!({"id": "issued", "scope": {"ops": ["read"]}});
    vec![
        ("GET", "/v1/basins", Value::Null, &["list-basins"]),
        (
            "POST",
            "/v1/basins",
            json!({"basin": "second-basin"}),
            &["create-basin"],
        ),
        (
            "GET",
            "/v1/basins/second-basin",
            Value::Null,
            &["get-basin-config"],
        ),
        (
            "PUT",
            "/v1/basins/second-basin",
            json!({}),
            &["create-basin", "reconfigure-basin"],
        ),
        (
            "PATCH",
            "/v1/basins/second-basin",
            json!({}),
            &["reconfigure-basin"],
        ),
        (
            "DELETE",
            "/v1/basins/second-basin",
            Value::Null,
            &["delete-basin"],
        ),
        (
            "POST",
            "/v1/access-tokens",
            token,
            &["issue-access-token", "read"],
        ),
        (
            "GET",
            "/v1/access-tokens",
            Value::Null,
            &["list-access-tokens"],
        ),
        (
            "DELETE",
            "/v1/access-tokens/issued",
            Value::Null,
            &["revoke-access-token"],
        ),
        ("GET", "/v1/locations", Value::Null, &["list-locations"]),
        (
            "GET",
            "/v1/locations/default",
            Value::Null,
            &["get-default-location"],
        ),
        (
            "PUT",
            "/v1/locations/default",
            json!("local"),
            &["set-default-location"],
        ),
        ("GET", "/metrics", Value::Null, &["account-metrics"]),
        (
            "GET",
            "/v1/metrics?set=active-basins&start=0&end=9",
            Value::Null,
            &["account-metrics"],
        ),
        (
            "GET",
            "/v1/metrics/token-basin?set=append-ops&start=0&end=9",
            Value::Null,
            &["basin-metrics"],
        ),
        (
            "GET",
            "/v1/metrics/token-basin/s?set=storage&start=0&end=9",
            Value::Null,
            &["stream-metrics"],
        ),
        (
            "POST",
            "/v1/streams",
            json!({"stream": "s"}),
            &["create-stream"],
        ),
        ("GET", "/v1/streams", Value::Null, &["list-streams"]),
        ("GET", "/v1/streams/s", Value::Null, &["get-stream-config"]),
        (
            "PUT",
            "/v1/streams/s",
            json!({}),
            &["create-stream", "reconfigure-stream"],
        ),
        ("PATCH", "/v1/streams/s", json!({}), &["reconfigure-stream"]),
        (
            "POST",
            "/v1/streams/s/records",
            json!({"records": [{"body": "x"}]}),
            &["append"],
        ),
        ("POST", "/v1/streams/s/records", trim, &["append", "trim"]),
        ("POST", "/v1/streams/s/records", fence, &["append", "fence"]),
        (
            "GET",
            "/v1/streams/s/records?seq_num=0",
            Value::Null,
            &["read"],
        ),
        (
            "GET",
            "/v1/streams/s/records/tail",
            Value::Null,
            &["check-tail"],
        ),
        (
            "POST",
            "/v1/links",
            json!({"basin": BASIN, "stream": "s"}),
            &["read"],
        ),
        ("DELETE", "/v1/streams/s", Value::Null, &["delete-stream"]),
        ("PUT", "/ds/bucket", Value::Null, &["create-basin"]),
        ("GET", "/ds/bucket", Value::Null, &["get-basin-config"]),
        ("PUT", "/ds/bucket/s", Value::Null, &["create-stream"]),
        (
            "PUT",
            "/ds/bucket/t",
            json!([1]),
            &["create-stream", "append"],
        ),
        ("GET", "/ds/bucket/streams", Value::Null, &["list-streams"]),
        ("POST", "/ds/bucket/t", json!([2]), &["append"]),
        ("GET", "/ds/bucket/t", Value::Null, &["read"]),
        ("HEAD", "/ds/bucket/t", Value::Null, &["check-tail"]),
        (
            "PUT",
            "/ds/bucket/t/snapshot/0000000000000001",
            json!({}),
            &["trim"],
        ),
        ("GET", "/ds/bucket/t/snapshot", Value::Null, &["read"]),
        ("GET", "/ds/bucket/t/bootstrap", Value::Null, &["read"]),
        ("DELETE", "/ds/bucket/t", Value::Null, &["delete-stream"]),
        ("DELETE", "/ds/bucket/s", Value::Null, &["delete-stream"]),
        ("DELETE", "/ds/bucket", Value::Null, &["delete-basin"]),
        (
            "PUT",
            "/v1/stream/any/path",
            Value::Null,
            &["create-stream"],
        ),
        ("GET", "/v1/stream/any/path", Value::Null, &["read"]),
    ]
}

#[tokio::test]
async fn each_request_needs_its_operations() {
    let closed = Closed::start().await;
    for (method, path, body, needed) in requests() {
        let send = async |client: &Client| {
            let call = client.root(method, path).header("s2-basin", BASIN);
            if body.is_null() {
                call.send().await
            } else {
                call.json(&body).send().await
            }
        };
        for missing in needed {
            let others: Vec<_> = OPERATIONS
                .into_iter()
                .filter(|name| name != missing)
                .collect();
            let answer = send(&closed.with_operations(&others).await).await;
            assert_eq!(
                answer.status,
                403,
                "{method} {path} without `{missing}`: {}",
                answer.text()
            );
            assert!(
                method == "HEAD" || answer.text().contains("permission_denied"),
                "{}",
                answer.text()
            );
        }
        let answer = send(&closed.with_operations(needed).await).await;
        assert!(
            answer.status < 400,
            "{method} {path} with {needed:?}: {} {}",
            answer.status,
            answer.text()
        );
    }
}

/// Every request on the reference page exists and needs the operations that the page names.
#[tokio::test]
async fn the_reference_names_the_operations_of_each_request() {
    let page = std::fs::read_to_string("docs/streams/s2-api.md").expect("the page exists");
    let closed = Closed::start().await;
    let nothing = closed.with_operations(&["list-basins"]).await;
    let mut checked = 0;
    for row in page
        .lines()
        .filter(|line| line.contains("` | `") && line.contains("/v1/"))
    {
        let mut quoted = row.split('`').skip(1).step_by(2);
        let (method, path) = quoted
            .next()
            .and_then(|request| request.split_once(' '))
            .expect("a request");
        let needed = quoted.next().expect("an operation");
        checked += 1;
        if needed == "list-basins" {
            continue;
        }
        let path = path
            .replace("{basin}", BASIN)
            .replace("{stream}", "s")
            .replace("{id}", "t");
        let body = match (method, path.as_str()) {
            ("POST", "/v1/basins") => json!({"basin": "other-basin"}),
            ("POST", "/v1/streams") => json!({"stream": "s"}),
            ("POST", "/v1/access-tokens") => json!({"id": "t", "scope": {"ops": ["read"]}}),
            ("PUT", "/v1/locations/default") => json!("local"),
            _ => json!({}),
        };
        let call = nothing
            .root(method, &path)
            .header("s2-basin", BASIN)
            .json(&body);
        let answer = call.send().await;
        assert!(OPERATIONS.contains(&needed), "{row}");
        assert_eq!(answer.status, 403, "{row}: {}", answer.text());
    }
    assert_eq!(checked, 24);
}

#[tokio::test]
async fn a_token_is_limited_to_its_basins_and_streams() {
    let closed = Closed::start().await;
    for stream in ["a/1", "a/2", "b/1"] {
        closed.root.stream(stream).await;
    }
    let all = json!({"account": {"read": true, "write": true}, "basin": {"read": true, "write": true},
        "stream": {"read": true, "write": true}});
    let scope = |basins: Value, streams: Value| json!({"basins": basins, "streams": streams, "op_groups": all});
    let streams = async |client: &Client, query: &str| {
        let page = client
            .get(&format!("/streams?{query}"))
            .send()
            .await
            .is(200)
            .json();
        let names = page["streams"].as_array().expect("streams").iter();
        names
            .map(|stream| stream["name"].as_str().expect("a name").to_owned())
            .collect::<Vec<_>>()
    };

    let client = closed
        .client(scope(json!({"exact": BASIN}), json!({"prefix": "a/"})))
        .await;
    assert_eq!(streams(&client, "").await, ["a/1", "a/2"]);
    assert_eq!(streams(&client, "start_after=a/1").await, ["a/2"]);
    assert!(streams(&client, "prefix=b").await.is_empty());
    client.append_bodies("a/1", &["x"]).await;
    client.read("b/1", "seq_num=0").await.refused(
        403,
        "permission_denied",
        "stream `b/1` of basin `token-basin`",
    );
    client
        .post("/streams")
        .json(&json!({"stream": "c"}))
        .send()
        .await
        .refused(403, "permission_denied", "`c`");
    let basins = client.get("/basins").send().await.is(200).json();
    assert_eq!(basins["basins"].as_array().expect("basins").len(), 1);

    let one = closed
        .client(scope(json!({"prefix": "token-"}), json!({"exact": "a/2"})))
        .await;
    assert_eq!(streams(&one, "").await, ["a/2"]);
    assert!(streams(&one, "start_after=a/2").await.is_empty());

    let other = closed
        .client(scope(
            json!({"exact": "other-basin"}),
            json!({"prefix": ""}),
        ))
        .await;
    other
        .get("/streams")
        .send()
        .await
        .refused(403, "permission_denied", "basin `token-basin`");
    assert_eq!(
        other.get("/basins").send().await.is(200).json()["basins"],
        json!([])
    );
}

#[tokio::test]
async fn stream_names_get_the_prefix_of_the_token() {
    let closed = Closed::start().await;
    let scope = everywhere(json!({"op_groups": {"basin": {"read": true, "write": true},
        "stream": {"read": true, "write": true}}}));
    let tenant = json!({"id": "tenant", "auto_prefix_streams": true, "scope": with(&scope, "streams", "t1/")});
    let tenant = closed.root.with_token(&issue(&closed.root, tenant).await);
    tenant.stream("chat").await;
    tenant.append_bodies("chat", &["hello"]).await;
    assert_eq!(closed.root.read_all("t1/chat").await, ["hello"]);
    closed.root.stream("t2/chat").await;
    let page = tenant.get("/streams?prefix=ch").send().await.is(200).json();
    assert_eq!(page["streams"].as_array().expect("streams").len(), 1);
    assert_eq!(page["streams"][0]["name"], "chat");
    let ensured = tenant.put("/streams/chat").send().await.is(200).json();
    assert_eq!(ensured["name"], "chat");
    tenant
        .read(&"x".repeat(512), "seq_num=0")
        .await
        .refused(400, "bad_path", "prefix `t1/`");
}

/// The scope with another prefix.
fn with(scope: &Value, names: &str, prefix: &str) -> Value {
    let mut scope = scope.clone();
    scope[names] = json!({"prefix": prefix});
    scope
}

#[tokio::test]
async fn a_token_cannot_issue_one_that_permits_more() {
    let closed = Closed::start().await;
    let scope = everywhere(json!({"ops": ["issue-access-token", "list-access-tokens", "read"]}));
    let scope = with(&with(&scope, "streams", "a/"), "access_tokens", "team/");
    let soon = "2200-01-01T00:00:00Z";
    let issuer = json!({"id": "issuer", "scope": scope, "expires_at": "2100-01-01T00:00:00Z"});
    let issuer = closed.root.with_token(&issue(&closed.root, issuer).await);
    let reader = with(
        &with(&json!({"ops": ["read"]}), "basins", ""),
        "streams",
        "a/b",
    );
    let token = |id: &str, scope: &Value| json!({"id": id, "scope": scope});
    issue(&issuer, token("team/1", &reader)).await;
    let denied = async |token: Value, part: &str| {
        try_issue(&issuer, token)
            .await
            .refused(403, "permission_denied", part);
    };
    denied(token("other", &reader), "access token `other`").await;
    denied(
        token("team/2", &with(&reader, "streams", "")),
        "permit more",
    )
    .await;
    denied(token("team/2", &json!({"ops": ["append"]})), "permit more").await;
    denied(
        json!({"id": "team/2", "scope": reader, "expires_at": soon}),
        "expire later",
    )
    .await;

    let listed = issuer.get("/access-tokens").send().await.is(200).json();
    assert_eq!(listed["access_tokens"].as_array().expect("tokens").len(), 1);
    assert_eq!(
        listed["access_tokens"][0]["expires_at"], "2100-01-01T00:00:00Z",
        "that of the issuer"
    );
    try_issue(&issuer, token("team/1", &reader)).await.refused(
        409,
        "resource_already_exists",
        "`team/1`",
    );
}

#[tokio::test]
async fn a_revoked_token_is_refused() {
    let closed = Closed::start().await;
    let scope = everywhere(json!({"ops": ["list-basins"]}));
    let revoked = issue(&closed.root, json!({"id": "a/é", "scope": scope})).await;
    let client = closed.root.with_token(&revoked);
    client.get("/basins").send().await.is(200);
    let path = format!("/access-tokens/{}", encode("a/é"));
    closed.root.delete(&path).send().await.is(204);
    client
        .get("/basins")
        .send()
        .await
        .refused(401, "authn", "revoked");
    closed
        .root
        .delete(&path)
        .send()
        .await
        .refused(404, "access_token_not_found", "`a/é`");
    // Its id can be used again, but not its text.
    issue(&closed.root, json!({"id": "a/é", "scope": scope})).await;
    client
        .get("/basins")
        .send()
        .await
        .refused(401, "authn", "revoked");
    let log = closed.server.log();
    assert!(!log.contains(&revoked) && !log.contains(ROOT), "{log}");
}

#[tokio::test]
async fn a_link_permits_to_read_one_stream_without_headers() {
    let closed = Closed::start().await;
    closed.root.stream("order/7").await;
    closed.root.stream("order/8").await;
    closed.root.append_bodies("order/7", &["paid"]).await;
    let scope = everywhere(json!({"ops": ["read", "check-tail", "append"]}));
    let token = issue(&closed.root, json!({"id": "shop", "scope": scope})).await;
    let browser = Client::on(&closed.server, BASIN);
    for signer in [closed.root.clone(), closed.root.with_token(&token)] {
        let link = async |body: Value| {
            let created = signer
                .post("/links")
                .json(&body)
                .send()
                .await
                .is(201)
                .json();
            created["link"].as_str().expect("a link").to_owned()
        };
        let one = link(json!({"basin": BASIN, "stream": "order/7", "expires_in": 60})).await;
        let url = |stream: &str, link: &str| {
            format!(
                "/v1/streams/{}/records?basin={BASIN}&seq_num=0&link={link}",
                encode(stream)
            )
        };
        let mut events = browser.root("GET", &url("order/7", &one)).events().await;
        assert!(events.next().await.expect("an event").data.contains("paid"));
        browser
            .root("GET", &url("order/8", &one))
            .send()
            .await
            .refused(403, "permission_denied", "`order/8`");
        let several = link(json!({"basin": BASIN, "prefix": "order/"})).await;
        browser
            .root("GET", &url("order/8", &several))
            .send()
            .await
            .is(416);

        let body = json!({"records": [{"body": "forged"}]});
        let append = browser
            .root("POST", &url("order/7", &one))
            .json(&body)
            .send()
            .await;
        append.refused(403, "permission_denied", "only permits to read");
        browser
            .root("GET", &format!("/v1/basins?link={one}"))
            .send()
            .await
            .refused(403, "permission_denied", "");
        let mut forged = one.clone();
        let last = forged.pop();
        forged.push(if last == Some('A') { 'B' } else { 'A' });
        browser
            .root("GET", &url("order/7", &forged[..forged.len() - 2]))
            .send()
            .await
            .refused(401, "authn", "link");
        assert!(!closed.server.log().contains(&one[one.len() - 20..]));
    }
    let short = json!({"basin": BASIN, "stream": "order/7", "expires_in": 1});
    let short = closed
        .root
        .post("/links")
        .json(&short)
        .send()
        .await
        .is(201)
        .json();
    let url = format!(
        "/v1/streams/order%2F7/records?basin={BASIN}&seq_num=0&link={}",
        short["link"].as_str().expect("a link")
    );
    tokio::time::sleep(Duration::from_secs(2)).await;
    browser
        .root("GET", &url)
        .send()
        .await
        .refused(401, "authn", "expired");
    for (body, part) in [
        (json!({"basin": BASIN}), "either `stream` or `prefix`"),
        (
            json!({"basin": BASIN, "stream": "s", "expires_in": 0}),
            "`expires_in`",
        ),
    ] {
        closed
            .root
            .post("/links")
            .json(&body)
            .send()
            .await
            .refused(422, "invalid", part);
    }
}
