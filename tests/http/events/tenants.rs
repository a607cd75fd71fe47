//! Tokens with `only_events`, with which tenants share a stream.

use serde_json::{Value, json};

use super::permitted::{ask_for_link, issue, token};
use super::{EVENTS, add, event, get, page, positions, post, server};
use crate::support::client::{Answer, Client, encode, unique};

fn of_tenant(name: &str) -> Value {
    json!([{"tags": [format!("tenant:{name}")]}])
}

/// A client with every right, within a query.
async fn limited(root: &Client, query: Value) -> Client {
    let all = json!({"read": true, "write": true});
    let groups = json!({"account": all, "basin": all, "stream": all});
    let scope = json!({"op_groups": groups, "erase": true, "only_events": query});
    token(root, scope).await
}

/// The root, Ann and Bob. Event 0 is Ann's, and event 1 is Bob's.
async fn tenants() -> [Client; 3] {
    let root = server().await;
    let ann = limited(&root, of_tenant("ann")).await;
    let bob = limited(&root, of_tenant("bob")).await;
    for (client, name) in [(&ann, "ann"), (&bob, "bob")] {
        let moved =
            json!({"type": "moved", "tags": [format!("tenant:{name}"), "command:1"], "data": name});
        post(client, json!({"events": [moved]})).await.is(200);
    }
    [root, ann, bob]
}

async fn append_on(client: &Client, tags: &[&str], condition: Value) -> Answer {
    let mut paid = event("paid", tags);
    paid["id"] = json!(unique("id"));
    post(client, json!({"events": [paid], "condition": condition})).await
}

async fn erase(client: &Client, body: Value) -> Answer {
    client.post("/streams/s/erase").json(&body).send().await
}

/// The data of all events of a stream; `null` for an erased one.
async fn data_in(root: &Client, stream: &str) -> Value {
    let read = root.get(&format!("/streams/{stream}/events?type=moved"));
    let page = read.send().await.is(200).json();
    let events = page["events"].as_array().unwrap();
    events.iter().map(|event| event["data"].clone()).collect()
}

