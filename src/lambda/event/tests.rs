//! Tests with the events of all gateways: paths, queries, headers and bodies.

use std::assert_matches;

use serde_json::{Value, json};

use super::*;
use crate::lambda::sample_events::{API, URL, balancer, rest, v2};

/// Stream names and their encoded form in a path.
const NAMES: [(&str, &str); 15] = [
    ("ab", "ab"),
    ("a/b", "a%2Fb"),
    ("a%2Fb", "a%252Fb"),
    ("a b", "a%20b"),
    ("a+b", "a+b"),
    ("a%b", "a%25b"),
    ("a?b", "a%3Fb"),
    ("a#b", "a%23b"),
    ("é", "%C3%A9"),
    ("e\u{301}", "e%CC%81"),
    ("😀", "%F0%9F%98%80"),
    (".", "%2E"),
    ("..", ".."),
    ("a/../b", "a%2F..%2Fb"),
    ("a/", "a%2F"),
];

fn parse(event: impl Into<Value>) -> GatewayRequest {
    GatewayRequest::parse(event.into().to_string().as_bytes()).expect("an HTTP event")
}

fn request(event: Value) -> Request<Bytes> {
    parse(event).request.expect("a request")
}

/// The stream name that the router reads from the path.
fn name(request: &Request<Bytes>) -> String {
    let raw = request.uri().path().split('/').nth(3).expect("a name");
    percent_encoding::percent_decode_str(raw)
        .decode_utf8()
        .expect("UTF-8")
        .into_owned()
}

#[test]
fn each_event_has_the_right_gateway() {
    let balanced = |many: bool| {
        let mut event = balancer("/v1/basins");
        if many {
            event["multiValueHeaders"] = json!({ "host": ["x"] });
        }
        event
    };
    let mut payload_1 = rest("/v1/basins", "/v1/basins", "$default");
    payload_1["version"] = "1.0".into();
    for (event, gateway) in [
        (v2(URL, "/", ""), Gateway::FunctionUrl),
        (v2("localhost:9000", "/", ""), Gateway::FunctionUrl),
        (v2("127.0.0.1:9000", "/", ""), Gateway::FunctionUrl),
        (
            v2(
                "abc.lambda-url.us-east-1.localhost.localstack.cloud:4566",
                "/",
                "",
            ),
            Gateway::FunctionUrl,
        ),
        (v2(API, "/", ""), Gateway::HttpApi),
        (v2("streams.example.com", "/", ""), Gateway::HttpApi),
        (v2("abc.execute-api.localhost", "/", ""), Gateway::HttpApi),
        (payload_1, Gateway::HttpApi),
        (
            rest("/v1/basins", "/prod/v1/basins", "prod"),
            Gateway::RestApi,
        ),
        (
            balanced(false),
            Gateway::Balancer {
                multi_value_headers: false,
            },
        ),
        (
            balanced(true),
            Gateway::Balancer {
                multi_value_headers: true,
            },
        ),
    ] {
        assert_eq!(parse(event.clone()).gateway, gateway, "{event}");
    }
}

#[test]
fn all_names_arrive_through_gateways_that_do_not_decode_paths() {
    for (expected, written) in NAMES {
        let path = format!("/v1/streams/{written}/records");
        for event in [
            v2(URL, &path, "seq_num=0"),
            v2("localhost:9000", &path, "seq_num=0"),
            rest(&path, &format!("/prod{path}"), "prod"),
            balancer(&path),
        ] {
            let request = request(event);
            assert_eq!(request.uri().path(), path);
            assert_eq!(name(&request), expected);
        }
    }
}

#[test]
fn a_decoded_path_is_encoded_or_rejected() {
    for (expected, _) in NAMES {
        let path = format!("/v1/streams/{expected}/records");
        let incoming = parse(v2(API, &path, ""));
        if expected.contains(['?', '#', '%']) {
            let Err(MalformedRequest::Path(why)) = incoming.request else {
                panic!("{expected}")
            };
            assert!(why.contains("HTTP API"), "{why}");
        } else if expected.contains('/') {
            assert_eq!(incoming.request.expect("a request").uri().path(), path);
        } else {
            assert_eq!(name(&incoming.request.expect("a request")), expected);
        }
    }
    for path in [
        "/v1/streams",
        "/v1/basins/x",
        "/health",
        "/v1/streams/a/records/tail",
        "/",
    ] {
        assert_eq!(request(v2(API, path, "")).uri().path(), path);
    }
}

