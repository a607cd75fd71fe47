//! Subscriptions that the store has lost, or whose receivers write to other basins.

use std::time::Duration;

use leat::backup::{Copies, Expired, Mode, Selection};
use leat::service::s2::StreamRef;
use leat::store::Operation::Get;
use leat::types::name::{BasinName, ContainerName};

use crate::helpers::backups::{for_good, keeping, small, whole_basin};
use crate::helpers::cluster::{Cluster, Process, basin, batch, name, record};
use crate::helpers::objects::lose;
use crate::helpers::repair::{copy, copy_keys, keys};
use crate::helpers::requests::call;
use crate::helpers::restored_feeds::enable;

const BILLING: &str = "/v1/basins/test-basin/subscriptions/billing";
const WARNING: &str = "effects in other basins or buckets may be missing";

/// A store with one order, which the subscription [`BILLING`] with these settings has not delivered yet.
async fn shop(cluster: &Cluster, settings: &str) -> Process {
    let process = keeping(cluster).await;
    enable(&process).await;
    process.append("orders", &["1"]).await.expect("appended");
    process.tail("$all").await.expect("collected");
    call(&process, "PUT", BILLING, settings).await;
    process
}

async fn append_invoice(process: &Process, basin: &str) {
    let basin = BasinName::try_from(basin).expect("valid");
    let service = &process.service;
    let created = service.basins().ensure_basin(&basin, for_good(None)).await;
    created.expect("created");
    let invoices = StreamRef::new(basin, name("invoices"));
    let appended = service
        .records()
        .append(&invoices, batch(vec![record(b"x")]))
        .await;
    appended.expect("appended");
}

#[apply(simulated_test!)]
async fn a_backup_has_the_effects_of_the_events_that_its_subscriptions_have_passed() {
    let of_feed = r#"{"url":"receiver","position":0}"#;
    let of_stream = r#"{"url":"receiver","position":0,"stream":"orders"}"#;
    for settings in [of_feed, of_stream] {
        // The basin of the effect sorts first, sorts last, or is created by the receiver.
        for (target, invoices) in [("first-basin", 2), ("very-last", 2), ("new-basin", 1)] {
            let cluster = small();
            let process = shop(&cluster, settings).await;
            for existing in ["first-basin", "very-last"] {
                append_invoice(&process, existing).await;
            }
            let slow = cluster.process();
            slow.faults.hold(Get, "subscriptions/documents/");
            let deliver = async {
                slow.faults.seen(1, Get, "subscriptions/documents/").await;
                tokio::time::sleep(Duration::from_secs(1)).await;
                append_invoice(&process, target).await;
                call(&process, "PATCH", BILLING, r#"{"position":1}"#).await;
                slow.faults.release();
            };
            tokio::join!(Box::pin(slow.save()), Box::pin(deliver));

            let (copy, _) = process.copy(None).await;
            let first = if settings == of_feed {
                copy.read_all("$all", 0).await.expect("readable")[0].seq_num
            } else {
                0
            };
            assert_eq!(call(&copy, "GET", BILLING, "").await["position"], first + 1);
            let target = BasinName::try_from(target).expect("valid");
            let stream = StreamRef::new(target, name("invoices"));
            let tail = copy
                .service
                .records()
                .check_tail(&stream)
                .await
                .expect("restored");
            assert_eq!(tail.seq_num, invoices, "{settings}, {stream:?}");
        }
    }
}

/// Restores the newest generation into a new store, and checks that the plan and the report agree about the warning.
async fn warns(process: &Process, selection: Selection) -> bool {
    let target = Cluster {
        clock: process.clock.clone(),
        ..small()
    };
    let target = target.process();
    let backup = process.backup();
    let restore = backup.restore(&target.service, selection, None).await;
    let restore = restore.expect("found");
    let mut warnings = Vec::new();
    for mode in [Mode::DryRun, Mode::Apply] {
        let report = restore.run(Expired::Remove, mode).await.expect("restored");
        assert_eq!(report.problems.count, 0, "{report}");
        let text = report.to_string();
        let warning = text.lines().find(|line| line.contains(WARNING));
        assert!(warning.is_none_or(|line| line.contains(&report.generation)));
        warnings.push(warning.is_some());
    }
    assert_eq!(warnings[0], warnings[1]);
    warnings[0]
}

#[apply(simulated_test!)]
async fn a_restore_of_subscriptions_warns_if_the_store_may_have_had_other_basins() {
    let process = shop(&small(), r#"{"url":"receiver","stream":"orders"}"#).await;
    process.save().await;
    assert!(!warns(&process, Selection::Store).await);

    append_invoice(&process, "first-basin").await;
    process.save().await;
    let own = ContainerName::Basin(basin());
    let orders = Selection::Stream(own.clone(), name("orders"));
    for selection in [Selection::Store, whole_basin(), orders] {
        assert!(warns(&process, selection).await);
    }
    let other = BasinName::try_from("first-basin").expect("valid");
    assert!(!warns(&process, Selection::Container((&other).into())).await);

    process.clock.advance_ms(1);
    let backup = process.backup();
    let saved = backup.save(&process.service, Some(&own), Copies::Changes);
    saved.await.expect("saved");
    assert!(warns(&process, whole_basin()).await);
}

#[apply(simulated_test!)]
async fn a_lost_subscription_outlasts_a_run_that_cannot_read_its_parent() {
    let cluster = small();
    let process = shop(&cluster, r#"{"url":"receiver","stream":"orders"}"#).await;
    process.save().await;
    lose(&cluster, "subscriptions/").await;
    let packs = keys(&cluster, "objects/").await;
    let before = copy(&cluster).await;
    lose(&cluster, "objects/").await;
    let process = cluster.process();
    assert_eq!(process.save().await.generation.unread.count, 1);
    copy_keys(&before, &cluster, &packs).await;
    for _ in 0..2 {
        let saved = process.save().await.to_string();
        assert!(saved.contains(r#""billing" is gone"#), "{saved}");
    }
    assert_eq!(process.copy(None).await.1.subscriptions, 1);
}
