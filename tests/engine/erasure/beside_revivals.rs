//! Erasures of streams without chunks, whose loss looks like an interrupted creation.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use leat::Record;
use leat::backup::{Expired, Mode, Selection};
use leat::cli::repair::Repairer;
use leat::service::ServiceError as Error;
use leat::store::Operation;

use crate::helpers::backups::{keeping, small};
use crate::helpers::cluster::{Cluster, basin, name};
use crate::helpers::erasure::{
    append_later, clean_up, delete_and_erase, fill, lose_manifest, note, secret, secrets,
    secrets_in,
};
use crate::helpers::fake_store::{Fault, Faulty};
use crate::helpers::journals;
use crate::helpers::repair::repair;

/// A store in which `s` has lost its manifest. The secrets 0 to 3 are only in a journal, or in the express store.
async fn with_lost_short_stream(is_express: bool) -> Cluster {
    let mut cluster = small();
    if is_express {
        cluster = cluster.with_express();
    } else {
        cluster.options.journal = Some(journals::eager());
    }
    let owner = keeping(&cluster).await;
    for _ in 0..3 {
        append_later(&owner, Record::new("early")).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    fill(&owner, &[20; 4]).await;
    let place = if is_express { "express/" } else { "journal/" };
    assert!(secrets_in(&*cluster.store).await[&3].starts_with(place));
    assert!(owner.service_list("data/").await.is_empty());
    cluster.options.journal = None;
    for manifest in owner.service_list("manifest/").await {
        cluster.store.delete(&manifest.key).await.expect("deleted");
    }
    cluster
}

/// A repairer, and its connection to the store.
fn repairer(cluster: &Cluster) -> (Repairer, Faulty) {
    let store = cluster.process().faults;
    let repairer = Repairer::new(
        Arc::new(store.clone()),
        cluster.clock.clone(),
        cluster.options.clone(),
    );
    (repairer, store)
}

#[apply(simulated_test!)]
async fn a_repair_erases_the_short_stream_that_an_erasure_could_not_see() {
    for is_express in [false, true] {
        let cluster = with_lost_short_stream(is_express).await;
        let erased = delete_and_erase(&cluster.process()).await;
        assert!(erased.expect("erased").is_complete);
        let plan = repair(&cluster).await;
        assert!(plan.contains("apply the erasures of its name"), "{plan}");
        let process = cluster.process();
        assert_eq!(process.bodies("s").await.concat(), "");
        assert_eq!(process.tail("s").await.expect("repaired"), 7);

        append_later(&process, note(5, 20)).await;
        clean_up(&cluster).await;
        assert_eq!(secrets(&process).await, [5]);
    }
}

#[apply(simulated_test!)]
async fn sweeps_erase_a_revived_stream_wherever_its_repair_stops() {
    for requests in 0.. {
        let cluster = with_lost_short_stream(false).await;
        delete_and_erase(&cluster.process()).await.expect("erased");
        let (repairer, store) = repairer(&cluster);
        let plan = repairer.plan(None, None).await.expect("planned");
        store.die_after(requests, Fault::DropAfterApply);
        let ended = tokio::time::timeout(Duration::from_secs(60), repairer.apply(&plan)).await;
        let process = cluster.process();
        if process.tail("s").await.is_ok() {
            clean_up(&cluster).await;
            assert!(secrets(&process).await.is_empty(), "{requests}");
        }
        if ended.is_ok_and(|problems| problems.is_empty()) {
            return assert_eq!(process.tail("s").await.expect("repaired"), 7);
        }
    }
}

#[apply(simulated_test!)]
async fn a_repair_applies_an_erasure_that_comes_just_before_its_manifest() {
    let cluster = with_lost_short_stream(false).await;
    let (repairer, store) = repairer(&cluster);
    let plan = repairer.plan(None, None).await.expect("planned");
    store.hold(Operation::Create, "manifest/");
    let erase = async {
        store.seen(1, Operation::Create, "manifest/").await;
        let erased = delete_and_erase(&cluster.process()).await;
        assert!(erased.expect("erased").is_complete);
        store.release();
    };
    let (problems, ()) = tokio::join!(repairer.apply(&plan), erase);
    assert!(problems.is_empty(), "{problems:?}");
    assert_eq!(cluster.process().bodies("s").await, [""; 7]);
}

#[apply(simulated_test!)]
async fn an_erasure_that_a_repair_has_overtaken_must_be_repeated() {
    let cluster = with_lost_short_stream(false).await;
    let slow = cluster.process();
    slow.faults.hold(Operation::Create, "meta/erasures/");
    let overtake = async {
        let faults = &slow.faults;
        faults.seen(1, Operation::Create, "meta/erasures/").await;
        repair(&cluster).await;
        faults.release();
    };
    let (erased, ()) = tokio::join!(delete_and_erase(&slow), overtake);
    assert!(erased.expect_err("the records are back").is_indefinite());
    assert!(delete_and_erase(&slow).await.expect("erased").is_complete);
    clean_up(&cluster).await;
    assert!(secrets(&slow).await.is_empty());
}

#[apply(simulated_test!)]
async fn a_restore_erases_what_a_backup_has_saved_between_a_repair_and_its_erasure() {
    let cluster = with_lost_short_stream(false).await;
    delete_and_erase(&cluster.process()).await.expect("erased");
    let (repairer, store) = repairer(&cluster);
    let plan = repairer.plan(None, None).await.expect("planned");
    store.inject(Operation::Put, "data/", usize::MAX, Fault::Refused);
    repairer.apply(&plan).await;
    let process = cluster.process();
    assert!(process.bodies("s").await.concat().contains(&secret(3)));
    let saved = process.save().await;
    let (copy, _) = process.copy(Some(&saved)).await;
    assert_eq!(copy.bodies("s").await, [""; 7]);
}

#[apply(simulated_test!)]
async fn a_repair_leaves_a_stream_alone_that_began_after_the_erasure_of_its_name() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[20]).await;
    delete_and_erase(&process).await.expect("erased");
    append_later(&process, note(1, 1_100)).await;
    lose_manifest(&cluster, "s").await;
    let plan = repair(&cluster).await;
    assert!(!plan.contains("erasures"), "{plan}");
    clean_up(&cluster).await;
    assert_eq!(secrets(&process).await, [1]);
}

