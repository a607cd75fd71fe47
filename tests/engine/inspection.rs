//! Reports on many streams.

use std::sync::Arc;
use std::time::Duration;

use leat::inspect::{Inspector, Report};
use leat::storage::format::store_record::StoreRecord;
use leat::store::Operation;
use leat::types::{id::Incarnation, name::ContainerName, time::monotonic};

use crate::cluster::{Cluster, Process, basin};
use crate::faulty::Fault;

pub(crate) fn inspector(process: &Process) -> Inspector {
    let record = StoreRecord::new(Incarnation::fresh(), 0, None);
    Inspector::new(Arc::new(process.faults.clone()), record)
}

#[apply(simulated_test!)]
async fn the_streams_of_a_basin_are_loaded_concurrently_and_listed_by_name() {
    let process = Cluster::timed().process_with_basin().await;
    let names: Vec<_> = (0..50).map(|number| format!("s{number:02}")).collect();
    for name in &names {
        process.append(name, &["a"]).await.expect("created");
    }
    let latency = Duration::from_millis(25);
    process
        .faults
        .inject(Operation::Get, "manifest/", 50, Fault::Delay(latency));
    let began = monotonic();
    let basin = ContainerName::Basin(basin());
    let report = inspector(&process).inspect(Some(&basin), None).await;
    assert_eq!(monotonic() - began, latency);
    let Ok(Report::Container(report)) = report else {
        panic!("{report:?}")
    };
    assert!(report.streams.iter().map(|stream| &stream.name).eq(&names));
}
