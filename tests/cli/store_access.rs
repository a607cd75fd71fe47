//! Stores that deny requests, demand an encryption header or a checksum, or have a certificate from a private authority.

use std::assert_matches;

use bytes::Bytes;
use leat::store::{self, S3Options};
use serde_json::json;

use crate::support::client::{Client, eventually};
use crate::support::fault_proxy::{ANY, Fault, FaultProxy};
use crate::support::process::{Process, request};
use crate::support::s3;
use crate::support::s3_server::{self, Headers};
use crate::support::server::{self, ServerOptions};
use crate::{leat, stderr, stdout};

const ALGORITHM: &str = "x-amz-server-side-encryption";
const BUCKET_KEY: (&str, &str) = ("x-amz-server-side-encryption-bucket-key-enabled", "true");

/// Each query of a store's URL, with the headers that it stands for.
const ENCRYPTIONS: [(&str, Headers); 3] = [
    ("sse=AES256", &[(ALGORITHM, "AES256")]),
    ("sse=aws:kms", &[(ALGORITHM, "aws:kms"), BUCKET_KEY]),
    (
        "sse=aws:kms&sse-kms-key-id=alias/leat",
        &[
            (ALGORITHM, "aws:kms"),
            ("x-amz-server-side-encryption-aws-kms-key-id", "alias/leat"),
            BUCKET_KEY,
        ],
    ),
];

/// Starts an S3 server whose `bucket` denies writes without these headers. Returns `host:port`.
fn bucket_demanding(headers: Headers) -> String {
    let address = s3_server::start_demanding(headers);
    assert_eq!(request(&address, "PUT", "/bucket"), Some(200));
    address
}

#[tokio::test]
async fn every_kind_of_write_requests_the_encryption_in_the_url() {
    for (query, headers) in ENCRYPTIONS {
        let endpoint = format!("http://{}", bucket_demanding(headers));
        let options = S3Options::at(&endpoint, "id", "secret");
        let open = |url: &str| store::open(&url.parse().unwrap(), &options).unwrap();
        let store = open(&format!("s3://bucket?{query}"));
        store.put("a", Bytes::new()).await.unwrap();
        let etag = store.create("b", Bytes::new()).await.unwrap();
        store.replace("b", "new".into(), &etag).await.unwrap();
        assert!(store.copy("b", "c").await.unwrap());

        let plain = open("s3://bucket");
        assert_eq!(plain.get("c").await.unwrap().unwrap().bytes, "new");
        plain.put("a", Bytes::new()).await.unwrap_err();
        plain.copy("b", "c").await.unwrap_err();
    }
}

#[tokio::test]
async fn the_main_store_the_express_store_and_a_backup_each_have_their_own_encryption() {
    let [main, express, backup] = ENCRYPTIONS.map(|(query, headers)| {
        format!("http://{}/bucket/leat?{query}", bucket_demanding(headers))
    });
    let aws = s3::variables(&bucket_demanding(&[]));
    let run = |line: String| {
        let output = leat(&Vec::from_iter(line.split(' ')), &aws);
        assert!(output.status.success(), "{line}: {output:?}");
    };
    run(format!("setup --store {main} --express-store {express}"));
    let options = ServerOptions::on(&main).flag("--express-store", &express);
    let server = options.variables(&aws).start();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client
        .stream_with("s", json!({"storage_class": "express"}))
        .await;
    client.append_bodies("s", &[&"x".repeat(100_000)]).await;

    // The query is no part of a store's identity, and reads do not need it.
    let [main, express] = [&main, &express].map(|url| url.split_once('?').unwrap().0);
    run(format!(
        "backup --store {main} --express-store {express} --to {backup}"
    ));
    run(format!("generations --verify --from {backup}"));
}

#[tokio::test]
async fn every_kind_of_write_gets_a_checksum_once_object_lock_demands_it() {
    let s3 = FaultProxy::before(&bucket_demanding(&[])).await;
    let endpoint = format!("http://{}", s3.address);
    let options = S3Options::at(&endpoint, "id", "secret");
    let open = || store::open(&"s3://bucket".parse().unwrap(), &options).unwrap();
    let store = open();
    let etag = store.put("replaced", Bytes::new()).await.unwrap();

    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let lock = http.put(format!("{endpoint}/bucket?object-lock"));
    lock.body("<DefaultRetention><Days>1</Days></DefaultRetention>")
        .send()
        .await
        .unwrap();
    open()
        .replace("replaced", "new".into(), &etag)
        .await
        .unwrap();
    open().create("created", Bytes::new()).await.unwrap();
    let taken = open().create("created", Bytes::new()).await;
    assert_matches!(taken, Err(store::Error::Conflict { .. }));
    for (key, requests) in [("first", 2), ("second", 1)] {
        store.put(key, Bytes::new()).await.unwrap();
        assert_eq!(s3.seen("PUT", key), requests);
    }
}

