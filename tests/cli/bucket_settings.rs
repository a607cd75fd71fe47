//! Buckets with versioning, expiration, archive tiers, or a name in the namespace of an account.

use std::collections::HashSet;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use axum::response::{AppendHeaders, IntoResponse as _};
use http::Method;
use serde_json::json;

use crate::setup::{run, s3, serve, set_rule, setup};
use crate::support::client::{Client, eventually};
use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::support::s3::{S3, variables};
use crate::support::s3_server::Ignored;
use crate::support::server::ServerOptions;

const VERSION_ID: (&str, &str) = ("x-amz-version-id", "3HL4kqtJlcpXroDTDmJ");
const EXPIRATION: (&str, &str) = (
    "x-amz-expiration",
    r#"expiry-date="Sun, 01 Jan 2040 00:00:00 GMT", rule-id="clean-up""#,
);
const VERSIONING: &str =
    "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";

/// Serves S3 at a new address, and adds a header to each response. Returns the variables for that address.
async fn with_header(address: &str, header: (&'static str, &'static str)) -> Vec<(String, String)> {
    with_header_for(address, header, |_| true).await
}

/// Like [`with_header`], for the responses to some methods.
async fn with_header_for(
    address: &str,
    header: (&'static str, &'static str),
    is_chosen: fn(&Method) -> bool,
) -> Vec<(String, String)> {
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let address = address.to_owned();
    let respond = move |head: http::request::Parts, body: bytes::Bytes| async move {
        let added = AppendHeaders(is_chosen(&head.method).then_some(header));
        let request = client.request(head.method, format!("http://{address}{}", head.uri));
        let response = request.headers(head.headers).body(body).send().await;
        (added, http::Response::from(response.unwrap())).into_response()
    };
    variables(&serve(axum::Router::new().fallback(respond)).await)
}

fn new_server() -> S3 {
    leat::serve::install_crypto();
    S3::in_process(Ignored::Nothing)
}

