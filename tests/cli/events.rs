//! `leat events`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, Uri};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::client::{Client, eventually};
use crate::support::process::{Process, free_port};
use crate::support::relay::Relay;
use crate::support::server::{self, Server, ServerOptions};
use crate::{stderr, stdout, variables};

const TOKEN: &str = "the-token-of-the-tests";
const STREAM: &str = "a/b %\t?ü";
/// Only ends a test that would hang.
const WITHIN: Duration = Duration::from_secs(60);

/// A user who has a URL and a token, in an empty folder.
struct User {
    url: String,
    folder: TempDir,
}

impl User {
    fn of(url: &str) -> Self {
        Self {
            url: url.to_owned(),
            folder: tempfile::tempdir().unwrap(),
        }
    }

    fn prepare(&self, command: &mut Command) {
        command
            .current_dir(self.folder.path())
            .env("LEAT_URL", &self.url)
            .env("LEAT_TOKEN", TOKEN)
            .env("LEAT_STORE", "not a store");
    }

    /// The words are those after `leat events`, without basin and stream.
    fn command(&self, words: &str) -> Command {
        let (action, flags) = words.split_once(' ').unwrap_or((words, ""));
        let mut command = server::leat();
        command.args(["events", action, "demo-basin", STREAM]);
        command.args(flags.split_whitespace());
        self.prepare(&mut command);
        command
    }

    fn run(&self, words: &str, input: &str) -> Output {
        let mut command = self.command(words);
        command.stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // A command that fails may not read its input.
        drop(child.stdin.take().unwrap().write_all(input.as_bytes()));
        let output = child.wait_with_output().unwrap();
        assert_eq!(self.folder.path().read_dir().unwrap().count(), 0);
        assert!(!stderr(&output).contains(TOKEN), "{}", stderr(&output));
        output
    }

    #[track_caller]
    fn ok(&self, words: &str, input: &str) -> String {
        let output = self.run(words, input);
        assert!(output.status.success(), "{}", stderr(&output));
        stdout(&output)
    }

    /// Returns stderr, which must have this part.
    #[track_caller]
    fn fails(&self, words: &str, input: &str, part: &str) -> String {
        let output = self.run(words, input);
        let text = stderr(&output);
        assert!(!output.status.success() && text.contains(part), "{text}");
        assert_eq!(stdout(&output), "");
        text
    }

    fn positions(&self, words: &str) -> Vec<u64> {
        self.ok(words, "").lines().map(position).collect()
    }

