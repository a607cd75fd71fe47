//! Which requests for AWS credentials use the proxy in `HTTP_PROXY`, and how errors name that proxy.

use std::fs;

use axum::{
    Json, Router,
    routing::{get, post},
};
use http::StatusCode;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;

use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::support::{process::request, s3, s3_server, server};

const ROLE: &str = "arn:aws:iam::123456789012:role/leat";
const EXPIRY: &str = "2100-01-01T00:00:00Z";
const WEB_IDENTITY: [(&str, &str); 2] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", "token"),
    ("AWS_ROLE_ARN", ROLE),
];

/// Two routes to a server that acts as STS, which gets POST requests, and as the metadata service of a container.
struct Network {
    direct: FaultProxy,
    proxy: FaultProxy,
}

async fn assume_role(form: String) -> (StatusCode, String) {
    if form.contains("forbidden") {
        let denial = "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>";
        return (StatusCode::FORBIDDEN, denial.to_owned());
    }
    let action = form
        .split('&')
        .find_map(|field| field.strip_prefix("Action="))
        .unwrap();
    let credentials = format!(
        "<{action}Response><{action}Result><Credentials><AccessKeyId>role</AccessKeyId>\
         <SecretAccessKey>hush</SecretAccessKey><SessionToken>hush</SessionToken><Expiration>{EXPIRY}</Expiration>\
         </Credentials></{action}Result></{action}Response>"
    );
    (StatusCode::OK, credentials)
}

