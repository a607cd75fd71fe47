//! Clients that leave at any moment, on servers that forward to each other, drain and crash.
//!
//! The simulation in `tests/engine` skips the HTTP layer, so this test uses real processes and sockets. A seed chooses what each
//! client does and the order of the troubles, but not the timing. The verdict rests only on what the clients saw.
//!
//! Followers read beside the writers. Their faults need an exact moment, so `paused` also disturbs them in simulated time.

mod cluster;
mod ledger;
mod paused;
mod readers;
mod wire;
mod writer;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use self::cluster::{Cluster, SERVERS, Trouble};
use self::ledger::Ledger;
use self::writer::{Api, Load, Writer};
use crate::followers::follower::Follower;
use crate::forwarding::PROCESSORS;
use crate::simulated_time;
use crate::support::client::{Client, WITHIN};

/// The name of each stream, and its writers.
const STREAMS: [(&str, &[(Api, Load)]); 13] = [
    ("small-1", SMALL),
    ("small-2", SMALL),
    ("small-3", SMALL),
    ("small-4", SMALL),
    ("small-events", &[(Api::Events, Load::Small)]),
    ("small-messages", &[(Api::Producer, Load::Small); 3]),
    (
        "mixed",
        &[(Api::Append, Load::Mixed), (Api::Session, Load::Mixed)],
    ),
    ("mixed-events", &[(Api::Events, Load::Mixed); 2]),
    ("mixed-messages", &[(Api::Producer, Load::Mixed); 2]),
    ("contended-1", CONTENDED),
    ("contended-2", CONTENDED),
    ("contended-3", CONTENDED),
    ("contended-4", CONTENDED),
];
const SMALL: &[(Api, Load)] = &[
    (Api::Append, Load::Small),
    (Api::Session, Load::Small),
    (Api::Session, Load::Small),
];
const CONTENDED: &[(Api, Load)] = &[
    (Api::Append, Load::Bulk),
    (Api::Append, Load::Bulk),
    (Api::Session, Load::Bulk),
    (Api::Session, Load::Bulk),
    (Api::Session, Load::Rival),
];

/// The seeds in `LEAT_SEEDS`, such as `7` or `0..20`, or else the first one.
fn seeds() -> Range<u64> {
    let given = std::env::var("LEAT_SEEDS").unwrap_or_else(|_| "0".to_owned());
    let number = |text: &str| text.parse::<u64>().expect("a seed");
    match given.split_once("..") {
        Some((from, to)) => number(from)..number(to),
        None => number(&given)..number(&given) + 1,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(clippy::print_stdout, reason = "names the seed that fails")]
async fn streams_agree_with_what_clients_saw() {
    let _alone = PROCESSORS.lock().await;
    for seed in seeds() {
        let ledger = Arc::new(Ledger::default());
        println!("seed {seed}");
        let (cluster, mut followers) = run(Rng::with_seed(seed), &ledger).await;
        println!("{:?}", ledger.tally());
        for (stream, kinds) in STREAMS {
            let (api, _) = kinds[0];
            let stored = read(cluster.observer(), stream, api).await;
            ledger.check(stream, &stored);
            for (_, follower) in followers.iter_mut().filter(|(name, _)| *name == stream) {
                readers::finish(follower, cluster.observer(), &stored).await;
            }
        }
    }
}

#[test]
#[allow(clippy::print_stdout, reason = "names the seed that fails")]
fn paused_followers_get_each_record_once() {
    for seed in seeds() {
        println!("seed {seed}");
        simulated_time::run_with_seed(seed, paused::run(Rng::with_seed(seed)));
    }
}

async fn run(mut random: Rng, ledger: &Arc<Ledger>) -> (Cluster, Vec<(&'static str, Follower)>) {
    let mut cluster = Cluster::start().await;
    let end = CancellationToken::new();
    let mut writers = JoinSet::new();
    for (stream, kinds) in STREAMS {
        let (api, _) = kinds[0];
        create(cluster.observer(), stream, api).await;
        for &(api, load) in kinds {
            let writer = Writer {
                name: format!("writer-{}", writers.len()),
                api,
                load,
                stream: stream.to_owned(),
                stays: false,
                random: random.fork(),
                balancer: cluster.balancer.clone(),
                ledger: ledger.clone(),
            };
            writers.spawn(writer.run(end.clone()));
        }
    }
    cluster.wait_for_load().await;
    let followers = readers::start(&cluster, &mut random, &end).await;
    let mut troubles = [
        Trouble::Drain,
        Trouble::Drain,
        Trouble::Crash,
        Trouble::Pause,
        Trouble::Stall,
        Trouble::LostResponses,
    ];
    random.shuffle(&mut troubles);
    for trouble in troubles {
        tokio::time::sleep(Duration::from_millis(random.u64(500..1_500))).await;
        cluster.suffer(trouble, random.usize(..SERVERS)).await;
    }
    end.cancel();
    let recovered = tokio::time::timeout(WITHIN * 6, writers.join_all()).await;
    recovered.expect("each writer succeeds after the last trouble");
    let followers = followers.join_all().await;
    cluster.stop().await;
    (cluster, followers)
}

async fn create(client: &Client, stream: &str, api: Api) {
    if api == Api::Producer {
        let create = client.root("PUT", &format!("/v1/stream/{stream}"));
        create
            .header("content-type", "text/plain")
            .send()
            .await
            .is(201);
    } else {
        client.stream(stream).await;
    }
}

async fn read(client: &Client, stream: &str, api: Api) -> Vec<String> {
    match api {
        Api::Append | Api::Session => client.read_all(stream).await,
        Api::Events => {
            let records = client.read_all(stream).await;
            let data = |json: &String| serde_json::from_str(json).unwrap();
            records.iter().map(data).collect()
        }
        Api::Producer => {
            let read = client.root("GET", &format!("/v1/stream/{stream}?offset=-1"));
            let all = read.send().await.is(200);
            assert_eq!(all.header("stream-up-to-date"), "true");
            all.text().lines().map(str::to_owned).collect()
        }
    }
}
