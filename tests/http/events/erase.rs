//! Erasing records and their copies.

use serde_json::{Value, json};

use super::{page, positions, post, server, servers};
use crate::support::client::{Answer, Client, unique};

const FEED: &str = "/basins/test-basin/feed";

async fn erase(client: &Client, stream: &str, body: Value) -> Answer {
    client
        .post(&format!("/streams/{stream}/erase"))
        .json(&body)
        .send()
        .await
}

/// The numbers of records and copies of a complete erasure.
#[track_caller]
fn counts(answer: Answer) -> Value {
    let erased = answer.is(200).json();
    assert_eq!(erased["is_complete"], true);
    json!([erased["records"], erased["copies"]])
}

fn moved(id: &str, tag: &str) -> Value {
    json!({"events": [{"type": "moved", "tags": [tag], "id": id, "data": format!("street of {tag}"), "metadata": {"by": "phone"}}]})
}

async fn copies(client: &Client) -> Vec<String> {
    client
        .read_all("$all")
        .await
        .into_iter()
        .filter(|body| !body.is_empty())
        .collect()
}

#[apply(simulated_test!)]
async fn an_erased_event_keeps_its_terms_and_its_effect_on_conditions() {
    let (_, [client, other]) = servers().await;
    client
        .put(FEED)
        .json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    for (id, tag) in [("1", "a"), ("2", "b"), ("3", "a")] {
        post(&other, moved(id, tag)).await.is(200);
    }
    let mut expected = page(&other, "").await;
    let query = json!([{"tags": ["a"]}]);
    for (dry_run, erased) in [(true, 2), (false, 2), (false, 0)] {
        assert_eq!(
            counts(erase(&client, "s", json!({"query": query, "dry_run": dry_run})).await),
            json!([erased, erased])
        );
    }
    for at in [0, 2] {
        let event = &mut expected["events"][at];
        event.as_object_mut().unwrap().remove("data");
        (event["erased"], event["metadata"]) = (json!(true), json!({"leat-erased": "true"}));
    }
    let erased = page(&other, "").await;
    assert_ne!(erased["edition"], expected["edition"]);
    expected["edition"] = erased["edition"].clone();
    expected["mark"] = erased["mark"].clone();
    assert_eq!(erased, expected);
    assert_eq!(
        (
            positions(&page(&other, "tag=a").await),
            copies(&other).await
        ),
        (vec![0, 2], vec![r#""street of b""#.to_owned()])
    );
    assert_eq!(
        post(&other, moved("3", "a")).await.is(409).json()["position"],
        2
    );
    post(
        &other,
        json!({"events": [{"type": "x"}], "condition": {"fail_if_events_match": query, "after": 1}}),
    )
    .await
    .is(412);
}

#[apply(simulated_test!)]
async fn a_dry_run_shows_the_types_and_the_other_tags_to_a_client_that_may_read() {
    let root = server().await;
    root.put(FEED)
        .json(&json!({"retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    let transfer =
        json!({"type": "transferred", "tags": ["account:ann", "account:bob"], "data": 70});
    let opened = |tag| json!({"type": "opened", "tags": [tag], "data": 0});
    post(
        &root,
        json!({"events": [opened("account:ann"), opened("account:bob"), transfer, transfer]}),
    )
    .await
    .is(200);
    let of_bob = json!({"query": [{"tags": ["account:bob"]}], "dry_run": true});
    let preview = erase(&root, "s", of_bob.clone()).await.is(200).json();
    assert_eq!(
        (&preview["records"], &preview["copies"]),
        (&json!(3), &json!(3))
    );
    assert_eq!(preview["types"], json!({"opened": 1, "transferred": 2}));
    assert_eq!(preview["other_tags"], json!({"account:ann": 2}));
    assert_eq!(preview.get("has_more_tags"), None);
    let by_position = erase(&root, "s", json!({"positions": [2], "dry_run": true}))
        .await
        .is(200)
        .json();
    assert_eq!(
        by_position["other_tags"],
        json!({"account:ann": 1, "account:bob": 1})
    );

    for may_read in [false, true] {
        let all = json!({"prefix": ""});
        let groups = json!({"stream": {"read": may_read, "write": true}});
        let scope = json!({"basins": all, "streams": all, "op_groups": groups, "erase": true});
        let issued = root
            .post("/access-tokens")
            .json(&json!({"id": unique("t"), "scope": scope}))
            .send()
            .await;
        let eraser = root.with_token(issued.json()["access_token"].as_str().unwrap());
        let preview = erase(&eraser, "s", of_bob.clone()).await.is(200).json();
        assert_eq!(preview["records"], 3);
        assert_eq!(
            [
                preview.get("types").is_some(),
                preview.get("other_tags").is_some()
            ],
            [may_read; 2]
        );
    }
}

#[apply(simulated_test!)]
async fn a_dry_run_counts_the_first_hundred_types_and_tags_exactly() {
    let client = server().await;
    let event = |n: usize| json!({"type": format!("type-{n}"), "tags": ["all", format!("tag-{n}")], "data": 0});
    post(
        &client,
        json!({"events": (0..=100).chain([0]).map(event).collect::<Vec<_>>()}),
    )
    .await
    .is(200);
    let preview = erase(
        &client,
        "s",
        json!({"query": [{"tags": ["all"]}], "dry_run": true}),
    )
    .await
    .is(200)
    .json();
    for (counts, first, is_cut) in [
        ("types", "type-0", "has_more_types"),
        ("other_tags", "tag-0", "has_more_tags"),
    ] {
        assert_eq!(preview[counts].as_object().unwrap().len(), 100);
        assert_eq!(
            (&preview[counts][first], &preview[is_cut]),
            (&json!(2), &json!(true))
        );
    }
}

#[apply(simulated_test!)]
async fn a_new_follower_does_not_get_what_was_encoded_for_an_earlier_one() {
    let (_, [client, other]) = servers().await;
    client
        .append_bodies("s", &["private", &"x".repeat(20_000)])
        .await;
    let has_content = async || {
        client
            .follow("s", "seq_num=0")
            .await
            .next()
            .await
            .unwrap()
            .data
            .contains("private")
    };
    assert!(has_content().await);
    assert_eq!(
        counts(erase(&other, "s", json!({"positions": [0]})).await),
        json!([1, 0])
    );
    assert!(!has_content().await);
}

#[apply(simulated_test!)]
async fn a_request_that_may_be_a_mistake_erases_nothing() {
    let client = server().await;
    client
        .append(
            "s",
            json!({"records": [{"body": "a"}, {"headers": [["", "fence"]], "body": "t"}]}),
        )
        .await
        .is(200);
    for (body, part) in [
        (json!({}), "either `positions` or a `query`"),
        (
            json!({"positions": [0], "query": [{"tags": ["a"]}]}),
            "either `positions` or a `query`",
        ),
        (json!({"positions": []}), "1 to 1000 positions"),
        (
            json!({"positions": vec![0; 1_001]}),
            "at most 1000 positions",
        ),
        (json!({"positions": [0, 2]}), "no position 2"),
        (json!({"positions": [0, 1]}), "position 1 is a command"),
        (json!({"query": []}), "confirm_all"),
        (json!({"query": [{"types": ["t"]}]}), "confirm_all"),
        (
            json!({"query": [{"types": ["t"], "tags": null}], "confirm_all": false}),
            "confirm_all",
        ),
        (
            json!({"query": [{"types": ["t"], "tags": []}, {"tags": ["a"]}]}),
            "confirm_all",
        ),
        (
            json!({"query": [{"tags": ["a"]}, {"tags": []}]}),
            "confirm_all",
        ),
        (
            json!({"query": [{"stream": "s"}]}),
            "only a query for a feed",
        ),
    ] {
        erase(&client, "s", body)
            .await
            .refused(422, "invalid", part);
    }
    erase(&client, "s", json!({"positions": [0], "dryrun": true}))
        .await
        .refused(400, "bad_json", "dry");
    client
        .post("/streams/s/erase?dry_run=true")
        .json(&json!({"positions": [0]}))
        .send()
        .await
        .is(400);
    erase(&client, "none", json!({"positions": [0]}))
        .await
        .is(404);
    assert_eq!(
        counts(erase(&client, "s", json!({"query": [], "confirm_all": true})).await),
        json!([1, 0])
    );
    assert_eq!(client.read_all("s").await, ["", "t"]);
}

#[apply(simulated_test!)]
async fn erasing_needs_its_own_permission_and_that_of_the_protection() {
    let root = server().await;
    root.put(FEED)
        .json(&json!({"retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    root.append_bodies("s", &["a"]).await;
    let issue = async |by: &Client, prefix: &str, may_erase: bool| {
        let all = json!({"prefix": ""});
        let both = json!({"read": true, "write": true});
        let groups = json!({"account": both, "basin": both, "stream": both});
        let scope = json!({"basins": all, "streams": {"prefix": prefix}, "access_tokens": all, "op_groups": groups, "erase": may_erase});
        by.post("/access-tokens")
            .json(&json!({"id": unique("t"), "scope": scope}))
            .send()
            .await
    };
    let token = async |prefix, may_erase| {
        root.with_token(
            issue(&root, prefix, may_erase).await.json()["access_token"]
                .as_str()
                .unwrap(),
        )
    };
    let first = json!({"positions": [0]});
    let admin = token("", false).await;
    let eraser = token("s", true).await;
    erase(&admin, "s", first.clone())
        .await
        .refused(403, "permission_denied", r#""erase":true"#);
    admin.delete("/streams/s?erase=true").send().await.is(403);
    issue(&admin, "", true)
        .await
        .refused(403, "permission_denied", "permit more");
    erase(&eraser, "other", first.clone()).await.is(403);
    erase(&token("$", true).await, "$all", first.clone())
        .await
        .is(403);

    let protect = async |body| {
        assert_eq!(
            root.put("/basins/test-basin/protection")
                .json(&body)
                .send()
                .await
                .json()["protected"],
            true
        );
    };
    protect(json!({"protected": true})).await;
    erase(&root, "s", first.clone())
        .await
        .refused(403, "permission_denied", "`allows_erasure`");
    protect(json!({"protected": true, "allows_erasure": true})).await;
    root.delete("/streams/s?erase=true").send().await.is(403);
    root.delete("/streams/deleted-earlier?erase=true")
        .send()
        .await
        .is(200);
    assert_eq!(counts(erase(&eraser, "s", first).await)[0], 1);
}

#[apply(simulated_test!)]
async fn the_copies_of_deleted_streams_are_erased() {
    let client = server().await;
    client
        .put(FEED)
        .json(&json!({"retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    for stream in ["now", "earlier", "by-query", "kept"] {
        client.append_bodies(stream, &[stream]).await;
    }
    client.delete("/streams/earlier").send().await.is(202);
    client.delete("/streams/by-query").send().await.is(202);
    for stream in ["now", "earlier"] {
        assert_eq!(
            counts(
                client
                    .delete(&format!("/streams/{stream}?erase=true"))
                    .send()
                    .await
            ),
            json!([0, 1])
        );
    }
    assert_eq!(
        counts(
            erase(
                &client,
                "$all",
                json!({"query": [{"stream": "by-query"}], "copies_only": true})
            )
            .await
        ),
        json!([1, 0])
    );
    assert_eq!(
        counts(client.delete("/streams/never?erase=true").send().await),
        json!([0, 0])
    );
    client.append_bodies("now", &["again"]).await;
    assert_eq!(copies(&client).await, ["kept", "again"]);
}

#[apply(simulated_test!)]
async fn an_erasure_in_a_name_without_a_trace_says_how_to_reach_the_copies() {
    let client = server().await;
    client
        .put(FEED)
        .json(&json!({"retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    post(&client, moved("1", "a")).await.is(200);
    client.delete("/streams/s").send().await.is(202);
    for dry_run in [true, false] {
        let request = json!({"query": [{"tags": ["a"]}], "dry_run": dry_run});
        erase(&client, "restored-without-it", request.clone())
            .await
            .refused(404, "stream_not_found", "feed may still have copies");
        assert_eq!(counts(erase(&client, "s", request).await), json!([0, 1]));
    }
    client.get("/streams/s").send().await.is(404);
}

#[apply(simulated_test!)]
async fn the_feed_of_a_bucket_drops_the_copies_of_a_stream() {
    let client = server().await;
    client.root("PUT", "/ds/chats").send().await.is(201);
    client
        .put("/buckets/chats/feed")
        .json(&json!({}))
        .send()
        .await
        .is(200);
    for stream in ["a", "b"] {
        client
            .root("PUT", &format!("/ds/chats/{stream}"))
            .json(&json!([format!("text of {stream}")]))
            .send()
            .await
            .is(201);
    }
    client.root("DELETE", "/ds/chats/a").send().await.is(204);
    let erase = async |stream, body| {
        client
            .post(&format!("/buckets/chats/streams/{stream}/erase"))
            .json(&body)
            .send()
            .await
    };
    erase("b", json!({"positions": [0]}))
        .await
        .refused(422, "invalid", "is a Durable Stream");
    assert_eq!(
        counts(erase("$all", json!({"query": [{"stream": "a"}]})).await),
        json!([1, 0])
    );
    let events = client
        .root("GET", "/ds/chats/$all?offset=-1")
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(
        json!([events[1]["type"], events[1]["data"], events[3]["data"]]),
        json!(["reference", null, "text of b"])
    );
}

/// Whether each reference to an event `moved` in the feed is marked as erased.
async fn erased_references(client: &Client) -> Vec<bool> {
    let page = client.get("/streams/$all/events?type=moved").send().await;
    let page = page.is(200).json();
    let events = page["events"].as_array().expect("a page").iter();
    events
        .filter(|event| event["metadata"]["leat-type"] == "reference")
        .map(|event| event["erased"] == true)
        .collect()
}

#[apply(simulated_test!)]
async fn an_erasure_marks_the_reference_to_a_large_event() {
    for selector in [
        json!({"query": [{"tags": ["ann"]}]}),
        json!({"positions": [0]}),
    ] {
        let client = server().await;
        let forever = json!({"retention_policy": {"infinite": {}}});
        client.put(FEED).json(&forever).send().await.is(200);
        for tag in ["ann", "bob"] {
            let large = json!({"type": "moved", "tags": [tag], "data": "x".repeat(1_048_500)});
            post(&client, json!({"events": [large]})).await.is(200);
        }
        assert_eq!(erased_references(&client).await, [false, false]);
        for erased in [1, 0] {
            let answer = erase(&client, "s", selector.clone()).await;
            assert_eq!(counts(answer), json!([erased, erased]));
            assert_eq!(erased_references(&client).await, [true, false]);
        }
    }
}

#[apply(simulated_test!)]
async fn a_later_feed_without_bodies_marks_its_references_to_erased_events() {
    let client = server().await;
    post(&client, moved("1", "ann")).await.is(200);
    post(&client, moved("2", "bob")).await.is(200);
    erase(&client, "s", json!({"positions": [0]})).await.is(200);
    let feed = json!({"bodies": false, "history": true, "retention_policy": {"infinite": {}}});
    client.put(FEED).json(&feed).send().await.is(200);
    assert_eq!(erased_references(&client).await, [true, false]);
}

#[apply(simulated_test!)]
async fn an_erasure_in_the_feed_must_say_that_it_reaches_only_copies() {
    let client = server().await;
    let forever = json!({"retention_policy": {"infinite": {}}});
    client.put(FEED).json(&forever).send().await.is(200);
    post(&client, moved("1", "ann")).await.is(200);
    let query = json!([{"tags": ["ann"]}]);
    for request in [
        json!({"query": query}),
        json!({"query": query, "dry_run": true}),
        json!({"query": query, "copies_only": false}),
        json!({"positions": [1]}),
    ] {
        let answer = erase(&client, "$all", request).await;
        answer.refused(422, "invalid", "`copies_only`");
    }
    let copies_only = json!({"query": query, "copies_only": true});
    let in_original = erase(&client, "s", copies_only.clone()).await;
    in_original.refused(422, "invalid", "holds the originals");
    assert_eq!(copies(&client).await.len(), 1);

    let erased = erase(&client, "$all", copies_only).await;
    assert_eq!(counts(erased), json!([1, 0]));
    assert!(copies(&client).await.is_empty());
    let original = page(&client, "").await;
    assert_eq!(original["events"][0]["data"], "street of ann");

    // A deleted stream has only copies left.
    post(&client, moved("2", "bob")).await.is(200);
    client.delete("/streams/s").send().await.is(202);
    let of_bob = json!({"query": [{"tags": ["bob"]}], "copies_only": true});
    assert_eq!(counts(erase(&client, "s", of_bob).await), json!([0, 1]));
}
