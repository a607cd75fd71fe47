//! Requests of a function to its bucket: their number, and none between invocations.

use std::sync::Arc;
use std::time::Duration;

use leat::{store::S3Options, types::time::Clock};
use serde_json::json;

use crate::function::{
    BASIN, Environment, append, call, create_basin, follow, read, records, reply, send,
};
use crate::gateway_events::{Call, Gateway};
use crate::runtime_api::Runtime;
use crate::support::fault_proxy::{ANY, Fault, FaultProxy};
use crate::support::s3::{self, S3};
use crate::support::{relay::Relay, server::ServerOptions};

/// A timeout that is too short for some requests.
const SHORT: Duration = Duration::from_secs(3);

/// A function on a bucket, with proxies in between.
pub struct Function {
    pub runtime: Runtime,
    pub environment: Environment,
    pub proxy: FaultProxy,
    relay: Relay,
    server: Arc<S3>,
    store: String,
    variables: Vec<(String, String)>,
}

fn start(runtime: &Runtime, store: &str, variables: &[(String, String)]) -> Environment {
    let variables: Vec<(&str, &str)> = variables
        .iter()
        .map(|(n, v)| (n.as_str(), v.as_str()))
        .collect();
    Environment::start(runtime, store, &variables)
}

impl Function {
    pub async fn new(prefix: &str, more: &[(&str, &str)]) -> Self {
        let function = Self::without_basin(prefix, more).await;
        create_basin(&function.runtime).await;
        function
    }

    pub async fn without_basin(prefix: &str, more: &[(&str, &str)]) -> Self {
        let server = S3::shared().await;
        let proxy = FaultProxy::before(&server.address).await;
        let relay = Relay::before(&proxy.address);
        let mut variables = s3::variables(relay.url.trim_start_matches("http://"));
        variables.extend(
            more.iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        );
        let runtime = Runtime::start().await;
        let store = server.store(prefix);
        let environment = start(&runtime, &store, &variables);
        Self {
            runtime,
            environment,
            proxy,
            relay,
            server,
            store,
            variables,
        }
    }

    /// Replaces the environment.
    fn restart(&mut self) {
        self.environment.kill_9();
        self.environment = start(&self.runtime, &self.store, &self.variables);
    }