#[test]
fn the_stage_is_removed_from_the_path() {
    let http = |path: &str, stage: &str| {
        let mut event = v2(API, path, "");
        event["requestContext"]["stage"] = stage.into();
        event
    };
    for (event, path) in [
        (http("/prod/v1/streams/a", "prod"), "/v1/streams/a"),
        (http("/v1/v1/streams/a", "v1"), "/v1/streams/a"),
        (http("/v1/streams/a", "v1"), "/v1/streams/a"),
        (http("/prod/health", "prod"), "/health"),
        (http("/production/health", "prod"), "/production/health"),
        (
            rest("/v1/streams/prod", "/prod/v1/streams/prod", "prod"),
            "/v1/streams/prod",
        ),
        (
            rest("/v1/streams/a", "/v1/v1/streams/a", "v1"),
            "/v1/streams/a",
        ),
        // Some emulators include the stage in `path`.
        (
            rest("/prod/v1/streams/a", "/prod/v1/streams/a", "prod"),
            "/v1/streams/a",
        ),
    ] {
        assert_eq!(request(event.clone()).uri().path(), path, "{event}");
    }
}

#[test]
fn queries_arrive_unchanged() {
    let raw = "prefix=a%2Fb%26c&x=1+2";
    assert_eq!(
        request(v2(URL, "/v1/streams", raw)).uri().query(),
        Some(raw)
    );
    assert_eq!(request(v2(URL, "/v1/streams", "")).uri().query(), None);
    let mut event = rest("/v1/streams", "/prod/v1/streams", "prod");
    event["queryStringParameters"] = json!({ "prefix": "a/b&c d", "limit": "2" });
    assert_eq!(
        request(event.clone()).uri().query(),
        Some("limit=2&prefix=a%2Fb%26c%20d")
    );
    event["multiValueQueryStringParameters"] =
        json!({ "prefix": ["a/b&c d"], "limit": ["2", "3"] });
    assert_eq!(
        request(event).uri().query(),
        Some("limit=2&limit=3&prefix=a%2Fb%26c%20d")
    );
    let mut event = balancer("/v1/streams");
    event["queryStringParameters"] = json!({ "prefix": "a%2Fb%26c+d", "limit": "2" });
    assert_eq!(
        request(event).uri().query(),
        Some("limit=2&prefix=a%2Fb%26c+d")
    );
}

#[test]
fn the_query_of_a_load_balancer_is_decoded_once() {
    for (_, written) in NAMES {
        let mut event = balancer("/v1/streams");
        event["queryStringParameters"] = json!({ "prefix": format!("{written}%2B,=") });
        let decode = |query: &str| {
            form_urlencoded::parse(query.as_bytes())
                .into_owned()
                .collect::<Vec<_>>()
        };
        assert_eq!(
            decode(request(event).uri().query().unwrap()),
            decode(&format!("prefix={written}%2B,="))
        );
    }
}

#[test]
fn invalid_utf_8_in_the_query_of_a_load_balancer_is_not_replaced() {
    let mut event = balancer("/v1/streams");
    event["queryStringParameters"] = json!({ "prefix": "caf%E9" });
    assert_eq!(request(event).uri().query(), Some("prefix=caf%E9"));
}

#[test]
fn addresses_in_responses_get_the_stage_if_clients_must_send_it() {
    for (domain, stage, prefix) in [
        (API, "prod", Some("/prod")),
        (API, "$default", None),
        ("example.com", "prod", None),
    ] {
        let mut event = rest("/v1/basins", "/v1/basins", stage);
        event["requestContext"]["domainName"] = domain.into();
        let request = request(event);
        assert_eq!(
            request
                .headers()
                .get("x-forwarded-prefix")
                .map(|value| value.to_str().unwrap()),
            prefix
        );
    }
}

#[test]
fn headers_and_cookies_arrive() {
    let mut event = v2(URL, "/", "");
    event["cookies"] = json!(["a=1", "b=2"]);
    event["headers"]["content-length"] = "7".into();
    event["headers"]["x-name"] = "é".into();
    let headers = request(event).headers().clone();
    assert_eq!(headers["s2-basin"], "demo-basin");
    assert_eq!(headers["cookie"], "a=1; b=2");
    assert_eq!(headers["x-name"].as_bytes(), "é".as_bytes());
    assert!(!headers.contains_key("content-length"));
    let headers = request(rest("/", "/prod/", "prod")).headers().clone();
    assert_eq!(headers["s2-basin"], "demo-basin");
    assert_eq!(
        headers.get_all("x-many").iter().collect::<Vec<_>>(),
        ["1", "2"]
    );
    assert_eq!(request(balancer("/")).headers()["s2-basin"], "demo-basin");
}

