//! Restores and repairs beside lost objects, running servers, missing stores and the markers of earlier restores.

use std::sync::Arc;

use leat::backup::{Expired, Mode, Restored, Selection};
use leat::cli::repair::Repairer;
use leat::storage::key;
use leat::store::Operation;

use crate::helpers::backups::{DAY, keeping, restore, small, whole_basin};
use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::fake_store::Fault;
use crate::helpers::fake_store::mount::{self, Mount};
use crate::helpers::fixtures::frozen;
use crate::helpers::journals::{self, with_journal};
use crate::helpers::objects::lose;
use crate::helpers::repair::repair;

/// A server that appends to the stream `s` without looking at its manifest, and a backup of that stream.
async fn busy_server(is_express: bool) -> (Cluster, Process) {
    let cluster = if is_express {
        Cluster::timed().with_express()
    } else {
        journals::cluster()
    };
    let server = with_journal(&cluster, &["s".to_owned()]).await;
    server.append("s", &["3"]).await.expect("appended");
    cluster.process().save().await;
    (cluster, server)
}

#[apply(simulated_test!)]
async fn appends_after_a_restore_reach_the_restored_stream() {
    for is_express in [false, true] {
        for is_name_used in [false, true] {
            let (cluster, server) = busy_server(is_express).await;
            lose(&cluster, "manifest/").await;
            let operator = cluster.process();
            if is_name_used {
                operator.append("s", &["new"]).await.expect("created");
                operator
                    .service
                    .streams()
                    .delete_stream(&basin(), &name("s"))
                    .await
                    .expect("deleted");
            }
            assert_eq!(
                restore(&operator, whole_basin(), Expired::Remove)
                    .await
                    .expect("restored")
                    .streams,
                1
            );
            assert_eq!(
                server
                    .append("s", &["4"])
                    .await
                    .expect("appended")
                    .start
                    .seq_num,
                4
            );
            assert_eq!(
                cluster.process().bodies("s").await.join(""),
                "01234",
                "{is_express}, {is_name_used}"
            );
        }
    }
}

#[apply(simulated_test!)]
async fn appends_reach_a_restored_basin_that_had_lost_all_but_its_newest_records() {
    for is_express in [false, true] {
        let (cluster, server) = busy_server(is_express).await;
        for prefix in ["manifest/", "catalog/", "basins/"] {
            lose(&cluster, prefix).await;
        }
        assert_eq!(
            restore(&cluster.process(), whole_basin(), Expired::Remove)
                .await
                .expect("restored")
                .streams,
            1
        );
        // The server may not know whether its first attempt was committed.
        if server.append("s", &["4"]).await.is_err() {
            server.append("s", &["4"]).await.expect("appended");
        }
        assert_eq!(
            cluster.process().bodies("s").await.join(""),
            "01234",
            "{is_express}"
        );
    }
}

#[apply(simulated_test!)]
async fn appends_reach_a_restored_stream_that_had_taken_the_place_of_a_lost_one() {
    let (cluster, server) = busy_server(true).await;
    lose(&cluster, "manifest/").await;
    let operator = cluster.process();
    operator.append("s", &["new"]).await.expect("created");
    operator.save().await;
    operator
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    assert_eq!(
        restore(&operator, whole_basin(), Expired::Remove)
            .await
            .expect("restored")
            .streams,
        1
    );
    server.append("s", &["after"]).await.expect("appended");
    assert_eq!(cluster.process().bodies("s").await, ["new", "after"]);
}

#[apply(simulated_test!)]
async fn a_stream_is_not_restored_while_it_exists_without_its_basin_and_its_name() {
    let (cluster, _server) = busy_server(false).await;
    lose(&cluster, "catalog/").await;
    lose(&cluster, "basins/").await;
    let restored = restore(&cluster.process(), whole_basin(), Expired::Remove)
        .await
        .expect("done");
    assert!(
        restored.streams == 0 && restored.to_string().contains("run `leat repair` first"),
        "{restored}"
    );
    repair(&cluster).await;
    assert_eq!(
        restore(&cluster.process(), whole_basin(), Expired::Remove)
            .await
            .expect("restored")
            .streams,
        1
    );
}

