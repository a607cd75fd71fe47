//! What an operator sees of a repair of many streams, and of damage that only the operator can mend.

use leat::storage::key;
use leat::types::name::TokenId;

use crate::helpers::cluster::Cluster;
use crate::helpers::fixtures::frozen;
use crate::helpers::journals::{cluster_with_interval, streams, with_journal};
use crate::helpers::objects::{lose, problems};
use crate::helpers::repair::{
    Harm, assert_stream, body, copy, harm, healer, keys, manifest_of, repairer, small,
};
use crate::helpers::requests::call;

#[apply(simulated_test!)]
async fn a_plan_prints_each_warning_once_and_ends_with_the_streams_that_need_attention() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    for (index, stream) in streams(60).iter().enumerate() {
        process.append(stream, &[&body(0)]).await.expect("appended");
        // Streams of the same length would be printed together.
        if index > 0 {
            let appended = process.append(stream, &vec!["x"; index]).await;
            appended.expect("appended");
        }
    }
    process.append("hole", &[&body(0)]).await.expect("appended");
    process.save().await;
    cluster.clock.advance_ms(10);
    process.append("s0", &[&body(1)]).await.expect("appended");
    let saved_chunks = keys(&cluster, "data/").await;
    let appended = process.append("hole", &[&body(1), &body(2)]).await;
    appended.expect("appended");
    for chunk in keys(&cluster, "data/").await {
        if !saved_chunks.contains(&chunk) {
            harm(&cluster, &chunk, Harm::Removed).await;
        }
    }
    for stream in streams(60) {
        let key = key::manifest(&manifest_of(&cluster, &stream).await.hash);
        harm(&cluster, &key, Harm::Removed).await;
    }

    let repairer = healer(&cluster, cluster.store.clone());
    let shown = repairer
        .plan(None, None)
        .await
        .expect("planned")
        .to_string();
    for warning in [
        "which stay off",
        "may be stale",
        "goes unnoticed",
        "Stop the servers",
    ] {
        assert_eq!(shown.matches(warning).count(), 1, "{warning}: {shown}");
    }
    let lines: Vec<_> = shown.lines().collect();
    assert!(lines.len() < 3 * 60 + 40, "{shown}");
    let end = lines[lines.len() - 14..].join("\n");
    for part in [
        "Placeholders in 1 stream:\n  basin test-basin, stream hole: records 1 to 2",
        "Guessed positions in 1 stream:\n  basin test-basin, stream s0: record 1",
        "Known to be lost: 2 records. The newest records of 60 streams may be lost",
        "Next steps:",
    ] {
        assert!(end.contains(part), "{part}: {shown}");
    }
}

/// Adds the subscription `mailer` and the token `web`, and damages both.
async fn damage_subscription_and_token(cluster: &Cluster, how: Harm) {
    let process = cluster.process();
    let path = "/v1/basins/test-basin/subscriptions/mailer";
    call(&process, "PUT", path, r#"{"url":"receiver","stream":"s1"}"#).await;
    let token = key::token(&TokenId::try_from("web").expect("valid"));
    let stored = cluster.store.put(&token, frozen("token-1.bin", &"".into()));
    stored.await.expect("written");
    assert_eq!(problems(cluster).await, [""; 0]);
    harm(
        cluster,
        &keys(cluster, "subscriptions/documents/").await[0],
        how,
    )
    .await;
    harm(cluster, &token, how).await;
}

#[apply(simulated_test!)]
async fn a_damaged_subscription_or_token_is_named_with_its_cure_and_holds_up_no_repair() {
    for how in [Harm::FlippedBit, Harm::Overwritten] {
        let source = cluster_with_interval(1);
        let _owner = with_journal(&source, &streams(2)).await;
        let cluster = copy(&source).await;
        damage_subscription_and_token(&cluster, how).await;
        let found = problems(&cluster).await.join("\n");
        for part in [
            "subscription `mailer` is damaged",
            "delete it, and create it again",
            "access token `web` is damaged",
            "revoke it, and issue it again",
        ] {
            assert!(found.contains(part), "{found}");
        }

        // Unlisted streams are searched for only if all else was read, and a journal waits until they are listed.
        lose(&cluster, "catalog/").await;
        let journal = keys(&cluster, "journal/").await;
        let index = journal.iter().find(|key| key.ends_with("index"));
        harm(&cluster, index.expect("an index"), Harm::Overwritten).await;
        let repairer = repairer(&cluster, cluster.store.clone());
        for waiting_journals in [1, 0, 0] {
            let plan = repairer.plan(None, None).await.expect("planned");
            let failures = repairer.apply(&plan).await;
            assert_eq!(failures.len(), waiting_journals, "{failures:?}: {plan}");
        }
        assert_eq!(problems(&cluster).await.join("\n"), found);
        assert_stream(&cluster.process(), "s0", 3, 0..0).await;
    }
}
