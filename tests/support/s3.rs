//! The S3 server of a test: in this process, or an emulator.
//!
//! `cargo test` uses the server in this process. `LEAT_TEST_S3=ministack`, `=localstack` or `=minio` runs the same tests over
//! that server, which is installed on first use. All run without Docker and without AWS.

use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use super::process::{Process, free_port, request, wait_for};
use super::s3_server::{self, Ignored};
use super::server::leat;
use super::tools;

/// Names the emulator to use.
const VARIABLE: &str = "LEAT_TEST_S3";
const BUCKET: &str = "leat";
/// Secret of the access key `test`. MinIO checks it, and needs eight characters.
pub const SECRET_KEY: &str = "test-secret";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A running S3 server with an empty bucket. An emulator is killed when dropped.
#[derive(Debug)]
pub struct S3 {
    /// `127.0.0.1:port`.
    pub address: String,
    emulator: Option<Process>,
    _data: Option<tempfile::TempDir>,
}

impl S3 {
    /// Starts the server that `LEAT_TEST_S3` names.
    pub fn start() -> Self {
        match std::env::var(VARIABLE).unwrap_or_default().as_str() {
            "" => Self::in_process(Ignored::Nothing),
            "ministack" => Self::ministack("s3"),
            "localstack" => Self::localstack(),
            "minio" => Self::minio(),
            other => {
                panic!("{VARIABLE} is `{other}`: it can be `ministack`, `localstack` or `minio`")
            }
        }
    }

    /// Starts a server in this process.
    pub fn in_process(ignored: Ignored) -> Self {
        Self::ready(s3_server::start(ignored), None, None)
    }

    /// The server that all tests of this process share.
    pub async fn shared() -> Arc<Self> {
        static SHARED: Mutex<Weak<S3>> = Mutex::new(Weak::new());
        let started = tokio::task::spawn_blocking(|| {
            let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
            shared.upgrade().unwrap_or_else(|| {
                let started = Arc::new(Self::start());
                *shared = Arc::downgrade(&started);
                started
            })
        });
        started.await.expect("the S3 server starts")
    }

    /// Starts MiniStack with these services, separated by commas.
    pub fn ministack(services: &str) -> Self {
        let python = tools::ministack();
        let port = free_port();
        let folder = tools::folder();
        // MiniStack unpacks the code of functions here and does not remove it.
        let data = tempfile::tempdir().expect("a temporary folder");
        let mut command = Command::new(python.join("bin").join("ministack"));
        command
            .current_dir(&folder)
            .env("BIND_HOST", "127.0.0.1")
            .env("MINISTACK_HOST", "127.0.0.1")
            .env("GATEWAY_PORT", port.to_string())
            .env("SERVICES", services)
            .env("LOG_LEVEL", "WARNING")
            .env("S3_DATA_DIR", folder.join("ministack-s3"))
            .env("TMPDIR", data.path())
            .env("STATE_DIR", folder.join("ministack-state"))
            // A function would inherit it instead of its own.
            .env_remove("AWS_ENDPOINT_URL")
            .env_remove("S3_PERSIST")
            .env_remove("PERSIST_STATE");
        Self::emulator("ministack", &mut command, format!("127.0.0.1:{port}"), data)
    }

    /// Starts LocalStack with S3 alone.
    fn localstack() -> Self {
        let python = tools::localstack();
        let data = tempfile::tempdir().expect("a temporary folder");
        let address = format!("127.0.0.1:{}", free_port());
        let mut command = Command::new(python.join("bin").join("python"));
        command
            .args(["-m", "localstack.runtime.main"])
            // A folder with the name of one of its modules would hide that module.
            .current_dir(&python)
            .env("GATEWAY_LISTEN", &address)
            .env("FILESYSTEM_ROOT", data.path())
            .env("LOCALSTACK_VOLUME_DIR", data.path())
            .env("XDG_CACHE_HOME", data.path().join("cache"))
            .env("SERVICES", "s3")
            .env("STRICT_SERVICE_LOADING", "1")
            .env("EAGER_SERVICE_LOADING", "1")
            // No usage reports, no certificate from the network, no name server.
            .env("DISABLE_EVENTS", "1")
            .env("SKIP_SSL_CERT_DOWNLOAD", "1")
            .env("DNS_ADDRESS", "0")
            .env("LS_LOG", "warning");
        Self::emulator("localstack", &mut command, address, data)
    }

    /// Starts MinIO, which accepts signed requests only.
    pub fn minio() -> Self {
        let mut command = Command::new(tools::minio());
        let data = tempfile::tempdir().expect("a temporary folder");
        let address = format!("127.0.0.1:{}", free_port());
        command
            .args(["server", "--quiet", "--address", &address, "--certs-dir"])
            .args(["certs", "data"].map(|name| data.path().join(name)))
            .env("MINIO_ROOT_USER", "test")
            .env("MINIO_ROOT_PASSWORD", SECRET_KEY)
            .env("MINIO_UPDATE", "off")
            .env("MINIO_BROWSER", "off");
        let mut process = Process::start("minio", &mut command);
        wait_for(
            &mut process,
            &address,
            "/minio/health/cluster",
            START_TIMEOUT,
        );
        let server = Self {
            address,
            emulator: Some(process),
            _data: Some(data),
        };
        let setup = leat()
            .args(["setup", "--store", &server.store("setup")])
            .envs(server.variables())
            .output();
        assert!(
            setup.as_ref().is_ok_and(|setup| setup.status.success()),
            "cannot create the bucket: {setup:?}"
        );
        server
    }

    fn emulator(
        name: &str,
        command: &mut Command,
        address: String,
        data: tempfile::TempDir,
    ) -> Self {
        let mut process = Process::start(name, command);
        wait_for(&mut process, &address, "/_localstack/health", START_TIMEOUT);
        Self::ready(address, Some(process), Some(data))
    }

    fn ready(address: String, emulator: Option<Process>, data: Option<tempfile::TempDir>) -> Self {
        let server = Self {
            address,
            emulator,
            _data: data,
        };
        let created = request(&server.address, "PUT", &format!("/{BUCKET}"));
        assert_eq!(
            created,
            Some(200),
            "cannot create the bucket; log:\n{}",
            server.log()
        );
        server
    }

    /// The store URL of a prefix in the bucket.
    pub fn store(&self, prefix: &str) -> String {
        format!("s3://{BUCKET}/{prefix}")
    }

    /// The environment variables with which Leat reaches this server.
    pub fn variables(&self) -> Vec<(String, String)> {
        variables(&self.address)
    }

    /// The log of the emulator so far.
    pub fn log(&self) -> String {
        self.emulator
            .as_ref()
            .map(|process| process.stderr.text())
            .unwrap_or_default()
    }
}

/// The environment variables with which Leat reaches the S3 server, or a proxy, at this `host:port`.
pub fn variables(address: &str) -> Vec<(String, String)> {
    let endpoint = format!("http://{address}");
    [
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ACCESS_KEY_ID", "test"),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("AWS_REGION", "us-east-1"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .to_vec()
}