#[apply(simulated_test!)]
async fn a_restore_does_not_destroy_newer_records_that_a_repair_can_save() {
    for is_express in [false, true] {
        let (cluster, server) = busy_server(is_express).await;
        server.append("s", &["4"]).await.expect("appended");
        lose(&cluster, "manifest/").await;
        let restored = restore(&cluster.process(), whole_basin(), Expired::Remove)
            .await
            .expect("done");
        assert!(
            restored.streams == 0 && restored.to_string().contains("`leat repair` saves them"),
            "{restored}"
        );
        repair(&cluster).await;
        assert_eq!(cluster.process().bodies("s").await[4], "4");
    }
}

#[apply(simulated_test!)]
async fn a_restore_names_the_chunks_that_a_lost_stream_has_left() {
    let cluster = small();
    let process = keeping(&cluster).await;
    process.append_chunks("s", 1).await;
    process.save().await;
    lose(&cluster, "manifest/").await;
    let restored = restore(&cluster.process(), whole_basin(), Expired::Remove)
        .await
        .expect("restored");
    assert_eq!(
        (
            restored.streams,
            restored.remains.count,
            restored.problems.count
        ),
        (1, 1, 0)
    );
}

#[apply(simulated_test!)]
async fn a_restore_refuses_a_basin_that_has_lost_only_its_record() {
    for is_created_again in [false, true] {
        let (cluster, server) = busy_server(false).await;
        lose(&cluster, "basins/").await;
        if is_created_again {
            cluster.process_with_basin().await;
        }
        let refused = restore(&cluster.process(), whole_basin(), Expired::Remove)
            .await
            .expect_err("refused");
        assert!(
            refused.to_string().contains("run `leat repair` first"),
            "{refused}"
        );
        server.append("s", &["4"]).await.expect("appended");
        assert_eq!(
            repair(&cluster).await.contains("restart the servers"),
            is_created_again
        );
        let restored = restore(&cluster.process(), whole_basin(), Expired::Remove)
            .await
            .expect("restored");
        assert_eq!(restored.streams, u64::from(is_created_again));
    }
}

#[apply(simulated_test!)]
async fn a_repair_gives_up_nothing_of_an_express_store_that_is_not_mounted() {
    let (cluster, _server) = busy_server(true).await;
    let express = Mount::default();
    let store = mount::with_express(cluster.store.clone(), &express);
    let repairer = Repairer::new(
        Arc::clone(&store),
        cluster.clock.clone(),
        cluster.options.clone(),
    );
    express.set(false);
    let plan = repairer
        .plan(Some(&(&basin()).into()), None)
        .await
        .expect("planned");
    assert!(
        !plan.has_losses() && plan.to_string().contains("mount or connect it"),
        "{plan}"
    );
    repairer.apply(&plan).await;
    repairer
        .plan(None, None)
        .await
        .expect_err("its journals cannot be listed");
    express.set(true);
    assert!(repairer.plan(None, None).await.expect("planned").is_empty());
    assert_eq!(cluster.process().bodies("s").await.join(""), "0123");
}

#[apply(simulated_test!)]
async fn a_repair_stops_a_server_whose_stream_has_lost_its_manifest_and_more() {
    for (is_express, lost) in [(false, "catalog/"), (true, "basins/")] {
        let cluster = if is_express {
            journals::cluster().with_express()
        } else {
            journals::cluster()
        };
        let server = with_journal(&cluster, &journals::streams(2)).await;
        journals::append_to_all(&server, &journals::streams(2), "3").await;
        let manifest = server.service_list("manifest/").await.remove(0).key;
        lose(&cluster, &manifest).await;
        lose(&cluster, lost).await;
        repair(&cluster).await;
        for stream in journals::streams(2) {
            server.append(&stream, &["after"]).await.expect("appended");
            assert_eq!(
                cluster.process().bodies(&stream).await.pop().as_deref(),
                Some("after"),
                "{lost}"
            );
        }
    }
}

