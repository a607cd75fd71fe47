//! Metrics of accounts, basins and streams.

use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::support::client::{Client, encode, unique};
use crate::support::server::ServerOptions;

fn now_secs() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("after 1970")
        .as_secs()
}

/// The path of a set for the last hour. `of` is empty, `/basin` or `/basin/stream`.
fn last_hour(of: &str, set: &str) -> String {
    let now_secs = now_secs();
    // The end is exclusive, and a minute may have just begun.
    format!(
        "/metrics{of}?set={set}&start={}&end={}",
        now_secs - 3_600,
        now_secs + 1
    )
}

/// A set of metrics for the last hour.
async fn metrics(client: &Client, of: &str, set: &str) -> Vec<Value> {
    let response = client.get(&last_hour(of, set)).send().await.is(200).json();
    response["values"].as_array().expect("a list").clone()
}

/// Sum over each series, by name. Checks unit, interval and times of the points.
async fn sums(
    client: &Client,
    of: &str,
    set: &str,
    unit: &str,
    interval: &str,
) -> Vec<(String, f64)> {
    let secs = if interval == "hour" { 3_600 } else { 60 };
    let series = metrics(client, of, set).await.into_iter().map(|metric| {
        let series = &metric["accumulation"];
        assert_eq!(
            (&series["unit"], &series["interval"]),
            (&json!(unit), &json!(interval)),
            "{metric}"
        );
        let points = series["values"].as_array().expect("a list of points");
        assert!(
            points
                .iter()
                .all(|point| point[0].as_u64().unwrap() % secs == 0),
            "{metric}"
        );
        let sum = points.iter().map(|point| point[1].as_f64().unwrap()).sum();
        (series["name"].as_str().expect("a name").to_owned(), sum)
    });
    series.collect()
}

fn named(series: &[(&str, f64)]) -> Vec<(String, f64)> {
    series
        .iter()
        .map(|(name, sum)| ((*name).to_owned(), *sum))
        .collect()
}

/// A server of its own, on which clients have done some things in a basin and in a bucket.
async fn used_server() -> (crate::support::server::Server, Client) {
    let server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, "used-basin").await;
    client.stream("a/b").await;
    client
        .stream_with("fast", json!({"storage_class": "express"}))
        .await;
    for _ in 0..3 {
        client.append_bodies("a/b", &["ten bytes.", "x"]).await;
    }
    client.append_bodies("fast", &["12"]).await;
    client.read("a/b", "seq_num=0").await.is(200);
    client.read("a/b", "seq_num=0&count=1").await.is(200);
    client.get("/streams").send().await.is(200);
    client.get("/streams/fast").send().await.is(200);
    // What fails is not counted.
    client.get("/streams/none").send().await.is(404);
    let text = |method, path: &str| {
        client
            .root(method, path)
            .header("content-type", "text/plain")
    };
    text("PUT", "/ds/chats").send().await.is(201);
    text("PUT", "/ds/chats/room").send().await.is(201);
    text("POST", "/ds/chats/room").body("hello").send().await;
    client.root("GET", "/ds/chats/room").send().await.is(200);
    (server, client)
}

#[tokio::test]
async fn the_sets_of_a_basin_show_what_clients_did() {
    let (_server, client) = used_server().await;
    let of = "/used-basin";
    // A record has 8 metered bytes more than its body.
    let bytes = 3 * (18 + 9);
    for (set, unit, interval, expected) in [
        (
            "append-ops",
            "operations",
            "minute",
            named(&[("standard", 3.0), ("express", 1.0)]),
        ),
        (
            "append-throughput",
            "bytes",
            "minute",
            named(&[("standard", bytes.into()), ("express", 10.0)]),
        ),
        ("read-ops", "operations", "minute", named(&[("unary", 2.0)])),
        (
            "read-throughput",
            "bytes",
            "minute",
            named(&[("read", f64::from(bytes + 18))]),
        ),
        (
            "basin-ops",
            "operations",
            "hour",
            named(&[
                ("list-streams", 1.0),
                ("create-stream", 2.0),
                ("get-stream-config", 1.0),
            ]),
        ),
    ] {
        assert_eq!(
            sums(&client, of, set, unit, interval).await,
            expected,
            "{set}"
        );
    }
    let storage = metrics(&client, of, "storage").await;
    let points = storage[0]["gauge"]["values"].as_array().unwrap();
    assert_eq!(
        points.last().unwrap()[1],
        json!(f64::from(bytes + 10)),
        "{storage:?}"
    );
    assert_eq!(storage[0]["gauge"]["unit"], "bytes");
    assert_eq!(
        sums(&client, "/chats", "append-ops", "operations", "minute").await,
        named(&[("standard", 1.0)])
    );
    assert_eq!(
        sums(&client, "/chats", "read-ops", "operations", "minute").await,
        named(&[("unary", 1.0)])
    );
}

#[tokio::test]
async fn the_sets_of_the_account_show_all_basins_and_buckets() {
    let (_server, client) = used_server().await;
    let active = metrics(&client, "", "active-basins").await;
    assert_eq!(
        active,
        [json!({"label": {"name": "active_basins", "values": ["chats", "used-basin"]}})]
    );
    let operations = sums(&client, "", "account-ops", "operations", "hour").await;
    assert_eq!(
        operations,
        named(&[("create-basin", 2.0), ("account-metrics", 1.0)])
    );
    for of in ["", "/used-basin", "/chats"] {
        let costs = sums(&client, of, "estimated-billable-usage", "usd", "hour").await;
        let (total, parts) = costs.split_last().unwrap();
        assert_eq!(total.0, "total");
        assert!(
            parts.iter().any(|(name, _)| name == "requests.write"),
            "{costs:?}"
        );
        let sum: f64 = parts.iter().map(|(_, cost)| cost).sum();
        assert!(
            (total.1 - sum).abs() < 1e-12 && total.1 > 1e-6 && total.1 < 1e-3,
            "{costs:?}"
        );
    }
}

