//! Restores into an existing feed, with the commands of "Restore a stream of a feed" in `docs/repair.md`.

use std::path::Path;
use std::process::Output;

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::server::{Server, ServerOptions, without_settings};
use crate::sweep_and_inspect::{files, text};
use crate::transfer::Folder;

const MANUAL: &str = include_str!("../../docs/repair.md");
const HEADING: &str = "Restore a stream of a feed";
const RESTORE: &str = "restore --from ./leat-backup demo-basin orders";
const TOKEN: &str = "root-token-of-this-test";
/// Disarms the line of a trim, as the manual says.
const EDIT_TRIM: &str = r#"sed -E '/"trim"/s/"body":"[^"]*"/"body":"AAAAAAAAAAA="/' newer.jsonl > edited && mv edited newer.jsonl"#;

/// The blocks of commands in the section.
struct Steps {
    restore_to_scratch: &'static str,
    export_feed: &'static str,
    export_stream: &'static str,
    replace: &'static str,
    clean_up: &'static str,
}

fn blocks_under(heading: &str) -> Vec<&'static str> {
    let (_, rest) = MANUAL.split_once(&format!("## {heading}\n")).unwrap();
    let (section, _) = rest.split_once("\n## ").unwrap();
    let blocks = section.split("```sh\n").skip(1);
    blocks
        .map(|block| block.split_once("```").unwrap().0)
        .collect()
}

