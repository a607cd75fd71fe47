//! `leat setup` in a bucket that has the objects of others.

use crate::setup::{s3, setup, state};
use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::support::s3::{S3, variables};
use crate::support::s3_server::Ignored;

/// An id of the form that streams and their chunks have.
const ID: &str = "0123456789abcdef0123456789abcdef";
const BLOCKED: &str = "<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls>\
    <IgnorePublicAcls>true</IgnorePublicAcls><BlockPublicPolicy>true</BlockPublicPolicy>\
    <RestrictPublicBuckets>true</RestrictPublicBuckets></PublicAccessBlockConfiguration>";

/// A server whose bucket `leat` has these objects.
async fn bucket_with(keys: &[&str]) -> S3 {
    let server = S3::in_process(Ignored::Nothing);
    for key in keys {
        let content = if key.ends_with('/') { "" } else { "content" };
        let written = s3(&server, "PUT", &format!("leat/{key}"), content).await;
        assert_eq!(written.0, 200, "{key}");
    }
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_changed_if_a_rule_would_delete_the_objects_of_others() {
    for (store, key, rule) in [
        ("s3://leat", "inbox/2026/invoice.eml", "leat-inbox"),
        ("s3://leat", "data/400d/report.csv", "leat-data-400d"),
        ("s3://leat/team", "team/inbox/mail.eml", "leat-inbox:team"),
    ] {
        let server = bucket_with(&[key]).await;
        let before = state(&server, "leat").await;
        for flags in [&["--dry-run"][..], &[]] {
            let ran = setup(store, flags, &server.variables()).await;
            ran.ends(1, "problems to fix: 1");
            let line = ran.step("prefix");
            assert!(line.contains(key) && line.contains(rule), "{line}");
        }
        assert_eq!(state(&server, "leat").await, before, "{key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_rule_deletes_another_store() {
    let server = bucket_with(&[]).await;
    let inner = setup("s3://leat/inbox", &[], &server.variables()).await;
    inner.ends(0, "the store is set up");
    let before = state(&server, "leat").await;
    let outer = setup("s3://leat", &[], &server.variables()).await;
    outer.ends(1, "problems to fix: 1");
    assert!(
        outer.step("prefix").contains("`inbox/meta/store`"),
        "{}",
        outer.out
    );
    assert_eq!(state(&server, "leat").await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_that_fails_or_is_cut_off_allows_no_change() {
    for fault in [
        Fault::Answer(403),
        Fault::Answer(501),
        // A success whose body is no listing.
        Fault::Answer(200),
    ] {
        let server = bucket_with(&["inbox/mail.eml"]).await;
        let before = state(&server, "leat").await;
        let proxy = FaultProxy::before(&server.address).await;
        proxy.inject("GET", "prefix=inbox", usize::MAX, fault);
        let ran = setup("s3://leat", &[], &variables(&proxy.address)).await;
        ran.ends(1, "problems to fix: 1");
        assert_eq!(state(&server, "leat").await, before);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn public_access_is_blocked_only_if_the_bucket_has_nothing_but_the_store() {
    // More than one page, so that the search must continue after it.
    let chunks = (0..1_001).map(|number| format!("p/data/4d/ab/{ID}/{number:032x}"));
    let chunks: Vec<_> = chunks.collect();
    let mut keys: Vec<_> = chunks.iter().map(String::as_str).collect();
    keys.push("p/inbox/");
    let server = bucket_with(&keys).await;
    s3(&server, "PUT", "leat?publicAccessBlock", BLOCKED).await;
    let run = async || setup("s3://leat/p", &[], &server.variables()).await;
    run().await.ends(0, "the store is set up");
    s3(&server, "DELETE", "leat?publicAccessBlock", "").await;

    for key in [
        "logo.png",
        "p/photos/cat.jpg",
        "p2/logo.png",
        "www/index.html",
    ] {
        s3(&server, "PUT", &format!("leat/{key}"), "public").await;
        let ran = run().await;
        ran.ends(1, "problems to fix: 1");
        let line = ran.step("public access");
        let command = "aws s3api put-public-access-block --bucket leat --endpoint-url http://";
        assert!(line.contains(key) && line.contains(command), "{line}");
        assert_eq!(
            s3(&server, "GET", "leat?publicAccessBlock", "").await.0,
            404
        );
        s3(&server, "DELETE", &format!("leat/{key}"), "").await;
    }
    let alone = run().await;
    alone.ends(0, "changes made: 1");
    assert!(
        alone.step("public access").starts_with("done"),
        "{}",
        alone.out
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_bucket_is_set_up_after_its_owner_has_blocked_public_access() {
    // Without a store, this folder is not Leat's, although it has the name of one.
    let server = bucket_with(&["index/home.html"]).await;
    let refused = setup("s3://leat", &[], &server.variables()).await;
    refused.ends(1, "problems to fix: 1");
    assert!(
        refused.step("public access").contains("`index/home.html`"),
        "{}",
        refused.out
    );
    s3(&server, "PUT", "leat?publicAccessBlock", BLOCKED).await;
    let accepted = setup("s3://leat/leat", &[], &server.variables()).await;
    accepted.ends(0, "the store is set up");
}
