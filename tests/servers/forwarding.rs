//! Servers that forward requests to the server that has the stream in its journal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::task::JoinHandle;

use crate::shared_store::{Process, SharedStore, join, start};
use crate::support::client::{Answer, Client, WITHIN, eventually, raw, raw_status, records};
use crate::support::fault_proxy::{ANY, Fault};
use crate::support::frames::{Session, input};
use crate::support::process::free_port;
use crate::support::server::{Server, ServerOptions};

const STREAMS: usize = 16;

/// Servers forward only while they get many appends a second. A small machine has that for one test at a time.
pub(crate) static PROCESSORS: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Starts two servers that know how to reach each other. The store exists for as long as the first result is held.
async fn start_two() -> (SharedStore, [Process; 2]) {
    let bucket = SharedStore::bucket().await;
    let servers = start(options(&bucket)).await;
    (bucket, servers)
}

fn options(bucket: &SharedStore) -> [ServerOptions; 2] {
    [free_port(), free_port()].map(|port| {
        let address = format!("127.0.0.1:{port}");
        bucket
            .server()
            .flag("--listen", &address)
            .flag("--advertise", &format!("http://{address}"))
    })
}

/// Sum of a metric over all labels that contain one of these texts.
pub(crate) fn total(metrics: &str, name: &str, labels: &[&str]) -> u64 {
    let lines = metrics.lines().filter(|line| line.starts_with(name));
    let lines = lines.filter(|line| labels.iter().any(|label| line.contains(label)));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

/// The same over both servers.
async fn sum(clients: &[Client; 2], name: &str, labels: &[&str]) -> u64 {
    let mut sum = 0;
    for client in clients {
        sum += total(
            &client.root("GET", "/metrics").send().await.is(200).text(),
            name,
            labels,
        );
    }
    sum
}

async fn forwarded(clients: &[Client; 2]) -> u64 {
    sum(clients, "leat_forwarded_requests_total", &["\"answered\""]).await
}

/// One writer per stream. Each sends its appends one after the other, each to any of the two servers.
struct Load {
    /// Appends that were answered with an error, except by a server that shuts down.
    failed: Arc<AtomicU64>,
    writers: Vec<JoinHandle<BTreeMap<u64, String>>>,
    acked: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
}

impl Load {
    async fn start(clients: &[Client; 2]) -> Self {
        Self::on_streams(STREAMS, Duration::from_millis(10), clients).await
    }

    /// Appends to this many streams. A writer waits this long between two appends.
    async fn on_streams(streams: usize, pause: Duration, clients: &[Client; 2]) -> Self {
        let (acked, failed, is_over) = Default::default();
        let mut load = Self {
            failed,
            writers: Vec::new(),
            acked,
            is_over,
        };
        for stream in 0..streams {
            clients[0].stream(&format!("s{stream}")).await;
            let counts = [load.acked.clone(), load.failed.clone()];
            let writer = write(clients.clone(), stream, pause, counts, load.is_over.clone());
            load.writers.push(tokio::spawn(writer));
        }
        load
    }

    /// Waits until there are fewer than half as many PUTs as appends.
    async fn has_few_puts(&self, clients: &[Client; 2]) {
        let until = Instant::now() + WITHIN * 2;
        let puts = || {
            sum(
                clients,
                "leat_store_requests_total",
                &["\"create\"", "\"replace\"", "\"put\""],
            )
        };
        let mut before = (self.acked.load(Ordering::SeqCst), puts().await);
        loop {
            tokio::time::sleep(Duration::from_millis(500)).await;
            let now = (self.acked.load(Ordering::SeqCst), puts().await);
            if now.0 - before.0 > 2 * (now.1 - before.1) {
                return;
            }
            assert!(
                Instant::now() < until,
                "{} appends, {} PUTs",
                now.0 - before.0,
                now.1 - before.1
            );
            before = now;
        }
    }

    /// Ends the writers, and checks that all that was acknowledged is where it should be. Yields the number of records that
    /// were not acknowledged.
    async fn end(self, client: &Client) -> usize {
        self.is_over.store(true, Ordering::SeqCst);
        let mut others = 0;
        for (stream, writer) in self.writers.into_iter().enumerate() {
            let acked = writer.await.unwrap();
            let all = client.read_all(&format!("s{stream}")).await;
            for (seq_num, body) in &acked {
                assert_eq!(
                    all.get(*seq_num as usize),
                    Some(body),
                    "s{stream}, record {seq_num}"
                );
            }
            assert!(all.is_sorted(), "the records of s{stream} are out of order");
            others += all.len() - acked.len();
        }
        others
    }
}

/// Appends to one stream until the load is over. Yields the acknowledged records. Answers may be lost if a server is killed.
async fn write(
    clients: [Client; 2],
    stream: usize,
    pause: Duration,
    [acked, failed]: [Arc<AtomicU64>; 2],
    is_over: Arc<AtomicBool>,
) -> BTreeMap<u64, String> {
    let mut records_acked = BTreeMap::new();
    for n in 0_usize.. {
        if is_over.load(Ordering::SeqCst) {
            break;
        }
        let body = format!("{n:06}");
        let input = json!({"records": [{"body": body}]});
        let client = &clients[(n * n / 3 + stream) % 2];
        match client
            .post(&records(&format!("s{stream}")))
            .json(&input)
            .try_send()
            .await
        {
            Ok(answer) if answer.status == 200 => {
                let seq_num = answer.json()["start"]["seq_num"].as_u64().unwrap();
                assert!(
                    records_acked.insert(seq_num, body).is_none(),
                    "two records have the same number"
                );
                acked.fetch_add(1, Ordering::SeqCst);
            }
            Ok(answer) if answer.status == 503 => drop(answer.refused(503, "server_draining", "")),
            Ok(answer) => {
                answer.refused(500, "storage", "did not answer");
                failed.fetch_add(1, Ordering::SeqCst);
            }
            Err(_) => {}
        }
        tokio::time::sleep(pause).await;
    }
    records_acked
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_to_any_server_are_in_order_and_need_few_puts() {
    let _alone = PROCESSORS.lock().await;
    let (_bucket, servers) = start_two().await;
    let clients = servers.each_ref().map(|server| server.client.clone());
    let load = Load::start(&clients).await;
    load.has_few_puts(&clients).await;
    assert!(forwarded(&clients).await > 0);
    assert_eq!(
        load.end(&clients[1]).await,
        0,
        "all appends are acknowledged"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_owner_loses_no_acknowledged_record_and_its_streams_go_on() {
    let _alone = PROCESSORS.lock().await;
    let (lost, _) = lose_one(Server::kill_9).await;
    assert!(
        lost <= 2 * STREAMS,
        "{lost} records were stored without an acknowledgement"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_append_fails_at_the_other_server_when_the_owner_shuts_down() {
    let _alone = PROCESSORS.lock().await;
    let (_, failed) = lose_one(|server| server.sigterm()).await;
    assert_eq!(failed, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_only_reads_gets_hints_instead_of_polling_manifests() {
    let _alone = PROCESSORS.lock().await;
    let bucket = SharedStore::bucket().await;
    let [owner, _] = options(&bucket);
    let [owner, reader] = start([owner, bucket.server().flag("--journal", "off")]).await;
    let count = async |server: &Process, name: &str, label: &str| {
        let metrics = server.root("GET", "/metrics").send().await.is(200).text();
        total(&metrics, name, &[label])
    };
    let clients = [owner.client.clone(), owner.client.clone()];
    let load = Load::start(&clients).await;
    load.has_few_puts(&clients).await;
    load.end(&owner.client).await;
    let mut followers = Vec::new();
    for stream in 0..STREAMS {
        let name = format!("s{stream}");
        let start = format!("seq_num={}", owner.tail(&name).await);
        followers.push(reader.follow(&name, &start).await);
    }

    let manifests = || count(&reader, "leat_cache_requests_total", "manifest");
    let rounds = || count(&owner, "leat_http_requests_total", "/hints");
    eventually("most manifests are not polled", async || {
        let before = manifests().await;
        let last_round = rounds().await + 3;
        eventually("hints are requested", async || rounds().await >= last_round).await;
        manifests().await - before < STREAMS as u64 / 2
    })
    .await;
    owner.append_bodies("s0", &[&"large".repeat(2_000)]).await;
    assert_eq!(followers[0].next_but_pings().await.unwrap().name, "batch");
    let unsigned = owner.root("POST", "/hints").open().await.unwrap();
    assert_eq!(unsigned.status(), 403);
}

/// The copy has the id of the original, and a journal that names the original's server.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_appends_nor_hints_pass_between_a_store_and_its_copy() {
    let _alone = PROCESSORS.lock().await;
    let bucket = SharedStore::bucket().await;
    let [original] = start([bucket.server()]).await;
    let clients = [original.client.clone(), original.client.clone()];
    let load = Load::start(&clients).await;
    load.has_few_puts(&clients).await;
    load.end(&original.client).await;
    let copied = bucket.copy().await;
    let tails = async |client: &Client| {
        let mut sum = 0;
        for stream in 0..STREAMS {
            sum += client.tail(&format!("s{stream}")).await as usize;
        }
        sum
    };
    let before = tails(&original).await;
    let has_noticed = async |process: &Process| {
        let noticed = async || process.server.log().contains("it uses another store");
        eventually("the server notices the other store", noticed).await;
    };

    let reader = copied.server().flag("--journal", "off");
    let reader = join(reader.flag("--log", "leat=debug")).await;
    let mut followers = Vec::new();
    for stream in 0..STREAMS {
        followers.push(reader.follow(&format!("s{stream}"), "tail_offset=0").await);
    }
    has_noticed(&reader).await;
    drop(followers);

    let copy = join(copied.server()).await;
    assert_eq!(append_to_all(&copy).await, (0, 0));
    has_noticed(&copy).await;
    has_noticed(&original).await;
    for _ in 0..5 {
        assert_eq!(append_to_all(&copy).await, (0, 0));
        assert_eq!(append_to_all(&original).await, (0, 0));
    }
    assert_eq!(tails(&reader).await, before + 6 * STREAMS);
    assert_eq!(tails(&original).await, before + 5 * STREAMS);
    for store in [bucket, copied] {
        assert_eq!(store.keys("meta/probe/").await, [""; 0]);
    }
}

/// The former process at this address may have had another store.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_was_forwarded_to_another_process_is_refused() {
    let bucket = SharedStore::bucket().await;
    let servers = start([bucket.server(), bucket.server().flag("--journal", "off")]).await;
    servers[0].stream("s").await;
    for server in &servers {
        let append = server
            .post(&records("s"))
            .json(&json!({"records": [{"body": "x"}]}))
            .header("leat-forwarded", "1")
            .header("leat-process", "0123456789abcdef");
        append.send().await.refused(503, "unavailable", "restarted");
        assert_eq!(server.tail("s").await, 0);
    }
    let unsigned = servers[0].root("GET", "/read-back").open().await.unwrap();
    assert_eq!(unsigned.status(), 403);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_placeholder_in_the_advertised_address_causes_a_warning() {
    let bucket = SharedStore::bucket().await;
    let process = join(bucket.server().flag("--advertise", "http://$(POD_IP):4437")).await;
    let warning = "--advertise is `http://$(POD_IP):4437`";
    eventually("it warns", async || process.server.log().contains(warning)).await;
}

/// Ends one of two servers, and appends to both of them as before. Yields the number of records without an acknowledgement, and
/// that of failed requests at the remaining server.
async fn lose_one(end: impl FnOnce(&mut Server)) -> (usize, u64) {
    let (_bucket, [mut victim, other]) = start_two().await;
    let clients = [victim.client.clone(), other.client.clone()];
    let load = Load::start(&clients).await;
    load.has_few_puts(&clients).await;
    end(&mut victim.server);
    let before = load.acked.load(Ordering::SeqCst);
    let until = Instant::now() + WITHIN * 2;
    while load.acked.load(Ordering::SeqCst) < before + 20 * STREAMS as u64 {
        assert!(
            Instant::now() < until,
            "appends do not go on:\n{}",
            other.server.log()
        );
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let lost = load.end(&other.client).await;
    let text = other.root("GET", "/metrics").send().await.is(200).text();
    (
        lost,
        total(&text, "leat_forwarded_requests_total", &["\"failed\""]),
    )
}

/// Otherwise they would take their first common streams from each other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_servers_know_each_other_before_they_share_a_stream() {
    let _alone = PROCESSORS.lock().await;
    let (_bucket, servers) = start_two().await;
    let clients = servers.each_ref().map(|server| server.client.clone());
    for (server, client) in clients.iter().enumerate() {
        for stream in 0..8 {
            client.stream(&format!("of-{server}-{stream}")).await;
        }
    }
    let until = Instant::now() + WITHIN;
    while forwarded(&clients).await == 0 {
        assert!(
            Instant::now() < until,
            "nothing is forwarded:\n{}",
            servers[0].server.log()
        );
        for stream in 0..8 {
            for (server, client) in clients.iter().enumerate() {
                client
                    .append(
                        &format!("of-{server}-{stream}"),
                        json!({"records": [{"body": "x"}]}),
                    )
                    .await
                    .is(200);
            }
        }
    }
}

/// Starts both servers again, one after the other, while a thousand streams get appends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn measure_a_rolling_restart_with_a_thousand_streams() {
    let bucket = SharedStore::bucket().await;
    let options = options(&bucket);
    let mut servers = start(options.clone()).await;
    let clients = servers.each_ref().map(|server| server.client.clone());
    let load = Load::on_streams(1_000, Duration::from_secs(5), &clients).await;
    tokio::time::sleep(Duration::from_secs(15)).await;
    load.has_few_puts(&clients).await;
    for (server, options) in servers.iter_mut().zip(options) {
        let acked = load.acked.load(Ordering::SeqCst);
        server.server.sigterm();
        tokio::task::block_in_place(|| server.server.wait(WITHIN));
        tokio::time::sleep(Duration::from_secs(5)).await;
        *server = join(options).await;
        tokio::time::sleep(Duration::from_secs(15)).await;
        println!(
            "{} appends during a restart",
            load.acked.load(Ordering::SeqCst) - acked
        );
    }
    load.has_few_puts(&clients).await;
    let failed = load.failed.clone();
    let unacknowledged = load.end(&clients[0]).await;
    println!(
        "{} failed, {unacknowledged} stored without an acknowledgement",
        failed.load(Ordering::SeqCst)
    );
}

/// The certificate must have the name in the URL, and the other server must trust it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "needs SSL_CERT_FILE")]
async fn servers_forward_over_tls() {
    let _alone = PROCESSORS.lock().await;
    let bucket = SharedStore::bucket().await;
    let folder = tempfile::tempdir().unwrap();
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    let [certificate, key] =
        ["cert.pem", "key.pem"].map(|name| folder.path().join(name).display().to_string());
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    let mut clients = Vec::new();
    let mut servers = Vec::new();
    for port in [free_port(), free_port()] {
        let options = bucket
            .server()
            .flag("--listen", &format!("127.0.0.1:{port}"));
        let options = options.flag("--advertise", &format!("https://localhost:{port}"));
        let options = options
            .flag("--tls-cert", &certificate)
            .flag("--tls-key", &key);
        let server =
            join(options.variables(&[("SSL_CERT_FILE".to_owned(), certificate.clone())])).await;
        let http = reqwest::Client::builder()
            .no_proxy()
            .tls_danger_accept_invalid_certs(true);
        clients.push(server.client.over(http.build().unwrap()));
        servers.push(server);
    }
    clients[0].create_basin(json!({})).await;
    let clients: [Client; 2] = clients.try_into().unwrap();
    let load = Load::start(&clients).await;
    load.has_few_puts(&clients).await;
    assert!(forwarded(&clients).await > 0, "{}", servers[0].server.log());
    assert_eq!(load.end(&clients[1]).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_tail_checks_and_durable_streams_are_forwarded_once() {
    let _alone = PROCESSORS.lock().await;
    let (_bucket, mut servers) = start_two().await;
    let clients = servers.each_ref().map(|server| server.client.clone());
    let load = Load::start(&clients).await;
    load.has_few_puts(&clients).await;

    // A forwarded request is counted by both servers.
    let path = "/ds/test-bucket/log";
    clients[0].root("PUT", "/ds/test-bucket").send().await;
    clients[0]
        .root("PUT", path)
        .header("content-type", "text/plain")
        .send()
        .await
        .is(201);
    let mut sent = String::new();
    let requests = || {
        sum(
            &clients,
            "leat_http_requests_total",
            &["{bucket}/{stream}\",method=\"POST\""],
        )
    };
    while requests().await <= sent.len() as u64 {
        assert!(
            sent.len() < 500,
            "no append to a Durable Stream was forwarded"
        );
        let letter = char::from(b'a' + (sent.len() % 26) as u8).to_string();
        let append = clients[sent.len() % 2]
            .root("POST", path)
            .header("content-type", "text/plain");
        has_single_headers(&append.body(letter.clone()).send().await.is(204));
        sent.push_str(&letter);
    }
    assert_eq!(
        clients[1].root("GET", path).send().await.is(200).text(),
        sent
    );
    assert_eq!(load.end(&clients[1]).await, 0);

    for stream in ["s0", "s1", "s2", "s3"] {
        let tail = clients[0].tail(stream).await;
        let before = forwarded(&clients).await;
        for (client, from) in clients.iter().zip([tail, tail + 3]) {
            let mut session = client.over_2().append_session(stream).await;
            for n in from..from + 3 {
                session.append(&input(n.to_string()));
                assert_eq!(session.ack().await, n..n + 1);
            }
            session.half_close();
            assert_eq!(session.next().await, None);
        }
        assert_eq!(
            forwarded(&clients).await,
            before + 1,
            "one of the two servers is the owner"
        );
        for client in &clients {
            assert_eq!(client.tail(stream).await, tail + 6);
        }
        assert_eq!(forwarded(&clients).await, before + 2);
        for client in &clients {
            let append = client
                .post(&records(stream))
                .json(&json!({"records": [{"body": "x"}]}));
            has_single_headers(&append.header("leat-forwarded", "1").send().await.is(200));
        }
        assert_eq!(
            forwarded(&clients).await,
            before + 2,
            "a forwarded request is not forwarded again"
        );
    }

    // A server that shuts down ends all sessions in the same way.
    let mut sessions = Vec::new();
    for stream in ["s4", "s5", "s6", "s7", "s8", "s9"] {
        let mut session = clients[0].over_2().append_session(stream).await;
        session.append(&input("last"));
        session.ack().await;
        sessions.push(session);
    }
    servers[0].server.sigterm();
    for mut session in sessions {
        Session::ends_with(&session.rest().await, 0, 0, 503, &json!("server_draining"));
    }
    let [first, _second] = &mut servers;
    let ended = tokio::task::block_in_place(|| first.server.wait(WITHIN));
    assert!(ended.success(), "{}", first.server.log());
}

/// Appends to all streams at once. Returns the number of appends that failed, and that of those for the other server.
async fn append_to_all(client: &Client) -> (usize, u64) {
    let attempts = async || {
        let metrics = client.root("GET", "/metrics").send().await.is(200).text();
        total(
            &metrics,
            "leat_forwarded_requests_total",
            &["\"answered\"", "\"failed\""],
        )
    };
    let before = attempts().await;
    let append = async |stream| {
        client
            .append(&format!("s{stream}"), json!({"records": [{"body": "x"}]}))
            .await
    };
    let answers = futures::future::join_all((0..STREAMS).map(append)).await;
    (
        answers.iter().filter(|answer| answer.status != 200).count(),
        attempts().await - before,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_gets_no_requests_while_it_cannot_use_the_store() {
    let _alone = PROCESSORS.lock().await;
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let [healthy, other] = start([
        bucket.server(),
        bucket.server_at(Some(&proxy.address), "4500"),
    ])
    .await;
    for stream in 0..STREAMS {
        healthy.stream(&format!("s{stream}")).await;
    }
    for (method, fault) in [
        ("PUT", Fault::Answer(403)),
        (ANY, Fault::Answer(500)),
        (ANY, Fault::Hang),
    ] {
        let forwards = async || {
            tokio::join!(append_to_all(&healthy), append_to_all(&other))
                .0
                .1
                > 0
        };
        eventually("appends are forwarded", forwards).await;
        proxy.inject(method, "", usize::MAX, fault);
        let is_down = async || {
            append_to_all(&healthy).await;
            let log = healthy.server.log();
            log.rfind("another server fails") > log.rfind("another server works again")
        };
        eventually("the other server is down", is_down).await;
        // Probes go on without any client, and none of them lets a request through.
        let probes = || proxy.seen("GET", "/meta/store");
        for _ in 0..2 {
            let before = probes();
            eventually("there is another probe", async || probes() > before).await;
            assert_eq!(append_to_all(&healthy).await, (0, 0), "{method} {fault:?}");
        }
        proxy.heal();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_reach_their_stream_whatever_its_name_means_in_a_url() {
    let _alone = PROCESSORS.lock().await;
    let (_bucket, servers) = start_two().await;
    let clients = servers.each_ref().map(|server| server.client.clone());
    let load = Load::start(&clients).await;
    load.has_few_puts(&clients).await;
    assert_eq!(load.end(&clients[1]).await, 0);
    // Now the servers know each other, and forward the appends to streams that both write.
    let before = forwarded(&clients).await;
    // The HTTP client of the tests would change the paths, too.
    let send = |client: &Client, method: &str, name: &str, body: &str| {
        let headers = "host: localhost\r\nconnection: close\r\ncontent-type: text/plain";
        let length = body.len();
        let request = format!(
            "{method} /v1/stream/{name} HTTP/1.1\r\n{headers}\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        let answer = tokio::task::block_in_place(|| raw(&client.address, request.as_bytes()));
        assert!(raw_status(&answer) < 300, "{method} {name}: {answer}");
        answer.split_once("\r\n\r\n").unwrap().1.to_owned()
    };
    let names = ["a/b", r"a\b", "a/./b", "a/c/../b", "a/d/%2E%2e/b", "a//b"];
    for name in names {
        send(&clients[0], "PUT", name, "");
        for client in clients.iter().cycle().take(6) {
            send(client, "POST", name, name);
        }
    }
    for name in names {
        assert_eq!(send(&clients[1], "GET", name, ""), name.repeat(6));
    }
    assert!(forwarded(&clients).await > before);
}

#[track_caller]
fn has_single_headers(answer: &Answer) {
    assert_eq!(
        answer.headers.len(),
        answer.headers.keys_len(),
        "{:?}",
        answer.headers
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_events_keep_their_conditions_and_ids() {
    let _alone = PROCESSORS.lock().await;
    let (_bucket, servers) = start_two().await;
    let clients = servers.each_ref().map(|server| server.client.clone());
    let load = Load::start(&clients).await;
    clients[0].stream("shop").await;
    let mut stored = 0_u64;
    eventually("an append of events is forwarded", async || {
        let tags = [format!("order:{stored}")];
        let condition = json!({"fail_if_events_match": [{"tags": tags}]});
        for client in &clients {
            let append = |id: String| {
                let body =
                    json!({"events": [{"type": "placed", "tags": tags, "id": id}], "condition": condition});
                client.post("/streams/shop/events").json(&body).send()
            };
            assert_eq!(append(format!("id-{stored}")).await.is(200).json()["first"], stored);
            assert_eq!(append("other".to_owned()).await.is(412).json()["position"], stored);
        }
        stored += 1;
        // Both servers count a forwarded request.
        sum(&clients, "leat_http_requests_total", &["/events\""]).await > 4 * stored
    })
    .await;
    assert_eq!(clients[1].tail("shop").await, stored);
    // One of the two servers forwards these bodies, whose escapes make them larger than other requests may be.
    let text = "\u{1}".repeat(400_000);
    let of_events = json!({"events": [{"type": "noted", "metadata": {"note": text}}]});
    for client in &clients {
        let append = client.post("/streams/shop/events").json(&of_events);
        append.send().await.is(200);
        client.append_bodies("shop", &[&text]).await;
    }
    load.end(&clients[1]).await;
}

/// A server that forwards, and any other proxy, sends the requests of all its clients over one connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_requests_that_are_reset_during_a_pause_do_not_close_their_connection() {
    let folder = SharedStore::folder();
    let [Process { server, .. }] = start([folder.server()]).await;
    let socket = tokio::net::TcpStream::connect(&server.address).await;
    let (client, connection) = h2::client::handshake(socket.unwrap()).await.unwrap();
    tokio::spawn(connection);
    let send = async || {
        let request = http::Request::get("http://localhost/ping").body(());
        let mut ready = client.clone().ready().await.unwrap();
        ready.send_request(request.unwrap(), true).unwrap()
    };
    let (first, _) = send().await;
    first.await.unwrap();

    server.signal("STOP");
    for _ in 0..200 {
        let leaving = send().await;
        tokio::time::sleep(Duration::from_millis(1)).await;
        drop(leaving);
    }
    let (staying, _) = send().await;
    server.signal("CONT");
    assert_eq!(staying.await.unwrap().status(), 200);
}
