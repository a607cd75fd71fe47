//! Files with AWS profiles that have mistakes, or are replaced while a server runs.

use std::io::Write;
use std::path::Path;

use aws_credential_types::provider::ProvideCredentials as _;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::support::client::{Client, eventually};
use crate::support::fault_proxy::{ANY, Fault, FaultProxy};
use crate::support::process::request;
use crate::support::s3_server;
use crate::support::server::ServerOptions;
use crate::{leat, stderr, variables};

fn replace(file: &Path, content: &str) {
    let mut new = NamedTempFile::new_in(file.parent().unwrap()).unwrap();
    new.write_all(content.as_bytes()).unwrap();
    new.persist(file).unwrap();
}

fn profile(name: &str, key_id: &str) -> String {
    format!("[{name}]\naws_access_key_id = {key_id}\naws_secret_access_key = hush\n")
}

async fn bucket() -> FaultProxy {
    let address = s3_server::start_demanding(&[]);
    assert_eq!(request(&address, "PUT", "/bucket"), Some(200));
    FaultProxy::before(&address).await
}

fn server_options(store: &str, aws: &FaultProxy, file: &Path) -> ServerOptions {
    ServerOptions::on(store).variables(&variables([
        ("AWS_ENDPOINT_URL", &format!("http://{}", aws.address)),
        ("AWS_REGION", "us-east-1"),
        ("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap()),
    ]))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_to_s3_use_the_last_keys_that_the_file_had() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("credentials");
    replace(&file, &profile("default", "first"));
    let s3 = bucket().await;
    let server = server_options("s3://bucket", &s3, &file).start();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client.stream("s").await;

    replace(&file, &profile("default", "second"));
    eventually("S3 gets the new key", async || {
        client.append_bodies("s", &["x"]).await;
        s3.signers() == ["first", "second"]
    })
    .await;

    replace(&file, "");
    eventually("the empty file is noticed", async || {
        client.append_bodies("s", &["x"]).await;
        server.log().contains("cannot reload the AWS profile")
    })
    .await;
    client.append_bodies("s", &["x"]).await;
    let log = server.log();
    assert!(!log.contains("hush"), "{log}");
}

/// SQS stands for the clients of the SDK, which share their configuration. The second profile assumes a role, so its
/// keys sign the requests to STS.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_to_sqs_and_sts_use_the_new_keys_of_the_file() {
    const ROLE: &str =
        "[role]\nrole_arn = arn:aws:iam::123456789012:role/leat\nsource_profile = keys\n";
    for selected in ["keys", "role"] {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("credentials");
        replace(&file, &(profile("keys", "first") + ROLE));
        let aws = bucket().await;
        aws.inject_every(1, ANY, "", Fault::Refuse(400, "ExpiredToken"));
        let queue = format!("http://{}/123456789012/jobs", aws.address);
        let server = server_options("memory:", &aws, &file)
            .variables(&variables([("AWS_PROFILE", selected)]))
            .flag("--subscription-queues", &queue)
            .start();
        let client = Client::with_basin_on(&server, "demo-basin").await;
        client.stream("s").await;
        client.append_bodies("s", &["x"]).await;

        for key_id in ["first", "second"] {
            replace(&file, &(profile("keys", key_id) + ROLE));
            let path = format!("/v1/basins/demo-basin/subscriptions/{key_id}");
            let settings = json!({"queue": "jobs", "stream": "s", "position": 0});
            client
                .root("PUT", &path)
                .json(&settings)
                .send()
                .await
                .is(201);
            let has_signed = async || aws.signers().iter().any(|signer| signer == key_id);
            eventually("AWS gets the key", has_signed).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_in_variables_take_precedence_over_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("credentials");
    replace(&file, &profile("default", "file"));
    let s3 = bucket().await;
    let keys = variables([
        ("AWS_ACCESS_KEY_ID", "variable"),
        ("AWS_SECRET_ACCESS_KEY", "hush"),
    ]);
    let server = server_options("s3://bucket", &s3, &file)
        .variables(&keys)
        .start();
    Client::with_basin_on(&server, "demo-basin").await;
    assert_eq!(s3.signers(), ["variable"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blank_keys_do_not_replace_working_ones() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("credentials");
    replace(&file, &profile("default", "first"));
    let s3 = bucket().await;
    let server = server_options("s3://bucket", &s3, &file).start();
    let client = Client::with_basin_on(&server, "demo-basin").await;
    client.stream("s").await;

    replace(&file, &profile("default", "second").replace("hush", ""));
    eventually("the blank key is noticed", async || {
        client.append_bodies("s", &["x"]).await;
        server.log().contains("is blank")
    })
    .await;
    client.append_bodies("s", &["x"]).await;
    assert_eq!(s3.signers(), ["first"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_profile_that_is_ignored_or_misread_gets_one_message_without_its_secrets() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("config");
    let s3 = bucket().await;
    let mut all = crate::support::s3::variables(&s3.address);
    all.extend(variables([
        ("AWS_CONFIG_FILE", file.to_str().unwrap()),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ("AWS_PROFILE", "shop"),
    ]));
    let log_with = |content: &[u8]| {
        std::fs::write(&file, content).unwrap();
        stderr(&leat(&["inspect", "--store", "s3://bucket"], &all))
    };
    let mistakes: [(&[u8], &str); 9] = [
        (
            b"[profile shop]\n  aws_secret_access_key = hush\n",
            "on line 2",
        ),
        (b"[profile shpo]\n", "`shop` is not defined"),
        (b"[shop]\n", "write `[profile shop]`"),
        (b"# B\xfcro\n[profile shop]\n", "save it as UTF-8"),
        (b"\xef\xbb\xbf[profile shop]\n", "byte order mark"),
        (b"# Shop\r[profile shop]\r", "CR alone"),
        (
            b"[profile shop]\naws_secret_access_key = 'hush'\n",
            "in quotes",
        ),
        (b"[profile shop]\nregion = a\n  # hush\n", "indented line"),
        (
            b"[profile shop]\nrole_arn = a\nsource_profile = b\n",
            "names no defined",
        ),
    ];
    for (content, warning) in mistakes {
        let log = log_with(content);
        assert_eq!(log.matches(warning).count(), 1, "{log}");
        assert!(!log.contains("hush"), "{log}");
    }
    let log = log_with(b"[profile shop]\r\naws_session_token =\r\ns3 =\r\n  a = b\r\n");
    assert!(!log.contains("WARN"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_profile_that_is_not_defined_stops_only_the_commands_that_use_s3() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("credentials");
    replace(
        &file,
        &(profile("default", "usual") + &profile("other", "other")),
    );
    let s3 = bucket().await;
    let run = |selected: &str, command: &str| {
        let command = command.replace("FOLDER", folder.path().join("store").to_str().unwrap());
        let all = variables([
            ("AWS_ENDPOINT_URL", &format!("http://{}", s3.address)),
            ("AWS_REGION", "us-east-1"),
            ("AWS_SHARED_CREDENTIALS_FILE", file.to_str().unwrap()),
            ("AWS_PROFILE", selected),
        ]);
        leat(&command.split(' ').collect::<Vec<_>>(), &all)
    };
    let in_folder = run("stagign", "setup --store FOLDER");
    assert!(in_folder.status.success(), "{}", stderr(&in_folder));
    for (selected, command) in [
        ("stagign", "setup --store s3://bucket"),
        ("stagign", "sweep --store s3://bucket"),
        ("stagign", "backup --store FOLDER --to s3://bucket"),
        ("stagign", "generations --from s3://bucket"),
        (
            "other",
            "backup --store FOLDER --to s3://bucket --backup-profile stagign",
        ),
    ] {
        let output = run(selected, command);
        let error = stderr(&output);
        let refusal = "error: the AWS profile `stagign` is not defined";
        assert!(
            !output.status.success() && error.contains(refusal),
            "{command}: {error}"
        );
    }
    assert_eq!(s3.signers(), [""; 0]);

    let backup = run("", "backup --store FOLDER --to s3://bucket");
    assert!(backup.status.success(), "{}", stderr(&backup));
    assert_eq!(s3.signers(), ["usual"]);
}

/// The test starts itself as that program, because the SDK takes the paths from the environment.
#[tokio::test]
async fn a_program_with_its_own_log_does_not_log_the_content_of_a_profile() {
    const IS_PROGRAM: &str = "LOADS_AWS_PROFILE";
    if std::env::var_os(IS_PROGRAM).is_some() {
        tracing_subscriber::fmt()
            .with_writer(std::io::stderr)
            .init();
        let config = Box::pin(leat::store::sdk_config()).await;
        let _ = config
            .credentials_provider()
            .unwrap()
            .provide_credentials()
            .await;
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let not_utf_8 = folder.path().join("credentials");
    std::fs::write(&not_utf_8, b"# \xfc\n[a]\naws_secret_access_key = hush\n").unwrap();
    let mistyped = folder.path().join("config");
    for keys in ["[default]\n".to_owned(), profile("default", "first")] {
        replace(&mistyped, &format!("{keys}aws_session_token: hush==\n"));
        let output = std::process::Command::new(std::env::current_exe().unwrap())
            .arg("a_program_with_its_own_log")
            .env_clear()
            .env(IS_PROGRAM, "true")
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("AWS_ENDPOINT_URL", "http://127.0.0.1")
            .env("AWS_SHARED_CREDENTIALS_FILE", &not_utf_8)
            .env("AWS_CONFIG_FILE", &mistyped)
            .output()
            .unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && log.contains("UTF-8"), "{log}");
        assert!(
            !log.contains("hush") && !log.contains("104, 117, 115, 104"),
            "{log}"
        );
    }
}