#[apply(simulated_test!)]
async fn a_repair_stops_a_server_whose_lost_stream_was_created_again() {
    let cluster = small().with_express();
    let server = keeping(&cluster).await;
    server.append_chunks("s", 2).await;
    lose(&cluster, "manifest/").await;
    cluster
        .process()
        .append("s", &["new"])
        .await
        .expect("created");
    repair(&cluster).await;
    server.append("s", &["after"]).await.expect("appended");
    assert_eq!(cluster.process().bodies("s").await, ["new", "after"]);
}

#[apply(simulated_test!)]
async fn a_restore_that_continues_brings_back_no_revoked_token() {
    let cluster = small();
    let new = small();
    let source = keeping(&cluster).await;
    let target = new.process();
    cluster
        .store
        .put("tokens/a", frozen("token-1.bin", &"".into()))
        .await
        .expect("written");
    source.append("s", &["a"]).await.expect("appended");
    source.save().await;
    target.faults.inject(
        Operation::Create,
        "catalog/",
        usize::MAX,
        Fault::Unavailable,
    );
    restore_store(&source, &target)
        .await
        .expect_err("interrupted");
    target.faults.heal();
    lose(&new, "tokens/").await;
    let restored = restore_store(&source, &target).await.expect("continued");
    assert!(
        restored.streams == 1 && restored.to_string().contains("it may have been revoked"),
        "{restored}"
    );
    assert_eq!(target.service_list("tokens/").await, []);
}

#[apply(simulated_test!)]
async fn a_restore_leaves_out_the_tokens_that_the_newest_generation_lacks() {
    let cluster = small();
    let source = keeping(&cluster).await;
    let issue = async |id: &str, fixture: &str| {
        let key = key::token(&id.try_into().expect("valid"));
        let written = cluster.store.put(&key, frozen(fixture, &"".into())).await;
        written.expect("written");
        key
    };
    let kept = issue("kept", "token-1.bin").await;
    let revoked = issue("revoked", "token-1.bin").await;
    issue("reissued", "token-1.bin").await;
    source.append("s", &["a"]).await.expect("appended");
    let before = source.save().await;
    source.clock.advance_ms(DAY);
    cluster.store.delete(&revoked).await.expect("deleted");
    issue("reissued", "token-1-events.bin").await;
    source.save().await;

    let (target, restored) = source.copy(Some(&before)).await;
    let tokens = target.service_list("tokens/").await;
    assert_eq!(Vec::from_iter(tokens.iter().map(|it| &it.key)), [&kept]);
    let text = restored.to_string();
    let (_, named) = text.split_once("Left out as revoked").expect("named");
    assert!(
        named.contains("`revoked`") && named.contains("`reissued`") && !named.contains("`kept`"),
        "{text}"
    );
    assert_eq!((restored.tokens, restored.problems.count), (1, 0));
}

async fn restore_store(source: &Process, target: &Process) -> leat::backup::Result<Restored> {
    let restore = source
        .backup()
        .restore(&target.service, Selection::Store, None)
        .await?;
    restore.run(Expired::Remove, Mode::Apply).await
}

#[apply(simulated_test!)]
async fn no_old_marker_lets_a_restore_into_a_store_in_use() {
    for is_interrupted in [false, true] {
        let cluster = small();
        let new = small();
        let source = keeping(&cluster).await;
        let target = new.process();
        source.append("deleted", &["a"]).await.expect("appended");
        source.append_chunks("damaged", 1).await;
        lose(&cluster, "data/").await;
        source.save().await;
        if is_interrupted {
            target.faults.inject(
                Operation::Delete,
                "meta/restore",
                usize::MAX,
                Fault::Unavailable,
            );
            restore_store(&source, &target)
                .await
                .expect_err("interrupted");
            target.faults.heal();
            new.clock.advance_ms(2 * DAY);
        } else {
            assert_eq!(
                restore_store(&source, &target)
                    .await
                    .expect("restored")
                    .problems
                    .count,
                1
            );
        }
        target
            .service
            .streams()
            .delete_stream(&basin(), &name("deleted"))
            .await
            .expect("deleted");
        let refused = restore_store(&source, &target).await.expect_err("in use");
        assert!(
            refused.to_string().contains("the store is not empty"),
            "{refused}"
        );
    }
}
