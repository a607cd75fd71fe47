//! The cures for a wrong deletion, trim, retention or erasure, with the commands that `docs/operate/repair.md` prints.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::server::{Server, ServerOptions, without_settings};
use crate::sweep_and_inspect::text;
use crate::transfer::Folder;

const MANUAL: &str = include_str!("../../docs/operate/repair.md");
const RESTORE: &str = "restore --from ./leat-backup demo-basin orders";
const UNTRIM: &str = "repair --untrim 0 demo-basin orders";
const EXPORT: &str = "export demo-basin orders";
const CREATED_AGAIN: &str = "A stream that was created again";
const TOKEN: &str = "root-token-of-this-test";

/// The blocks of commands in a section of the manual.
fn blocks_under(heading: &str) -> Vec<&'static str> {
    let (_, rest) = MANUAL.split_once(&format!("## {heading}\n")).unwrap();
    let (section, _) = rest.split_once("\n## ").unwrap();
    let blocks = section.split("```sh\n").skip(1);
    blocks
        .map(|block| block.split_once("```").unwrap().0)
        .collect()
}

#[track_caller]
fn assert_says(printed: &str, parts: &[&str]) {
    for part in parts {
        assert!(printed.contains(part), "{part}: {printed}");
    }
}

/// A served store whose stream `orders` has the amounts 1000 and 1, which are saved, and then -300 and 20.
struct Shop {
    server: Server,
    client: Client,
    generation: String,
    folder: Folder,
}

impl Shop {
    async fn with_feed(mut feed_settings: Value) -> Self {
        let folder = Folder::new();
        let server = ServerOptions::on_folder(&folder.0.path().join("leat-data"))
            .variables(&[("LEAT_ROOT_TOKEN".to_owned(), TOKEN.to_owned())])
            .flag("--webhook-hosts", "127.0.0.1")
            .start();
        let client = Client::on(&server, "demo-basin").with_token(TOKEN);
        let config = json!({"create_stream_on_append": true});
        client.create_basin(config).await;
        feed_settings["retention_policy"] = json!({"age": 604_800});
        let feed = client.put("/basins/demo-basin/feed").json(&feed_settings);
        feed.send().await.is(200);
        let mut shop = Self {
            server,
            client,
            generation: String::new(),
            folder,
        };
        // An earlier stream had the same name.
        shop.book("orders", json!({"data": 4})).await;
        shop.delete().await;
        shop.book("orders", json!({"data": 1000})).await;
        shop.book("orders", json!({"data": 1, "tags": ["private"]}))
            .await;
        shop.back_up();
        shop.book("orders", json!({"data": -300, "id": "refund"}))
            .await;
        shop.book("other", json!({"data": 9})).await;
        shop.command("fence", "").await;
        // A header that is not text changes the encoding of all headers in an export.
        let binary = r#"{"seq_num":4,"headers":[["dHlwZQ==","Ym9va2Vk"],["aw==","/w=="]],"headers_encoding":"base64","body":"20"}"#;
        shop.folder.ok("import demo-basin orders", binary);
        shop
    }

    fn back_up(&mut self) {
        let saved = self.folder.ok("backup --to ./leat-backup", "");
        let generation = saved.split(' ').nth(2).unwrap();
        generation
            .trim_end_matches(':')
            .clone_into(&mut self.generation);
    }

    async fn book(&self, stream: &str, mut event: Value) {
        event["type"] = json!("booked");
        let append = self.client.post(&format!("/streams/{stream}/events"));
        append
            .json(&json!({"events": [event]}))
            .send()
            .await
            .is(200);
    }

    async fn command(&self, name: &str, body: &str) {
        let input = json!({"records": [{"headers": [["", name]], "body": body}]});
        self.client.append("orders", input).await.is(200);
    }

    /// Trims the records before a position.
    async fn trim(&self, position: u8) {
        let body = format!("\0\0\0\0\0\0\0{}", char::from(position));
        self.command("trim", &body).await;
    }

    async fn erase(&self, request: Value) {
        let erasure = self.client.post("/streams/orders/erase");
        erasure.json(&request).send().await.is(200);
    }