#[apply(simulated_test!)]
async fn a_repair_does_not_repeat_an_erasure_that_a_restore_has_undone() {
    let cluster = small();
    let process = keeping(&cluster).await;
    fill(&process, &[1_100]).await;
    process.save().await;
    delete_and_erase(&process).await.expect("erased");
    cluster.clock.advance_ms(10);
    let selection = Selection::Stream((&basin()).into(), name("s"));
    let backup = process.backup();
    let found = backup.restore(&process.service, selection, None).await;
    let restore = found.expect("found").undoing_erasures();
    let restored = restore.run(Expired::Remove, Mode::Apply).await;
    restored.expect("restored");
    lose_manifest(&cluster, "s").await;
    repair(&cluster).await;
    assert_eq!(cluster.process().bodies("s").await[0].trim(), secret(0));
}

/// After the loss of its pointer, a process can miss an express stream once, and then find it again.
#[apply(simulated_test!)]
async fn a_deletion_with_erasure_fails_if_it_has_missed_a_stream_that_is_live_afterwards() {
    let cluster = small();
    let process = keeping(&cluster).await;
    let slow = cluster.process();
    slow.faults.hold(Operation::List, "catalog/");
    let appear = async {
        slow.faults.seen(1, Operation::List, "catalog/").await;
        fill(&process, &[20]).await;
        slow.faults.release();
    };
    let (erased, ()) = tokio::join!(delete_and_erase(&slow), appear);
    assert_matches!(erased, Err(Error::TransactionConflict(_)));
    delete_and_erase(&slow).await.expect("erased");
    clean_up(&cluster).await;
    assert!(secrets(&process).await.is_empty());
}
