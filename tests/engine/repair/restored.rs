//! Rebuilt manifests of streams that were trimmed or restored.

use std::ops::Range;
use std::time::Duration;

use leat::backup::{Expired, Mode, Selection};
use leat::store::Operation;
use leat::types::record::{Header, Record};

use crate::helpers::cluster::{Cluster, Process, basin, batch, name, record};
use crate::helpers::fake_store::Fault;
use crate::helpers::journals::eager;
use crate::helpers::repair::{Harm, assert_stream, harm, keys, repair, repairer, with_chunks};

/// A server with an open journal, and four records of the stream `s` in chunks. The next small append attaches it.
async fn about_to_attach() -> (Cluster, Process) {
    let mut cluster = Cluster::timed();
    cluster.options.journal = Some(eager());
    let server = cluster.process_with_basin().await;
    // Only a small append opens a journal.
    for (seq_num, width) in [1, 33_000, 33_000, 33_000].into_iter().enumerate() {
        server
            .append("s", &[&format!("{seq_num:<width$}")])
            .await
            .expect("appended");
        cluster.clock.advance_ms(10);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    (cluster, server)
}

async fn append_small(server: &Process, seq_nums: Range<u64>) {
    for seq_num in seq_nums.clone() {
        if seq_num > seq_nums.start {
            server.clock.advance_ms(20_000);
        }
        server
            .append("s", &[&seq_num.to_string()])
            .await
            .expect("appended");
    }
    assert!(server.faults.count(Operation::Create, "journal/") > 1);
}

async fn delete_and_restore(process: &Process) {
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    let restore = process
        .backup()
        .restore(
            &process.service,
            Selection::Container((&basin()).into()),
            None,
        )
        .await;
    restore
        .expect("found")
        .run(Expired::Remove, Mode::Apply)
        .await
        .expect("restored");
}

#[apply(simulated_test!)]
async fn a_trim_moves_no_record_of_a_rebuilt_manifest() {
    let (cluster, server) = about_to_attach().await;
    let headers = vec![Header {
        name: "".into(),
        value: "trim".into(),
    }];
    server
        .append_input(
            "s",
            batch(vec![Record {
                headers,
                ..record(&2u64.to_be_bytes())
            }]),
        )
        .await
        .expect("trimmed");
    cluster.clock.advance_ms(20_000);
    append_small(&server, 5..9).await;
    harm(
        &cluster,
        &keys(&cluster, "manifest/").await[0],
        Harm::Overwritten,
    )
    .await;
    let shown = repair(&cluster).await;
    let records = cluster.process().read_all("s", 0).await.expect("readable");
    let bodies: Vec<_> = records
        .iter()
        .filter(|it| it.headers.is_empty())
        .map(|it| it.body[0] - b'0')
        .collect();
    assert!(bodies.ends_with(&[2, 3, 5, 6, 7, 8]), "{bodies:?}\n{shown}");
    assert_eq!(cluster.process().tail("s").await.expect("there"), 9);
}

#[apply(simulated_test!)]
async fn a_restored_stream_gets_no_records_of_its_predecessor() {
    let (cluster, server) = about_to_attach().await;
    server.save().await;
    append_small(&server, 4..8).await;
    cluster.clock.advance_ms(5_000);
    delete_and_restore(&server).await;
    harm(
        &cluster,
        &keys(&cluster, "manifest/").await[0],
        Harm::Overwritten,
    )
    .await;
    repair(&cluster).await;
    assert_stream(&cluster.process(), "s", 4, 0..0).await;
}

#[apply(simulated_test!)]
async fn an_unfinished_restore_is_not_taken_for_a_lost_manifest() {
    let cluster = with_chunks(3).await;
    let process = cluster.process();
    process.save().await;
    process
        .faults
        .inject(Operation::Put, "data/", 1, Fault::Hang);
    tokio::time::timeout(Duration::from_secs(60), delete_and_restore(&process))
        .await
        .expect_err("it hangs");
    cluster.clock.advance_ms(3_600_000);
    let plan = repairer(&cluster, cluster.store.clone())
        .plan(None, None)
        .await
        .expect("planned");
    assert!(
        plan.to_string()
            .contains("stays as it is: its restore is not complete"),
        "{plan}"
    );
}
