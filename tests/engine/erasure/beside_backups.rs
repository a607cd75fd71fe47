//! Which packs a generation may share with its parent after an erasure.

use futures::FutureExt;
use leat::backup::Copies;
use leat::backup::Mode;
use leat::types::feed::FeedConfig;

use crate::helpers::backups::{delete_basin, keeping, small};
use crate::helpers::cluster::{Cluster, Process, basin};
use crate::helpers::erasure::{clean_up, delete, delete_and_erase, fill, secrets, secrets_in};

/// A saved store in which only the row of the feed has the secret 0, beside so many other rows that their pack is worth sharing.
async fn with_saved_copy() -> (Cluster, Process) {
    let cluster = small();
    let process = keeping(&cluster).await;
    process
        .service
        .feeds()
        .setup()
        .enable_feed(&(&basin()).into(), &FeedConfig::default())
        .await
        .expect("enabled");
    fill(&process, &[20]).await;
    delete(&process).await;
    process.tail("$all").await.expect("collected");
    for number in 0..60 {
        process
            .create(
                &format!("other-{number}"),
                &crate::helpers::durable_streams::new("a"),
            )
            .await
            .expect("created");
    }
    process.service.wait_until_idle().await;
    save_in_one_section(&process).await;
    (cluster, process)
}

async fn save_in_one_section(process: &Process) {
    process.clock.advance_ms(1);
    let backup = process.backup().with_pack_bytes(1_000_000);
    let saved = backup.save(&process.service, None, Copies::Changes).await;
    saved.expect("saved");
}

#[apply(simulated_test!)]
async fn no_generation_shares_the_pack_of_a_feed_that_has_ended_before_the_erasure() {
    for is_basin_replaced in [false, true] {
        let (cluster, process) = with_saved_copy().await;
        if is_basin_replaced {
            delete_basin(&process).await;
            keeping(&cluster).await;
        } else {
            let container = (&basin()).into();
            let removed = process
                .service
                .feeds()
                .setup()
                .remove_feed(&container)
                .boxed()
                .await;
            removed.expect("removed");
        }
        // This generation still has the row of the feed in a shared pack.
        save_in_one_section(&process).await;
        delete_and_erase(&cluster.process()).await.expect("erased");
        clean_up(&cluster).await;
        assert!(secrets_in(&*cluster.store).await[&0].starts_with("objects/"));

        save_in_one_section(&process).await;
        let pruned = process.backup().prune(u64::MAX, Mode::Apply).await;
        pruned.expect("pruned");
        assert!(secrets(&process).await.is_empty());
    }
}