#[tokio::test]
async fn the_size_of_a_stream_is_known_by_minute() {
    let (_server, client) = used_server().await;
    for (stream, bytes) in [("/used-basin/a%2Fb", 81.0), ("/chats/room", 13.0)] {
        let storage = metrics(&client, stream, "storage").await;
        let points = storage[0]["gauge"]["values"].as_array().unwrap();
        assert_eq!(points.last().unwrap()[1], json!(bytes), "{stream}");
    }
    let now = now_secs();
    let present = format!("/metrics/used-basin/fast?set=storage&start={now}&end={now}");
    let storage = client.get(&present).send().await.is(200).json();
    assert_eq!(
        storage["values"][0]["gauge"]["values"],
        json!([[now / 60 * 60, 10.0]])
    );
}

#[tokio::test]
async fn streamed_reads_are_counted_as_such() {
    let client = Client::with_stream("s").await;
    client.append_bodies("s", &["x"]).await;
    let mut events = client.follow("s", "seq_num=0").await;
    assert_eq!(events.next_but_pings().await.unwrap().name, "batch");
    let of = format!("/{}", client.basin);
    assert_eq!(
        sums(&client, &of, "read-ops", "operations", "minute").await,
        named(&[("streaming", 1.0)])
    );
    assert_eq!(
        sums(&client, &of, "read-throughput", "bytes", "minute").await,
        named(&[("read", 9.0)])
    );
}

#[tokio::test]
async fn unknown_names_and_times_without_data_have_no_values() {
    let client = Client::new().await;
    let unknown = unique("unknown");
    for set in [
        "storage",
        "append-ops",
        "read-ops",
        "append-throughput",
        "read-throughput",
        "basin-ops",
    ] {
        assert_eq!(
            metrics(&client, &format!("/{unknown}"), set).await,
            [] as [Value; 0],
            "{set}"
        );
        let path = format!("/metrics/{}?set={set}&start=0&end=3600", client.basin);
        assert_eq!(
            client.get(&path).send().await.is(200).json(),
            json!({"values": []}),
            "{set}"
        );
    }
    for stream in [format!("/{unknown}/s"), format!("/{}/none", client.basin)] {
        assert_eq!(metrics(&client, &stream, "storage").await, [] as [Value; 0]);
    }
    let active = client
        .get("/metrics?set=active-basins&start=0&end=3600")
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(active["values"][0]["label"]["values"], json!([]));
}

#[tokio::test]
async fn invalid_parameters_are_refused_with_what_is_allowed() {
    let client = Client::bare();
    let now = now_secs();
    let hour = 3_600;
    let day = 86_400;
    for of in ["", "/some-basin", &format!("/some-basin/{}", encode("a/b"))] {
        let set = if of.is_empty() {
            "active-basins"
        } else {
            "storage"
        };
        for (query, status, code, why) in [
            (
                format!("start={}&end={now}", now - hour),
                400,
                "bad_query",
                "`set` is missing",
            ),
            (
                format!("set=sizes&start={}&end={now}", now - hour),
                400,
                "bad_query",
                "got `sizes`",
            ),
            (
                format!("set={set}&start=x&end={now}"),
                400,
                "bad_query",
                "`start`",
            ),
            (
                format!("set={set}&start=0&end={now}&interval=week"),
                400,
                "bad_query",
                "`minute`, `hour`, `day`",
            ),
            (format!("set={set}"), 422, "invalid", "`start` and `end`"),
            (
                format!("set={set}&start={now}"),
                422,
                "invalid",
                "`start` and `end`",
            ),
            (
                format!("set={set}&end={now}"),
                422,
                "invalid",
                "`start` and `end`",
            ),
            (
                format!("set={set}&start={now}&end={}", now - hour),
                422,
                "invalid",
                "before",
            ),
            (
                format!("set={set}&start={}&end={}", now - hour, now + 600),
                422,
                "invalid",
                "future",
            ),
            (
                format!("set={set}&start={}&end={now}", now - 91 * day),
                422,
                "invalid",
                "90 days",
            ),
        ] {
            client
                .get(&format!("/metrics{of}?{query}"))
                .send()
                .await
                .refused(status, code, why);
        }
        client
            .get(&format!(
                "/metrics{of}?set={set}&start={}&end={now}",
                now - 90 * day
            ))
            .send()
            .await
            .is(200);
    }
    for (path, supported) in [("/some-basin", "`hour`"), ("/some-basin/s", "`minute`")] {
        let query = format!("/metrics{path}?set=storage&start={now}&end={now}&interval=day");
        client
            .get(&query)
            .send()
            .await
            .refused(422, "invalid", supported);
    }
    client
        .get(&last_hour("/x", "storage"))
        .send()
        .await
        .refused(400, "bad_path", "8 to 48");
    client
        .get(&last_hour("/some-basin/%00", "storage"))
        .send()
        .await
        .refused(400, "bad_path", "NUL");
}
