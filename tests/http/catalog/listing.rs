//! Listings: order, prefix, start, limit, pages.

use serde_json::{Value, json};

use crate::support::client::{Client, encode};
use crate::support::server::ServerOptions;

fn names(page: &Value, kind: &str) -> Vec<String> {
    let items = page[kind].as_array().expect("a list");
    items
        .iter()
        .map(|item| item["name"].as_str().expect("a name").to_owned())
        .collect()
}

async fn streams(client: &Client, query: &str) -> (Vec<String>, bool) {
    let page = client
        .get(&format!("/streams?{query}"))
        .send()
        .await
        .is(200)
        .json();
    (
        names(&page, "streams"),
        page["has_more"].as_bool().expect("a flag"),
    )
}

async fn filled() -> (Client, Vec<String>) {
    let client = Client::new().await;
    let mut all: Vec<String> = [
        "prod-1",
        "prod-2",
        "prod-3",
        "staging-1",
        "staging-2",
        "staging-3",
        "staging",
        "staging/",
        "staging/1",
        "staging!",
        "é1",
        "é2",
        "e",
        "Z",
        "z",
        "staging-10",
    ]
    .map(str::to_owned)
    .to_vec();
    for name in &all {
        client.stream(name).await;
    }
    all.sort_unstable();
    (client, all)
}

#[tokio::test]
async fn streams_are_listed_in_byte_order() {
    let (client, all) = filled().await;
    assert_eq!(streams(&client, "").await, (all, false));
}

#[tokio::test]
async fn prefix_and_start_after_filter_a_listing() {
    let (client, all) = filled().await;
    for (prefix, after) in [
        ("staging-", ""),
        ("staging-", "prod-api"),
        ("staging-", "staging-1"),
        ("staging-", "staging-10"),
        ("staging-", "staging-2x"),
        ("staging-", "zzz"),
        ("staging/", ""),
        ("staging", "staging"),
        ("staging", "staging!"),
        ("é", ""),
        ("é", "é1"),
        ("", "prod-2"),
        ("", "é2"),
        ("nothing", ""),
        ("staging-1", "staging-"),
        ("Z", ""),
    ] {
        let expected: Vec<_> = all
            .iter()
            .filter(|n| n.starts_with(prefix) && n.as_str() > after)
            .cloned()
            .collect();
        let query = format!("prefix={}&start_after={}", encode(prefix), encode(after));
        assert_eq!(
            streams(&client, &query).await,
            (expected, false),
            "{prefix:?} {after:?}"
        );
    }
}

#[tokio::test]
async fn pages_of_any_size_list_each_stream_once() {
    let (client, all) = filled().await;
    for limit in [1, 2, 3, 5, all.len() - 1, all.len(), all.len() + 1] {
        let mut seen = Vec::new();
        let mut after = String::new();
        loop {
            let query = format!("limit={limit}&start_after={}", encode(&after));
            let (page, has_more) = streams(&client, &query).await;
            assert!(page.len() <= limit);
            seen.extend(page);
            assert_eq!(
                has_more,
                seen.len() < all.len(),
                "limit {limit} after {after:?}"
            );
            if !has_more {
                break;
            }
            after.clone_from(seen.last().unwrap());
        }
        assert_eq!(seen, all, "limit {limit}");
    }
}

#[tokio::test]
async fn a_page_has_at_most_1000_streams() {
    let client = Client::new().await;
    let names: Vec<_> = (0..1003).map(|n| format!("s{n:04}")).collect();
    for some in names.chunks(100) {
        futures::future::join_all(some.iter().map(|name| client.stream(name))).await;
    }
    for query in [
        "",
        "limit=0",
        "limit=1000",
        "limit=1001",
        "limit=18446744073709551615",
    ] {
        let (page, has_more) = streams(&client, query).await;
        assert_eq!((page.len(), has_more), (1000, true), "{query}");
        assert_eq!(page, names[..1000], "{query}");
    }
    assert_eq!(
        streams(&client, "start_after=s0999").await,
        (names[1000..].to_vec(), false)
    );
    assert_eq!(
        streams(&client, "start_after=s0002").await,
        (names[3..].to_vec(), false)
    );
    assert!(streams(&client, "start_after=s0001").await.1);
}