/// Starts a server and stops it again. Returns its log if it does not start.
async fn start(options: ServerOptions) -> Result<(), String> {
    let start = move || {
        let mut command = options.command();
        let mut server = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let banner = BufReader::new(server.stdout.as_mut().unwrap())
            .lines()
            .next();
        if banner.is_some() {
            server.kill().unwrap();
        }
        let log = crate::stderr(&server.wait_with_output().unwrap());
        banner.map(drop).ok_or(log)
    };
    tokio::task::spawn_blocking(start).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_store_is_created_in_a_bucket_that_keeps_versions_or_expires_objects() {
    for (header, reason) in [
        (VERSION_ID, "put-bucket-versioning --bucket leat"),
        (EXPIRATION, "the lifecycle rule `clean-up`"),
    ] {
        let server = new_server();
        s3(&server, "PUT", "leat?versioning", VERSIONING).await;
        let aws = with_header(&server.address, header).await;
        let as_main = ServerOptions::on("s3://leat/p");
        let as_express = ServerOptions::on("memory:").flag("--express-store", "s3://leat/p");
        for options in [as_main, as_express] {
            let log = start(options.variables(&aws)).await.unwrap_err();
            assert!(log.contains(reason), "{log}");
        }
        // A function would rely on the probe in this record.
        assert_eq!(s3(&server, "GET", "leat/p/meta/store", "").await.0, 404);

        let ran = setup("memory:", &["--express-store", "s3://leat/p"], &aws).await;
        let line = ran.step("probe");
        assert!(line.contains(reason), "{line}");
        let ran = setup("s3://other", &["--express-store", "s3://leat/p"], &aws).await;
        assert!(!ran.out.contains("needs the permissions"), "{}", ran.out);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_may_name_versions_if_it_says_that_it_keeps_none_or_names_them_only_for_writes() {
    let server = new_server();
    let proxy = FaultProxy::before(&server.address).await;
    let aws = with_header(&proxy.address, VERSION_ID).await;
    let options = ServerOptions::on("s3://leat/p").variables(&aws);
    start(options.clone()).await.unwrap();
    assert_eq!(proxy.seen("GET", "versioning"), 1);
    proxy.inject("GET", "versioning", usize::MAX, Fault::Answer(403));
    let log = start(options).await.unwrap_err();
    assert!(log.contains("s3:GetBucketVersioning"), "{log}");

    let like_r2 = with_header_for(&proxy.address, VERSION_ID, |it| it == Method::PUT).await;
    let options = ServerOptions::on("s3://leat/p").variables(&like_r2);
    start(options).await.unwrap();
    assert_eq!(proxy.met(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_with_versioning_can_be_read_and_can_hold_a_backup() {
    let server = new_server();
    setup("s3://leat/p", &[], &server.variables())
        .await
        .ends(0, "the store is set up");
    s3(&server, "PUT", "leat?versioning", VERSIONING).await;
    let aws = with_header(&server.address, VERSION_ID).await;
    let options = ServerOptions::on("s3://leat/p").variables(&aws);
    let log = start(options.clone()).await.unwrap_err();
    assert!(log.contains("has versioning"), "{log}");

    start(options.read_only()).await.unwrap();
    for command in [
        &["inspect"][..],
        &["sweep", "--dry-run"],
        &["backup", "--to", "s3://leat/backup"],
    ] {
        let ran = run(&[command, &["--store", "s3://leat/p"]].concat(), &aws).await;
        assert_eq!(ran.code, Some(0), "{command:?}: {}", ran.log);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_reads_its_object_back_if_the_question_about_versioning_is_denied() {
    for keeps_versions in [true, false] {
        // R2 names a version only for a PUT.
        let names_version: fn(&Method) -> bool = if keeps_versions {
            |_| true
        } else {
            |it| it == Method::PUT
        };
        let s3_server = new_server();
        let proxy = FaultProxy::before(&s3_server.address).await;
        let aws = with_header_for(&proxy.address, VERSION_ID, names_version).await;
        let start = move || ServerOptions::on("s3://leat/p").variables(&aws).start();
        let server = tokio::task::spawn_blocking(start).await.unwrap();
        let client = Client::with_basin_on(&server, "test-basin").await;
        client.stream("s").await;
        client.append_bodies("s", &["her address"]).await;
        let request = json!({"positions": [0]});
        let erase = || client.post("/streams/s/erase").json(&request).send();

        proxy.inject("GET", "versioning", usize::MAX, Fault::Answer(500));
        let failed = erase().await;
        failed.refused(500, "storage", "check for versioning");
        proxy.heal();
        proxy.inject("GET", "versioning", usize::MAX, Fault::Answer(403));
        let denied = erase().await;
        if keeps_versions {
            denied.refused(500, "storage", "s3:GetBucketVersioning");
        } else {
            denied.is(200);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_erasure_checks_for_versioning_with_its_own_object_and_deletes_it() {
    let s3_server = new_server();
    let proxy = FaultProxy::before(&s3_server.address).await;
    let aws = variables(&proxy.address);
    let start = move || ServerOptions::on("s3://leat/p").variables(&aws).start();
    let server = tokio::task::spawn_blocking(start).await.unwrap();
    let client = Client::with_basin_on(&server, "test-basin").await;
    let earlier_requests = proxy.log().len();
    for name in ["a", "b"] {
        client.stream(name).await;
        client.append_bodies(name, &["her address"]).await;
        let erase = client.post(&format!("/streams/{name}/erase"));
        erase.json(&json!({"positions": [0]})).send().await.is(200);
    }
    let log = proxy.log().split_off(earlier_requests);
    let written = log
        .iter()
        .filter(|(method, path)| method == Method::PUT && path.contains("/meta/probe/"));
    assert_eq!(written.collect::<HashSet<_>>().len(), 2);
    let listing = "leat?list-type=2&prefix=p/meta/probe/";
    let (_, left) = s3(&s3_server, "GET", listing, "").await;
    assert!(!left.contains("<Key>"), "{left}");
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_lets_old_versions_expire_below_a_prefix_and_otherwise_asks_for_a_rule() {
    let suspended = VERSIONING.replace("Enabled", "Suspended");
    let store = "s3://leat";
    for (flag, step) in [
        (None, "lifecycle"),
        (Some("--express-store"), "old versions"),
    ] {
        let server = new_server();
        let aws = server.variables();
        s3(&server, "PUT", "leat?versioning", &suspended).await;
        let set_up = async |url: &str| match flag {
            Some(flag) => setup("s3://main", &[flag, url], &aws).await,
            None => setup(url, &[], &aws).await,
        };
        let rules = async || s3(&server, "GET", "leat?lifecycle", "").await.1;
        let refused = set_up(store).await;
        assert_eq!(refused.code, Some(1));
        assert!(refused.step(step).contains("NoncurrentVersionExpiration"));
        assert!(!rules().await.contains("NoncurrentDays"));

        let theirs = "<Status>Enabled</Status><Filter/>\
            <NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>";
        set_rule(&server, "leat", theirs).await;
        set_up(store).await.ends(0, "the store is set up");
        assert!(!rules().await.contains("leat-old-versions"));
    }

    let server = new_server();
    s3(&server, "PUT", "leat?versioning", &suspended).await;
    let flags = ["--express-store", "s3://leat/p"];
    let ran = setup("s3://main", &flags, &server.variables()).await;
    assert!(ran.step("old versions").contains("leat-old-versions:p"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_removes_the_records_and_then_fails_while_a_bucket_keeps_versions() {
    let s3_server = new_server();
    s3(&s3_server, "PUT", "fast", "").await;
    let aws = with_header(&s3_server.address, VERSION_ID).await;
    let options = ServerOptions::on("s3://leat/p").flag("--express-store", "s3://fast/p");
    let start = move || options.variables(&aws).start();
    let server = tokio::task::spawn_blocking(start).await.unwrap();
    let client = Client::with_basin_on(&server, "test-basin").await;
    for bucket in ["leat", "fast"] {
        let setting = format!("{bucket}?versioning");
        s3(&s3_server, "PUT", &setting, VERSIONING).await;
        client.stream("s").await;
        let event = json!({"events": [{"type": "t", "tags": ["ann"], "data": "her address"}]});
        client
            .post("/streams/s/events")
            .json(&event)
            .send()
            .await
            .is(200);
        let erase = |is_dry_run: bool| {
            let request = json!({"query": [{"tags": ["ann"]}], "dry_run": is_dry_run});
            client.post("/streams/s/erase").json(&request).send()
        };
        erase(true).await.is(200);
        erase(false)
            .await
            .refused(500, "storage", "suspend versioning");
        let read = client.get("/streams/s/events").send().await.is(200).text();
        assert!(!read.contains("her address"), "{read}");
        let command = format!("put-bucket-versioning --bucket {bucket}");
        eventually("the remedy", async || server.log().contains(&command)).await;
        let delete = || client.delete("/streams/s?erase=true").send();
        delete().await.refused(500, "storage", "suspend versioning");

        // The responses still name versions, as those of some stores without versioning do.
        s3(&s3_server, "DELETE", &setting, "").await;
        erase(false).await.is(200);
        delete().await.is(200);
    }
}

/// Gives the bucket `leat` a rule that moves all objects to Intelligent-Tiering, and an archive tier with these settings.
async fn set_archive_tier(server: &S3, settings: &str) {
    let rule = "<Status>Enabled</Status><Filter/>\
        <Transition><Days>0</Days><StorageClass>INTELLIGENT_TIERING</StorageClass></Transition>";
    set_rule(server, "leat", rule).await;
    add_archive_tier(server, settings).await;
}

async fn add_archive_tier(server: &S3, settings: &str) {
    let tiers = format!(
        "<ListBucketIntelligentTieringConfigurationsOutput><IntelligentTieringConfiguration><Id>cold</Id>{settings}\
         <Tiering><Days>90</Days><AccessTier>ARCHIVE_ACCESS</AccessTier></Tiering></IntelligentTieringConfiguration>\
         </ListBucketIntelligentTieringConfigurationsOutput>"
    );
    s3(server, "PUT", "leat?intelligent-tiering", &tiers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn intelligent_tiering_is_refused_if_it_archives_objects_that_streams_need() {
    let server = new_server();
    let tag = "<Tag><Key>k</Key><Value>v</Value></Tag>";
    for (status, filter, is_refused) in [
        ("Enabled", "", true),
        ("Enabled", "<Prefix>p/data/400d/</Prefix>", true),
        ("Enabled", "<Prefix>p/data/32d/</Prefix>", false),
        ("Enabled", "<Prefix>videos/</Prefix>", false),
        ("Enabled", tag, false),
        (
            "Enabled",
            &format!("<And><Prefix>p/</Prefix>{tag}</And>"),
            false,
        ),
        ("Disabled", "", false),
    ] {
        set_archive_tier(
            &server,
            &format!("<Status>{status}</Status><Filter>{filter}</Filter>"),
        )
        .await;
        let ran = setup("s3://leat/p", &["--dry-run"], &server.variables()).await;
        assert_eq!(ran.code, Some(is_refused.into()), "{filter}: {}", ran.out);
        let reason = "after 90 days through the Intelligent-Tiering configuration `cold`";
        assert_eq!(
            ran.step("lifecycle").contains(reason),
            is_refused,
            "{}",
            ran.out
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_tier_is_refused_for_an_express_store_and_a_backup_too() {
    let server = new_server();
    let aws = server.variables();
    set_archive_tier(&server, "<Status>Enabled</Status>").await;
    let ran = setup("s3://main", &["--express-store", "s3://leat/p"], &aws).await;
    assert!(ran.step("express rules").contains("`cold`"), "{}", ran.out);
    setup("s3://main", &[], &aws)
        .await
        .ends(0, "the store is set up");
    let ran = run(
        &["backup", "--store", "s3://main", "--to", "s3://leat/backup"],
        &aws,
    )
    .await;
    assert!(
        ran.code == Some(1) && ran.log.contains("`cold`"),
        "{}",
        ran.log
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_rule_with_intelligent_tiering_needs_the_permission_to_read_its_tiers() {
    let server = new_server();
    let proxy = FaultProxy::before(&server.address).await;
    proxy.inject("GET", "intelligent-tiering", usize::MAX, Fault::Answer(403));
    let aws = variables(&proxy.address);
    setup("s3://leat/p", &[], &aws)
        .await
        .ends(0, "the store is set up");
    set_archive_tier(&server, "<Status>Enabled</Status>").await;
    let ran = setup("s3://leat/p", &[], &aws).await;
    ran.ends(1, "problems to fix: 1");
    let line = ran.step("lifecycle");
    assert!(
        line.contains("s3:GetIntelligentTieringConfiguration"),
        "{line}"
    );
}

async fn set_default_class(server: &S3, class: &str) {
    let setting = format!(
        "<DefaultStorageClassConfiguration><DefaultStorageClass>{class}</DefaultStorageClass></DefaultStorageClassConfiguration>"
    );
    s3(server, "PUT", "leat?default-storage-class", &setting).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_storage_class_is_refused_if_it_leads_to_an_archive_tier() {
    let server = new_server();
    let aws = server.variables();
    for store in ["s3://main", "s3://leat/other"] {
        setup(store, &[], &aws).await.ends(0, "the store is set up");
    }
    for (class, prefix, is_refused) in [
        ("INTELLIGENT_TIERING", "", true),
        ("INTELLIGENT_TIERING", "videos/", false),
        ("STANDARD", "", false),
    ] {
        set_default_class(&server, class).await;
        let filter = format!("<Status>Enabled</Status><Filter><Prefix>{prefix}</Prefix></Filter>");
        add_archive_tier(&server, &filter).await;
        for command in [
            "setup --dry-run --store s3://leat/p",
            "setup --dry-run --store s3://main --express-store s3://leat/p",
            "backup --store s3://main --to s3://leat/backup",
        ] {
            let ran = run(&command.split(' ').collect::<Vec<_>>(), &aws).await;
            let text = format!("{}{}", ran.out, ran.log);
            assert_eq!(ran.code, Some(is_refused.into()), "{command}: {text}");
            assert_eq!(
                text.contains("`cold` archives objects"),
                is_refused,
                "{text}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_default_storage_class_must_be_readable_only_beside_an_archive_tier() {
    let server = new_server();
    let proxy = FaultProxy::before(&server.address).await;
    let aws = variables(&proxy.address);
    let check = || setup("s3://leat/p", &["--dry-run"], &aws);
    proxy.inject(
        "GET",
        "default-storage-class",
        usize::MAX,
        Fault::Answer(403),
    );
    assert_eq!(check().await.code, Some(0));
    add_archive_tier(&server, "<Status>Enabled</Status>").await;
    let ran = check().await;
    let line = ran.step("lifecycle");
    assert!(line.contains("s3:GetBucketDefaultStorageClass"), "{line}");

    // Some stores take the request for an unknown setting as a listing.
    proxy.heal();
    let listing = "<ListBucketResult><Name>leat</Name></ListBucketResult>";
    s3(&server, "PUT", "leat?default-storage-class", listing).await;
    assert_eq!(check().await.code, Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_creates_a_bucket_in_the_namespace_that_its_name_has() {
    let server = new_server();
    for bucket in [
        "logs-111122223333-us-east-1-an",
        "logs-111122223333-us-east-1",
    ] {
        let ran = setup(&format!("s3://{bucket}/leat"), &[], &server.variables()).await;
        ran.ends(0, "changes made: 4");
    }
}
