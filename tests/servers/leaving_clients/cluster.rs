//! Three servers on one bucket, and what can happen to them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use tokio::time::sleep;

use crate::forwarding::total;
use crate::shared_store::{Process, SharedStore, join};
use crate::support::client::{Client, WITHIN, eventually};
use crate::support::fault_proxy::{ANY, Fault, FaultProxy};

pub(super) const SERVERS: usize = 3;
const MEMORY_HELD: &str = "leat_memory_held_bytes";
/// A stream with one large record.
const LARGE: &str = "large";
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);

/// The addresses of the running servers, oldest first.
#[derive(Clone, Default)]
pub(super) struct Balancer(Arc<Mutex<Vec<String>>>);

impl Balancer {
    pub(super) fn addresses(&self) -> Vec<String> {
        self.0.lock().clone()
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Trouble {
    /// A server shuts down while commits are slow, and is replaced.
    Drain,
    /// A server is killed, and is replaced.
    Crash,
    /// A server gets no processor time.
    Pause,
    /// The store executes the requests of a server only after the append timeout.
    Stall,
    /// The store executes writes, but some of its responses are lost.
    LostResponses,
}

pub(super) struct Cluster {
    pub(super) balancer: Balancer,
    servers: Vec<Process>,
    /// The way of each server to the bucket.
    proxies: Vec<FaultProxy>,
    /// A server without faults and with a long timeout, which sets the streams up and reads them.
    observer: Process,
    store: SharedStore,
}

impl Cluster {
    pub(super) async fn start() -> Self {
        let store = SharedStore::bucket().await;
        let observer = join(store.server().flag("--journal", "off")).await;
        observer.create_basin(json!({})).await;
        let mut cluster = Self {
            balancer: Balancer::default(),
            servers: Vec::new(),
            proxies: Vec::new(),
            observer,
            store,
        };
        for index in 0..SERVERS {
            cluster.proxies.push(cluster.store.proxy().await);
            let server = cluster.start_server(index).await;
            cluster.servers.push(server);
        }
        cluster.heal();
        cluster
    }

    pub(super) fn observer(&self) -> &Client {
        &self.observer
    }

    async fn start_server(&self, index: usize) -> Process {
        let timeout_ms = APPEND_TIMEOUT.as_millis().to_string();
        let options = self
            .store
            .server_at(Some(&self.proxies[index].address), &timeout_ms);
        let process = join(options.flag("--memory-mib", "32")).await;
        self.balancer.0.lock().push(process.server.address.clone());
        process
    }

    /// Gives writes about the latency of S3, so that clients can leave during a commit.
    fn heal(&self) {
        self.delay_writes(Duration::from_millis(20));
    }

    fn delay_writes(&self, delay: Duration) {
        for proxy in &self.proxies {
            proxy.heal();
            proxy.inject_every(1, "PUT", "", Fault::Delay(delay));
        }
    }

    /// Takes a server from the balancer before it ends, because another test can get its port.
    fn withdraw(&self, index: usize) {
        let address = &self.servers[index].server.address;
        self.balancer.0.lock().retain(|other| other != address);
    }

    pub(super) async fn suffer(&mut self, trouble: Trouble, index: usize) {
        let proxy = &self.proxies[index];
        match trouble {
            Trouble::Drain => {
                self.delay_writes(Duration::from_millis(900));
                sleep(Duration::from_millis(200)).await;
                self.withdraw(index);
                self.servers[index].server.sigterm();
                self.heal();
                tokio::task::block_in_place(|| self.servers[index].server.wait(WITHIN * 3));
                self.servers[index] = self.start_server(index).await;
            }
            Trouble::Crash => {
                self.withdraw(index);
                self.servers[index].server.kill_9();
                self.servers[index] = self.start_server(index).await;
            }
            Trouble::Pause => {
                self.servers[index].server.signal("STOP");
                sleep(Duration::from_millis(400)).await;
                self.servers[index].server.signal("CONT");
            }
            Trouble::Stall => {
                proxy.heal();
                proxy.inject_every(1, ANY, "", Fault::Held);
                sleep(APPEND_TIMEOUT + Duration::from_millis(400)).await;
                proxy.release();
            }
            Trouble::LostResponses => {
                proxy.heal();
                proxy.inject_every(3, "PUT", "", Fault::DropAfterApply);
                sleep(Duration::from_millis(500)).await;
            }
        }
        self.heal();
    }

    /// The sum of a metric over the servers.
    async fn metric(&self, name: &str, label: &str) -> u64 {
        let mut sum = 0;
        for server in &self.servers {
            let metrics = server.root("GET", "/metrics").send().await.is(200).text();
            sum += total(&metrics, name, &[label]);
        }
        sum
    }

    /// Waits until the servers hold memory for requests, and forward some.
    pub(super) async fn wait_for_load(&self) {
        let holds_memory = async || self.metric(MEMORY_HELD, "").await > 0;
        eventually("the servers hold memory", holds_memory).await;
        eventually("the servers forward requests", async || {
            sleep(Duration::from_millis(200)).await;
            self.metric("leat_forwarded_requests_total", "answered")
                .await
                > 0
        })
        .await;
    }

    /// A server keeps the last large event that it has sent to a follower. Makes that a known one on each server, and
    /// returns their total size.
    async fn replace_kept_events(&self) -> u64 {
        let mut bytes = 0;
        for server in &self.servers {
            let read = server.read_call(LARGE, "seq_num=0&count=1").open().await;
            bytes += read.unwrap().bytes().await.unwrap().len() as u64;
        }
        bytes
    }

    /// Asserts that all memory budgets become free, and ends the servers, so that nothing more can be stored.
    pub(super) async fn stop(&mut self) {
        self.observer.stream(LARGE).await;
        self.observer
            .append_bodies(LARGE, &[&"x".repeat(10_000)])
            .await;
        let is_free =
            async || self.replace_kept_events().await == self.metric(MEMORY_HELD, "").await;
        eventually("the memory budgets are free", is_free).await;
        self.servers.clear();
        let is_idle = async || self.proxies.iter().all(|proxy| proxy.open() == 0);
        eventually("the store has executed all requests", is_idle).await;
    }
}