#[tokio::test]
async fn changes_between_pages_do_not_hide_other_streams() {
    let (client, all) = filled().await;
    let mut seen = Vec::new();
    let mut after = String::new();
    let mut round = 0;
    loop {
        let (page, has_more) =
            streams(&client, &format!("limit=3&start_after={}", encode(&after))).await;
        seen.extend(page.clone());
        if !has_more {
            break;
        }
        after.clone_from(page.last().unwrap());
        // Create a stream before and one after the current position, and recreate the last one seen.
        client.stream(&format!("A{round}")).await;
        client.stream(&format!("zz{round}")).await;
        client
            .delete(&format!("/streams/{}", encode(&after)))
            .send()
            .await
            .is(202);
        client.stream(&after).await;
        round += 1;
        assert!(round < 50);
    }
    for name in &all {
        assert_eq!(seen.iter().filter(|n| *n == name).count(), 1, "{name}");
    }
}

#[tokio::test]
async fn listing_the_streams_of_a_missing_basin_answers_404() {
    Client::bare()
        .get("/streams")
        .send()
        .await
        .refused(404, "basin_not_found", "basin");
}

#[tokio::test]
async fn basins_are_listed_with_prefix_start_after_and_limit() {
    let server = ServerOptions::on("memory:").start();
    let client = Client::on(&server, "unused-basin");
    let empty = client.get("/basins").send().await.is(200).json();
    assert_eq!(empty, json!({"basins": [], "has_more": false}));
    let all = [
        "a-basin-1",
        "a-basin-10",
        "a-basin-2",
        "b-basin-1",
        "b-basin-2",
    ];
    for name in [
        "b-basin-2",
        "a-basin-10",
        "a-basin-1",
        "b-basin-1",
        "a-basin-2",
    ] {
        client
            .post("/basins")
            .json(&json!({"basin": name}))
            .send()
            .await
            .is(201);
    }
    let basins = async |query: &str| {
        let page = client
            .get(&format!("/basins?{query}"))
            .send()
            .await
            .is(200)
            .json();
        (
            names(&page, "basins"),
            page["has_more"].as_bool().expect("a flag"),
        )
    };
    let owned = |names: &[&str]| names.iter().map(|n| (*n).to_owned()).collect::<Vec<_>>();
    assert_eq!(basins("").await, (owned(&all), false));
    assert_eq!(basins("prefix=b-").await, (owned(&all[3..]), false));
    assert_eq!(
        basins("prefix=b-&start_after=a").await,
        (owned(&all[3..]), false)
    );
    assert_eq!(basins("prefix=a-&start_after=b").await, (vec![], false));
    assert_eq!(
        basins("start_after=a-basin-1&limit=2").await,
        (owned(&all[1..3]), true)
    );
    assert_eq!(
        basins("start_after=a-basin-1&limit=4").await,
        (owned(&all[1..]), false)
    );
    assert_eq!(basins("limit=0").await, (owned(&all), false));
    // A deleted basin does not count for `has_more`.
    client.delete("/basins/b-basin-2").send().await.is(202);
    for _ in 0..200 {
        if basins("prefix=b-").await.0 == ["b-basin-1"] {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    assert_eq!(basins("limit=4").await, (owned(&all[..4]), false));
    assert_eq!(basins("start_after=b-basin-1").await, (vec![], false));
    for (query, part) in [
        ("prefix=B", "`prefix`"),
        ("start_after=-a", "`start_after`"),
        ("limit=x", "`limit`"),
        ("limit=-1", "`limit`"),
    ] {
        client
            .get(&format!("/basins?{query}"))
            .send()
            .await
            .refused(400, "bad_query", part);
    }
}
