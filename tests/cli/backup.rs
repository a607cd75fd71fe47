//! `leat backup`, `leat generations` and `leat restore`.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::{path::Path, process::Command};

use axum::response::IntoResponse;
use futures::future::join_all;
use serde_json::{Value, json};

use crate::setup::{serve, set_rule};
use crate::support::client::{Client, eventually, unique};
use crate::support::fault_proxy::FaultProxy;
use crate::support::{s3::S3, s3_server::Ignored, server::ServerOptions};

/// Runs a command, checks its exit code and a part of its output, and returns the output.
async fn leat(line: &str, variables: &[(String, String)], code: i32, part: &str) -> String {
    let args = format!("{line} --log warn");
    let variables = variables.to_vec();
    let run = move || crate::leat(&args.split(' ').collect::<Vec<_>>(), &variables);
    let output = tokio::task::spawn_blocking(run).await.unwrap();
    let text = crate::stdout(&output) + &crate::stderr(&output);
    assert!(
        output.status.code() == Some(code) && text.contains(part),
        "{line}: {text}"
    );
    text
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drill_back_up_under_load_delete_the_basin_restore_and_compare() {
    let s3 = S3::shared().await;
    let store = s3.store(&unique("drill"));
    let backup = s3.store(&unique("backup"));
    let aws = s3.variables();
    let server = ServerOptions::on(&store)
        .variables(&aws)
        .flag("--append-timeout-ms", "15000")
        .start();
    let client = Client::with_basin_on(&server, "drill-basin").await;
    let streams: Vec<_> = (0..16)
        .map(|n| (format!("order-{n}"), AtomicUsize::new(0)))
        .collect();
    let is_saved = AtomicBool::new(false);
    let write = async |(stream, acknowledged): &(String, AtomicUsize)| {
        client.stream(stream).await;
        while !is_saved.load(SeqCst) && acknowledged.load(SeqCst) < 900 {
            let n = acknowledged.load(SeqCst);
            client
                .append_bodies(
                    stream,
                    &[&format!(
                        "{n}{}",
                        ".".repeat(if n == 1 { 40_000 } else { 99 })
                    )],
                )
                .await;
            acknowledged.fetch_add(1, SeqCst);
        }
        client.read(stream, "seq_num=0").await.is(200).json()["records"]
            .as_array()
            .unwrap()
            .clone()
    };
    let save = async {
        let mut counts = Vec::new();
        for least in [3, 12] {
            eventually("appends", async || {
                streams.iter().all(|(_, count)| count.load(SeqCst) >= least)
            })
            .await;
            counts = streams
                .iter()
                .map(|(_, count)| count.load(SeqCst))
                .collect();
            leat(
                &format!("backup --store {store} --to {backup}"),
                &aws,
                0,
                "16 streams",
            )
            .await;
        }
        is_saved.store(true, SeqCst);
        counts
    };
    let (written, before_backup) = tokio::join!(join_all(streams.iter().map(write)), save);

    client.delete("/basins/drill-basin").send().await.is(202);
    client.basin_is_gone().await;
    leat(
        &format!("restore --store {store} --from {backup} drill-basin --yes"),
        &aws,
        0,
        "16 streams",
    )
    .await;
    leat(&format!("sweep --store {store}"), &aws, 0, "").await;
    leat(
        &format!("inspect --store {store} --verify"),
        &aws,
        0,
        "no problems",
    )
    .await;
    for (((stream, _), written), least) in streams.iter().zip(written).zip(before_backup) {
        let read = client.read(stream, "seq_num=0").await.is(200).json();
        let read = read["records"].as_array().unwrap();
        assert!(read.len() >= least && written.starts_with(read), "{stream}");
        assert_eq!(
            client.append_bodies(stream, &["more"]).await["start"]["seq_num"],
            read.len()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_moves_to_a_bucket_with_its_tokens_and_protection() {
    const ROOT: &str = "the-root-token-of-this-test";
    let folder = tempfile::tempdir().unwrap();
    let s3 = S3::in_process(Ignored::Nothing);
    let path = folder.path().display();
    let store = s3.store("moved");
    let aws = s3.variables();
    let root = crate::variables([("LEAT_ROOT_TOKEN", ROOT)]);
    let old = ServerOptions::on(&format!("{path}/data"))
        .variables(&root)
        .start();
    let client = Client::on(&old, "demo-basin").with_token(ROOT);
    client
        .create_basin(json!({ "create_stream_on_append": true }))
        .await;
    client.append_bodies("s", &["a", "b"]).await;
    client
        .put("/basins/demo-basin/protection")
        .json(&json!({ "protected": true }))
        .send()
        .await
        .is(200);
    let scope = json!({ "basins": { "prefix": "" }, "streams": { "prefix": "" }, "ops": ["read"] });
    let token = client
        .post("/access-tokens")
        .json(&json!({ "id": "reader", "scope": scope }))
        .send()
        .await
        .is(201)
        .json();

    let save = format!("backup --store {path}/data --to {path}/backup");
    let printed = leat(&format!("{save} --format json"), &[], 0, "").await;
    let saved: Value =
        serde_json::from_str(&printed).expect("a pipe gets the report, and no progress");
    leat(&format!("{save} demo-basin"), &[], 0, "1 stream").await;
    let at = saved["generation"]["started_at"].as_str().unwrap();
    leat(&format!("generations --from {path}/backup"), &[], 0, at).await;
    leat(
        &format!("generations --from {path}/backup --verify"),
        &[],
        0,
        "2 generations",
    )
    .await;
    leat(
        &format!("generations --from {path}/backup --keep-days 0"),
        &[],
        0,
        "kept 2 generations",
    )
    .await;

    let restore = format!("restore --from {path}/backup --store {store} --at {at}");
    leat(
        &format!("{restore} --dry-run"),
        &aws,
        0,
        "1 stream with 18 B, 1 basin or bucket, 1 access token",
    )
    .await;
    leat(&restore, &aws, 1, "Nothing was changed").await;
    leat(&format!("{restore} --yes"), &aws, 0, "(new, empty)").await;
    leat(
        &restore,
        &aws,
        0,
        "Already in the store, and left unchanged: 1 stream",
    )
    .await;
    let new = ServerOptions::on(&store)
        .variables(&aws)
        .variables(&root)
        .start();
    let client = Client::on(&new, "demo-basin");
    let read = client
        .with_token(token["access_token"].as_str().unwrap())
        .read("s", "seq_num=0")
        .await;
    assert_eq!(read.is(200).bodies(), ["a", "b"]);
    assert!(
        client
            .with_token(ROOT)
            .delete("/streams/s")
            .send()
            .await
            .text()
            .contains("protected")
    );

    for (line, code, part) in [
        (
            format!("backup --store {store} --to {path}/backup"),
            1,
            "use another folder or prefix",
        ),
        (
            format!("backup --store {store} --to {path}/data"),
            1,
            "is a store, not a backup",
        ),
        (
            format!("backup --store {store} --to {store}/data/4d"),
            1,
            "is within the store",
        ),
        (
            format!("{save} other-basin"),
            1,
            "there is no basin `other-basin`",
        ),
        (
            format!("{save} --keep-days 1w"),
            2,
            "a number from 0 to 36500",
        ),
        (
            format!("generations --from {path}/none"),
            1,
            "there is no backup at",
        ),
        (
            format!("{restore} demo-basin t"),
            1,
            "has basin `demo-basin`, stream \"t\"",
        ),
        (
            format!("restore --from {path}/backup --store {store} --at 2020-01-01"),
            1,
            "no complete generation up to",
        ),
        (
            format!("restore --from {path}/backup --at yesterday"),
            2,
            "such as 2026-11-30",
        ),
    ] {
        leat(&line, &aws, code, part).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_at_another_endpoint_has_its_own_credentials_and_no_rule_may_remove_it() {
    let [source, target] = [(); 2].map(|()| S3::in_process(Ignored::Nothing));
    let proxy = FaultProxy::before(&target.address).await;
    let folder = tempfile::tempdir().unwrap();
    let profiles = folder.path().join("config");
    let profile = format!(
        "[profile vault]\naws_access_key_id = vault-key\naws_secret_access_key = s\nendpoint_url = http://{}\n",
        proxy.address
    );
    std::fs::write(&profiles, profile).unwrap();
    let mut aws = source.variables();
    aws.extend(crate::variables([(
        "AWS_CONFIG_FILE",
        profiles.to_str().unwrap(),
    )]));
    let store = source.store("leat");
    leat(&format!("setup --store {store}"), &aws, 0, "").await;
    let rule = "<Status>Enabled</Status><Filter><Prefix>old/</Prefix></Filter><Expiration><Days>90</Days></Expiration>";
    set_rule(&target, "vault", rule).await;

    let save = format!("backup --store {store} --backup-profile vault --to s3://vault");
    leat(
        &format!("{save}/old"),
        &aws,
        1,
        "the rule `theirs` deletes objects under `old/` after 90 days",
    )
    .await;
    leat(&format!("{save}/new"), &aws, 0, "Saved generation").await;
    assert!(
        proxy.seen("PUT", "/generations/") > 0
            && proxy.signers().iter().all(|key| key == "vault-key")
    );
}

/// Serves S3 at a new address, and refuses the requests that are not signed for eu-west-1. The bucket `beyond` is
/// never reached there.
async fn in_other_region(s3: &S3) -> String {
    leat::serve::install_crypto();
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let address = s3.address.clone();
    let answer = move |head: http::request::Parts, body: bytes::Bytes| async move {
        let signature = head.headers["authorization"].to_str().unwrap();
        if !signature.contains("/eu-west-1/s3/") || head.uri.path().starts_with("/beyond") {
            let region = [("x-amz-bucket-region", "eu-west-1")];
            return (http::StatusCode::MOVED_PERMANENTLY, region).into_response();
        }
        let request = client.request(head.method, format!("http://{address}{}", head.uri));
        let response = request.headers(head.headers).body(body).send().await;
        http::Response::from(response.unwrap()).into_response()
    };
    serve(axum::Router::new().fallback(answer)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_in_another_region_needs_no_setting() {
    let [source, target] = [(); 2].map(|()| S3::in_process(Ignored::Nothing));
    let aws = source.variables();
    let store = source.store("leat");
    leat(&format!("setup --store {store}"), &aws, 0, "").await;
    let rule = "<Status>Enabled</Status><Filter><Prefix>old/</Prefix></Filter><Expiration><Days>90</Days></Expiration>";
    set_rule(&target, "vault", rule).await;
    let server = format!("http://{}", in_other_region(&target).await);

    let save = format!("backup --store {store} --to {server}");
    leat(&format!("{save}/vault/old"), &aws, 1, "the rule `theirs`").await;
    leat(&format!("{save}/vault/new"), &aws, 0, "Saved generation").await;
    let restore = format!("restore --store {store} --from {server}/vault/new");
    leat(&restore, &aws, 0, "Restored").await;
    let refusal = leat(&format!("{save}/beyond"), &aws, 1, "--backup-profile").await;
    assert!(!refusal.contains("AWS_REGION"), "{refusal}");
}

/// A folder `data` with the stream `s`, which has a chunk. Returns the command that saves it.
async fn folder_with_chunk(path: &Path) -> String {
    let server = ServerOptions::on(&format!("{}/data", path.display())).start();
    let client = Client::on(&server, "demo-basin");
    client
        .create_basin(json!({ "create_stream_on_append": true }))
        .await;
    client.append_bodies("s", &[&"x".repeat(50_000)]).await;
    format!("backup --store {0}/data --to {0}/backup", path.display())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_and_export_fail_after_a_lost_stream_was_created_again() {
    let folder = tempfile::tempdir().unwrap();
    let save = folder_with_chunk(folder.path()).await;
    let store = format!("{}/data", folder.path().display());
    leat(&save, &[], 0, "1 stream").await;
    std::fs::remove_dir_all(format!("{store}/manifest")).unwrap();
    let server = ServerOptions::on(&store).start();
    Client::on(&server, "demo-basin")
        .append_bodies("s", &["new"])
        .await;
    let exported = leat(
        &format!("export demo-basin --store {store}"),
        &[],
        1,
        "was lost",
    )
    .await;
    assert!(exported.contains(r#""body":"new""#), "{exported}");
    leat(
        &format!("{save} --keep-days 0"),
        &[],
        1,
        "an earlier state is kept in generation",
    )
    .await;
    leat(&format!("repair --store {store} --yes"), &[], 0, "lost-").await;
    leat(&format!("{save} --accept-losses"), &[], 0, "Given up").await;
    leat(
        &format!("{save} --keep-days 0"),
        &[],
        0,
        "kept 1 generation.",
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_store_gets_its_backup_only_when_the_original_is_gone() {
    let folder = tempfile::tempdir().unwrap();
    let save = folder_with_chunk(folder.path()).await;
    let path = folder.path();
    leat(&save, &[], 0, "1 stream").await;
    std::os::unix::fs::symlink(path.join("data"), path.join("link")).unwrap();
    leat(&save.replace("/data", "/link"), &[], 0, "1 stream").await;
    assert!(
        Command::new("cp")
            .arg("-R")
            .args([path.join("data"), path.join("copy")])
            .status()
            .unwrap()
            .success()
    );
    std::fs::remove_file(path.join("link")).unwrap();
    leat(
        &save.replace("/data", "/copy"),
        &[],
        1,
        "/data`, which still exists",
    )
    .await;
    leat(
        &format!("{} --moved", save.replace("/data", "/copy")),
        &[],
        0,
        "1 stream",
    )
    .await;
    leat(&save, &[], 1, "/copy`, which still exists").await;
    std::fs::remove_dir_all(path.join("copy")).unwrap();
    leat(&save, &[], 0, "1 stream").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_command_takes_an_express_folder_that_is_not_mounted_for_lost() {
    let folder = tempfile::tempdir().unwrap();
    let express = format!("{}/express", folder.path().display());
    let away = folder.path().join("away");
    let stores = format!(
        "--store {}/data --express-store {express}",
        folder.path().display()
    );
    let server = ServerOptions::on(&format!("{}/data", folder.path().display()))
        .flag("--express-store", &express)
        .start();
    let client = Client::on(&server, "demo-basin");
    let config = json!({ "create_stream_on_append": true, "default_stream_config": { "storage_class": "express" } });
    client.create_basin(config).await;
    client.append_bodies("s", &["a"]).await;
    drop(server);
    std::fs::rename(&express, &away).unwrap();
    std::fs::create_dir(&express).unwrap();
    for command in [
        "repair --yes",
        "repair demo-basin --dry-run",
        "inspect demo-basin --verify",
        "export demo-basin",
    ] {
        let text = leat(
            &format!("{command} {stores}"),
            &[],
            1,
            "mount or connect it",
        )
        .await;
        assert!(!text.contains("LOST"), "{text}");
    }
    std::fs::remove_dir_all(&express).unwrap();
    std::fs::rename(&away, &express).unwrap();
    leat(&format!("repair {stores}"), &[], 0, "found no problems").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_erasure_shows_in_the_audit_log_the_export_an_inspection_and_a_restore() {
    let folder = tempfile::tempdir().unwrap();
    let [store, backup] =
        ["store", "backup"].map(|name| format!("file://{}", folder.path().join(name).display()));
    let run =
        async |line: &str, part: &str| leat(&format!("{line} --store {store}"), &[], 0, part).await;
    let server = ServerOptions::on(&store).flag("--log", "info").start();
    let client = Client::with_basin_on(&server, "shop-basin").await;
    client.stream("s").await;
    client.put("/streams/s/index").send().await.is(200);
    client
        .append(
            "s",
            json!({"records": [{"headers": [["tag", "customer:7"]], "body": "Main Street"}]}),
        )
        .await
        .is(200);
    run(&format!("backup --to {backup}"), "1 stream").await;
    let query = json!({"query": [{"tags": ["customer:7"]}]});
    eventually("the erasure", async || {
        client
            .post("/streams/s/erase")
            .json(&query)
            .send()
            .await
            .status
            == 200
    })
    .await;
    eventually("the audit log", async || {
        server.log().contains("erased records: 1, copies: 0")
    })
    .await;
    assert!(!server.log().contains("customer:7") && !server.log().contains("Main Street"));
    assert!(
        !run("export shop-basin s", "leat-erased")
            .await
            .contains("Main Street")
    );
    run(
        "inspect shop-basin s",
        "1 record: erased; the last bytes wait for a sweep after",
    )
    .await;
    let shown = run("inspect shop-basin s", "ERASED POSITIONS").await;
    let mark = client.get("/streams/s/events").send().await.json()["mark"].clone();
    assert!(
        shown.contains(&format!("{}  0\n", mark.as_str().unwrap())),
        "{shown}"
    );
    for (flag, warning, body) in [
        ("", "would bring erased records back", ""),
        (" --undo-erasures", "come back", "Main Street"),
    ] {
        client.delete("/streams/s").send().await.is(202);
        run(
            &format!("restore --from {backup} shop-basin --yes{flag}"),
            warning,
        )
        .await;
        assert_eq!(client.read_all("s").await, [body]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_copy_calls_no_receiver_and_a_moved_folder_waits_for_a_confirmation() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let receive = axum::routing::post(async || {
        CALLS.fetch_add(1, SeqCst);
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, axum::Router::new().route("/", receive)).into_future());
    let folder = tempfile::tempdir().unwrap();
    let start = |name: &str| ServerOptions::on_folder(&folder.path().join(name)).start();
    let subscription = "/basins/shop-basin/subscriptions/ship";
    let warning = "so it may be a copy";

    let mut production = start("production");
    let client = Client::with_basin_on(&production, "shop-basin").await;
    client.stream("shop").await;
    let settings = json!({"url": url, "stream": "shop"});
    client
        .put(subscription)
        .json(&settings)
        .send()
        .await
        .is(201);
    production.kill_9();
    let root = folder.path().display();
    leat(
        &format!("backup --store {root}/production --to {root}/backup"),
        &[],
        0,
        "1 stream",
    )
    .await;
    leat(
        &format!("restore --from {root}/backup --store {root}/staging --yes"),
        &[],
        0,
        "1 paused subscription",
    )
    .await;

    let staging = start("staging");
    let client = Client::at(&staging.url, "shop-basin");
    client.append_bodies("shop", &["test"]).await;
    assert_eq!(
        client.get(subscription).send().await.is(200).json()["status"],
        "paused"
    );

    std::fs::rename(
        folder.path().join("production"),
        folder.path().join("moved"),
    )
    .unwrap();
    let mut moved = start("moved");
    eventually("the warning", async || moved.log().contains(warning)).await;
    Client::at(&moved.url, "shop-basin")
        .append_bodies("shop", &["real"])
        .await;
    let is_refused = async || moved.log().contains("a delivery failed");
    eventually("a refused delivery", is_refused).await;
    assert_eq!(CALLS.load(SeqCst), 0);
    moved.kill_9();

    std::fs::remove_file(folder.path().join("moved/meta/place")).unwrap();
    let confirmed = start("moved");
    eventually("a call", async || CALLS.load(SeqCst) > 0).await;
    std::os::unix::fs::symlink("moved", folder.path().join("link")).unwrap();
    let through_link = start("link");
    let shown = Client::at(&through_link.url, "shop-basin").get(subscription);
    assert_eq!(shown.send().await.is(200).json()["status"], "active");
    for server in [production, staging, confirmed, through_link] {
        assert!(!server.log().contains(warning), "{}", server.log());
    }
}
