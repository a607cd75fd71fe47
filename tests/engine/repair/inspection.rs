//! Reports on many streams.

use std::time::Duration;

use leat::cli::inspect::Listing;
use leat::cli::inspect::Report;
use leat::runtime::progress::Progress;
use leat::store::Operation;
use leat::types::name::ContainerName;
use leat::types::time::monotonic;

use crate::helpers::cluster::{Cluster, basin};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::inspector;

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
    let report = inspector(&process)
        .inspect(Some(&basin), None, Listing::All, Progress::default())
        .await;
    assert_eq!(monotonic() - began, latency);
    let Ok(Report::Container(report)) = report else {
        panic!("{report:?}")
    };
    assert!(report.streams.iter().map(|stream| &stream.name).eq(&names));
}
