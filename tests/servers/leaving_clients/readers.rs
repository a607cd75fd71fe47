//! Slow followers on the real servers, beside the writers.

use std::time::Duration;

use fastrand::Rng;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::cluster::{Balancer, Cluster};
use crate::followers::follower::{Follower, Kind, Start, Step};
use crate::shared_store::BASIN;
use crate::support::client::{Client, WITHIN};

const FOLLOWERS: [(&str, Kind); 6] = [
    ("small-1", Kind::Session),
    ("small-2", Kind::Fetch),
    ("small-3", Kind::RecordsPage),
    ("small-events", Kind::EventsPage),
    ("small-messages", Kind::DurableClient),
    ("small-messages", Kind::DurablePage),
];

/// Starts a follower of each kind. After `end`, each task returns its follower with the name of its stream.
pub(super) async fn start(
    cluster: &Cluster,
    random: &mut Rng,
    end: &CancellationToken,
) -> JoinSet<(&'static str, Follower)> {
    let mut tasks = JoinSet::new();
    for (stream, kind) in FOLLOWERS {
        let start = match (kind, random.u8(..3)) {
            (_, 0) => Start::At(0),
            (Kind::DurableClient | Kind::DurablePage, _) => Start::Tail,
            (Kind::EventsPage, _) | (_, 1) => Start::At(cluster.observer().tail(stream).await / 2),
            _ => Start::Tail,
        };
        let mut follower = Follower::new(kind, stream, start);
        let balancer = cluster.balancer.clone();
        let random = random.fork();
        let end = end.clone();
        tasks.spawn(async move {
            end.run_until_cancelled(read_slowly(&mut follower, &balancer, random))
                .await;
            follower.disconnect();
            (stream, follower)
        });
    }
    tasks
}

async fn read_slowly(follower: &mut Follower, balancer: &Balancer, mut random: Rng) {
    loop {
        let address = random.choice(balancer.addresses()).unwrap();
        let client = Client::at(&format!("http://{address}"), BASIN);
        loop {
            match follower.step(&client).await {
                Step::Continues => sleep(Duration::from_millis(random.u64(..40))).await,
                Step::Reconnects => break,
                Step::Done => panic!("an endless read looks complete"),
            }
        }
    }
}

/// Lets a follower read the rest of its stream, and asserts that it has got each of these records once.
pub(super) async fn finish(follower: &mut Follower, client: &Client, stored: &[String]) {
    while follower.next < Some(stored.len() as u64) {
        let step = timeout(WITHIN, follower.step(client)).await;
        assert_ne!(step.expect("the follower gets its records"), Step::Done);
    }
    follower.check(stored);
}
