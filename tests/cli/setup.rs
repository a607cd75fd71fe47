//! `leat setup` and the search for AWS credentials.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::support::s3::{self, S3};
use crate::support::s3_server::Ignored;
use crate::support::server::ServerOptions;
use crate::{leat, stderr, variables};

/// A lifecycle rule that does not belong to Leat.
const FOREIGN_RULE: &str = "<LifecycleConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Rule>\
    <ID>backups</ID><Filter><And><Prefix>backups/</Prefix><Tag><Key>keep</Key><Value>short</Value></Tag></And>\
    </Filter><Status>Enabled</Status><Expiration><Days>30</Days></Expiration></Rule></LifecycleConfiguration>";

/// The result of a command.
pub(crate) struct Ran {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) log: String,
}

impl Ran {
    /// The line of this step in the report.
    pub(crate) fn step(&self, step: &str) -> &str {
        let is_of = |line: &&str| line.get(7..).is_some_and(|rest| rest.starts_with(step));
        self.out
            .lines()
            .find(is_of)
            .unwrap_or_else(|| panic!("no line of {step} in:\n{}{}", self.out, self.log))
    }

    /// Asserts the exit code and the summary.
    pub(crate) fn ends(&self, code: i32, summary: &str) {
        assert_eq!(self.code, Some(code), "{}{}", self.out, self.log);
        assert!(self.step("setup").contains(summary), "{}", self.out);
    }
}

pub(crate) async fn run(args: &[&str], variables: &[(String, String)]) -> Ran {
    let args = args.iter().map(ToString::to_string).collect::<Vec<_>>();
    let variables = variables.to_vec();
    // The proxies run on this runtime.
    let ran = tokio::task::spawn_blocking(move || {
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        leat(&args, &variables)
    });
    let output = ran.await.expect("it ran");
    Ran {
        code: output.status.code(),
        out: crate::stdout(&output),
        log: stderr(&output),
    }
}

pub(crate) async fn setup(store: &str, flags: &[&str], variables: &[(String, String)]) -> Ran {
    run(&[&["setup", "--store", store], flags].concat(), variables).await
}

/// Starts an HTTP server and returns its address.
pub(crate) async fn serve(app: axum::Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("loopback has a free port");
    let address = listener.local_addr().expect("bound").to_string();
    tokio::spawn(async move { axum::serve(listener, app).await });
    address
}

/// Sends an S3 request without a signature, and returns status and body.
pub(crate) async fn s3(server: &S3, method: &str, target: &str, body: &str) -> (u16, String) {
    leat::serve::install_crypto();
    let client = reqwest::Client::builder()
        .no_proxy()
        .build()
        .expect("a client");
    let method = method.parse().expect("a method");
    let url = format!("http://{}/{target}", server.address);
    let mut request = client.request(method, url).body(body.to_owned());
    if target.starts_with("locked") {
        request = request.header("x-amz-bucket-object-lock-enabled", "true");
    }
    let answer = request.send().await.expect("an answer");
    (
        answer.status().as_u16(),
        answer.text().await.expect("a body"),
    )
}

/// Everything that `leat setup` can change: the settings of the bucket, and its objects with their ETags.
pub(crate) async fn state(server: &S3, bucket: &str) -> Vec<(u16, String)> {
    let mut state = Vec::new();
    for about in [
        "",
        "?lifecycle",
        "?publicAccessBlock",
        "?versioning",
        "?encryption",
        "?policy",
        "?acl",
    ] {
        state.push(s3(server, "GET", &format!("{bucket}{about}"), "").await);
    }
    for part in &mut state {
        // Error messages contain the id of the request.
        if part.0 >= 400 {
            part.1.clear();
        }
    }
    state
}

