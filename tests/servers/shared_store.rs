//! A store that several servers share: a local folder, or a bucket that can have a fault proxy in front.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{any::Any, ops::Deref};

use leat::store::{self, S3Options, Store, list_all};
use serde_json::{Value, json};

use crate::support::client::{Client, WITHIN, bodies, seq_nums};
use crate::support::fault_proxy::FaultProxy;
use crate::support::s3::{self, S3};
use crate::support::server::{Server, ServerOptions, leat};

/// The basin of every test.
pub(crate) const BASIN: &str = "test-basin";

/// Keys of manifests.
pub(crate) const MANIFESTS: &str = "/manifest/";
/// Keys of chunks.
pub(crate) const CHUNKS: &str = "/data/";

/// An empty store.
pub(crate) struct SharedStore {
    url: String,
    /// `host:port` of the S3 server.
    address: Option<String>,
    /// Must live as long as the store.
    _held: Box<dyn Any + Send + Sync>,
}

impl SharedStore {
    pub(crate) fn folder() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        Self {
            url: format!("file://{}", folder.path().display()),
            address: None,
            _held: Box::new(folder),
        }
    }

    pub(crate) async fn bucket() -> Self {
        static PREFIXES: AtomicUsize = AtomicUsize::new(0);
        let server = S3::shared().await;
        let url = server.store(&format!("case-{}", PREFIXES.fetch_add(1, Ordering::SeqCst)));
        Self {
            url,
            address: Some(server.address.clone()),
            _held: Box::new(server),
        }
    }

    /// A plain copy of this bucket's objects.
    pub(crate) async fn copy(&self) -> Self {
        let copy = Self::bucket().await;
        let (from, to) = (self.open(), copy.open());
        for key in self.keys("").await {
            if let Some(object) = from.get(&key).await.unwrap() {
                to.create(&key, object.bytes).await.unwrap();
            }
        }
        copy
    }

    pub(crate) async fn keys(&self, prefix: &str) -> Vec<String> {
        let listed = list_all(&*self.open(), prefix.to_owned()).await.unwrap();
        listed.into_iter().map(|listed| listed.key).collect()
    }

    /// A command of the program on this store.
    pub(crate) fn command(&self, name: &str) -> tokio::process::Command {
        let mut command = tokio::process::Command::from(leat());
        let variables = self.address.as_deref().map(s3::variables);
        command.envs(variables.unwrap_or_default());
        command.args([name, "--store", &self.url]);
        command
    }

    pub(crate) fn open(&self) -> Arc<dyn Store> {
        let endpoint = format!("http://{}", self.address.as_ref().expect("a bucket"));
        let options = S3Options::at(&endpoint, "test", s3::SECRET_KEY);
        store::open(&self.url.parse().unwrap(), &options).unwrap()
    }

    /// A folder and a bucket.
    pub(crate) async fn each() -> [Self; 2] {
        [Self::folder(), Self::bucket().await]
    }

    /// A proxy in front of the bucket, without faults so far.
    pub(crate) async fn proxy(&self) -> FaultProxy {
        FaultProxy::before(self.address.as_ref().expect("only a bucket has a proxy")).await
    }

    /// A server on this store. Its append timeout is long, because a busy machine is slow.
    pub(crate) fn server(&self) -> ServerOptions {
        self.server_at(self.address.as_deref(), "30000")
    }

    /// The same through a proxy.
    pub(crate) fn server_behind(&self, proxy: &FaultProxy) -> ServerOptions {
        self.server_at(Some(&proxy.address), "30000")
    }

    /// A server that reaches the bucket at this address and has this append timeout.
    pub(crate) fn server_at(
        &self,
        address: Option<&str>,
        append_timeout_ms: &str,
    ) -> ServerOptions {
        let variables = address.map(s3::variables).unwrap_or_default();
        ServerOptions::on(&self.url)
            .variables(&variables)
            .flag("--append-timeout-ms", append_timeout_ms)
    }
}

/// A server process and a client of it.
pub(crate) struct Process {
    pub(crate) server: Server,
    pub(crate) client: Client,
}

impl Deref for Process {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

/// Starts servers at the same time and creates the basin.
pub(crate) async fn start<const N: usize>(options: [ServerOptions; N]) -> [Process; N] {
    start_with(json!({}), options).await
}

/// The same with a configuration of the basin.
pub(crate) async fn start_with<const N: usize>(
    basin: Value,
    options: [ServerOptions; N],
) -> [Process; N] {
    let starting = options.map(|options| tokio::spawn(join(options)));
    let mut processes = Vec::new();
    for starting in starting {
        processes.push(starting.await.expect("it starts"));
    }
    processes[0].create_basin(basin).await;
    processes
        .try_into()
        .unwrap_or_else(|_| unreachable!("as many as there were options"))
}

/// Starts one more server for the basin.
pub(crate) async fn join(options: ServerOptions) -> Process {
    let server = tokio::task::spawn_blocking(move || options.start())
        .await
        .expect("it starts");
    let client = Client::on(&server, BASIN);
    Process { server, client }
}

/// A reader that follows the stream `s` from its start and fails on a gap.
pub(crate) struct Follower {
    seen: Arc<Mutex<Vec<String>>>,
    task: tokio::task::JoinHandle<()>,
}

impl Follower {
    pub(crate) fn start(client: &Client) -> Self {
        let client = client.clone();
        let seen = Arc::<Mutex<Vec<String>>>::default();
        let received = seen.clone();
        let task = tokio::spawn(async move {
            let mut events = client.follow("s", "seq_num=0").await;
            loop {
                let event = events
                    .next_but_pings()
                    .await
                    .expect("the stream does not end");
                assert_eq!(event.name, "batch", "{event:?}");
                let batch = event.json();
                let mut seen = received.lock().unwrap();
                for (seq_num, body) in seq_nums(&batch).into_iter().zip(bodies(&batch)) {
                    assert_eq!(seq_num, seen.len() as u64, "a gap");
                    seen.push(body);
                }
            }
        });
        Self { seen, task }
    }

    /// Checks that the follower receives exactly these records.
    pub(crate) async fn has_seen(self, expected: &[String]) {
        let until = Instant::now() + WITHIN;
        while self.seen.lock().unwrap().len() < expected.len() {
            assert!(
                Instant::now() < until && !self.task.is_finished(),
                "the follower is behind"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(
            *self.seen.lock().unwrap() == expected,
            "the follower received other records"
        );
        self.task.abort();
    }
}
