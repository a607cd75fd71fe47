//! Commands on many basins, tokens, subscriptions, erasures and generations need few round trips in a row.

use std::time::Duration;

use leat::backup::{Copies, Expired, Mode, Restored, Selection};
use leat::runtime::progress::Progress;
use leat::service::s2::StreamRef;
use leat::store::Operation::{Get, GetRange};
use leat::types::name::BasinName;
use leat::types::time::monotonic;

use crate::helpers::backups::{for_good, keeping, small};
use crate::helpers::cluster::{Cluster, Process, ROUND_TRIP, basin, batch, distant, name, record};
use crate::helpers::erasure::{note, odd};
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::feed_without_history;
use crate::helpers::fixtures::frozen;
use crate::helpers::objects::inspector;
use crate::helpers::requests::call;

const MANY: u64 = 128;

/// Runs a command, which may take this many round trips of simulated time.
async fn within<T>(round_trips: u32, command: impl Future<Output = T>) -> T {
    let began = monotonic();
    let output = command.await;
    let took = monotonic().saturating_duration_since(began);
    assert!(
        took <= ROUND_TRIP * round_trips,
        "{took:?} instead of {round_trips} round trips"
    );
    output
}

/// Saves and verifies a store, and restores it within this number of round trips.
async fn move_store(cluster: &Cluster, round_trips: u32) -> (Process, Restored) {
    let source = distant(cluster);
    let backup = source.backup().with_pack_bytes(1 << 20);
    let save = Box::pin(backup.save(&source.service, None, Copies::Changes));
    let saved = within(40, save).await.expect("saved");
    assert_eq!(saved.generation.damage.count, 0, "{saved}");
    let verified = within(
        50,
        Box::pin(inspector(&source).verify(None, None, Progress::default())),
    )
    .await;
    assert!(verified.expect("read").problems.is_empty());
    let target = distant(&Cluster {
        clock: cluster.clock.clone(),
        ..small()
    });
    let restore = backup
        .restore(&target.service, Selection::Store, None)
        .await
        .expect("found");
    let run = Box::pin(restore.run(Expired::Remove, Mode::Apply));
    let restored = within(round_trips, run).await.expect("restored");
    assert_eq!(restored.problems.count, 0, "{restored}");
    (target, restored)
}

async fn create_tenant(process: &Process, number: u64) -> BasinName {
    let tenant = BasinName::try_from(&*format!("tenant-{number:04}")).expect("valid");
    let service = &process.service;
    service
        .basins()
        .ensure_basin(&tenant, for_good(None))
        .await
        .expect("created");
    let stream = StreamRef::new(tenant.clone(), name("s"));
    service
        .records()
        .append(&stream, batch(vec![record(b"x")]))
        .await
        .expect("appended");
    tenant
}