    async fn delete(&self) {
        self.client.delete("/streams/orders").send().await.is(202);
        self.folder.ok("sweep", "");
    }

    /// The amounts of `orders` that a view of this stream or feed gets when it is built.
    async fn amounts(&self, stream: &str) -> Value {
        let mut amounts = Vec::new();
        let mut after = json!(-1);
        loop {
            let path = format!("/streams/{stream}/events?type=booked&after={after}");
            let page = self.client.get(&path).send().await.is(200).json();
            let events = page["events"].as_array().unwrap().iter();
            let own = events.filter(|event| event["stream"] != "other");
            amounts.extend(own.map(|event| event["data"].clone()));
            if page["has_more"] == false {
                return amounts.into();
            }
            after = page["next"].clone();
        }
    }

    /// Runs commands as a terminal does, which goes on after a failure.
    fn try_paste(&self, commands: &str) -> Output {
        let programs = Path::new(env!("CARGO_BIN_EXE_leat")).parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let commands = commands.replace("127.0.0.1:4437", &self.server.address);
        without_settings("bash")
            .args(["-c", &commands])
            .current_dir(&self.folder.0)
            .env("PATH", path)
            .env("LEAT_TOKEN", TOKEN)
            .env("GENERATION", &self.generation)
            .output()
            .unwrap()
    }

    #[track_caller]
    fn paste(&self, blocks: &[&str]) {
        for commands in blocks {
            let output = self.try_paste(&format!("set -e\n{commands}"));
            assert!(output.status.success(), "{commands}: {}", text(&output));
        }
    }

    /// Checks that commands fail, say why, and leave the stream as it is.
    async fn assert_stops(&self, commands: &str, why: &str) {
        let read = || self.client.get("/streams/orders/events").send();
        let before = read().await.is(200).json();
        let output = self.try_paste(commands);
        let said = text(&output);
        assert!(!output.status.success() && said.contains(why), "{said}");
        assert_eq!(read().await.is(200).json(), before);
    }

    /// Appends the amount 5, and checks that the stream and its feed then have each of these amounts once.
    async fn assert_both_have(&self, amounts: Value) {
        self.book("orders", json!({"data": 5})).await;
        assert_eq!(self.amounts("orders").await, amounts);
        let in_feed = self.amounts("$all").await;
        assert_eq!(in_feed[0], 4, "of the earlier stream");
        assert_eq!(
            in_feed.as_array().unwrap()[1..],
            amounts.as_array().unwrap()[..]
        );
    }
}

#[tokio::test]
async fn a_deleted_stream_returns_with_the_newer_records_of_its_feed() {
    let shop = Shop::with_feed(json!({})).await;
    let records = shop.folder.ok(EXPORT, "");
    shop.delete().await;
    let plan = shop.folder.ok(&format!("{RESTORE} --dry-run"), "");
    assert_says(&plan, &["has records 0 to 1", "2 to 4 from the feed"]);

    shop.paste(&blocks_under("A wrong deletion")[1..]);
    assert_eq!(shop.folder.ok(EXPORT, ""), records);
    shop.assert_both_have(json!([1000, 1, -300, 20, 5])).await;
}

#[tokio::test]
async fn a_stream_that_would_differ_from_its_feed_is_restored_only_on_request() {
    let shop = Shop::with_feed(json!({"bodies": false})).await;
    shop.delete().await;
    let refusal = shop.folder.fails(&format!("{RESTORE} --yes"), "", "");
    assert_says(&refusal, &["only a reference", "--accept-difference"]);
    shop.client.get("/streams/orders").send().await.is(404);

    let command = format!("{RESTORE} --accept-difference --yes");
    assert_says(&shop.folder.ok(&command, ""), &["differs from the feed"]);
    assert_eq!(shop.amounts("orders").await, json!([1000, 1]));
}

#[tokio::test]
async fn no_feed_goes_back_to_the_backup_and_warns() {
    let shop = Shop::with_feed(json!({})).await;
    shop.delete().await;
    let report = shop.folder.ok(&format!("{RESTORE} --no-feed --yes"), "");
    assert_says(&report, &["its views can differ from the streams"]);
    assert_eq!(shop.amounts("orders").await, json!([1000, 1]));
}