impl Network {
    async fn start() -> Self {
        let keys = json!({"AccessKeyId": "container", "SecretAccessKey": "hush", "Token": "hush", "Expiration": EXPIRY});
        let app = Router::new()
            .route("/", post(assume_role))
            .route("/container", get(Json(keys)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(listener, app).into_future());
        Self {
            direct: FaultProxy::before(&address).await,
            proxy: FaultProxy::before(&address).await,
        }
    }

    /// Runs a command that reads an empty bucket. Returns the ids of the keys that signed its requests, and its log.
    async fn inspect(&self, variables: &[(&str, &str)]) -> (Vec<String>, String) {
        let folder = tempfile::tempdir().unwrap();
        let profiles = format!(
            "[keys]\naws_access_key_id = keys\naws_secret_access_key = hush\n\
             [leftover]\nsource_profile = keys\n\
             [from-keys]\nrole_arn = {ROLE}\nsource_profile = keys\n\
             [denied]\nrole_arn = {ROLE}-forbidden\nsource_profile = keys\n\
             [from-container]\nrole_arn = {ROLE}\ncredential_source = EcsContainer\n"
        );
        fs::write(folder.path().join("profiles"), profiles).unwrap();
        fs::write(folder.path().join("token"), "identity").unwrap();
        let bucket = s3_server::start_demanding(&[]);
        assert_eq!(request(&bucket, "PUT", "/bucket"), Some(200));
        let s3 = FaultProxy::before(&bucket).await;
        // Only the bucket has the name that `NO_PROXY` exempts.
        let store = format!(
            "http://{}/bucket",
            s3.address.replace("127.0.0.1", "localhost")
        );
        let direct = format!("http://{}", self.direct.address);
        let output = tokio::process::Command::from(server::leat())
            .args(["inspect", "--store", &store])
            .current_dir(&folder)
            .env("HTTP_PROXY", format!("http://{}", self.proxy.address))
            .env("NO_PROXY", "localhost")
            .env("AWS_REGION", "us-east-1")
            .env("AWS_SHARED_CREDENTIALS_FILE", "profiles")
            .env("AWS_ENDPOINT_URL_STS", &direct)
            .env(
                "AWS_CONTAINER_CREDENTIALS_FULL_URI",
                format!("{direct}/container"),
            )
            .envs(variables.iter().copied())
            .output()
            .await
            .unwrap();
        (s3.signers(), crate::stderr(&output))
    }

    async fn assert_signer(&self, variables: &[(&str, &str)], expected: &str) {
        let (signers, log) = self.inspect(variables).await;
        assert_eq!(signers, [expected], "{variables:?}: {log}");
        assert_eq!(self.proxy.seen("GET", "/container"), 0);
    }
}

#[tokio::test]
async fn a_role_is_assumed_through_the_proxy_if_direct_requests_are_dropped() {
    let network = Network::start().await;
    network.direct.inject_every(1, "POST", "", Fault::Hang);
    network.assert_signer(&WEB_IDENTITY, "role").await;
    for profile in ["from-keys", "from-container"] {
        network
            .assert_signer(&[("AWS_PROFILE", profile)], "role")
            .await;
    }
}

#[tokio::test]
async fn a_role_is_assumed_directly_if_the_proxy_does_not_reach_sts() {
    for fault in [Fault::Hang, Fault::Answer(403)] {
        let network = Network::start().await;
        network.proxy.inject_every(1, "POST", "", fault);
        network.assert_signer(&WEB_IDENTITY, "role").await;
    }
}

#[tokio::test]
async fn a_proxy_does_not_change_the_source_of_the_credentials() {
    let network = Network::start().await;
    network.assert_signer(&[], "container").await;
    let [token, role] = WEB_IDENTITY;
    network
        .assert_signer(&[token, role, ("AWS_PROFILE", "keys")], "keys")
        .await;
    assert_eq!(network.proxy.log(), []);
}

#[tokio::test]
async fn the_error_names_both_routes() {
    let network = Network::start().await;
    for route in [&network.direct, &network.proxy] {
        route.inject_every(1, "POST", "", Fault::Answer(403));
    }
    let (signers, log) = network.inspect(&WEB_IDENTITY).await;
    assert!(signers.is_empty(), "{signers:?}");
    assert!(
        log.contains("without the proxy: ") && log.contains("through the proxy: "),
        "{log}"
    );
    let proxy = format!("{} in HTTP_PROXY", network.proxy.address);
    assert!(log.contains(&proxy), "{log}");
}

#[tokio::test]
async fn a_role_is_assumed_after_more_failures_of_sts_than_the_sdk_retries() {
    let network = Network::start().await;
    let [token, role] = WEB_IDENTITY;
    let no_proxy = ("HTTP_PROXY", "");
    for variables in [
        &[token, role, no_proxy][..],
        &[("AWS_PROFILE", "from-keys"), no_proxy],
    ] {
        network.direct.inject("POST", "", 4, Fault::Answer(500));
        network.assert_signer(variables, "role").await;
    }
    assert_eq!(network.direct.met(), 8);
}

#[tokio::test]
async fn the_error_of_a_role_that_sts_denies_names_sts() {
    let network = Network::start().await;
    let [token, _] = WEB_IDENTITY;
    let role = format!("{ROLE}-forbidden");
    let no_proxy = ("HTTP_PROXY", "");
    let cases: [(&[_], _); 2] = [
        (
            &[token, ("AWS_ROLE_ARN", role.as_str()), no_proxy],
            "the web identity",
        ),
        (&[("AWS_PROFILE", "denied"), no_proxy], "the AWS profile"),
    ];
    for (variables, source) in cases {
        let (_, log) = network.inspect(variables).await;
        let failure = format!("cannot assume the role of {source} with STS at");
        assert!(
            log.contains(&failure) && log.contains("AccessDenied"),
            "{log}"
        );
    }
    assert_eq!(
        network.direct.seen("POST", ""),
        2,
        "a denial is not retried"
    );
}

#[tokio::test]
async fn the_error_of_a_role_names_sts_with_and_without_a_proxy() {
    let network = Network::start().await;
    for route in [&network.direct, &network.proxy] {
        route.inject_every(1, "POST", "", Fault::Answer(403));
    }
    let sts = format!("with STS at http://{}", network.direct.address);
    let [token, role] = WEB_IDENTITY;
    let no_proxy = ("HTTP_PROXY", "");
    let cases: [(&[_], _); 3] = [
        (&[token, role], "the web identity"),
        (&[token, role, no_proxy], "the web identity"),
        (&[("AWS_PROFILE", "from-keys"), no_proxy], "the AWS profile"),
    ];
    for (variables, source) in cases {
        let (_, log) = network.inspect(variables).await;
        assert!(log.contains(&format!("{source} {sts}")), "{log}");
    }
}

#[tokio::test]
async fn a_source_profile_without_a_role_does_not_hide_the_role_of_the_container() {
    let network = Network::start().await;
    network
        .assert_signer(&[("AWS_PROFILE", "leftover")], "container")
        .await;
}

#[tokio::test]
async fn a_failure_names_the_proxy_but_not_its_password() {
    let bucket = s3_server::start_demanding(&[]);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let refusing = listener.local_addr().unwrap().to_string();
    let app = Router::new().fallback(|| async { http::StatusCode::PROXY_AUTHENTICATION_REQUIRED });
    tokio::spawn(axum::serve(listener, app).into_future());
    // A socket that does not listen refuses connections, and keeps its port from other tests.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let dead = socket.local_addr().unwrap().to_string();
    let check = async |command: &str, variable: &str, proxy: &str| {
        let output = tokio::process::Command::from(server::leat())
            .args([command, "--store", "s3://bucket"])
            .env_clear()
            .envs(s3::variables(&bucket))
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env(variable, format!("http://ann:hush@{proxy}"))
            .env("NO_PROXY", &bucket)
            .output()
            .await
            .unwrap();
        let text = crate::stdout(&output) + &crate::stderr(&output);
        assert!(
            text.contains(&format!("proxy {proxy} in {variable}")),
            "{text}"
        );
        assert!(!text.contains("hush"), "{text}");
    };
    tokio::join!(
        check("inspect", "HTTP_PROXY", &dead),
        check("setup", "all_proxy", &dead),
        check("inspect", "http_proxy", &refusing),
    );
}

#[tokio::test]
async fn a_proxy_that_hangs_or_is_unavailable_is_named_in_a_warning() {
    let bucket = s3_server::start_demanding(&[]);
    let check = async |fault: Fault| {
        let proxy = FaultProxy::before(&bucket).await;
        proxy.inject_every(1, "GET", "", fault);
        let mut command = tokio::process::Command::from(server::leat())
            .args(["inspect", "--store", "s3://bucket"])
            .envs(s3::variables(&bucket))
            .env("HTTP_PROXY", &proxy.address)
            .env("NO_PROXY", "")
            .stderr(std::process::Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut log = BufReader::new(command.stderr.take().unwrap()).lines();
        let route = format!("proxy {} in HTTP_PROXY", proxy.address);
        while let Some(line) = log.next_line().await.unwrap() {
            if line.contains(&route) {
                return;
            }
        }
        panic!("the log does not name the {route}");
    };
    tokio::join!(check(Fault::Hang), check(Fault::Answer(503)));
}