#[apply(simulated_test!)]
async fn tokens_subscriptions_and_erasures_are_not_taken_one_by_one() {
    let cluster = small();
    let writer = keeping(&cluster).await;
    let token = frozen("token-1.bin", &"".into());
    for number in 0..MANY {
        let stream = format!("s{number}");
        writer
            .append_input(&stream, batch(vec![note(1, 20)]))
            .await
            .expect("appended");
        cluster.clock.advance_ms(10);
        Box::pin(writer.service.erasures().erase_records(
            &(&basin()).into(),
            &name(&stream),
            &odd(),
        ))
        .await
        .expect("erased");
        cluster
            .store
            .put(&format!("tokens/{number}"), token.clone())
            .await
            .expect("stored");
    }
    for number in 0..MANY {
        let path = format!("/v1/basins/test-basin/subscriptions/s{number}");
        let settings = format!(r#"{{"url":"receiver","stream":"s{number}"}}"#);
        call(&writer, "PUT", &path, &settings).await;
    }
    let (target, restored) = Box::pin(move_store(&cluster, 90)).await;
    let erasures = target.service_list("meta/erasures/").await.len() as u64;
    assert_eq!(
        [restored.tokens, restored.subscriptions, erasures],
        [MANY; 3]
    );
}

#[apply(simulated_test!)]
async fn basins_and_their_feeds_are_not_taken_one_by_one() {
    let cluster = small();
    let writer = cluster.process();
    for number in 0..MANY {
        let tenant = create_tenant(&writer, number).await;
        writer
            .service
            .feeds()
            .setup()
            .enable_feed(&(&tenant).into(), &feed_without_history())
            .await
            .expect("enabled");
    }
    // The restore of a single basin with a feed takes dozens.
    let (_, restored) = Box::pin(move_store(&cluster, 200)).await;
    assert_eq!([restored.containers, restored.feeds], [MANY; 2]);
}

#[apply(simulated_test!)]
async fn a_run_over_several_basins_can_crash_at_any_store_call() {
    for calls in 0.. {
        let cluster = small();
        let process = cluster.process();
        for number in 0..3 {
            create_tenant(&process, number).await;
        }
        let dying = cluster.process();
        dying.faults.die_after(calls, Fault::DropAfterApply);
        let backup = dying.backup().with_pack_bytes(100);
        let run = backup.save(&dying.service, None, Copies::Changes);
        let outcome = tokio::time::timeout(Duration::from_secs(60), run).await;
        process.save().await;
        for generation in process.backup().list().await.expect("listed").generations {
            assert_eq!(
                (generation.streams, generation.damage.count),
                (3, 0),
                "{calls}"
            );
        }
        if matches!(outcome, Ok(Ok(_))) {
            return;
        }
    }
}

#[apply(simulated_test!)]
async fn generations_are_not_read_one_by_one_and_pruning_reads_few_of_their_packs() {
    let cluster = small();
    let writer = keeping(&cluster).await;
    let delete = async |stream| {
        writer
            .service
            .streams()
            .delete_stream(&basin(), &name(stream))
            .await
            .expect("deleted");
    };
    writer.append_chunks("old", 1).await;
    let first = writer.save().await;
    let first_ms = cluster.clock.now_ms();
    delete("old").await;
    // Each generation has a chunk that only it and the next one need.
    for number in 0..MANY {
        let stream = ["even", "odd"][usize::from(number % 2 == 1)];
        if number > 1 {
            delete(stream).await;
        }
        writer.append_chunks(stream, 1).await;
        writer.save().await;
    }
    let process = distant(&cluster);
    let backup = process.backup();
    within(6, Box::pin(backup.list())).await.expect("listed");
    let old = Selection::Stream((&basin()).into(), name("old"));
    let restore = within(15, Box::pin(backup.restore(&process.service, old, None)))
        .await
        .expect("found");
    let plan = restore.run(Expired::Remove, Mode::DryRun).await;
    assert_eq!(
        plan.expect("planned").generation,
        first.generation.started_at
    );

    let reads = || process.faults.count(GetRange, "objects/");
    let earlier_reads = reads();
    let prune = Box::pin(backup.prune(first_ms + 5, Mode::Apply));
    let pruned = within(30, prune).await.expect("pruned");
    assert!(pruned.generations == 5 && pruned.objects >= 5, "{pruned}");
    assert!(reads() - earlier_reads < 20);
    let verified = within(16, Box::pin(backup.verify())).await.expect("read");
    assert_eq!(
        (verified.generations, verified.problems.count),
        (MANY - 4, 0)
    );
}

#[apply(simulated_test!)]
async fn a_verification_waits_for_manifests_on_a_slow_line() {
    let cluster = small();
    create_tenant(&cluster.process(), 0).await;
    let process = cluster.process();
    let slow = Fault::Delay(Duration::from_secs(20));
    process.faults.inject(Get, "manifest/", usize::MAX, slow);
    let verified = inspector(&process)
        .verify(None, None, Progress::default())
        .await
        .expect("read");
    assert_eq!((verified.records, verified.problems.len()), (1, 0));
}