#[tokio::test]
async fn a_restore_names_the_generation_with_the_earlier_stream_of_a_name() {
    let mut shop = Shop::with_feed(json!({})).await;
    let earlier = shop.generation.clone();
    shop.delete().await;
    shop.book("orders", json!({"data": 7})).await;
    let refusal = shop.folder.fails(&format!("{RESTORE} --yes"), "", "");
    assert_says(&refusal, &["another stream has its name", CREATED_AGAIN]);

    shop.back_up();
    let report = shop.folder.ok(&format!("{RESTORE} --yes"), "");
    assert_says(&report, &[&format!("--at {earlier}"), CREATED_AGAIN]);
}

#[tokio::test]
async fn trimmed_records_return_with_consent_and_the_feed_counts_them_once() {
    let shop = Shop::with_feed(json!({})).await;
    let records = shop.folder.ok(EXPORT, "");
    shop.trim(5).await;
    let first = || shop.folder.column(EXPORT, "seq_num")[0].take();
    // A trim takes effect after ten seconds.
    while first() == 0 {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let plan = shop.folder.ok(&format!("{UNTRIM} --dry-run"), "");
    assert_says(&plan, &["To bring back", "records 0 to 4"]);
    shop.folder.fails(UNTRIM, "y\n", "nothing was changed");
    assert_eq!(first(), 5);
    shop.folder
        .ok("repair --untrim 3 demo-basin orders --yes", "");
    assert_eq!(first(), 3);

    // The second run finds nothing to do.
    for heading in ["A wrong trim", "A wrong retention"] {
        shop.paste(&blocks_under(heading));
        assert!(shop.folder.ok(EXPORT, "").starts_with(&records));
    }
    shop.assert_both_have(json!([1000, 1, -300, 20, 5])).await;
}

#[test]
fn an_untrim_fails_at_records_that_no_source_has_and_writes_no_useless_placeholders() {
    let folder = Folder::new();
    folder.ok("import demo-basin orders", r#"{"seq_num":2,"body":"c"}"#);
    for flags in ["--yes", "--fill-gaps --yes"] {
        let why = "cannot be read from position 0";
        let report = folder.fails(&format!("{UNTRIM} {flags}"), "", why);
        assert_says(&report, &["records 0 to 1", "add --from"]);
    }
    assert_eq!(folder.column(EXPORT, "body"), json!(["c"]));
}

#[tokio::test]
async fn wrong_uses_of_untrim_are_refused() {
    let shop = Shop::with_feed(json!({})).await;
    for flags in [
        "--untrim 0 demo-basin",
        "--untrim 0 --bucket demo-basin orders",
        "--untrim 0 --new-history demo-basin orders",
        "--fill-gaps demo-basin orders",
    ] {
        let output = shop.folder.run(&format!("repair {flags}"), "");
        assert_eq!(output.status.code(), Some(2), "{flags}");
    }
    let missing = "repair --untrim 0 demo-basin missing --yes";
    shop.folder.fails(missing, "", "leat restore");
}

#[tokio::test]
#[ignore = "needs curl: run `just conformance`"]
async fn a_wrong_erasure_is_undone_and_the_plan_lists_the_rightful_one() {
    let shop = Shop::with_feed(json!({})).await;
    shop.erase(json!({"query": [{"tags": ["private"]}]})).await;
    shop.erase(json!({"positions": [0]})).await;
    let own_steps = blocks_under("A wrong erasure");
    let plan = text(&shop.try_paste(own_steps[0]));
    assert_says(&plan, &["private", "at position 1", "at position 0"]);

    shop.paste(&own_steps[1..]);
    shop.erase(json!({"positions": [1]})).await;
    let bodies = json!(["1000", "", "-300", "", "20"]);
    assert_eq!(shop.folder.column(EXPORT, "body"), bodies);
}

#[tokio::test]
#[ignore = "needs curl: run `just conformance`"]
async fn a_replaced_stream_keeps_its_newer_records_with_or_without_a_feed() {
    for has_feed in [true, false] {
        let shop = Shop::with_feed(json!({})).await;
        if !has_feed {
            let removal = shop.client.delete("/basins/demo-basin/feed");
            removal.send().await.is(204);
        }
        let records = shop.folder.ok(EXPORT, "");
        shop.paste(&blocks_under("Replace a stream"));
        assert_eq!(shop.folder.ok(EXPORT, ""), records);
        if has_feed {
            shop.assert_both_have(json!([1000, 1, -300, 20, 5])).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs curl: run `just conformance`"]
async fn an_untrimmed_stream_can_be_replaced() {
    let shop = Shop::with_feed(json!({})).await;
    shop.trim(2).await;
    shop.folder.ok(&format!("{UNTRIM} --yes"), "");
    shop.paste(&blocks_under("Replace a stream"));
    shop.assert_both_have(json!([1000, 1, -300, 20, 5])).await;
}

#[tokio::test]
#[ignore = "needs curl: run `just conformance`"]
async fn the_records_of_a_second_stream_follow_the_first_and_count_once_in_a_rebuilt_feed() {
    let shop = Shop::with_feed(json!({})).await;
    shop.delete().await;
    shop.book("orders", json!({"data": 7})).await;
    let steps = blocks_under(CREATED_AGAIN);
    shop.paste(&[steps[0], &steps[1].replace("--start-at 2", "--start-at 5")]);
    shop.paste(&blocks_under("Rebuild a feed"));
    for stream in ["orders", "$all"] {
        assert_eq!(shop.amounts(stream).await, json!([1000, 1, -300, 20, 7]));
    }
}

#[tokio::test]
#[ignore = "needs curl: run `just conformance`"]
async fn the_steps_stop_if_the_deletion_is_refused_and_use_no_earlier_export() {
    let shop = Shop::with_feed(json!({})).await;
    for (heading, block) in [
        ("A wrong erasure", 1),
        ("Replace a stream", 1),
        (CREATED_AGAIN, 0),
    ] {
        let commands = blocks_under(heading)[block];
        let with_wrong_token = format!("LEAT_TOKEN=wrong\n{commands}");
        shop.assert_stops(&with_wrong_token, "401").await;
        shop.assert_stops(commands, "mkdir").await;
    }
}

#[tokio::test]
#[ignore = "needs curl: run `just conformance`"]
async fn a_replacement_imports_nothing_and_keeps_the_export_if_the_restore_fails() {
    let mut shop = Shop::with_feed(json!({})).await;
    let steps = blocks_under("Replace a stream");
    "2000-01-01T00:00:00Z".clone_into(&mut shop.generation);
    assert!(!shop.try_paste(steps[1]).status.success());
    shop.client.get("/streams/orders").send().await.is(404);
    let export = shop.folder.0.path().join("before-replace/orders.jsonl");
    assert!(export.exists());
}

#[tokio::test]
#[ignore = "needs curl: run `just conformance`"]
async fn own_subscriptions_return_as_they_were_saved_and_take_their_noted_positions() {
    let mut shop = Shop::with_feed(json!({})).await;
    let [older, newer] =
        ["older", "newer"].map(|name| format!("/basins/demo-basin/subscriptions/{name}"));
    let settings = json!({"url": "http://127.0.0.1:1/", "stream": "orders"});
    shop.client.put(&older).json(&settings).send().await.is(201);
    shop.back_up();
    shop.client.put(&newer).json(&settings).send().await.is(201);
    let pause = shop.client.patch(&older).json(&json!({"paused": true}));
    pause.send().await.is(200);
    shop.book("orders", json!({"data": 7})).await;
    let noted = json!({"position": 6});
    shop.client.patch(&older).json(&noted).send().await.is(200);

    shop.paste(&blocks_under("Replace a stream"));
    shop.client.get(&newer).send().await.is(404);
    let restored = shop.client.get(&older).send().await.is(200).json();
    assert_eq!(restored["position"], 5);
    let moved = shop.client.patch(&older).json(&noted).send().await;
    assert_eq!(moved.is(200).json()["position"], 6);
}
