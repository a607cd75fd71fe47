//! Protection of the server from web pages and proxies: host names, origins and stored scripts.

use std::net::SocketAddr;

use crate::support::client::{Client, http_1, raw, raw_status, records};
use crate::support::server::ServerOptions;

/// A page in development, on another port of the same machine.
const PAGE: &str = "http://localhost:3000";
/// Any other page.
const OTHER_PAGE: &str = "https://evil.example";

#[tokio::test]
async fn pages_on_the_same_machine_may_send_requests_and_read_the_headers() {
    let client = Client::new().await;
    for (method, path) in [
        ("PUT", "/v1/basins/some-basin"),
        ("POST", "/v1/streams/a%2Fb/records"),
        ("DELETE", "/v1/streams/s"),
    ] {
        let preflight = client
            .root("OPTIONS", path)
            .header("origin", PAGE)
            .header("access-control-request-method", method)
            .header(
                "access-control-request-headers",
                "authorization, s2-basin, s2-format, last-event-id",
            );
        let answer = preflight.send().await.is(200);
        assert_eq!(answer.header("access-control-allow-origin"), PAGE);
        assert!(
            matches!(answer.header("access-control-allow-methods").as_str(), "*")
                || answer
                    .header("access-control-allow-methods")
                    .contains(method)
        );
        let allowed = answer.header("access-control-allow-headers");
        for header in ["authorization", "s2-basin", "s2-format", "last-event-id"] {
            assert!(allowed.contains(header), "{allowed}");
        }
        assert!(
            answer
                .header("access-control-max-age")
                .parse::<u64>()
                .unwrap()
                > 0
        );
    }
    let answer = client
        .put("/streams/s")
        .header("origin", PAGE)
        .send()
        .await
        .is(201);
    assert_eq!(answer.header("access-control-allow-origin"), PAGE);
    assert_eq!(answer.header("timing-allow-origin"), PAGE);
    let exposed = answer.header("access-control-expose-headers");
    assert!(
        exposed.starts_with(
            "x-request-id,retry-after-ms,s2-provision-result,leat-hint,leat-repeat,stream-"
        ),
        "{exposed}"
    );
    assert_eq!(
        client
            .get("/streams/s")
            .send()
            .await
            .is(200)
            .header("access-control-expose-headers"),
        ""
    );
    // Errors need the header too, or a browser hides them.
    let answer = client
        .get("/streams/none")
        .header("origin", PAGE)
        .send()
        .await
        .is(404);
    assert_eq!(answer.header("access-control-allow-origin"), PAGE);
    let events = client
        .get(&records("s"))
        .header("origin", PAGE)
        .events()
        .await;
    assert_eq!(events.headers["access-control-allow-origin"], PAGE);
}

/// A page whose name resolves to 127.0.0.1 has the same origin as the server.
#[tokio::test]
async fn a_server_without_a_token_refuses_requests_for_other_hosts() {
    let client = Client::new().await;
    let address: SocketAddr = client.address.parse().unwrap();
    let url = format!("http://evil.example:{}/v1/basins", address.port());
    for http_2 in [false, true] {
        let browser = reqwest::Client::builder()
            .no_proxy()
            .resolve("evil.example", address);
        let browser = if http_2 {
            browser.http2_prior_knowledge()
        } else {
            browser
        };
        let answer = browser.build().unwrap().get(&url).send().await.unwrap();
        assert_eq!(answer.status(), 421);
        let body: serde_json::Value = serde_json::from_str(&answer.text().await.unwrap()).unwrap();
        assert_eq!(body["code"], "misdirected_request");
        let message = body["message"].as_str().unwrap();
        assert!(message.contains("`--host evil.example`"), "{message}");
    }
    for (head, status) in [
        ("GET /v1/basins HTTP/1.1\r\nhost: evil.example", 421),
        (
            "GET http://evil.example/v1/basins HTTP/1.1\r\nhost: localhost",
            421,
        ),
        (
            "GET /health HTTP/1.1\r\nhost: localhost\r\nhost: evil.example",
            421,
        ),
        ("GET /v1/basins HTTP/1.1\r\nhost: app.localhost:1", 200),
        ("GET /v1/basins HTTP/1.0", 200),
    ] {
        let answer = raw(
            &client.address,
            format!("{head}\r\nconnection: close\r\n\r\n").as_bytes(),
        );
        assert_eq!(raw_status(&answer), status, "{head}: {answer}");
    }
}

/// The status of a request with these further lines in its head.
fn status(address: &str, headers: &str) -> u16 {
    let request = format!(
        "GET /health HTTP/1.1\r\nhost: {address}\r\n{headers}\r\nconnection: close\r\n\r\n"
    );
    raw_status(&raw(address, request.as_bytes()))
}

#[test]
fn a_proxy_may_forward_only_clients_of_the_machine_unless_the_operator_has_published_the_server() {
    let options = ServerOptions::on("memory:");
    let by_default = options.start();
    let token = [("LEAT_ROOT_TOKEN".to_owned(), "0123456789abcdef".to_owned())];
    let published = [
        options.clone().flag("--host", "leat.test").start(),
        options.clone().variables(&token).start(),
        options.flag("--auth", "none").start(),
    ];
    for (headers, expected) in [
        ("x-forwarded-for: 203.0.113.7", 421),
        ("x-forwarded-for: 127.0.0.1, 203.0.113.7:5000", 421),
        ("x-forwarded-for: 10.0.0.7\r\nx-forwarded-for: ::1", 421),
        ("x-forwarded-for: ::ffff:203.0.113.7", 421),
        ("x-forwarded-for: 127.0.0.1\r\nx-real-ip: 2001:db8::7", 421),
        ("forwarded: proto=https;For=\"[2001:db8::7]:5000\"", 421),
        ("forwarded: for=unknown", 421),
        ("x-forwarded-for: ::1, ::ffff:127.0.0.1,127.0.0.1:5000", 200),
        ("x-real-ip: ::1\r\nx-forwarded-host: localhost:5173", 200),
        ("forwarded: for=\"[::1]:5000\";by=10.0.0.7", 200),
    ] {
        assert_eq!(status(&by_default.address, headers), expected, "{headers}");
        for server in &published {
            assert_eq!(status(&server.address, headers), 200, "{headers}");
        }
    }
}

