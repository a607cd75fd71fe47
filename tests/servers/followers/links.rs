//! A passing failure ends no follower with a link, but the end of the link does.

use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};

use super::fleet::{Fleet, Host};
use crate::fake_store::Fault;
use crate::support::client::Client;

const READS: [&str; 3] = [
    "/v1/streams/s/records?basin=test-basin&seq_num=0",
    "/v1/streams/s/events?basin=test-basin",
    "/ds/test-basin/s?offset=-1&live=sse",
];

/// A fleet in which each of the [`READS`] finds this text. Also returns the token `app`, and a link that it has signed.
async fn fleet_with_link(text: &str) -> (Fleet, String, String) {
    let fleet = Fleet::start().await;
    fleet.append_event(text).await;
    fleet
        .writer
        .root("PUT", "/ds/test-basin")
        .send()
        .await
        .is(201);
    let create = fleet.writer.root("PUT", "/ds/test-basin/s");
    create.json(&json!([text])).send().await.is(201);
    let token = fleet.issue_token("app").await;
    let claims = json!({"basin": "test-basin", "stream": "s", "expires_in": 60});
    let signed = fleet
        .writer
        .with_token(&token)
        .post("/links")
        .json(&claims)
        .send()
        .await;
    let link = signed.json()["link"].as_str().unwrap().to_owned();
    (fleet, token, link)
}

async fn follow(client: &Client, path: &str) -> reqwest::Response {
    let call = client
        .root("GET", path)
        .header("accept", "text/event-stream");
    call.open().await.unwrap()
}

#[apply(simulated_test!)]
async fn only_server_sent_events_with_a_link_get_200_during_an_outage_or_a_shutdown() {
    let (fleet, token, link) = fleet_with_link("secret").await;
    let [blind, draining] = [Host::Server; 2].map(|host| fleet.node(host));
    blind.lose_store(Fault::Unavailable);
    draining.drain();
    for node in [blind, draining] {
        let page = node.client.without_token();
        for read in READS {
            let path = format!("{read}&link={link}");
            let began = Instant::now();
            let response = follow(&page, &path).await;
            assert_eq!(response.status(), 200, "{read}");
            assert_eq!(response.headers()["content-type"], "text/event-stream");
            assert_eq!(response.headers()["cache-control"], "no-store");
            let body = response.text().await.unwrap();
            // Otherwise an official client would take the response for the end.
            assert!(body.starts_with("event: error") || began.elapsed() > Duration::from_secs(1));
            let other = path.replace("/s/", "/none/").replace("/s?", "/none?");
            assert_eq!(follow(&page, &other).await.text().await.unwrap(), body);

            assert_eq!(follow(&page.with_token(&token), &path).await.status(), 503);
            page.root("GET", &path.replace("=sse", "=long-poll"))
                .send()
                .await
                .is(503);
        }
        let tail = format!("/v1/streams/s/records/tail?basin=test-basin&link={link}");
        assert_eq!(follow(&page, &tail).await.status(), 503);
    }
}

#[apply(simulated_test!)]
async fn after_an_expiry_a_function_ends_its_event_and_sends_an_error_while_a_server_aborts() {
    for read in READS {
        for host in [Host::Server, Host::StreamingFunction] {
            // Such a large event is sent in two parts.
            let (fleet, _, link) = fleet_with_link(&"x".repeat(100_000)).await;
            let page = fleet.node(host).client.without_token();
            let path = format!("{read}&link={link}");
            let mut response = follow(&page, &path).await;
            let first = response.chunk().await.unwrap().unwrap();
            fleet.clock.advance_ms(61_000);
            sleep(Duration::from_secs(6)).await;
            let rest = response.bytes().await;
            assert_eq!(follow(&page, &path).await.status(), 401);
            if host == Host::Server {
                assert!(rest.is_err(), "{read}");
                continue;
            }
            let body = String::from_utf8([first, rest.unwrap()].concat()).unwrap();
            let events = Vec::from_iter(body.split_terminator("\n\n"));
            assert!(events[0].len() > 100_000, "{read}");
            if read.starts_with("/ds") {
                assert!(events[1].contains("event: control"));
                assert!(events[2].starts_with(r#": {"code":"authn""#));
            } else {
                assert!(events[1].starts_with("event: error\ndata: {\"code\":\"authn\""));
            }
        }
    }
}

#[apply(simulated_test!)]
async fn after_a_revocation_a_function_ends_a_session_with_401() {
    for host in [Host::StreamingFunction, Host::BufferingFunction] {
        let (fleet, token, _) = fleet_with_link("old").await;
        let client = fleet.node(host).client.with_token(&token);
        let mut session = client.read_session("s", "").await;
        session.next().await.unwrap();
        fleet
            .writer
            .delete("/access-tokens/app")
            .send()
            .await
            .is(204);
        fleet.clock.advance_ms(5_000);
        assert_eq!(session.rest().await.pop().unwrap().terminal().0, 401);
    }
}