#[apply(simulated_test!)]
async fn a_tenant_appends_only_its_own_events() {
    let [root, ann, _] = tenants().await;
    let events = [event("a", &["tenant:ann"]), event("a", &["tenant:bob"])];
    post(&ann, json!({"events": events})).await.refused(
        403,
        "permission_denied",
        "event 1 does not match",
    );
    let records = json!({"records": [{"headers": [["tag", "tenant:ann"]]}]});
    ann.append("s", records)
        .await
        .refused(403, "permission_denied", "`only_events`");
    let configured = ann
        .post("/streams/new/events")
        .header("s2-stream-config", r#"{"retention_policy":{"age":1}}"#)
        .json(&json!({"events": [events[0]]}));
    let configured = configured.send().await;
    configured.refused(403, "permission_denied", "s2-stream-config");
    assert_eq!(positions(&page(&root, "").await), [0, 1]);
}

#[apply(simulated_test!)]
async fn a_condition_covers_the_events_of_its_tenant_or_is_refused() {
    let [_, ann, bob] = tenants().await;
    let own = &["tenant:ann"];
    for query in [of_tenant("bob"), json!([{"tags": ["name:ann"]}])] {
        append_on(&ann, own, json!({"fail_if_events_match": query}))
            .await
            .refused(403, "permission_denied", "`condition`");
    }
    let mut after = 0;
    for query in [of_tenant("ann"), json!([]), json!([{}])] {
        let condition = json!({"fail_if_events_match": query, "after": after});
        add(&bob, "paid", &["tenant:bob"]).await;
        let stored = append_on(&ann, own, condition.clone()).await.is(200).json();
        let failed = append_on(&ann, own, condition).await.is(412).json();
        assert_eq!(failed["position"], stored["last"]);
        after = stored["last"].as_u64().unwrap();
    }
    let tolerant = json!([{"tags": own, "tolerate": 1}]);
    let condition = json!({"fail_if_events_match": tolerant, "after": after});
    for status in [200, 200, 412] {
        add(&bob, "paid", &["tenant:bob"]).await;
        append_on(&ann, own, condition.clone()).await.is(status);
    }
}

#[apply(simulated_test!)]
async fn a_condition_needs_the_right_to_read() {
    let root = server().await;
    for scope in [
        json!({"ops": ["append"]}),
        json!({"ops": ["append"], "only_events": of_tenant("ann")}),
        json!({"ops": ["append"], "read_events": of_tenant("ann")}),
    ] {
        let writer = token(&root, scope).await;
        let condition = json!({"fail_if_events_match": of_tenant("ann")});
        append_on(&writer, &["tenant:ann"], condition)
            .await
            .refused(
                403,
                "permission_denied",
                "`condition` also needs the operation `read`",
            );
    }
}

#[apply(simulated_test!)]
async fn each_tenant_has_its_own_ids_of_commands() {
    let [root, ann, bob] = tenants().await;
    assert_eq!(positions(&page(&ann, "tag=command:1").await), [0]);
    assert_eq!(positions(&page(&bob, "tag=command:1").await), [1]);
    add(&bob, "paid", &["tenant:bob", "command:2"]).await;
    let condition = json!({"fail_if_events_match": [{"tags": ["command:2"]}]});
    for status in [200, 412] {
        append_on(&ann, &["tenant:ann", "command:2"], condition.clone())
            .await
            .is(status);
    }

    let both = json!([{"tags": ["tenant:ann"]}, {"tags": ["tenant:bob"], "types": ["paid"]}]);
    let both = limited(&root, both).await;
    assert_eq!(positions(&page(&both, "tag=command:1").await), [0]);
    assert_eq!(positions(&page(&both, "tag=command:2").await), [2, 3]);
    // Two items would tolerate two matches.
    let tolerant = json!({"fail_if_events_match": [{"tags": ["command:2"], "tolerate": 1}]});
    append_on(&both, &["tenant:ann"], tolerant).await.is(403);
}

#[apply(simulated_test!)]
async fn each_tenant_has_its_own_ids_of_events() {
    let [_, ann, bob] = tenants().await;
    let with_id = |event_type: &str, tag: &str| json!({"events": [{"type": event_type, "tags": [tag], "id": "x"}]});
    let of_ann = with_id("paid", "tenant:ann");
    let of_bob = with_id("paid", "tenant:bob");
    let (first, second) = tokio::join!(post(&ann, of_ann.clone()), post(&bob, of_bob.clone()));
    for (client, body, stored) in [(&ann, of_ann, first), (&bob, of_bob, second)] {
        let repeat = post(client, body).await.is(200);
        assert_eq!(repeat.header("leat-repeat"), "true");
        assert_eq!(repeat.json(), stored.is(200).json());
    }
    let in_use = post(&bob, with_id("other", "tenant:bob")).await.is(409);
    let own = positions(&page(&bob, "tag=tenant:bob&type=paid").await);
    assert_eq!(in_use.json()["position"], own[0]);
}

#[apply(simulated_test!)]
async fn a_state_is_served_only_to_callers_with_the_same_limit() {
    let [root, ann, bob] = tenants().await;
    let both = json!([{"tags": ["tenant:ann"]}, {"tags": ["tenant:bob"]}]);
    let both = limited(&root, both).await;
    let edition = page(&root, "").await["edition"].take();
    let save = async |client: &Client, data: &str| {
        let state = json!({"name": "n", "query": of_tenant("ann"), "position": 1, "edition": edition, "data": data});
        client.put("/streams/s/state").json(&state).send().await
    };
    let load = async |client: &Client| {
        page(client, "tag=tenant:ann&state=n").await["state"]["data"].take()
    };

    let savers = [(&ann, "of ann"), (&root, "of root"), (&both, "of both")];
    for (client, data) in savers {
        assert_eq!(load(client).await, Value::Null, "{data}");
        save(client, data).await.is(204);
    }
    save(&bob, "of bob").await.is(403);
    for (client, data) in savers {
        assert_eq!(load(client).await, data);
    }
    let reader = token(
        &root,
        json!({"ops": ["read"], "only_events": of_tenant("ann")}),
    )
    .await;
    assert_eq!(load(&reader).await, "of ann");
    save(&reader, "of a reader").await.is(403);
}

#[apply(simulated_test!)]
async fn the_state_of_a_tenant_outlives_every_erasure_but_that_of_its_events() {
    let [root, ann, bob] = tenants().await;
    let edition = page(&root, "").await["edition"].take();
    // For a tenant, the empty query stands for its own events.
    for (client, data) in [(&ann, "of ann"), (&bob, "of bob")] {
        let state =
            json!({"name": "n", "query": [], "position": 1, "edition": edition, "data": data});
        let saved = client.put("/streams/s/state").json(&state).send().await;
        saved.is(204);
    }
    let load = async |client: &Client| page(client, "state=n").await["state"]["data"].take();

    let own_events = json!({"query": [], "confirm_all": true});
    erase(&bob, own_events).await.is(200);
    assert_ne!(page(&ann, "").await["edition"], edition);
    assert_eq!(load(&ann).await, "of ann");
    assert_eq!(load(&bob).await, Value::Null);
    let unlimited = page(&root, "tag=tenant:ann&state=n").await;
    assert_eq!(unlimited["state"], Value::Null);

    erase(&root, json!({"positions": [0]})).await.is(200);
    assert_eq!(load(&ann).await, Value::Null);
}

#[apply(simulated_test!)]
async fn a_tenant_erases_only_its_own_events_and_their_copies() {
    let [root, ann, _] = tenants().await;
    let feed = root.put("/basins/test-basin/feed");
    feed.json(&json!({"history": true, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    for body in [
        json!({"query": of_tenant("bob")}),
        json!({"query": of_tenant("bob"), "dry_run": true}),
        json!({"query": [{"types": ["moved"]}], "confirm_all": true}),
        json!({"positions": [1]}),
    ] {
        erase(&ann, body).await.is(403);
    }
    ann.delete("/streams/s?erase=true").send().await.is(403);
    erase(&ann, json!({"query": []}))
        .await
        .refused(422, "invalid", "confirm_all");
    let preview = erase(&ann, json!({"query": [], "dry_run": true})).await;
    let preview = preview.is(200).json();
    assert_eq!(preview["records"], 1);
    assert_eq!(preview["other_tags"], json!({"command:1": 1}));
    assert_eq!(data_in(&root, "$all").await, json!(["ann", "bob"]));

    for erased in [1, 0] {
        let done = erase(&ann, json!({"query": [], "confirm_all": true})).await;
        assert_eq!(done.is(200).json()["records"], erased);
    }
    for stream in ["s", "$all"] {
        assert_eq!(data_in(&root, stream).await, json!([null, "bob"]));
    }
}

#[apply(simulated_test!)]
async fn a_tenant_passes_on_no_more_than_it_has() {
    let [root, ann, _] = tenants().await;
    let narrower = json!([{"tags": ["tenant:ann", "order:1"]}]);
    for (scope, status) in [
        (json!({"ops": ["read"]}), 403),
        (json!({"erase": true}), 403),
        (
            json!({"ops": ["read"], "only_events": of_tenant("bob")}),
            403,
        ),
        (json!({"read_events": of_tenant("bob")}), 403),
        (json!({"read_events": narrower, "ops": ["append"]}), 403),
        (json!({"read_events": narrower}), 201),
        (
            json!({"ops": ["append"], "erase": true, "only_events": narrower}),
            201,
        ),
    ] {
        issue(&ann, scope).await.is(status);
    }
    let scope = json!({"ops": ["append", "issue-access-token"], "only_events": of_tenant("ann")});
    let writer = token(&root, scope).await;
    for scope in [
        json!({"read_events": narrower}),
        json!({"ops": ["read"], "only_events": narrower}),
        json!({"erase": true, "only_events": narrower}),
    ] {
        issue(&writer, scope).await.is(403);
    }

    ask_for_link(&ann, of_tenant("bob")).await.is(403);
    ask_for_link(&writer, narrower).await.is(403);
    let whole = json!({"basin": "test-basin", "stream": "s"});
    let created = ann.post("/links").json(&whole).send().await.is(201).json();
    let link = format!("link={}", encode(created["link"].as_str().unwrap()));
    let page_of_ann = root.without_token();
    assert_eq!(positions(&page(&page_of_ann, &link).await), [0]);
    get(&page_of_ann, &format!("{link}&tag=tenant:bob"))
        .await
        .is(403);
    let append = page_of_ann.post(&format!("{EVENTS}?{link}"));
    let body = json!({"events": [event("a", &["tenant:ann"])]});
    append.json(&body).send().await.is(403);
}

#[apply(simulated_test!)]
async fn a_list_of_tokens_shows_the_limit_and_the_operations() {
    let root = server().await;
    let scope = json!({"ops": ["read", "append"], "erase": true, "only_events": of_tenant("ann")});
    token(&root, scope).await;
    let listed = root.get("/access-tokens").send().await.is(200).json();
    let scope = &listed["access_tokens"][0]["scope"];
    assert_eq!(scope["only_events"], of_tenant("ann"));
    assert_eq!(scope["ops"], json!(["append", "read"]));
    assert_eq!(scope["erase"], true);
}

#[apply(simulated_test!)]
async fn a_tenant_lists_and_revokes_only_tokens_within_its_query() {
    let [root, ann, _] = tenants().await;
    let narrower = json!([{"tags": ["tenant:ann", "order:1"]}]);
    let reader = |query: &Value| json!({"ops": ["read"], "only_events": query});
    let tokens = [
        ("a-unlimited", json!({"ops": ["read"]}), 403),
        ("b-of-bob", reader(&of_tenant("bob")), 403),
        ("c-of-ann", reader(&narrower), 204),
        ("d-of-ann", json!({"read_events": narrower}), 204),
    ];
    for (id, scope, _) in &tokens {
        let body = json!({"id": id, "scope": scope});
        root.post("/access-tokens").json(&body).send().await.is(201);
    }

    // An empty page would give a client no id after which to go on.
    let first = ann.get("/access-tokens?limit=1").send().await;
    let first = first.is(200).json();
    assert_eq!(first["access_tokens"][0]["id"], "c-of-ann");
    assert_eq!(first["has_more"], true);
    let all = ann.get("/access-tokens").send().await.is(200).json();
    assert!(!all.to_string().contains("tenant:bob"), "{all}");

    for (id, _, status) in tokens {
        let path = format!("/access-tokens/{id}");
        ann.delete(&path).send().await.is(status);
        let status_for_root = if status == 204 { 404 } else { 204 };
        root.delete(&path).send().await.is(status_for_root);
    }
}