#[test]
fn a_proxy_cannot_publish_a_server_unless_its_operator_has_chosen_that() {
    let options = ServerOptions::on("memory:");
    let by_default = options.clone().flag("--host", "leat.test").start();
    let token = [("LEAT_ROOT_TOKEN".to_owned(), "0123456789abcdef".to_owned())];
    let with_token = options.clone().variables(&token).start();
    let open = options.flag("--auth", "none").start();
    for (headers, expected) in [
        ("x-forwarded-host: events.example.com", 421),
        ("x-forwarded-host: localhost, events.example.com", 421),
        (
            "x-forwarded-host: localhost\r\nx-forwarded-host: events.example.com",
            421,
        ),
        ("x-forwarded-host: événements.example.com", 421),
        (
            "forwarded: for=192.0.2.1;Host=\"events.example.com:443\"",
            421,
        ),
        (
            "forwarded: host=localhost, for=é; host=events.example.com",
            421,
        ),
        ("x-forwarded-host: localhost:3000, leat.test", 200),
        (
            "forwarded: for=192.0.2.1;host=\"[::1]:3000\";proto=http",
            200,
        ),
    ] {
        assert_eq!(status(&by_default.address, headers), expected, "{headers}");
        assert_eq!(status(&with_token.address, headers), 200, "{headers}");
        assert_eq!(status(&open.address, headers), 200, "{headers}");
    }
    assert_eq!(status(&open.address, "host: evil.example"), 421);
}

/// Browsers send such a `POST` without asking first.
#[tokio::test]
async fn a_server_without_a_token_refuses_requests_of_other_pages() {
    let client = Client::new().await;
    let path = format!("/v1/stream/{}", client.basin);
    let text = |method| {
        client
            .root(method, &path)
            .header("content-type", "text/plain")
    };
    text("PUT").send().await.is(201);
    let answer = text("POST")
        .header("origin", OTHER_PAGE)
        .body("x")
        .send()
        .await;
    let answer = answer.refused(
        403,
        "permission_denied",
        "`--cors-origin https://evil.example`",
    );
    assert_eq!(answer.header("access-control-allow-origin"), "");
    text("GET")
        .header("origin", "null")
        .send()
        .await
        .refused(403, "permission_denied", "`null`");
    assert_eq!(text("GET").send().await.is(200).text(), "");
    // A page that a proxy serves at the same address.
    text("POST")
        .header("origin", &format!("https://{}", client.address))
        .body("x")
        .send()
        .await
        .is(204);
    let preflight = client.root("OPTIONS", &path).header("origin", OTHER_PAGE);
    let preflight = preflight.header("access-control-request-method", "GET");
    let answer = preflight
        .header("access-control-request-headers", "if-none-match")
        .send()
        .await
        .is(200);
    assert_eq!(
        answer.header("access-control-allow-headers"),
        "if-none-match"
    );
    assert_eq!(answer.header("access-control-allow-origin"), "");
}

#[tokio::test]
async fn other_hosts_and_pages_can_be_allowed() {
    let status = async |server: &ServerOptions, token: &str| {
        let server = server.start();
        let url = format!("{}/v1/basins", server.url);
        let request = http_1()
            .get(url)
            .header("host", "leat.test")
            .header("origin", "https://app.example");
        let answer = request.bearer_auth(token).send().await.unwrap();
        let origin = answer.headers().get("access-control-allow-origin").cloned();
        (
            answer.status().as_u16(),
            origin.map(|origin| origin.to_str().unwrap().to_owned()),
        )
    };
    let open = ServerOptions::on("memory:").flag("--host", "other.test,leat.test");
    assert_eq!(status(&open, "").await, (403, None));
    let listed = open.clone().flag("--cors-origin", "https://app.example");
    assert_eq!(
        status(&listed, "").await,
        (200, Some("https://app.example".to_owned()))
    );
    assert_eq!(
        status(&open.flag("--cors-origin", "*"), "").await,
        (200, Some("*".to_owned()))
    );
    let token = "0123456789abcdef";
    let closed =
        ServerOptions::on("memory:").variables(&[("LEAT_ROOT_TOKEN".to_owned(), token.to_owned())]);
    assert_eq!(status(&closed, token).await, (200, Some("*".to_owned())));
}
/// A stored page is not a page of this server: its scripts do not run, so they cannot use the API.
#[tokio::test]
async fn stored_content_cannot_run_scripts() {
    let client = Client::with_stream("s").await;
    let path = format!("/v1/stream/{}", client.basin);
    let html = |method, path: &str| {
        client
            .root(method, path)
            .header("content-type", "text/html")
    };
    html("PUT", &path)
        .body("<script>fetch('/v1/basins')</script>")
        .send()
        .await
        .is(201);
    let tail = format!("{path}?offset=now");
    for call in [
        html("GET", &path),
        html("GET", &tail),
        html("GET", "/v1/stream/<script>"),
        client.get(&format!("{}?seq_num=9", records("s"))),
        client.root("GET", "/"),
    ] {
        let answer = call.send().await;
        assert_eq!(
            answer.header("content-security-policy"),
            "sandbox; default-src 'none'"
        );
        assert_eq!(answer.header("x-content-type-options"), "nosniff");
    }
}