#[test]
fn bodies_arrive_unchanged() {
    let bytes: Vec<u8> = (0..=255).collect();
    let mut event = v2(URL, "/", "");
    event["body"] = BASE64_STANDARD.encode(&bytes).into();
    event["isBase64Encoded"] = true.into();
    assert_eq!(request(event).body(), &bytes);
    let mut event = balancer("/");
    event["body"] = "é\u{0}\u{feff}".into();
    assert_eq!(request(event).body(), "é\u{0}\u{feff}".as_bytes());
    assert!(request(v2(URL, "/", "")).body().is_empty());
}

#[test]
fn text_is_refused_only_if_it_has_a_replacement_character_and_another_length() {
    for (body, sent_bytes, is_altered) in [
        ("K\u{fffd}ln", Some("4"), true),
        ("K\u{fffd}ln", Some("6"), false),
        ("K\u{fffd}ln", None, false),
        ("Köln", Some("4"), false),
    ] {
        for mut event in [
            v2(URL, "/", ""),
            v2(API, "/", ""),
            rest("/", "/prod/", "prod"),
            balancer("/"),
        ] {
            event["body"] = body.into();
            if let Some(sent_bytes) = sent_bytes {
                event["headers"]["content-length"] = sent_bytes.into();
            }
            match parse(event).request {
                Ok(request) => assert!(!is_altered && request.body() == body.as_bytes(), "{body}"),
                Err(error) => assert!(
                    is_altered && matches!(error, MalformedRequest::Body(_)),
                    "{error:?}"
                ),
            }
        }
    }
}

#[test]
fn invalid_requests_are_reported_by_part() {
    let with = |change: &dyn Fn(&mut Value)| {
        let mut event = v2(URL, "/v1/basins", "");
        change(&mut event);
        parse(event).request.expect_err("malformed")
    };
    let base64 = |body: &'static str| {
        with(&move |event| {
            event["body"] = body.into();
            event["isBase64Encoded"] = true.into();
        })
    };
    assert_matches!(base64("%%%"), MalformedRequest::Body(_));
    assert_matches!(base64("YQ"), MalformedRequest::Body(_));
    for path in [
        "",
        "v1/basins",
        "/a b",
        "/\u{7f}",
        "/a?b",
        "/a#b",
        &format!("/{}", "x".repeat(70_000)),
    ] {
        assert!(
            matches!(
                with(&|event| event["rawPath"] = path.into()),
                MalformedRequest::Path(_)
            ),
            "{path}"
        );
    }
    for query in ["x=#", "\u{0}", "x=\n"] {
        let malformed = with(&|event| event["rawQueryString"] = query.into());
        assert!(matches!(malformed, MalformedRequest::Query(_)), "{query:?}");
    }
    for (name, value) in [("a b", "x"), ("", "x"), ("x", "a\nb"), ("x", "a\u{0}")] {
        let malformed = with(&|event| event["headers"][name] = value.into());
        assert!(
            matches!(malformed, MalformedRequest::Header(_)),
            "{name:?}: {value:?}"
        );
    }
    let method = with(&|event| event["requestContext"]["http"]["method"] = "G T".into());
    assert_matches!(method, MalformedRequest::Path(_));
}

#[test]
fn an_event_that_is_not_a_request_is_rejected() {
    let schedule = json!({
        "version": "0", "id": "1", "detail-type": "Scheduled Event", "source": "aws.events",
        "time": "2026-11-30T00:00:00Z", "region": "eu-central-1", "resources": [], "detail": {},
    });
    for (event, part) in [
        (schedule, "the event of `aws.events` is not an HTTP request"),
        (json!("tick"), "the event is not an HTTP request"),
        (json!({}), "the event is not an HTTP request"),
        (
            json!({ "Records": [{ "eventSource": "aws:sqs" }] }),
            "the event is not an HTTP request",
        ),
        (
            json!({ "requestContext": {}, "httpMethod": "GET" }),
            "the event is not an HTTP request",
        ),
        (
            json!({ "requestContext": { "http": { "method": "GET" } } }),
            "the event is not an HTTP request",
        ),
    ] {
        let message = GatewayRequest::parse(event.to_string().as_bytes())
            .expect_err("no request")
            .to_string();
        assert!(message.contains(part), "{message}");
    }
}

proptest::proptest! {
    #[test]
    fn no_event_panics(path in "\\PC{0,30}|[/%?#a.]{0,20}", query in "\\PC{0,20}|[&=%#]{0,10}", body in "\\PC{0,20}") {
        for domain in [URL, API] {
            let mut event = v2(domain, &path, &query);
            event["body"] = body.clone().into();
            event["isBase64Encoded"] = true.into();
            let _request = parse(event).request;
        }
    }
}
