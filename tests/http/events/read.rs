//! Queries, pages, the index and `max_age_ms`.

use serde_json::json;

use super::{add, event, get, page, positions, post, server, servers};
use crate::support::client::{encode, records};

#[apply(simulated_test!)]
async fn parameters_select_events() {
    let client = server().await;
    let empty = json!({"events": [], "head": null, "next": null, "has_more": false, "oldest": 0, "history": null});
    assert_eq!(page(&client, "").await, empty);
    let events = [
        event("a", &["x"]),
        event("b", &["x", "y"]),
        event("c", &["y"]),
        event("a", &[]),
    ];
    post(&client, json!({"events": events})).await.is(200);
    let either = format!(
        "query={}",
        encode(r#"[{"types":["c"]},{"types":["a"],"tags":["x"]}]"#)
    );
    for (query, expected) in [
        ("limit=5000&after=null", &[0, 1, 2, 3][..]),
        ("tag=x", &[0, 1]),
        ("tag=x&tag=y", &[1]),
        ("type=a&type=c", &[0, 2, 3]),
        ("type=a&tag=y", &[]),
        (&either, &[0, 2]),
        ("after=0&before=3", &[1, 2]),
        ("backwards=1&tag=y", &[2, 1]),
        ("backwards=true&limit=1", &[3]),
    ] {
        assert_eq!(positions(&page(&client, query).await), expected, "{query}");
    }
    let first = page(&client, "type=a&limit=1").await;
    assert_eq!(
        (positions(&first), &first["has_more"]),
        (vec![0], &json!(true))
    );
    let rest = page(&client, &format!("type=a&after={}", first["next"])).await;
    assert_eq!(
        (positions(&rest), &rest["head"], &rest["has_more"]),
        (vec![3], &json!(3), &json!(false))
    );
}

#[apply(simulated_test!)]
async fn a_query_of_the_largest_size_is_read_from_the_body() {
    let client = server().await;
    let tag = |n: usize| format!("{n:064}");
    let item = |n: usize| json!({"tags": (4 * n..4 * n + 4).map(tag).collect::<Vec<_>>()});
    let query: Vec<_> = (0..256).map(item).collect();
    let events: Vec<_> = [3, 256, 255]
        .map(|n| json!({"type": "a", "tags": item(n)["tags"]}))
        .into();
    post(&client, json!({"events": events})).await.is(200);
    let read = |parameters: &str, body| {
        client
            .post(&format!("/streams/s/events/query?{parameters}"))
            .json(body)
    };
    let body = json!({"query": query});
    assert_eq!(
        positions(&read("backwards=true", &body).send().await.is(200).json()),
        [2, 0]
    );
    let followed = read("after=0", &body).events().await.next().await.unwrap();
    assert_eq!(positions(&followed.json()), [2]);
    read("tag=x", &body)
        .send()
        .await
        .refused(422, "invalid", "cannot be combined");
    let bounded = json!({"query": [], "after": 0});
    let empty = json!({});
    read("", &bounded)
        .send()
        .await
        .refused(400, "bad_json", "`after`");
    read("", &empty)
        .send()
        .await
        .refused(400, "bad_json", "`query`");
}

#[apply(simulated_test!)]
async fn no_parameter_is_ignored() {
    let client = server().await;
    add(&client, "created", &[]).await;
    for (query, status, part) in [
        ("tags=x", 400, "`tags`"),
        ("seq_num=0", 400, "`seq_num`"),
        ("after=-2", 400, "`after`"),
        ("backwards=maybe", 400, "`backwards`"),
        ("query=x", 400, "`query`"),
        ("query=[]&tag=x", 422, "cannot be combined"),
        ("limit=0", 422, "`limit`"),
        ("tag=", 422, "tag"),
        ("stream=s", 422, "feed"),
        ("types=created", 422, "`type`"),
        ("types=placed", 422, "`type`"),
    ] {
        get(&client, query).await.refused(
            status,
            if status == 400 {
                "bad_query"
            } else {
                "invalid"
            },
            part,
        );
    }
}

#[apply(simulated_test!)]
async fn records_are_events_and_keep_all_their_headers() {
    let client = server().await;
    let headers = json!([
        ["type", "a"],
        ["tag", "x"],
        ["id", "i"],
        ["k", "1"],
        ["k", "2"]
    ]);
    let given = json!([{"headers": headers, "body": "[1]"}, {"body": "hi"}, {"headers": [["leat-lost", "true"]]}]);
    client.append("s", json!({"records": given})).await.is(200);
    let binary = json!({"records": [{"headers": [["aw==", "/w=="]]}]});
    client
        .post(&records("s"))
        .header("s2-format", "base64")
        .json(&binary)
        .send()
        .await
        .is(200);
    let mut events = page(&client, "").await["events"].take();
    for event in events.as_array_mut().unwrap() {
        assert!(event.as_object_mut().unwrap().remove("timestamp").is_some());
    }
    let expected = json!([
        {"position": 0, "type": "a", "tags": ["x"], "id": "i", "data": [1], "metadata": {"k": "1"},
         "metadata_base64": [["aw==", "Mg=="]]},
        {"position": 1, "type": null, "tags": [], "data_base64": "aGk="},
        {"position": 2, "type": null, "tags": [], "metadata": {"leat-lost": "true"}, "lost": true},
        {"position": 3, "type": null, "tags": [], "metadata_base64": [["aw==", "/w=="]]},
    ]);
    assert_eq!(events, expected);
}

#[apply(simulated_test!)]
async fn a_stream_with_history_gets_an_index() {
    let client = server().await;
    let given: Vec<_> = (0..600)
        .map(|n| json!({"headers": [["tag", format!("n:{}", n % 300)]]}))
        .collect();
    client.append("s", json!({"records": given})).await.is(200);
    assert_eq!(positions(&page(&client, "tag=n:7&wait=5").await), [7, 307]);
    client
        .put("/streams/s/index")
        .json(&json!({"tags": []}))
        .send()
        .await
        .refused(400, "bad_json", "`tags`");
    for _ in 0..2 {
        let status = client.put("/streams/s/index").send().await.is(200).json();
        assert_eq!(
            (&status["tail"], &status["is_complete"]),
            (&json!(600), &json!(true))
        );
    }
    assert_eq!(positions(&page(&client, "tag=n:7").await), [7, 307]);
}

#[apply(simulated_test!)]
async fn a_read_with_a_maximum_age_sends_no_request() {
    let (store, [reader, writer]) = servers().await;
    add(&writer, "a", &[]).await;
    page(&reader, "").await;
    add(&writer, "a", &[]).await;
    let before = store.log().len();
    assert_eq!(positions(&page(&reader, "max_age_ms=60000").await), [0]);
    assert_eq!(
        reader
            .read("s", "seq_num=0&max_age_ms=60000")
            .await
            .seq_nums(),
        [0]
    );
    assert_eq!(store.log().len(), before, "{:?}", &store.log()[before..]);
    assert_eq!(positions(&page(&reader, "").await), [0, 1]);
    add(&writer, "a", &[]).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert_eq!(
        reader
            .read("s", "seq_num=0&max_age_ms=1000")
            .await
            .seq_nums(),
        [0, 1, 2]
    );
}

#[apply(simulated_test!)]
async fn a_comma_in_a_type_or_tag_needs_a_query() {
    let client = server().await;
    add(&client, "a,b", &["c,d"]).await;
    for query in ["type=a,b", "type=a%2Cb", "tag=c,d", "type=a&tag=c&tag=c,d"] {
        let answer = get(&client, query).await;
        answer.refused(400, "bad_query", "repeat the parameter");
    }
    let query = encode(r#"[{"types":["a,b"],"tags":["c,d"]}]"#);
    let found = page(&client, &format!("query={query}")).await;
    assert_eq!(positions(&found), [0]);
}