async fn version(server: &S3, key: &str) -> String {
    let url = format!("http://{}/{key}", server.address);
    let answer = reqwest::Client::new()
        .head(url)
        .send()
        .await
        .expect("an answer");
    assert_eq!(answer.status(), 200, "{key}");
    answer.headers()["etag"].to_str().expect("text").to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_creates_a_bucket_that_a_server_can_use() {
    let server = S3::shared().await;
    let variables = server.variables();
    let store = "s3://fresh-bucket/team/leat";
    assert_eq!(s3(&server, "HEAD", "fresh-bucket", "").await.0, 404);

    let first = setup(store, &[], &variables).await;
    first.ends(0, "the store is set up; changes made: 4");
    assert!(
        first
            .step("bucket")
            .contains("created `fresh-bucket` in us-east-1"),
        "{}",
        first.out
    );
    assert!(
        first.step("probe").contains("passed the consistency probe"),
        "{}",
        first.out
    );
    let (_, block) = s3(&server, "GET", "fresh-bucket?publicAccessBlock", "").await;
    assert_eq!(block.matches(">true<").count(), 4, "{block}");
    let (_, rules) = s3(&server, "GET", "fresh-bucket?lifecycle", "").await;
    for part in [
        "<ID>leat-inbox:team/leat</ID>",
        "<Prefix>team/leat/inbox/</Prefix>",
        "<Days>1</Days>",
        "<ID>leat-uploads:team/leat</ID>",
        "<Prefix>team/leat/</Prefix>",
        "<DaysAfterInitiation>1</DaysAfterInitiation>",
    ] {
        assert!(rules.contains(part), "{part} in {rules}");
    }
    for class in ["4d", "32d", "400d"] {
        assert!(
            rules.contains(&format!("<Prefix>team/leat/data/{class}/</Prefix>")),
            "{class} in {rules}"
        );
    }
    assert!(
        !rules.contains("data/inf/") && !rules.contains("manifest/"),
        "{rules}"
    );
    let record = version(&server, "fresh-bucket/team/leat/meta/store").await;

    let before = state(&server, "fresh-bucket").await;
    let second = setup(store, &[], &variables).await;
    second.ends(0, "nothing changed; the store was already set up");
    assert!(!second.out.contains("done"), "{}", second.out);
    assert_eq!(state(&server, "fresh-bucket").await, before);

    let options = ServerOptions::on(store).variables(&variables);
    let running = tokio::task::spawn_blocking(move || options.start())
        .await
        .expect("it starts");
    assert_eq!(
        version(&server, "fresh-bucket/team/leat/meta/store").await,
        record,
        "the probe is not repeated"
    );
    drop(running);
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_keeps_existing_lifecycle_rules() {
    let server = S3::shared().await;
    s3(&server, "PUT", "shared-bucket", "").await;
    assert_eq!(
        s3(&server, "PUT", "shared-bucket?lifecycle", FOREIGN_RULE)
            .await
            .0,
        200
    );
    let ran = setup("s3://shared-bucket", &[], &server.variables()).await;
    ran.ends(0, "the store is set up");
    assert!(
        ran.step("lifecycle").contains("kept 1 other rules"),
        "{}",
        ran.out
    );
    setup("s3://shared-bucket/second", &[], &server.variables())
        .await
        .ends(0, "the store is set up");
    let (_, rules) = s3(&server, "GET", "shared-bucket?lifecycle", "").await;
    assert_eq!(rules.matches("<Rule>").count(), 11, "{rules}");
    for part in [
        "<ID>backups</ID>",
        "<Prefix>backups/</Prefix>",
        "<Key>keep</Key>",
        "<Days>30</Days>",
    ] {
        assert!(rules.contains(part), "{part} in {rules}");
    }
    for id in [
        "leat-inbox",
        "leat-uploads",
        "leat-inbox:second",
        "leat-uploads:second",
    ] {
        assert!(rules.contains(&format!("<ID>{id}</ID>")), "{id} in {rules}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_versioned_bucket_is_refused_until_versioning_is_suspended() {
    let server = S3::shared().await;
    s3(&server, "PUT", "versioned-bucket", "").await;
    let old_versions_expire = "<LifecycleConfiguration><Rule><ID>old-versions</ID><Filter><Prefix></Prefix></Filter>\
        <Status>Enabled</Status><NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
        </NoncurrentVersionExpiration></Rule></LifecycleConfiguration>";
    assert_eq!(
        s3(
            &server,
            "PUT",
            "versioned-bucket?lifecycle",
            old_versions_expire
        )
        .await
        .0,
        200
    );
    let set = |status: &str| {
        format!("<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>")
    };
    assert_eq!(
        s3(
            &server,
            "PUT",
            "versioned-bucket?versioning",
            &set("Enabled")
        )
        .await
        .0,
        200
    );
    let refused = setup("s3://versioned-bucket/leat", &[], &server.variables()).await;
    refused.ends(1, "the store is not set up; problems to fix: 1");
    let line = refused.step("versioning");
    let command = format!(
        "put-bucket-versioning --bucket versioned-bucket --endpoint-url http://{} --versioning-configuration Status=Suspended",
        server.address
    );
    assert!(
        line.starts_with("FAILED") && line.contains("503") && line.contains(&command),
        "{line}"
    );
    assert!(
        refused
            .step("probe")
            .contains("fix the problems above first"),
        "{}",
        refused.out
    );

    assert_eq!(
        s3(
            &server,
            "PUT",
            "versioned-bucket?versioning",
            &set("Suspended")
        )
        .await
        .0,
        200
    );
    let accepted = setup("s3://versioned-bucket/leat", &[], &server.variables()).await;
    accepted.ends(0, "the store is set up");
    assert!(
        accepted.step("versioning").starts_with("ok"),
        "{}",
        accepted.out
    );
    let (_, rules) = s3(&server, "GET", "versioned-bucket?lifecycle", "").await;
    for part in [
        "<ID>leat-delete-markers:leat<",
        "<ExpiredObjectDeleteMarker>true<",
        "<ID>leat-old-versions:leat<",
        "<ID>old-versions<",
        "<NoncurrentDays>1<",
    ] {
        assert!(rules.contains(part), "{part} in {rules}");
    }
    setup("s3://versioned-bucket/leat", &[], &server.variables())
        .await
        .ends(0, "nothing changed");
}

/// Gives a bucket one lifecycle rule with the id `theirs` and this content. Returns the configuration.
pub(crate) async fn set_rule(server: &S3, bucket: &str, content: &str) -> String {
    let rules = format!(
        "<LifecycleConfiguration><Rule><ID>theirs</ID>{content}</Rule></LifecycleConfiguration>"
    );
    s3(server, "PUT", bucket, "").await;
    assert_eq!(
        s3(server, "PUT", &format!("{bucket}?lifecycle"), &rules)
            .await
            .0,
        200
    );
    rules
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_rule_that_would_remove_data_is_refused_with_its_name() {
    let server = S3::in_process(Ignored::Nothing);
    let move_to = |class| {
        format!("<Transition><Days>1</Days><StorageClass>{class}</StorageClass></Transition>")
    };
    let expire = "<Expiration><Days>30</Days></Expiration>";
    let at_date = "<Expiration><Date>2040-01-01T00:00:00Z</Date></Expiration>";
    for (status, filter, actions, harm) in [
        ("Disabled", "", expire, None),
        (
            "Enabled",
            "<Tag><Key>k</Key><Value>v</Value></Tag>",
            expire,
            None,
        ),
        ("Enabled", "", &move_to("INTELLIGENT_TIERING"), None),
        (
            "Enabled",
            "",
            &(move_to("GLACIER") + expire),
            Some("archives objects in the whole bucket after 1 day"),
        ),
        ("Enabled", "", &move_to("DEEP_ARCHIVE"), Some("archives")),
        (
            "Enabled",
            "<ObjectSizeGreaterThan>9</ObjectSizeGreaterThan>",
            expire,
            Some("deletes"),
        ),
        (
            "Enabled",
            "<Prefix>p/</Prefix>",
            at_date,
            Some("deletes objects under `p/` from a fixed date"),
        ),
    ] {
        set_rule(
            &server,
            "ruled",
            &format!("<Status>{status}</Status><Filter>{filter}</Filter>{actions}"),
        )
        .await;
        let ran = setup("s3://ruled/p", &[], &server.variables()).await;
        let expected = harm.map_or("kept 1 other rules".to_owned(), |harm| {
            format!("the rule `theirs` {harm}")
        });
        assert!(
            ran.step("lifecycle").contains(&expected),
            "{actions}: {}",
            ran.out
        );
        assert_eq!(ran.code, Some(harm.is_some().into()), "{}", ran.out);
    }
    let ran = setup(
        "s3://unruled",
        &["--express-store", "s3://ruled/p"],
        &server.variables(),
    )
    .await;
    ran.ends(1, "problems to fix: 1");
    assert!(
        ran.step("express rules").contains("the rule `theirs`"),
        "{}",
        ran.out
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_that_cannot_be_read_completely_are_not_replaced() {
    let server = S3::in_process(Ignored::Nothing);
    let extended = "<Status>Enabled</Status><Filter/><DelMarkerExpiration><Days>3</Days></DelMarkerExpiration>";
    let extended = set_rule(&server, "extended", extended).await;
    for (answer, says) in [
        (extended.as_str(), "would lose its `DelMarkerExpiration`"),
        ("", "FAILED"),
        ("<html></html>", "FAILED"),
        ("<LifecycleConfiguration>", "FAILED"),
        ("<Error><Code>Busy</Code></Error>", "FAILED"),
    ] {
        s3(&server, "PUT", "extended?lifecycle", answer).await;
        let ran = setup("s3://extended", &[], &server.variables()).await;
        assert!(
            ran.step("lifecycle").contains(says),
            "{answer}: {}",
            ran.out
        );
        ran.ends(1, "problems to fix");
        assert_eq!(s3(&server, "GET", "extended?lifecycle", "").await.1, answer);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_configures_the_servers_that_the_urls_name() {
    let [main, express] = [Ignored::Nothing; 2].map(S3::in_process);
    let configured = FaultProxy::before(&main.address).await;
    for (prefix, bucket) in [("p", "fast"), ("q", "fast--use1-az4--x-s3")] {
        let store = format!("http://{}/named/{prefix}", main.address);
        let fast = format!(
            "http://{}/{bucket}",
            express.address.replace("127.0.0.1", "localhost")
        );
        let ran = setup(
            &store,
            &["--express-store", &fast],
            &s3::variables(&configured.address),
        )
        .await;
        ran.ends(0, "the store is set up");
        assert!(
            s3(&main, "GET", "named?lifecycle", "")
                .await
                .1
                .contains(&format!("leat-inbox:{prefix}"))
        );
        assert_eq!(
            (
                s3(&express, "HEAD", bucket, "").await.0,
                s3(&main, "HEAD", bucket, "").await.0
            ),
            (200, 404)
        );
    }
    assert_eq!(configured.log(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn object_lock_and_kms_without_a_bucket_key_are_refused() {
    let server = S3::shared().await;
    s3(&server, "PUT", "locked-bucket", "").await;
    let locked = setup("s3://locked-bucket", &[], &server.variables()).await;
    locked.ends(1, "the store is not set up; problems to fix: 2");
    assert!(
        locked
            .step("object lock")
            .contains("Object Lock is enabled"),
        "{}",
        locked.out
    );
    assert!(
        locked.step("versioning").starts_with("FAILED"),
        "{}",
        locked.out
    );

    s3(&server, "PUT", "kms-bucket", "").await;
    let kms = |bucket_key: bool| {
        format!(
            "<ServerSideEncryptionConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Rule>\
             <ApplyServerSideEncryptionByDefault><SSEAlgorithm>aws:kms</SSEAlgorithm>\
             </ApplyServerSideEncryptionByDefault><BucketKeyEnabled>{bucket_key}</BucketKeyEnabled></Rule>\
             </ServerSideEncryptionConfiguration>"
        )
    };
    assert_eq!(
        s3(&server, "PUT", "kms-bucket?encryption", &kms(false))
            .await
            .0,
        200
    );
    let refused = setup("s3://kms-bucket", &[], &server.variables()).await;
    refused.ends(1, "the store is not set up; problems to fix: 1");
    assert!(
        refused
            .step("encryption")
            .contains("aws:kms without a bucket key"),
        "{}",
        refused.out
    );
    assert_eq!(
        s3(&server, "PUT", "kms-bucket?encryption", &kms(true))
            .await
            .0,
        200
    );
    let accepted = setup("s3://kms-bucket", &[], &server.variables()).await;
    assert!(
        accepted
            .step("encryption")
            .contains("aws:kms with a bucket key"),
        "{}",
        accepted.out
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_changes_nothing() {
    let server = S3::shared().await;
    let missing = setup("s3://dry-missing", &["--dry-run"], &server.variables()).await;
    missing.ends(0, "nothing changed; changes to make: 4");
    assert_eq!(s3(&server, "HEAD", "dry-missing", "").await.0, 404);

    s3(&server, "PUT", "dry-bucket", "").await;
    s3(&server, "PUT", "dry-bucket?lifecycle", FOREIGN_RULE).await;
    let before = state(&server, "dry-bucket").await;
    let ran = setup("s3://dry-bucket/p", &["--dry-run"], &server.variables()).await;
    ran.ends(0, "nothing changed; changes to make: 3");
    assert!(ran.step("lifecycle").starts_with("plan"), "{}", ran.out);
    assert_eq!(state(&server, "dry-bucket").await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_request_is_reported_with_the_missing_permission() {
    let server = S3::shared().await;
    s3(&server, "PUT", "denied-bucket", "").await;
    let table = [
        ("HEAD", "/denied-bucket", "bucket", "s3:ListBucket"),
        ("PUT", "/new-denied-bucket", "bucket", "s3:CreateBucket"),
        (
            "GET",
            "publicAccessBlock",
            "public access",
            "s3:GetBucketPublicAccessBlock",
        ),
        (
            "PUT",
            "publicAccessBlock",
            "public access",
            "s3:PutBucketPublicAccessBlock",
        ),
        (
            "GET",
            "lifecycle",
            "lifecycle",
            "s3:GetLifecycleConfiguration",
        ),
        (
            "PUT",
            "lifecycle",
            "lifecycle",
            "s3:PutLifecycleConfiguration",
        ),
        ("GET", "versioning", "versioning", "s3:GetBucketVersioning"),
        (
            "GET",
            "object-lock",
            "object lock",
            "s3:GetBucketObjectLockConfiguration",
        ),
        (
            "GET",
            "encryption",
            "encryption",
            "s3:GetEncryptionConfiguration",
        ),
        ("PUT", "meta/probe", "probe", "s3:PutObject"),
    ];
    for (method, about, step, action) in table {
        let proxy = FaultProxy::before(&server.address).await;
        proxy.inject(method, about, usize::MAX, Fault::Answer(403));
        let bucket = if action == "s3:CreateBucket" {
            "new-denied-bucket"
        } else {
            "denied-bucket"
        };
        let ran = setup(
            &format!("s3://{bucket}"),
            &[],
            &s3::variables(&proxy.address),
        )
        .await;
        ran.ends(1, "the store is not set up; problems to fix: 1");
        let line = ran.step(step);
        assert!(
            line.starts_with("FAILED") && line.contains(action),
            "{method} {about}: {}",
            ran.out
        );
        assert!(
            line.contains(&format!("arn:aws:s3:::{bucket}")),
            "{method} {about}: {line}"
        );
        // Undo the changes for the next row of the table.
        for about in ["lifecycle", "publicAccessBlock"] {
            s3(&server, "DELETE", &format!("denied-bucket?{about}"), "").await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_the_store_does_not_support_are_skipped() {
    let server = S3::shared().await;
    s3(&server, "PUT", "plain-bucket", "").await;
    let proxy = FaultProxy::before(&server.address).await;
    for setting in [
        "publicAccessBlock",
        "lifecycle",
        "versioning",
        "object-lock",
        "encryption",
    ] {
        proxy.inject("GET", setting, usize::MAX, Fault::Answer(501));
    }
    let ran = setup("s3://plain-bucket", &[], &s3::variables(&proxy.address)).await;
    ran.ends(0, "changes made: 1");
    assert_eq!(ran.out.matches("skip   ").count(), 5, "{}", ran.out);
    assert!(ran.step("probe").starts_with("done"), "{}", ran.out);
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_of_a_folder_only_probes_it() {
    let folder = tempfile::tempdir().expect("a folder");
    let store = format!("file://{}", folder.path().join("data").display());
    let ran = setup(&store, &[], &[]).await;
    ran.ends(0, "changes made: 1");
    assert!(
        ran.step("bucket").contains("not in a bucket"),
        "{}",
        ran.out
    );
    assert!(folder.path().join("data/meta/store").exists());
    setup(&store, &[], &[]).await.ends(0, "nothing changed");
    let dry = format!("file://{}", folder.path().join("other").display());
    setup(&dry, &["--dry-run"], &[])
        .await
        .ends(0, "nothing changed; changes to make: 1");
    assert!(!folder.path().join("other").exists());
    setup("memory:", &[], &[]).await.ends(0, "changes made: 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_bucket_is_refused_with_instructions() {
    let ran = setup(
        "s3://logs--euc1-az1--x-s3/p",
        &[],
        &s3::variables("127.0.0.1:9"),
    )
    .await;
    ran.ends(1, "the store is not set up");
    assert!(
        ran.step("bucket").contains("use it for --express-store"),
        "{}",
        ran.out
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn setup_creates_the_bucket_of_the_express_store() {
    let server = S3::shared().await;
    let variables = server.variables();
    let store = "s3://main-bucket/leat";
    let express = "s3://fast--use1-az4--x-s3/leat";
    let planned = setup(
        store,
        &["--express-store", express, "--dry-run"],
        &variables,
    )
    .await;
    assert!(
        planned.step("express bucket").contains("in zone use1-az4"),
        "{}",
        planned.out
    );
    let ran = setup(store, &["--express-store", express], &variables).await;
    assert_eq!(ran.code, Some(0), "{}{}", ran.out, ran.log);
    assert!(
        ran.step("express bucket")
            .contains("created `fast--use1-az4--x-s3`"),
        "{}",
        ran.out
    );
    // From now on, the two belong together.
    let sweep = |express: Option<&'static str>| {
        let variables = variables.clone();
        async move {
            let flags = express.map(|express| ["--express-store", express]);
            let args = [
                &["sweep", "--store", store][..],
                flags.as_ref().map_or(&[], |flags| &flags[..]),
            ]
            .concat();
            run(&args, &variables).await
        }
    };
    assert_eq!(sweep(Some(express)).await.code, Some(0));
    for other in [None, Some("memory:")] {
        let ran = sweep(other).await;
        assert_eq!(ran.code, Some(1), "{}", ran.out);
        assert!(
            ran.log.contains(express) && ran.log.contains("--express-store"),
            "{}",
            ran.log
        );
    }
    // It can be prepared before `leat recover` replaces the lost one.
    let new = "s3://new--use1-az6--x-s3/leat";
    let ran = setup(store, &["--express-store", new], &variables).await;
    ran.ends(0, "the store is set up");
    assert!(ran.step("express store").contains(express), "{}", ran.out);
    let ran = run(
        &["recover", "--store", store, "--express-store", new, "--yes"],
        &variables,
    )
    .await;
    assert!(
        ran.code == Some(1) && ran.log.contains("still has the newest records"),
        "{}",
        ran.log
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_express_store_can_be_replaced_at_the_same_url() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let url = |name: &str| format!("file://{}", folder.path().join(name).display());
    let store = url("main");
    let express = url("fast");
    let command = async |command: &str| {
        let confirmed = if command == "recover" {
            &["--yes"][..]
        } else {
            &[]
        };
        run(
            &[
                &[command, "--store", &store, "--express-store", &express],
                confirmed,
            ]
            .concat(),
            &[],
        )
        .await
    };
    assert_eq!(command("setup").await.code, Some(0));
    std::fs::remove_dir_all(folder.path().join("fast")).expect("removed");
    let ran = command("setup").await;
    assert!(ran.out.contains("leat recover"), "{}", ran.out);
    for (name, code) in [("sweep", 1), ("recover", 0), ("sweep", 0)] {
        let ran = command(name).await;
        assert_eq!(ran.code, Some(code), "{name}: {}{}", ran.out, ran.log);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_report_can_be_json() {
    let ran = setup("memory:", &["--format", "json"], &[]).await;
    let lines: Vec<serde_json::Value> = ran
        .out
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    let text =
        |line: &serde_json::Value, field: &str| line[field].as_str().expect("text").to_owned();
    let steps: Vec<_> = lines
        .iter()
        .map(|line| text(line, "step") + " " + &text(line, "outcome"))
        .collect();
    assert_eq!(steps, ["bucket skipped", "probe done", "setup done"]);
    assert!(lines.iter().all(|line| line["what"].is_string()));
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_region_and_endpoint_come_from_an_aws_profile() {
    let server = S3::shared().await;
    let proxy = FaultProxy::before(&server.address).await;
    let folder = tempfile::tempdir().expect("a folder");
    let file = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string()
    };
    let keys = "[team]\naws_access_key_id = FROMPROFILE\naws_secret_access_key = hush\n";
    let config = format!(
        "[profile team]\nregion = eu-central-1\nendpoint_url = http://{}\n",
        proxy.address
    );
    let profile = variables([
        ("AWS_SHARED_CREDENTIALS_FILE", &file("credentials", keys)),
        ("AWS_CONFIG_FILE", &file("config", &config)),
        ("AWS_PROFILE", "team"),
    ]);
    // Setup uses the AWS SDK, and the probe another client. Both must use the profile.
    let ran = setup("s3://profile-bucket", &[], &profile).await;
    ran.ends(0, "the store is set up");
    assert!(ran.step("bucket").contains("eu-central-1"), "{}", ran.out);
    assert_eq!(proxy.signers(), ["FROMPROFILE"]);
    assert!(!ran.log.contains("hush") && !ran.out.contains("hush"));

    // Variables take precedence, and empty ones are ignored.
    let more = variables([
        ("AWS_ACCESS_KEY_ID", "FROMVARIABLES"),
        ("AWS_SECRET_ACCESS_KEY", "hush"),
        ("AWS_REGION", ""),
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_ENDPOINT_URL_S3", ""),
    ]);
    setup("s3://profile-bucket", &[], &[&profile[..], &more].concat())
        .await
        .ends(0, "nothing changed");
    assert_eq!(proxy.signers(), ["FROMPROFILE", "FROMVARIABLES"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_come_from_the_credential_process_of_a_profile() {
    let server = S3::shared().await;
    let proxy = FaultProxy::before(&server.address).await;
    let folder = tempfile::tempdir().expect("a folder");
    let answer = folder.path().join("answer");
    let given = r#"{"Version":1,"AccessKeyId":"FROMCOMMAND","SecretAccessKey":"hush"}"#;
    std::fs::write(&answer, given).expect("written");
    let config = folder.path().join("config");
    let profile = format!("[default]\ncredential_process = cat {}\n", answer.display());
    std::fs::write(&config, profile).expect("written");
    let variables = variables([
        ("AWS_CONFIG_FILE", &config.display().to_string()),
        ("AWS_ENDPOINT_URL", &format!("http://{}", proxy.address)),
    ]);
    setup("s3://command-bucket", &[], &variables)
        .await
        .ends(0, "the store is set up");
    assert_eq!(proxy.signers(), ["FROMCOMMAND"]);
}

/// Credentials of a container or an instance, which expire this long from now.
fn role_credentials(key_id: &str, lifetime_ms: i64) -> String {
    let now_ms = leat::types::time::Clock::system().local_ms();
    let expiration = leat::types::time::rfc3339(now_ms.saturating_add_signed(lifetime_ms));
    format!(
        r#"{{"Code":"Success","Type":"AWS-HMAC","AccessKeyId":"{key_id}","SecretAccessKey":"hush","Token":"t",
            "LastUpdated":"2026-11-30T00:00:00Z","Expiration":"{expiration}"}}"#
    )
}

/// Starts a metadata service for instances and containers. Returns its URL and its number of requests.
async fn metadata(lifetime_ms: i64) -> (String, Arc<AtomicUsize>) {
    let asked = Arc::new(AtomicUsize::new(0));
    let counted = asked.clone();
    let answer = move |uri: axum::http::Uri| async move {
        counted.fetch_add(1, Ordering::SeqCst);
        let headers = [("x-aws-ec2-metadata-token-ttl-seconds", "21600")];
        match uri.path() {
            "/latest/api/token" => Ok((headers, "token".to_owned())),
            "/latest/meta-data/iam/security-credentials/" => Ok((headers, "role".to_owned())),
            "/latest/meta-data/iam/security-credentials/role" => {
                Ok((headers, role_credentials("FROMINSTANCE", lifetime_ms)))
            }
            "/container" => Ok((headers, role_credentials("FROMCONTAINER", lifetime_ms))),
            _ => Err(axum::http::StatusCode::NOT_FOUND),
        }
    };
    (
        format!(
            "http://{}",
            serve(axum::Router::new().fallback(answer)).await
        ),
        asked,
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn the_metadata_service_is_the_last_source_of_credentials() {
    let server = S3::shared().await;
    let (metadata, asked) = metadata(3_600_000).await;
    let proxy = FaultProxy::before(&server.address).await;
    let machine = variables([
        ("AWS_ENDPOINT_URL", &format!("http://{}", proxy.address)),
        ("AWS_EC2_METADATA_DISABLED", "false"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &metadata),
    ]);
    let with = |more: &[(String, String)]| [&machine[..], more].concat();
    let keys = variables([
        ("AWS_ACCESS_KEY_ID", "FROMVARIABLES"),
        ("AWS_SECRET_ACCESS_KEY", "hush"),
    ]);
    setup("s3://machine-bucket", &[], &with(&keys))
        .await
        .ends(0, "the store is set up");
    assert_eq!(asked.load(Ordering::SeqCst), 0, "variables are enough");
    let container = format!("{metadata}/container");
    let container = with(&variables([(
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        &container,
    )]));
    setup("s3://machine-bucket", &[], &container)
        .await
        .ends(0, "nothing changed");
    let of_container = asked.load(Ordering::SeqCst);
    assert!(of_container > 0);
    let ran = setup("s3://machine-bucket", &[], &machine).await;
    ran.ends(0, "nothing changed");
    assert!(!ran.log.contains("hush"), "{}", ran.log);
    let of_instance = asked.load(Ordering::SeqCst) - of_container;
    assert!(
        of_instance < 12,
        "{of_instance} requests to the metadata service"
    );
    assert_eq!(
        proxy.signers(),
        ["FROMCONTAINER", "FROMINSTANCE", "FROMVARIABLES"]
    );
}

/// During an outage, AWS accepts the credentials of an instance past the time at which they expire.
#[tokio::test(flavor = "multi_thread")]
async fn stale_credentials_of_an_instance_are_not_renewed_for_each_request() {
    let server = S3::shared().await;
    let endpoint = format!("http://{}", server.address);
    let mut counts = Vec::new();
    for (store, lifetime_ms) in [("s3://fresh-role", 3_600_000), ("s3://stale-role", -60_000)] {
        let (metadata, asked) = metadata(lifetime_ms).await;
        let machine = variables([
            ("AWS_ENDPOINT_URL", &endpoint),
            ("AWS_EC2_METADATA_DISABLED", "false"),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &metadata),
        ]);
        let ran = setup(store, &[], &machine).await;
        ran.ends(0, "the store is set up");
        counts.push(asked.load(Ordering::SeqCst));
    }
    assert_eq!(counts[0], counts[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_endpoint_in_a_profile_is_reported() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("config");
    std::fs::write(&path, "[default]\nendpoint_url = ftp://127.0.0.1\n").expect("written");
    let variables = variables([
        ("AWS_CONFIG_FILE", path.to_str().expect("text")),
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", "test"),
    ]);
    let ran = run(
        &["--store", "s3://bucket", "--listen", "127.0.0.1:0"],
        &variables,
    )
    .await;
    assert_eq!(ran.code, Some(1), "{}", ran.log);
    assert!(ran.log.contains("`ftp://127.0.0.1`"), "{}", ran.log);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_credentials_are_reported_in_one_line() {
    let server = S3::shared().await;
    let only_endpoint = variables([("AWS_ENDPOINT_URL", &format!("http://{}", server.address))]);
    for variables in [&only_endpoint[..], &[]] {
        let args = [
            "--store",
            "s3://bucket",
            "--listen",
            "127.0.0.1:0",
            "--log=error",
        ];
        let Ran {
            code, log: said, ..
        } = run(&args, variables).await;
        assert_eq!(code, Some(1), "{said}");
        let errors: Vec<_> = said
            .lines()
            .filter(|line| line.starts_with("error: "))
            .collect();
        assert_eq!(errors.len(), 1, "{said}");
        assert!(
            errors[0].contains("no AWS credentials: set AWS_ACCESS_KEY_ID"),
            "{said}"
        );
    }
    let ran = setup("s3://bucket", &[], &only_endpoint).await;
    ran.ends(1, "the store is not set up");
    assert!(
        ran.step("bucket")
            .contains("no AWS credentials: set AWS_ACCESS_KEY_ID"),
        "{}",
        ran.out
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_cannot_be_used_is_explained_in_one_line() {
    let refusing = |status: u16, region: &'static str, code: &'static str| async move {
        let answer = move || async move {
            let status = axum::http::StatusCode::from_u16(status).expect("a status");
            (
                status,
                [("x-amz-bucket-region", region)],
                format!("<Error><Code>{code}</Code></Error>"),
            )
        };
        serve(axum::Router::new().fallback(answer)).await
    };
    let other_region = refusing(301, "eu-west-1", "PermanentRedirect").await;
    let wrong_key = refusing(403, "us-east-1", "InvalidAccessKeyId").await;
    for (command, address, advice) in [
        (
            "serve",
            other_region.as_str(),
            "is in the region eu-west-1: set AWS_REGION=eu-west-1",
        ),
        (
            "inspect",
            &other_region,
            "is in the region eu-west-1: set AWS_REGION=eu-west-1",
        ),
        (
            "serve",
            &wrong_key,
            "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
        ),
        (
            "inspect",
            "127.0.0.1:9",
            "cannot connect to http://127.0.0.1:9",
        ),
    ] {
        let ran = run(
            &[command, "--store", "s3://bucket"],
            &s3::variables(address),
        )
        .await;
        // The tests set the paths of the AWS configuration files to a missing file, which causes two warnings.
        let said = ran.log;
        let lines: Vec<_> = said
            .lines()
            .filter(|line| !line.contains("there-is-no-such-file"))
            .collect();
        assert_eq!((ran.code, lines.len()), (Some(1), 1), "{said}");
        assert!(
            lines[0].starts_with("error: ") && lines[0].contains(advice),
            "{said}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_profile_that_needs_a_sign_in_says_so_and_works_after_it() {
    use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY as SHA1, SHA256, digest};
    let portal = || async {
        r#"{"roleCredentials":{"accessKeyId":"SIGNEDIN","secretAccessKey":"hush","sessionToken":"t","expiration":4102444800000}}"#
    };
    let portal = format!(
        "http://{}",
        serve(axum::Router::new().fallback(portal)).await
    );
    let sso_profile = "sso_session = s\nsso_account_id = 1\nsso_role_name = r\n\
        [sso-session s]\nsso_region = us-east-1\nsso_start_url = https://127.0.0.1";
    let sso_token = r#"{"accessToken":"t","expiresAt":"2100-01-01T00:00:00Z"}"#;
    let login_token = r#"{"tokenType":"aws_sigv4","refreshToken":"r","idToken":"i","clientId":"c","dpopKey":"k",
        "accessToken":{"accessKeyId":"SIGNEDIN","secretAccessKey":"hush","sessionToken":"t","accountId":"1",
        "expiresAt":"2100-01-01T00:00:00Z"}}"#;
    let server = S3::shared().await;
    for (kind, command, profile, hash, token) in [
        ("sso", "`aws sso login`", sso_profile, &SHA1, sso_token),
        (
            "login",
            "`aws login`",
            "login_session = s",
            &SHA256,
            login_token,
        ),
    ] {
        let proxy = FaultProxy::before(&server.address).await;
        let home = tempfile::tempdir().expect("a folder");
        let config = home.path().join("config");
        std::fs::write(&config, format!("[default]\n{profile}\n")).expect("written");
        let variables = variables([
            ("HOME", &home.path().display().to_string()),
            ("AWS_CONFIG_FILE", &config.display().to_string()),
            ("AWS_ENDPOINT_URL", &portal),
            ("AWS_ENDPOINT_URL_SSO", &portal),
            ("AWS_ENDPOINT_URL_S3", &format!("http://{}", proxy.address)),
        ]);
        let store = format!("s3://{kind}-bucket");
        let ran = setup(&store, &[], &variables).await;
        assert!(ran.step("bucket").contains(command), "{}", ran.out);
        let served = run(&["--store", &store, "--listen", "127.0.0.1:0"], &variables).await;
        assert!(served.log.contains(command), "{}", served.log);

        // The command saves a token under the hash of the session's name.
        let cache = home.path().join(format!(".aws/{kind}/cache"));
        let name = data_encoding::HEXLOWER.encode(digest(hash, b"s").as_ref());
        std::fs::create_dir_all(&cache).expect("created");
        std::fs::write(cache.join(format!("{name}.json")), token).expect("written");
        setup(&store, &[], &variables)
            .await
            .ends(0, "the store is set up");
        assert_eq!(proxy.signers(), ["SIGNEDIN"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_root_token_can_come_from_secrets_manager() {
    let answer = |headers: axum::http::HeaderMap, body: String| async move {
        let header = |name: &str| headers[name].to_str().expect("text").to_owned();
        assert_eq!(header("x-amz-target"), "secretsmanager.GetSecretValue");
        assert!(header("authorization").contains("/us-east-1/secretsmanager/aws4_request"));
        assert_eq!(body, r#"{"SecretId":"leat-token"}"#);
        r#"{"Name":"leat-token","SecretString":"0123456789abcdef"}"#
    };
    let address = serve(axum::Router::new().fallback(answer)).await;
    let options = ServerOptions::on("memory:").flag("--root-token-secret", "leat-token");
    let options = options.variables(&s3::variables(&address));
    let server = tokio::task::spawn_blocking(move || options.start())
        .await
        .expect("it starts");
    assert!(
        server.banner[2].contains("root token"),
        "{:?}",
        server.banner
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ignored_condition_is_not_blamed_on_permissions() {
    for (ignored, header) in [
        (Ignored::IfNoneMatch, "If-None-Match"),
        (Ignored::IfMatch, "If-Match"),
    ] {
        let server = S3::in_process(ignored);
        let ran = setup("s3://careless", &[], &server.variables()).await;
        assert!(ran.step("probe").contains(header), "{}", ran.out);
        assert!(!ran.step("probe").contains("permissions"), "{}", ran.out);
    }
}