    /// The proxy finishes a request even if the function has cancelled it.
    async fn wait_for_cancelled_requests(&self) {
        let finished = async {
            while self.proxy.open() > 0 {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        tokio::time::timeout(crate::function::TIMEOUT, finished)
            .await
            .expect("the requests end");
    }

    pub async fn call(&self, gateway: Gateway, call: &Call) -> crate::function::Reply {
        send(&self.runtime, gateway, call).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cold_start_makes_one_store_request_and_the_first_read_two() {
    let mut function = Function::new("cold", &[]).await;
    function.call(Gateway::Url, &append("s", "x")).await.is(200);
    let before = function.proxy.log().len();
    function.restart();
    function
        .call(Gateway::Url, &Call::new("GET", "/health"))
        .await
        .is(200);
    let log = function.proxy.log();
    assert_eq!(log.len() - before, 1, "{:?}", &log[before..]);
    assert!(log[before].1.ends_with("/meta/store"), "{:?}", log[before]);
    // It reads the basin and the manifest.
    function
        .call(Gateway::Url, &read("s", "seq_num=0"))
        .await
        .is(200);
    let log = function.proxy.log();
    assert_eq!(log.len() - before, 3, "{:?}", &log[before..]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_store_request_is_made_after_asking_for_the_next_event() {
    for responses in ["stream", "buffer"] {
        let function = Function::new(
            &format!("quiet-{responses}"),
            &[("LEAT_RESPONSES", responses)],
        )
        .await;
        // The requests roll tails, write chunks, poll the tail and delete a basin. A chunk takes longer than the
        // commit that runs at the same time.
        function.proxy.inject(
            ANY,
            "/data/",
            usize::MAX,
            Fault::Delay(Duration::from_millis(300)),
        );
        let filler = "x".repeat(9_000);
        let mut calls: Vec<Call> = (0..8).map(|_| append("s", &filler)).collect();
        calls.push(append("s", &"y".repeat(200_000)));
        calls.push(follow("s", "seq_num=0&count=9&wait=1"));
        calls.push(follow("s", "seq_num=9&wait=1"));
        calls.push(read("s", "seq_num=9&wait=1"));
        calls.push(call("DELETE", "/streams/s"));
        for n in 0..5 {
            calls.push(append(&format!("s-{n}"), "x"));
        }
        calls.push(Call::new("DELETE", &format!("/v1/basins/{BASIN}")));
        for call in calls {
            let reply = function.call(Gateway::Url, &call).await;
            function.runtime.wait_until_idle().await;
            let answered = function.proxy.log().len();
            let what = format!("{} {}", call.method, call.path);
            assert!(reply.head.status < 300, "{what}: {}", reply.text());
            if call.method == "GET" {
                function.wait_for_cancelled_requests().await;
            }
            assert_eq!(
                function.proxy.open(),
                0,
                "{what}: {:?}",
                function.proxy.log().last()
            );
            tokio::time::sleep(Duration::from_millis(300)).await;
            let log = function.proxy.log();
            assert_eq!(log.len(), answered, "{what}: {:?}", &log[answered..]);
        }
        let gone = function
            .call(
                Gateway::Url,
                &Call::new("GET", &format!("/v1/basins/{BASIN}")),
            )
            .await;
        gone.refused(404, "basin_not_found", BASIN);
        let again = json!({ "basin": BASIN });
        function
            .call(Gateway::Url, &Call::new("POST", "/v1/basins").json(&again))
            .await
            .is(201);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_delete_continues_a_basin_deletion_that_ran_out_of_time() {
    let function = Function::new("deletion", &[]).await;
    for n in 0..48 {
        function
            .call(Gateway::Url, &append(&format!("s-{n}"), "x"))
            .await
            .is(200);
    }
    // The deletion does not get past its first streams.
    function
        .proxy
        .inject("DELETE", "/catalog/", usize::MAX, Fault::Held);
    let delete = Call::new("DELETE", &format!("/v1/basins/{BASIN}"));
    reply(
        function.runtime.invoke(&delete.event(Gateway::Url), SHORT),
        Gateway::Url,
    )
    .await
    .is(202);
    function.proxy.release();
    function.wait_for_cancelled_requests().await;
    let answered = function.proxy.log().len();
    tokio::time::sleep(Duration::from_millis(400)).await;
    assert_eq!(
        function.proxy.log().len(),
        answered,
        "the deletion does not continue by itself"
    );
    function.call(Gateway::Url, &delete).await.is(202);
    function.call(Gateway::Url, &delete).await.is(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_appends_in_one_environment_share_commits() {
    let function = Function::new("group", &[("AWS_LAMBDA_MAX_CONCURRENCY", "16")]).await;
    function
        .call(Gateway::Url, &append("s", "first"))
        .await
        .is(200);
    function.proxy.inject(
        ANY,
        "",
        usize::MAX,
        Fault::Delay(Duration::from_millis(100)),
    );
    let before = function.proxy.seen("PUT", "/manifest/");
    let appends = (0..32).map(|n| {
        let runtime = function.runtime.clone();
        async move {
            send(&runtime, Gateway::Url, &append("s", &n.to_string()))
                .await
                .is(200)
                .json()
        }
    });
    let acks = futures::future::join_all(appends).await;
    let commits = function.proxy.seen("PUT", "/manifest/") - before;
    assert!(commits <= 10, "{commits} commits for 32 appends");
    let mut ends: Vec<u64> = acks
        .iter()
        .map(|ack| ack["end"]["seq_num"].as_u64().unwrap())
        .collect();
    ends.sort_unstable();
    assert_eq!(ends, (2..=33).collect::<Vec<_>>());
}

/// The monotonic clock has stopped, so that the pool takes its connections for new ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_from_before_a_long_freeze_are_not_used() {
    let server = S3::shared().await;
    let relay = Relay::before(&server.address);
    let clock = Clock::manual(0);
    let options = S3Options {
        clock: Some(clock.clone()),
        ..S3Options::at(&relay.url, "test", "test")
    };
    let store = leat::store::open(&server.store("thawed").parse().unwrap(), &options).unwrap();
    futures::future::try_join_all((0..4).map(|_| store.get("absent")))
        .await
        .unwrap();
    relay.swallow();
    clock.step_ms(30 * 60_000);
    for key in ["a", "b", "c"] {
        store.create(key, "sent once".into()).await.unwrap();
    }
}

/// The connections die silently: requests over them are lost without an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_died_during_a_freeze_lose_no_records() {
    let function = Function::new("silent", &[]).await;
    let mut expected = vec!["first".to_owned()];
    function
        .call(Gateway::Url, &append("s", "first"))
        .await
        .is(200);
    // The probe of the new store has left many connections.
    for round in 0..2 {
        // This environment caches the stream, so that an append begins with its write.
        function
            .call(Gateway::Url, &read("s", "seq_num=0"))
            .await
            .is(200);
        function.environment.signal("STOP");
        function.relay.swallow();
        function.environment.signal("CONT");
        let body = format!("{round}");
        let input = json!({ "match_seq_num": expected.len(), "records": [{ "body": body }] });
        let append = call("POST", &records("s")).json(&input);
        // A client repeats an append with an unknown outcome. The condition refuses it if the first one was stored.
        let mut outcomes = Vec::new();
        while !matches!(outcomes.last(), Some(200 | 412)) {
            outcomes.push(function.call(Gateway::Url, &append).await.head.status);
            assert!(
                outcomes.len() <= 2,
                "only the first append fails: {outcomes:?}"
            );
        }
        expected.push(body);
        assert_eq!(
            function
                .call(Gateway::Url, &read("s", "seq_num=0"))
                .await
                .is(200)
                .bodies(),
            expected
        );
    }
}

/// Connections close while the environment is frozen, and the first write afterwards uses a closed one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_environment_neither_loses_nor_repeats_records() {
    let function = Function::new("frozen", &[]).await;
    let mut expected = Vec::new();
    for round in 0..3 {
        for n in 0..2 {
            let body = format!("{round}-{n}");
            let ack = function
                .call(Gateway::Url, &append("s", &body))
                .await
                .is(200)
                .json();
            expected.push(body);
            assert_eq!(ack["end"]["seq_num"], expected.len());
        }
        function.environment.signal("STOP");
        function.relay.cut();
        tokio::time::sleep(Duration::from_secs(3)).await;
        function.environment.signal("CONT");
    }
    assert_eq!(
        function
            .call(Gateway::Url, &read("s", "seq_num=0"))
            .await
            .is(200)
            .bodies(),
        expected
    );
    // The same while a request is in progress and its response is lost.
    function.proxy.inject(
        ANY,
        "",
        usize::MAX,
        Fault::Delay(Duration::from_millis(500)),
    );
    let on_its_way = function.runtime.invoke(
        &append("s", "in progress").event(Gateway::Url),
        crate::function::TIMEOUT,
    );
    function.proxy.has_met(1).await;
    function.environment.signal("STOP");
    function.relay.cut();
    tokio::time::sleep(Duration::from_secs(3)).await;
    function.environment.signal("CONT");
    let status = reply(on_its_way, Gateway::Url).await.head.status;
    function.proxy.heal();
    let bodies = function
        .call(Gateway::Url, &read("s", "seq_num=0"))
        .await
        .is(200)
        .bodies();
    let landed = bodies.iter().filter(|body| *body == "in progress").count();
    assert!(
        if status == 200 {
            landed == 1
        } else {
            status >= 500 && landed <= 1
        },
        "{status}: {bodies:?}"
    );
    assert_eq!(bodies[..expected.len()], expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_and_a_function_see_each_others_appends_at_once() {
    let function = Function::new("both", &[]).await;
    let options =
        ServerOptions::on(&function.server.store("both")).variables(&function.server.variables());
    let server = tokio::task::spawn_blocking(move || options.start())
        .await
        .unwrap();
    leat::serve::install_crypto();
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let url = format!("{}/v1{}", server.url, records("s"));
    for n in 0..10_usize {
        let ack = function
            .call(Gateway::Url, &append("s", "function"))
            .await
            .is(200)
            .json();
        assert_eq!(ack["start"]["seq_num"], 2 * n);
        let body = json!({ "match_seq_num": 2 * n + 1, "records": [{ "body": "server" }] });
        let sent = client
            .post(&url)
            .header("s2-basin", BASIN)
            .json(&body)
            .send()
            .await
            .unwrap();
        assert_eq!(
            sent.status(),
            200,
            "the server has seen the function's append"
        );
        let tail = function
            .call(
                Gateway::Rest,
                &call("GET", &format!("{}/tail", records("s"))),
            )
            .await
            .is(200)
            .json();
        assert_eq!(
            tail["tail"]["seq_num"],
            2 * n + 2,
            "the function has seen the server's append"
        );
        let got = client
            .get(format!("{url}?seq_num=0"))
            .header("s2-basin", BASIN)
            .send()
            .await
            .unwrap();
        let got: serde_json::Value = got.json().await.unwrap();
        assert_eq!(got["records"].as_array().unwrap().len(), 2 * n + 2);
    }
}