fn steps() -> Steps {
    let blocks = blocks_under(HEADING);
    assert_eq!(blocks.len(), 5);
    Steps {
        restore_to_scratch: blocks[0],
        export_feed: blocks[1],
        export_stream: blocks[2],
        replace: blocks[3],
        clean_up: blocks[4],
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
    async fn with_feed(settings: Value) -> Self {
        Self::with(json!({}), settings).await
    }

    async fn with(stream_config: Value, mut feed_settings: Value) -> Self {
        let folder = Folder::new();
        let server = ServerOptions::on_folder(&folder.0.path().join("leat-data"))
            .variables(&[("LEAT_ROOT_TOKEN".to_owned(), TOKEN.to_owned())])
            .flag("--webhook-hosts", "127.0.0.1")
            .start();
        let client = Client::on(&server, "demo-basin").with_token(TOKEN);
        let config =
            json!({"create_stream_on_append": true, "default_stream_config": stream_config});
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
async fn the_plan_and_the_report_warn_only_of_streams_that_return_into_an_existing_feed() {
    let shop = Shop::with_feed(json!({})).await;
    let warnings = |command: &str| shop.folder.ok(command, "").matches(HEADING).count();
    assert_eq!(warnings(&format!("{RESTORE} --yes")), 0, "it exists");
    assert_eq!(
        warnings("restore --from ./leat-backup --store ./new --yes"),
        0
    );

    shop.delete().await;
    let plan = shop.folder.ok(&format!("{RESTORE} --dry-run"), "");
    for part in ["views then differ", "count them twice", HEADING, "orders"] {
        assert!(plan.contains(part), "{part}: {plan}");
    }
    assert_eq!(
        warnings("restore --from ./leat-backup demo-basin --dry-run"),
        1
    );
    assert_eq!(warnings(&format!("{RESTORE} --yes")), 2);

    shop.delete().await;
    let removal = shop.client.delete("/basins/demo-basin/feed").send().await;
    removal.is(204);
    assert_eq!(warnings(&format!("{RESTORE} --yes")), 0, "it has no feed");
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn a_deleted_stream_returns_with_the_newer_records_of_its_feed() {
    let steps = steps();
    for is_already_restored in [false, true] {
        let shop = Shop::with_feed(json!({})).await;
        let records = shop.folder.ok("export demo-basin orders", "");
        shop.delete().await;
        if is_already_restored {
            shop.folder.ok(&format!("{RESTORE} --yes"), "");
        }
        shop.paste(&[steps.restore_to_scratch, steps.export_feed, steps.replace]);
        shop.paste(&[steps.clean_up]);
        assert_eq!(shop.folder.ok("export demo-basin orders", ""), records);
        shop.assert_both_have(json!([1000, 1, -300, 20, 5])).await;
    }
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn a_trimmed_stream_returns_with_the_newer_records_of_its_export() {
    let steps = steps();
    let shop = Shop::with_feed(json!({})).await;
    shop.command("trim", "\0\0\0\0\0\0\0\u{2}").await;
    shop.paste(&[steps.restore_to_scratch, steps.export_stream, EDIT_TRIM]);
    shop.paste(&[steps.replace, steps.clean_up]);
    shop.assert_both_have(json!([1000, 1, -300, 20, 5])).await;
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn a_stream_that_was_trimmed_to_its_end_returns_with_the_records_of_its_feed() {
    let steps = steps();
    let shop = Shop::with_feed(json!({})).await;
    shop.command("trim", "\0\0\0\0\0\0\0\u{5}").await;
    shop.paste(&[steps.restore_to_scratch, steps.export_feed, EDIT_TRIM]);
    shop.paste(&[steps.replace, steps.clean_up]);
    shop.assert_both_have(json!([1000, 1, -300, 20, 5])).await;
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn own_subscriptions_return_as_they_were_saved_and_take_their_noted_positions() {
    let steps = steps();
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

    shop.paste(&[steps.restore_to_scratch, steps.export_feed, steps.replace]);
    shop.client.get(&newer).send().await.is(404);
    let restored = shop.client.get(&older).send().await.is(200).json();
    assert_eq!(restored["position"], 5);
    let moved = shop.client.patch(&older).json(&noted).send().await;
    assert_eq!(moved.is(200).json()["position"], 6);
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn the_steps_without_a_scratch_store_import_nothing_if_the_restore_fails() {
    let blocks = blocks_under("A wrong retention or trim");
    let mut shop = Shop::with_feed(json!({})).await;
    shop.paste(&[blocks[1]]);
    shop.folder.ok("sweep", "");
    // Without its first records, the file could create the stream alone.
    shop.paste(&["tail -n 2 newer.jsonl > rest.jsonl && mv rest.jsonl newer.jsonl"]);
    "2000-01-01T00:00:00Z".clone_into(&mut shop.generation);
    let output = shop.try_paste(blocks[2]);
    assert!(!output.status.success(), "{}", text(&output));
    shop.client.get("/streams/orders").send().await.is(404);
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn the_steps_stop_if_the_file_is_empty() {
    let steps = steps();
    let shop = Shop::with_feed(json!({})).await;
    shop.paste(&[steps.restore_to_scratch, ": > newer.jsonl"]);
    shop.assert_stops(steps.replace, "newer.jsonl").await;
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn the_steps_stop_each_time_if_the_import_has_replaced_timestamps() {
    let steps = steps();
    let shop = Shop::with(json!({"timestamping": {"mode": "arrival"}}), json!({})).await;
    shop.paste(&[steps.restore_to_scratch, steps.export_feed]);
    for _ in 0..2 {
        shop.assert_stops(steps.replace, "Replaced 3 timestamps")
            .await;
    }
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn the_steps_stop_if_the_sweep_fails_and_use_no_earlier_file() {
    let steps = steps();
    let shop = Shop::with_feed(json!({})).await;
    shop.paste(&[steps.restore_to_scratch, steps.export_feed]);
    shop.book("orders", json!({"data": 7})).await;
    let failing_sweep = r#"leat() { [ "$1" != sweep ] && command leat "$@"; }"#;
    let commands = [failing_sweep, steps.export_feed, steps.replace].join("\n");
    shop.assert_stops(&commands, "newer.jsonl").await;
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn the_steps_stop_if_the_deletion_is_refused_and_go_on_with_the_right_token() {
    let steps = steps();
    let shop = Shop::with_feed(json!({})).await;
    let with_wrong_token = |commands| format!("LEAT_TOKEN=wrong\n{commands}");
    shop.paste(&[steps.restore_to_scratch, steps.export_feed]);
    shop.assert_stops(&with_wrong_token(steps.replace), "401")
        .await;
    shop.paste(&[steps.replace, steps.clean_up]);
    shop.assert_both_have(json!([1000, 1, -300, 20, 5])).await;

    let export_and_delete = blocks_under("A wrong retention or trim")[1];
    shop.assert_stops(&with_wrong_token(export_and_delete), "401")
        .await;
    shop.paste(&["rm newer.jsonl", export_and_delete]);
    shop.client.read("orders", "seq_num=0").await.is(404);
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn the_scratch_store_gets_no_erased_data_and_is_deleted() {
    let steps = steps();
    let shop = Shop::with_feed(json!({})).await;
    let erasure = shop.client.post("/streams/orders/erase");
    let query = json!({"query": [{"tags": ["private"]}]});
    erasure.json(&query).send().await.is(200);
    shop.delete().await;
    shop.paste(&[steps.restore_to_scratch, steps.export_feed, steps.replace]);
    let export = "export demo-basin orders --store ./scratch";
    let bodies = json!(["1000", "", "-300", "", "20"]);
    assert_eq!(shop.folder.column(export, "body"), bodies);
    shop.assert_both_have(json!([1000, null, -300, 20, 5]))
        .await;

    shop.paste(&[steps.clean_up]);
    for path in files(shop.folder.0.path(), "") {
        let path = path.to_str().unwrap();
        assert!(
            !path.contains("/scratch") && !path.contains(".jsonl"),
            "{path}"
        );
    }
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn the_steps_stop_if_the_scratch_store_has_not_got_the_saved_stream() {
    let steps = steps();
    let shop = Shop::with_feed(json!({})).await;
    shop.paste(&[steps.export_feed]);
    assert!(!shop.try_paste(steps.replace).status.success());
    let in_feed = shop.amounts("$all").await;
    assert_eq!(in_feed, json!([4, 1000, 1, -300, 20]));
}

#[tokio::test]
#[ignore = "needs curl and jq: run `just conformance`"]
async fn the_steps_stop_if_the_feed_has_only_references() {
    let steps = steps();
    let shop = Shop::with_feed(json!({"bodies": false})).await;
    shop.paste(&[steps.restore_to_scratch]);
    let said = text(&shop.try_paste(steps.export_feed));
    assert!(said.contains("the feed lacks record 0"), "{said}");
    assert!(!shop.try_paste(steps.replace).status.success());
    assert_eq!(shop.amounts("orders").await, json!([1000, 1, -300, 20]));
}
