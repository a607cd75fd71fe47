//! Restores into an existing feed, with the commands of "Restore a stream of a feed" in `docs/repair.md`.

use std::path::Path;
use std::process::Output;

use serde_json::{Value, json};

use crate::support::client::Client;
use crate::support::server::{Server, without_settings};
use crate::sweep_and_inspect::{files, text};
use crate::transfer::Folder;

const MANUAL: &str = include_str!("../../docs/repair.md");
const HEADING: &str = "Restore a stream of a feed";
const RESTORE: &str = "restore --from ./leat-backup demo-basin orders";

/// The blocks of commands in the section.
struct Steps {
    restore_to_scratch: &'static str,
    export_stream: &'static str,
    export_feed: &'static str,
    replace: &'static str,
    clean_up: &'static str,
}

fn steps() -> Steps {
    let (_, rest) = MANUAL.split_once(&format!("## {HEADING}\n")).unwrap();
    let (section, _) = rest.split_once("\n## ").unwrap();
    let blocks = section.split("```sh\n").skip(1);
    let blocks: Vec<_> = blocks
        .map(|block| block.split_once("```").unwrap().0)
        .collect();
    assert_eq!(blocks.len(), 5);
    Steps {
        restore_to_scratch: blocks[0],
        export_stream: blocks[1],
        export_feed: blocks[2],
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
        let folder = Folder::new();
        let server = folder.serve();
        let client = Client::on(&server, "demo-basin");
        let config = json!({"create_stream_on_append": true});
        client.create_basin(config).await;
        let feed = client.put("/basins/demo-basin/feed").json(&settings);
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
        let saved = shop.folder.ok("backup --to ./leat-backup", "");
        let generation = saved.split(' ').nth(2).unwrap();
        generation
            .trim_end_matches(':')
            .clone_into(&mut shop.generation);
        shop.book("orders", json!({"data": -300, "id": "refund"}))
            .await;
        shop.book("other", json!({"data": 9})).await;
        shop.command("fence", "").await;
        // A header that is not text changes the encoding of all headers in an export.
        let binary = r#"{"seq_num":4,"headers":[["dHlwZQ==","Ym9va2Vk"],["aw==","/w=="]],"headers_encoding":"base64","body":"20"}"#;
        shop.folder.ok("import demo-basin orders", binary);
        shop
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

    fn try_paste(&self, commands: &str) -> Output {
        let programs = Path::new(env!("CARGO_BIN_EXE_leat")).parent().unwrap();
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let commands = commands.replace("127.0.0.1:4437", &self.server.address);
        without_settings("bash")
            .args(["-ec", &commands])
            .current_dir(&self.folder.0)
            .env("PATH", path)
            .env("GENERATION", &self.generation)
            .output()
            .unwrap()
    }

    #[track_caller]
    fn paste(&self, blocks: &[&str]) {
        for commands in blocks {
            let output = self.try_paste(commands);
            assert!(output.status.success(), "{commands}: {}", text(&output));
        }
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
    let edit = "sed s/AAAAAAAAAAI=/AAAAAAAAAAA=/ newer.jsonl > edited && mv edited newer.jsonl";
    shop.paste(&[steps.restore_to_scratch, steps.export_stream, edit]);
    shop.paste(&[steps.replace, steps.clean_up]);
    shop.assert_both_have(json!([1000, 1, -300, 20, 5])).await;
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