#[test]
fn another_query_is_refused_and_not_printed() {
    for query in [
        "",
        "sse=",
        "sse=kms",
        "sse=AES256&sse=aws:kms",
        "sse=AES256&sse-kms-key-id=k",
        "sse=aws:kms&sse-kms-key-id=",
        "sse-kms-key-id=k",
        "secret=hush",
    ] {
        let url = format!("s3://bucket/leat?{query}");
        let error = url.parse::<store::StoreUrl>().unwrap_err().to_string();
        assert!(
            error.contains("`?sse=AES256`") && !error.contains("hush"),
            "{error}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_operator_sees_why_the_store_denies_a_request_and_clients_do_not() {
    /// The message in the errors of the proxy.
    const REASON: &str = "injected";
    let proxy = FaultProxy::before(&bucket_demanding(&[])).await;
    let aws = s3::variables(&proxy.address);
    let server = ServerOptions::on("s3://bucket").variables(&aws).start();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client.stream("s").await;
    let denial = Fault::Refuse(403, "AccessDenied");
    proxy.inject_every(1, "PUT", "", denial);
    for command in ["setup", "serve --listen 127.0.0.1:0"] {
        let line = format!("{command} --store s3://bucket");
        let output = leat(&Vec::from_iter(line.split(' ')), &aws);
        assert!(
            (stdout(&output) + &stderr(&output)).contains(REASON),
            "{output:?}"
        );
    }

    proxy.inject_every(1, ANY, "", denial);
    for call in [
        client
            .post("/streams/s/records")
            .json(&json!({"records": [{"body": "x"}]})),
        client
            .post("/streams/s/events")
            .json(&json!({"events": [{"type": "t"}]})),
        client.get("/streams/s/records?seq_num=0"),
        client.get("/basins"),
        client.root("PUT", "/v1/stream/chats/1"),
    ] {
        let text = call.send().await.is(503).text();
        assert!(!text.contains(REASON), "{text}");
    }
    eventually("the log has the reason", async || {
        server.log().contains(REASON)
    })
    .await;
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs SSL_CERT_FILE")]
async fn each_client_says_how_to_trust_a_private_authority() {
    let folder = tempfile::tempdir().unwrap();
    let save = |name: &str, pem: String| {
        let file = folder.path().join(name);
        std::fs::write(&file, pem).unwrap();
        file.to_str().unwrap().to_owned()
    };
    let private = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    // Stands for the authorities of the system, which this machine may lack.
    let mut public = rcgen::CertificateParams::default();
    public
        .distinguished_name
        .push(rcgen::DnType::CommonName, "public");
    let public = public.self_signed(&rcgen::KeyPair::generate().unwrap());
    let trusted = save("trusted", public.unwrap().pem());
    // No handshake succeeds, so any server with TLS can stand for the store.
    let server = ServerOptions::on("memory:")
        .flag("--tls-cert", &save("cert", private.cert.pem()))
        .flag(
            "--tls-key",
            &save("key", private.signing_key.serialize_pem()),
        )
        .start();
    let command = |line: &str| {
        let mut command = server::leat();
        command
            .args(line.split(' '))
            .envs(s3::variables(&server.address));
        command.env("LEAT_STORE", format!("{}/bucket", server.url));
        command
            .env("LEAT_URL", &server.url)
            .env("SSL_CERT_FILE", &trusted);
        command
    };
    let starting = Process::start("leat", &mut command("serve --listen 127.0.0.1:0"));
    for line in ["setup", "events read demo-basin s"] {
        let output = command(line).output().unwrap();
        assert!(
            (stdout(&output) + &stderr(&output)).contains("SSL_CERT_FILE"),
            "{output:?}"
        );
    }
    let has_advice = async || starting.stderr.text().contains("SSL_CERT_FILE");
    eventually("the server gives advice", has_advice).await;
}
