//! Two instances share the tables of a read model, and crash, while events are appended, erased and restored.
//!
//! Each `select` must equal a fresh fold, and so must tables that only followers advance. `LEAT_TEST_SEEDS=100-200` runs
//! other seeds.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;
use leat::backup::{Backup, Copies, Expired, Mode, Selection};
use leat::store::{self, Operation};
use leat::typed::EventError;
use leat::types::name::{BasinName, ContainerName};
use leat::{Erase, Error, Leat, Query};
use tokio::time::{sleep, timeout};

use crate::helpers::cluster::{Cluster, Process, SMALL, name};
use crate::helpers::fake_store::Fault;
use crate::helpers::read_models::Payments;
use crate::helpers::shop::{BASIN, Shop, ShopEvent, paid, shop_in};
use crate::helpers::sides::Side;

const ACTIONS: usize = 120;
const ORDERS: u64 = 12;

fn shop_of(side: Side, process: &Process) -> Shop {
    side.typed(&Leat::over(process.service.clone()), BASIN, "shop")
}

/// Follows the stream with one process after another. Each has a slow or failing store, and crashes at a random time.
async fn run_instance(side: Side, cluster: Arc<Cluster>, payments: Payments, mut random: Rng) {
    loop {
        let process = cluster.process();
        process.faults.interleave(random.u64(..));
        for operation in [Operation::Get, Operation::GetRange] {
            let time = Duration::from_millis(random.u64(..80));
            let faults = [Fault::Delay(time), Fault::AnswerLate(time), Fault::Refused];
            let fault = random.choice(faults).expect("not empty");
            let skip = random.usize(..8);
            process.faults.inject_after((skip, 3), operation, "", fault);
        }
        let payments = payments.with_latency(Duration::from_millis(random.u64(..120)));
        let lifetime = Duration::from_millis(random.u64(..2_000));
        if let Ok(ended) = timeout(lifetime, shop_of(side, &process).keep_current(&payments)).await
        {
            let error = ended.expect_err("the store is open");
            // A stream can be deleted in the middle of a read.
            let is_deleted = matches!(error, EventError::Store(Error::StreamNotFound(_)));
            assert!(error.is_unavailable() || is_deleted, "{error}");
            sleep(Duration::from_millis(50)).await;
        }
    }
}

async fn save(backup: &Backup, process: &Process) {
    let saved = backup.save(&process.service, None, Copies::Changes);
    Box::pin(saved).await.expect("saved");
}

async fn restore(backup: &Backup, process: &Process) {
    let basin = ContainerName::Basin(BasinName::try_from(BASIN).expect("valid"));
    let selection = Selection::Stream(basin, name("shop"));
    let found = backup.restore(&process.service, selection, None).await;
    let restore = found.expect("found");
    let restored = Box::pin(restore.run(Expired::Remove, Mode::Apply)).await;
    restored.expect("restored");
}

async fn run(side: Side, seed: u64) {
    let mut random = Rng::with_seed(seed);
    let mut cluster = Cluster::new();
    // These limits also shorten the list of erasures, so that its ranges become too wide.
    cluster.options.manifest_limits = SMALL;
    let cluster = Arc::new(cluster);
    let writer = cluster.process();
    writer.faults.interleave(seed);
    let shop = shop_in(&Leat::over(writer.service.clone())).await;
    let reader = shop_of(side, &cluster.process());
    let backup = Backup::new(store::memory());
    shop.append((0..ORDERS).map(paid)).await.expect("appended");
    save(&backup, &writer).await;

    let mut payments = Payments::new();
    payments.rebuilds_after_erasures = seed.is_multiple_of(4);
    let instances = [random.fork(), random.fork()].map(|random| {
        tokio::spawn(run_instance(
            side,
            cluster.clone(),
            payments.clone(),
            random,
        ))
    });
    for action in 0..ACTIONS {
        sleep(Duration::from_millis(random.u64(1..100))).await;
        match random.u8(..40) {
            0..18 => {
                let events = (0..random.u8(1..12)).map(|_| match random.u8(..4) {
                    0 => ShopEvent::Mailed { order: 0 },
                    _ => paid(random.u64(..ORDERS)),
                });
                shop.append(events).await.expect("appended");
            }
            18..28 => {
                let order = Query::tag(format!("order:{}", random.u64(..ORDERS)));
                shop.erase(Erase::matching(order)).await.expect("erased");
            }
            28..30 => save(&backup, &writer).await,
            30..32 => {
                shop.untyped().delete().await.expect("deleted");
                restore(&backup, &writer).await;
            }
            32 => {
                shop.untyped().delete().await.expect("deleted");
                shop.set_up().await.expect("created");
            }
            33 => payments.database.lock().checkpoint.clear(),
            _ => {
                let payments = payments.with_latency(Duration::from_millis(random.u64(..40)));
                let rows = payments.select(&reader).await.expect("selected");
                let expected = payments.fresh_fold(&shop).await;
                assert_eq!(rows, expected, "seed {seed}, action {action}");
            }
        }
    }
    sleep(Duration::from_secs(20)).await;
    let expected = payments.fresh_fold(&shop).await;
    assert_eq!(payments.rows(), expected, "seed {seed}, at the end");
    assert!(payments.database.lock().lost_races > 0, "seed {seed}");
    for instance in instances {
        assert!(!instance.is_finished(), "seed {seed}: an instance panicked");
        instance.abort();
    }
}

#[test]
fn shared_tables_equal_a_fresh_fold() {
    for seed in crate::helpers::seeds::seeds_or("1-4") {
        crate::simulated_time::run(run(Side::Embedded, seed).boxed_local());
    }
}

#[test]
fn shared_tables_equal_a_fresh_fold_over_http() {
    for seed in crate::helpers::seeds::seeds_or("1-1") {
        crate::simulated_time::run(run(Side::Connected, seed).boxed_local());
    }
}