    /// What a terminal shows, in which these keys are typed.
    #[cfg(target_os = "linux")]
    fn in_terminal(&self, words: &str, keys: &str) -> String {
        let line = format!(r#""$PROGRAM" events {words} demo-basin "$STREAM""#);
        let mut script = server::without_settings("script");
        script.args(["--quiet", "--command", &line, "/dev/null"]);
        script.env("PROGRAM", env!("CARGO_BIN_EXE_leat"));
        script.env("STREAM", STREAM).env("SHELL", "/bin/sh");
        self.prepare(&mut script);
        script.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = script.spawn().expect("util-linux has `script`");
        let mut keyboard = child.stdin.take().unwrap();
        keyboard.write_all(keys.as_bytes()).unwrap();
        stdout(&child.wait_with_output().unwrap()).replace("\r\n", "\n")
    }
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap()
}

fn position(line: &str) -> u64 {
    parse(line)["position"].as_u64().unwrap()
}

fn encoded_stream() -> String {
    percent_encoding::utf8_percent_encode(STREAM, percent_encoding::NON_ALPHANUMERIC).to_string()
}

fn with_token(options: ServerOptions) -> ServerOptions {
    options.variables(&variables([("LEAT_ROOT_TOKEN", TOKEN)]))
}

async fn create_basin(server: &Server) -> Client {
    let client = Client::on(server, "demo-basin").with_token(TOKEN);
    let config = json!({"create_stream_on_append": true});
    client.create_basin(config).await;
    client
}

async fn start() -> (Server, Client, User) {
    let server = with_token(ServerOptions::on("memory:")).start();
    let client = create_basin(&server).await;
    let user = User::of(&server.url);
    (server, client, user)
}

/// A server that gives these answers in turn, and never answers after them.
struct Script {
    user: User,
    /// The target and the body of each request.
    requests: Arc<Mutex<Vec<(String, String)>>>,
}

impl Script {
    async fn of(answers: &[(u16, &str)]) -> Self {
        let answers: Vec<_> = answers
            .iter()
            .map(|(status, body)| (StatusCode::from_u16(*status).unwrap(), (*body).to_owned()))
            .collect();
        let requests = Arc::<Mutex<Vec<_>>>::default();
        let seen = requests.clone();
        let answer = move |uri: Uri, headers: HeaderMap, body: String| {
            assert_eq!(headers["authorization"], format!("Bearer {TOKEN}"));
            let mut seen = seen.lock().unwrap();
            let answer = answers.get(seen.len()).cloned();
            seen.push((uri.to_string(), body));
            async move {
                match answer {
                    Some((status, body)) => (status, [("location", "/elsewhere")], body),
                    None => std::future::pending().await,
                }
            }
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let user = User::of(&format!("http://{}", listener.local_addr().unwrap()));
        let app = axum::Router::new().fallback(answer);
        tokio::spawn(async move { axum::serve(listener, app).await });
        Self { user, requests }
    }

    fn requests(&self) -> Vec<(String, String)> {
        self.requests.lock().unwrap().clone()
    }
}

#[tokio::test]
async fn a_read_selects_events_across_pages_in_both_directions() {
    let (_server, _client, user) = start().await;
    assert_eq!(user.ok("read", ""), "");
    let pair = "{\"type\":\"a\",\"tags\":[\"x\"]}\n{\"type\":\"b\",\"tags\":[\"x\",\"y+&\"]}\n";
    for _ in 0..2 {
        user.ok("append", &pair.repeat(500));
    }
    assert_eq!(user.positions("read"), Vec::from_iter(0..2_000));
    assert_eq!(
        user.positions("read --backwards --after 9"),
        Vec::from_iter((10..2_000).rev())
    );
    assert_eq!(
        user.positions("read --limit 1001"),
        Vec::from_iter(0..1_001)
    );
    assert_eq!(user.positions("read --type a --after 1995"), [1_996, 1_998]);
    assert_eq!(user.positions("read --tag x --tag y+& --limit 2"), [1, 3]);
    // No server takes this query in a URL.
    let mut items = vec![json!({"tags": ["ü".repeat(100)]}); 200];
    items.push(json!({"types": ["b"]}));
    let long = format!("read --limit 2 --query {}", json!(items));
    assert_eq!(user.positions(&long), [1, 3]);
    user.fails("read --after 2000", "", "beyond the end");
    user.fails("follow --after 2000", "", "beyond the end");
}

#[tokio::test]
async fn a_comma_in_a_filter_is_refused_and_a_query_finds_such_a_name() {
    let (_server, _client, user) = start().await;
    user.ok("append --type a,b --tag x,y", "");
    for words in ["read --type a,b", "follow --tag x,y", "erase --tag x,y"] {
        user.fails(words, "", "repeat the flag");
    }
    assert_eq!(user.positions(r#"read --query [{"types":["a,b"]}]"#), [0]);
}

#[tokio::test]
async fn a_read_takes_times_as_dates_or_milliseconds_and_can_demand_the_whole_history() {
    let (_server, client, user) = start().await;
    assert_eq!(user.ok("read --after=-1", ""), "");
    // 2026-01-01T00:00:00Z
    let new_year = 1_767_225_600_000_u64;
    let records = [0, 1, 2, 1_000].map(|later| json!({"timestamp": new_year + later}));
    let path = format!("/streams/{}/records", encoded_stream());
    let append = client.post(&path).json(&json!({"records": records}));
    append.send().await.is(200);

    let period = "--from-time 2026-01-01T00:00:00.001Z --until 2026-01-01T01:00:01+01:00";
    assert_eq!(user.positions(&format!("read {period}")), [1, 2]);
    assert_eq!(
        user.positions(&format!("read {period} --backwards")),
        [2, 1]
    );
    assert_eq!(user.positions(&format!("read {period} --after 3")), [0; 0]);
    let in_ms = format!("read --from-time {}", new_year + 2);
    assert_eq!(user.positions(&in_ms), [2, 3]);
    let day = "read --from-time 2026-01-01 --until 2026-01-02";
    assert_eq!(user.positions(day), [0, 1, 2, 3]);
    user.fails("read --from-time 20260101", "", "write 2026-01-01");
    user.fails("read --until 2026", "", "write 2026-01-01");
    let timer = "append --type t --due-at 202601311200";
    user.fails(timer, "", "write 2026-01-31T12:00:00Z");
    for flag in ["--from-time", "--until"] {
        user.fails(&format!("read {flag} 202601"), "", "write 2026-01-01");
    }
    user.fails("read --from-time 1767225600", "", "like seconds");
    let without_zone = user.run("read --until 2026-01-01T00:00:00", "");
    assert!(stderr(&without_zone).contains("lacks its time zone"));
    for words in [
        "read --after=-1",
        "read --after -1",
        "follow --after=-1 --limit 4",
    ] {
        assert_eq!(user.positions(words), [0, 1, 2, 3], "{words}");
    }
}

#[tokio::test]
async fn an_append_refuses_the_timestamp_of_a_new_event() {
    let (_server, _client, user) = start().await;
    let input = r#"[{"type":"a"},{"type":"a","timestamp":1767225600000}]"#;
    user.fails("append", input, "number 2 of stdin has a `timestamp`");
    user.ok("append", r#"{"type":"a","timestamp":1,"position":0}"#);
    user.ok("append", r#"{"type":"a","timestamp":null}"#);
    assert_eq!(user.positions("read"), [0, 1]);
}

#[tokio::test]
async fn what_a_read_prints_can_be_appended_with_the_same_numbers() {
    let (_server, client, user) = start().await;
    let feed = client.put("/basins/demo-basin/feed");
    feed.json(&json!({"history": false, "retention_policy": {"age": 604_800}}))
        .send()
        .await
        .is(200);
    let data = r#"{"z":1.10,"a":123456789012345678901234567890}"#;
    let first = format!("append --type a --tag x --data {data}");
    let receipt = user.ok(&first, "");
    assert!(receipt.starts_with(r#"{"first":0,"last":0,"timestamp":"#));
    let more = "\u{feff}{\"type\":\"a\",\"data\":[1,\n2],\"metadata\":{\"m\":\"n\"}}\r\n\r\n\
        {\"type\":\"a\",\"data\":null}\n{\"type\":\"a\",\"data_base64\":\"/w==\"}\n{\"type\":\"a\"}";
    user.ok("append", more);
    let printed = user.ok("read", "");
    assert!(
        printed.contains(data) && printed.contains("[1, 2]"),
        "{printed}"
    );

    let contents = |lines: &str| -> Vec<Value> {
        let mut events: Vec<_> = lines.lines().map(parse).collect();
        for event in &mut events {
            event["timestamp"].take();
        }
        events
    };
    let mut follow = server::leat();
    follow.args("events follow demo-basin $all --type a --limit 5".split(' '));
    user.prepare(&mut follow);
    for lines in [printed.clone(), stdout(&follow.output().unwrap())] {
        let (_other, _, copier) = start().await;
        copier.ok("append", &lines);
        let copy = copier.ok("read", "");
        assert!(copy.contains(data), "{copy}");
        assert_eq!(contents(&copy), contents(&printed));
    }
}

#[tokio::test]
async fn an_append_has_a_condition_and_is_stored_once_with_its_id() {
    let (_server, _client, user) = start().await;
    let unique = r#"append --type a --tag x --condition {"fail_if_events_match":[{"tags":["x"]}]}"#;
    user.ok(&format!("{unique} --id one"), "");
    let repeat = user.run(&format!("{unique} --id one"), "");
    assert_eq!(parse(&stdout(&repeat))["first"], 0);
    assert!(stderr(&repeat).contains("not stored again"));
    let refusal = user.fails(unique, "", "412 condition_failed");
    assert!(!refusal.contains("unknown"), "{refusal}");
    for _ in 0..2 {
        user.ok("append --id two", r#"{"type":"a"}"#);
    }
    assert_eq!(user.positions("read"), [0, 1]);
}

#[tokio::test]
async fn stdin_is_data_on_request_and_its_waiting_bytes_are_never_dropped() {
    let (_server, _client, user) = start().await;
    let person = "\u{feff}{\"name\":\"Cy\"}\r\n";
    user.ok("append --type a --data -", person);
    user.ok("append --type a --data 1", person);
    let append_with = |stdin: Stdio| {
        let mut command = user.command("append --type a");
        command.stdin(stdin).output().unwrap()
    };
    let (mut reader, mut writer) = std::io::pipe().unwrap();
    // The command must not wait for a pipe that stays open.
    for stdin in [Stdio::null(), reader.try_clone().unwrap().into()] {
        let output = append_with(stdin);
        assert!(output.status.success() && output.stderr.is_empty());
    }
    writer.write_all(person.as_bytes()).unwrap();
    drop(writer);
    let file = std::fs::File::open("Cargo.toml").unwrap();
    for stdin in [reader.try_clone().unwrap().into(), file.into()] {
        let output = append_with(stdin);
        assert!(!output.status.success() && stderr(&output).contains("add `--data -`"));
    }
    assert_eq!(std::io::read_to_string(&mut reader).unwrap(), person);
    for input in ["", "1\n2\n"] {
        user.fails("append --type a --data -", input, "must be one value");
    }
    let read = user.ok("read", "");
    let data: Value = read
        .lines()
        .map(|line| parse(line)["data"].take())
        .collect();
    assert_eq!(data, json!([{"name": "Cy"}, 1, null, null]));
}

#[tokio::test]
async fn an_array_of_events_is_appended_like_their_lines() {
    let (_server, _client, user) = start().await;
    let array = " [\n {\"type\": \"a\"},\n {\"type\": \"b\", \"data\": [1]}\n]\n";
    assert_eq!(parse(&user.ok("append", array))["last"], 1);
    assert_eq!(parse(&user.ok("append", &array.repeat(2)))["last"], 5);
    user.fails("append", "[]", "there is no event");
    user.fails("append", "[1]", "expected an event");
    user.fails("append", r#"[{"type":"a"},{}]"#, "number 2 of stdin has no");
}

#[tokio::test]
async fn bad_input_is_named_and_nothing_is_stored() {
    let (_server, _client, user) = start().await;
    for (second, part) in [
        ("{'type':'a'}", "line 2"),
        (r#"{"type":"a","tag":"x"}"#, "unknown field `tag`"),
        (r#"{"type":"a","data":1,"data":2}"#, "duplicate field"),
        (r#"{"type":"a","erased":true}"#, "number 2 of stdin is"),
        (r#"{"type":"a","lost":true}"#, "number 2 of stdin is"),
        (
            r#"{"type":"a","stream":"s","metadata":{"leat-type":"reference"}}"#,
            "number 2 of stdin is",
        ),
        (r#"{"type":null,"lost":true}"#, "number 2 of stdin is"),
        (r#"{"type":null,"commands_before":1}"#, "has no `type`"),
        (r#"{"type":"a","metadata_base64":[]}"#, "only `leat import`"),
        (r#"{"type":""}"#, "422 invalid"),
        (&" ".repeat(7 << 20), "too much for one append"),
    ] {
        user.fails("append", &format!("{{\"type\":\"a\"}}\n{second}"), part);
    }
    user.fails("append", "\n", "there is no event");
    user.fails("append --id a", r#"{"type":"a","id":"b"}"#, "the id `b`");
    for (words, part) in [
        ("append --tag x", "--type"),
        ("append --type a --data text", "must be JSON"),
        ("append --type a --condition null", "fail_if_events_match"),
        (r#"read --query [{"tag":"x"}]"#, "unknown field `tag`"),
        ("read --query [] --tag x", "cannot be used with"),
        ("erase --yes", "every event"),
        ("erase --yes --query [{}]", "every event"),
        ("erase --yes --position 0 --tag x", "cannot be used with"),
        ("read --url localhost:1", "LEAT_URL"),
        ("read --url=", "LEAT_URL"),
        (
            &format!("read --url http://a:{TOKEN}@127.0.0.1:1"),
            "LEAT_URL",
        ),
    ] {
        user.fails(words, "", part);
    }
    assert_eq!(user.ok("read", ""), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_takes_erased_events_for_its_own_only_after_an_unknown_outcome_of_a_random_id() {
    let erased = r#"{"code":"id_in_use","message":"erased","reason":"erased","position":4}"#;
    let events = r#"[{"type":"a"},{"type":"a"}]"#;
    let script = Script::of(&[(502, ""), (409, erased)]).await;
    let receipt = parse(&script.user.ok("append", events));
    assert_eq!(receipt, json!({"first": 4, "last": 5}));

    let script = Script::of(&[(502, ""), (409, erased)]).await;
    script.user.fails("append --id x", events, "it is unknown");

    let script = Script::of(&[(429, ""), (409, erased)]).await;
    script.user.fails("append --id x", events, "id_in_use");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_append_is_repeated_with_its_id_and_an_unknown_outcome_names_the_id() {
    let stored = r#"{"first":4,"last":4}"#;
    let inactive = (409, "<html><title>Conflict</title></html>");
    let cut = (200, r#"{"fir"#);
    let script = Script::of(&[(502, ""), cut, (429, ""), inactive, (200, stored)]).await;
    assert_eq!(script.user.ok("append --type a", "").trim(), stored);
    let requests = script.requests();
    assert_eq!(requests, vec![requests[0].clone(); 5]);

    let advice = |script: &Script| {
        let body = parse(&script.requests()[0].1);
        format!("with --id {}", body["events"][0]["id"].as_str().unwrap())
    };
    let script = Script::of(&[(504, ""), (403, "")]).await;
    let error = script.user.fails("append --type a", "", "it is unknown");
    assert!(error.contains(&advice(&script)), "{error}");

    let script = Script::of(&[]).await;
    let mut append = Process::start("append", &mut script.user.command("append --type a"));
    eventually("it has sent", async || !script.requests().is_empty()).await;
    append.signal("INT");
    assert_eq!(append.wait(WITHIN).code(), Some(1));
    assert!(append.stderr.text().contains(&advice(&script)));
}

#[tokio::test]
async fn a_follower_survives_a_restart_and_ends_at_a_signal() {
    let folder = tempfile::tempdir().unwrap();
    let options = with_token(ServerOptions::on_folder(folder.path()));
    let mut first = options.start();
    create_basin(&first).await;
    let relay = Relay::before(&first.address);
    let user = User::of(&relay.url);
    let mut follower = Process::start("follow", &mut user.command("follow --type a"));
    user.ok("append", r#"{"type":"a"} {"type":"b"}"#);
    assert_eq!(position(&follower.line(WITHIN)), 0);

    first.kill_9();
    relay.cut();
    eventually("it has noticed", async || {
        follower.stderr.text().contains("trying again")
    })
    .await;
    let second = options.start();
    relay.turn_to(&second.address);
    user.ok("append --type a", "");
    assert_eq!(position(&follower.line(WITHIN)), 2);
    follower.signal("INT");
    assert!(follower.wait(WITHIN).success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_outlasts_a_gateway_that_cuts_off_its_long_polls() {
    let cuts = Arc::new(Mutex::new(0));
    let counted = cuts.clone();
    // The event appears after the first cut, and only a request with a short wait or none gets it.
    let gateway = async move |uri: Uri| {
        if uri.to_string().ends_with("wait=20") {
            tokio::time::sleep(Duration::from_secs(1)).await;
            *counted.lock().unwrap() += 1;
            return (StatusCode::GATEWAY_TIMEOUT, "<html></html>".to_owned());
        }
        let count = usize::from(*counted.lock().unwrap() > 0);
        let events = vec![json!({"position": 0, "type": "a"}); count];
        let page = json!({"events": events, "head": 0, "next": 0, "has_more": false, "oldest": 0});
        (StatusCode::OK, page.to_string())
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let user = User::of(&format!("http://{}", listener.local_addr().unwrap()));
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(gateway)).into_future());
    let output = user.run("follow --limit 2", "");
    assert_eq!(stdout(&output).lines().count(), 2);
    assert!(!stderr(&output).contains("warning"), "{}", stderr(&output));
    assert_eq!(*cuts.lock().unwrap(), 1);
}

#[tokio::test]
async fn a_follower_of_a_quiet_stream_ends_when_its_pipe_is_closed() {
    let (_server, _client, user) = start().await;
    user.ok("append --type a", "");
    let mut follow = user.command("follow");
    let mut child = follow.stdout(Stdio::piped()).spawn().unwrap();
    let line = BufReader::new(child.stdout.take().unwrap()).lines().next();
    assert_eq!(position(&line.unwrap().unwrap()), 0);
    eventually("it has ended", async || child.try_wait().unwrap().is_some()).await;
    assert!(child.wait().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_sends_its_history_and_no_query_of_its_own_and_never_skips_events() {
    let page = |next: u64, oldest: u64| {
        json!({"events": [], "head": next, "next": next, "has_more": false, "oldest": oldest, "history": "h"})
            .to_string()
    };
    // Release 0.1.3 answers a read whose events are gone.
    let answers = [
        (200, &*page(3, 0)),
        (503, ""),
        (429, ""),
        (200, &*page(9, 5)),
    ];
    let script = Script::of(&answers).await;
    script.user.fails("follow", "", "use --after 4");
    let requests = script.requests();
    assert!(requests[0].0.ends_with("?basin=demo-basin&limit=1000"));
    assert!(requests[3].0.ends_with("&after=3&history=h&wait=20"));
}

#[tokio::test]
async fn an_erasure_shows_its_preview_and_needs_consent() {
    let (_server, _client, user) = start().await;
    user.ok("append --type a --tag x --tag other --data 1", "");
    user.ok("append --type a --tag y --data 2", "");
    let before = user.ok("read", "");
    let preview = parse(&user.ok("erase --tag x --dry-run --yes", ""));
    assert_eq!(preview["other_tags"], json!({"other": 1}));
    let refusal = user.fails("erase --tag x", "yes\n", "nothing was erased");
    assert!(refusal.contains("erase 1 event.") && refusal.contains("1  other"));
    assert_eq!(user.ok("read", ""), before);

    assert_eq!(parse(&user.ok("erase --tag x --yes", ""))["records"], 1);
    let after: Vec<_> = user.ok("read", "").lines().map(parse).collect();
    assert_eq!(after[0]["erased"], true);
    assert_eq!(after[1]["data"], 2);
}

#[tokio::test]
async fn an_erasure_without_a_tag_needs_a_flag_and_reports_its_result() {
    let (_server, _client, user) = start().await;
    user.ok("append --type a --tag x --data 1", "");
    user.ok("append --type b --tag x --data 2", "");
    user.fails("erase --type a --yes", "", "--confirm-all");
    assert_eq!(parse(&user.ok("erase --dry-run", ""))["records"], 2);
    let output = user.run("erase --type a --confirm-all --yes", "");
    assert_eq!(parse(&stdout(&output))["records"], 1);
    assert!(stderr(&output).ends_with("Erased 1 event.\n"));
}

#[tokio::test]
async fn an_erasure_by_position_leaves_the_other_events_of_the_tag() {
    let (_server, _client, user) = start().await;
    for _ in 0..3 {
        user.ok("append --type a --tag x --data 1", "");
    }
    let erase = "erase --position 0 --position 2";
    let refusal = user.fails(erase, "", "nothing was erased");
    assert!(refusal.contains("erase 2 events."), "{refusal}");
    assert_eq!(parse(&user.ok(&format!("{erase} --yes"), ""))["records"], 2);
    let read = user.ok("read", "");
    let data: Value = read
        .lines()
        .map(|line| parse(line)["data"].take())
        .collect();
    assert_eq!(data, json!([null, 1, null]));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_says_copies_only_exactly_if_its_flag_is_given() {
    let done = (200, r#"{"records":1,"copies":0,"is_complete":true}"#);
    for (flag, expected) in [("", json!(false)), ("--copies-only", json!(true))] {
        let script = Script::of(&[done, done]).await;
        script.user.ok(&format!("erase --tag x --yes {flag}"), "");
        let requests = script.requests();
        let sent = requests.iter().map(|(_, body)| parse(body));
        let sent = sent.map(|mut body| body["copies_only"].take());
        assert_eq!(Vec::from_iter(sent), [expected.clone(), expected]);
    }
}

#[tokio::test]
async fn a_refused_erasure_names_the_flag_for_copies() {
    let (_server, _client, user) = start().await;
    user.ok("append --type a --tag x --data 1", "");
    let erase = "erase --tag x --yes --copies-only";
    user.fails(erase, "", "leave out --copies-only to erase them");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_is_repeated_until_it_is_complete() {
    let part = r#"{"records":1,"copies":0,"searched":9,"is_complete":false}"#;
    let all = r#"{"records":2,"copies":0,"searched":99,"is_complete":true}"#;
    let script = Script::of(&[(200, part), (202, part), (500, ""), (200, all)]).await;
    let output = script.user.run("erase --tag x --yes", "");
    assert_eq!(stdout(&output).trim(), all);
    assert!(stderr(&output).contains("at least 1 event"));

    let script = Script::of(&[(200, part), (202, part), (403, "")]).await;
    let user = &script.user;
    user.fails("erase --tag x --yes", "", "unknown how much is erased");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_terminal_gets_no_control_characters_and_is_asked_before_an_erasure() {
    let (_server, _client, user) = start().await;
    let text = "\u{1b}[2J\u{9b}\r\n\u{202e}ü";
    let event = json!({"type": text, "tags": ["x", text], "data": text, "metadata": {text: text}});
    user.ok("append", &event.to_string());
    let escaped = r"\u{1b}[2J\u{9b}\r\n\u{202e}ü";
    for (words, keys, part) in [
        ("read", "", &*format!("Z  {escaped}  [x, {escaped}]")),
        ("erase --tag x --dry-run", "", escaped),
        ("erase --tag x", "n\n", "nothing was erased"),
        ("erase --tag x", "y\n", "Erased 1 event."),
        ("read", "", "(erased)\n"),
        ("read --tag y", "", "No event matches."),
        ("append", "", "there is no event"),
        ("append --type a", "", "Stored at position 1."),
    ] {
        let shown = user.in_terminal(words, keys);
        assert!(shown.contains(part), "{shown}");
        assert!(!shown.contains(['\u{1b}', '\u{9b}', '\r', '\u{202e}']));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_failure_is_one_line_and_no_redirect_is_followed() {
    let echo = format!("Invalid header: Bearer {TOKEN}");
    for (answer, part) in [
        ((307, ""), "redirects are not followed"),
        ((403, "<html>\n<title>Blocked</title>\n"), "`Blocked`"),
        ((403, &echo), "Bearer $LEAT_TOKEN"),
        (
            (404, r#"{"code":"c","message":"a\n\u001b"}"#),
            r"a \u{1b} (404 c)",
        ),
    ] {
        let script = Script::of(&[answer, (400, "")]).await;
        let error = script.user.fails("append --type a", "", part);
        assert_eq!((error.lines().count(), script.requests().len()), (1, 1));
    }

    let folder = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let mut options = ServerOptions::on("memory:");
    for (flag, pem) in [
        ("--tls-cert", made.cert.pem()),
        ("--tls-key", made.signing_key.serialize_pem()),
    ] {
        let file = folder.path().join(flag);
        std::fs::write(&file, pem).unwrap();
        options = options.flag(flag, file.to_str().unwrap());
    }
    let untrusted = options.start();
    let closed = format!("http://127.0.0.1:{}", free_port());
    for (url, part) in [(&untrusted.url, "certificate"), (&closed, "refused")] {
        for words in ["follow", "append --type a"] {
            let error = User::of(url).fails(words, "", part);
            assert!(error.starts_with("error: cannot connect to"), "{error}");
            assert_eq!(error.lines().count(), 1, "{error}");
        }
    }
}

#[tokio::test]
async fn a_missing_or_misspelled_token_is_named_and_the_url_may_end_in_v1() {
    let (server, _client, user) = start().await;
    user.ok(&format!("read --url {}/v1/", server.url), "");
    let mut read = user.command("read");
    read.env_remove("LEAT_TOKEN").env("LEAT_TOKN", TOKEN);
    let error = stderr(&read.output().unwrap());
    assert!(error.contains("did you mean LEAT_TOKEN?"), "{error}");
    assert!(error.contains("needs a token"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_says_where_to_continue_and_that_fails_in_another_history() {
    let (_server, client, user) = start().await;
    user.ok("append --type a", "");
    let said = stderr(&user.run("read", ""));
    let flags = said.strip_prefix("To continue later, use ").unwrap();
    user.ok("append --type b", "");
    assert_eq!(user.positions(&format!("read {flags}")), [1]);

    let path = format!("/streams/{}", encoded_stream());
    client.delete(&path).send().await.is(202);
    user.ok("append", &"{\"type\":\"c\"}\n".repeat(3));
    for action in ["read", "follow"] {
        user.fails(&format!("{action} {flags}"), "", "other_history");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dropping_the_states_begins_another_edition() {
    let (_server, client, user) = start().await;
    user.fails("drop-states", "", "stream_not_found");
    user.ok("append --type a", "");
    let path = format!("/streams/{}/events", encoded_stream());
    let edition = async || client.get(&path).send().await.is(200).json()["edition"].take();
    let before = edition().await;
    user.ok("drop-states", "");
    assert_ne!(edition().await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_waiting_timers_of_all_pages_are_printed_by_their_times() {
    let server = ServerOptions::on("memory:").start();
    let client = create_basin(&server).await;
    let user = User::of(&server.url);
    let timer = |index: u64| json!({"type": "t", "due_at": 7_000_000_000_000 - index * 1_000});
    let events: Value = (0..150).map(timer).collect();
    user.ok("append", &events.to_string());
    let settings = json!({"url": server.url, "stream": STREAM, "when": "due"});
    let subscribe = client.root("PUT", "/v1/basins/demo-basin/subscriptions/renewals");
    subscribe.json(&settings).send().await.is(201);
    for (flags, count) in [(None, 150), (Some("--limit=120"), 120)] {
        let mut command = server::leat();
        command.args(["events", "timers", "demo-basin", "renewals"]);
        user.prepare(command.args(flags));
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
        let printed: Vec<_> = stdout(&output).lines().map(position).collect();
        assert_eq!(printed, Vec::from_iter((0..150).rev().take(count)));
    }
}

#[tokio::test]
async fn an_event_without_the_version_of_its_type_is_refused() {
    let (_server, _, user) = start().await;
    let warning = |words, input| stderr(&user.run(words, input));
    let append = "append --type billed --data 5";
    assert_eq!(warning(append, ""), "");
    let first = user.ok("read", "");
    assert_eq!(
        warning("append --type billed --data 6 --event-version 2", ""),
        ""
    );
    let second = parse(&user.ok("read --after 0", ""));
    assert_eq!(second["metadata"], json!({"client-event-version": "2"}));

    #[cfg(target_os = "linux")]
    assert!(user.in_terminal(append, "").contains("nothing was stored"));
    let line = r#"{"type":"billed","data":7}"#;
    user.fails(append, "", "have the version 2");
    user.fails("append", line, "--event-version");
    user.ok("append --type a,b --data 1 --event-version 2", "");
    user.fails("append --type a,b --data 1", "", "have the version 2");
    assert_eq!(user.positions("read"), [0, 1, 2]);
    assert_eq!(warning("append --event-version 1", line), "");
    assert!(!warning("append", &first).contains("version"));
    for input in [&first, r#"[{"type":"a"},{"type":"b"}]"#] {
        user.fails("append --event-version 2", input, "new events of one type");
    }
    assert_eq!(user.positions("read").len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_due_time_is_appended_and_read_and_never_dropped() {
    let (_server, _, user) = start().await;
    let append = "append --type due --due-at 2030-01-01T01:00:00+01:00";
    user.ok(append, "");
    user.ok("append", r#"{"type":"due","due_at":1893456000000}"#);
    user.fails(
        "append --type due --due-at 1893456000",
        "",
        "looks like seconds",
    );
    let read = user.ok("read", "");
    let times: Vec<_> = read
        .lines()
        .map(|line| parse(line)["due_at"].take())
        .collect();
    assert_eq!(times, [1_893_456_000_000_u64; 2]);
    #[cfg(target_os = "linux")]
    assert!(
        user.in_terminal("read", "")
            .contains("due at 2030-01-01T00:00:00Z")
    );
}

#[tokio::test]
async fn skip_stored_stores_each_id_once_and_invents_none() {
    let (_server, _, user) = start().await;
    let lines = |ids: &[&str]| -> String {
        let line = |id| format!("{}\n", json!({"type": "read", "id": id}));
        ids.iter().map(line).collect()
    };
    user.ok("append --skip-stored", &lines(&["a", "b"]));
    let batch = parse(&user.ok("append --skip-stored", &lines(&["c", "b"])));
    assert_eq!(
        batch,
        json!({"first": 1, "last": 2, "positions": [2, 1], "skipped": [1]})
    );
    user.fails("append --skip-stored --type read", "", "needs an id");
    let second_without_id = lines(&["d"]) + r#"{"type":"read"}"#;
    user.fails(
        "append --skip-stored",
        &second_without_id,
        "event 1 has none",
    );
    user.fails("append --skip-stored --type other --id a", "", "id_in_use");
    user.fails(
        "append --skip-stored --condition {}",
        "",
        "cannot be used with",
    );
    #[cfg(target_os = "linux")]
    assert!(
        user.in_terminal("append --skip-stored --type read --id a", "")
            .contains("Stored 0 of the events, and skipped 1.")
    );
    assert_eq!(user.positions("read"), [0, 1, 2]);
}
