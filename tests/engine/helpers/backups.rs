//! Makes and restores backups.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use leat::backup::{self, Backup, Copies, Expired, Mode, Restored, Saved, Selection};
use leat::types::config::{BasinConfig, RetentionPolicy, StreamConfigLayer};
use leat::types::encryption::Cipher;
use leat::types::name::ContainerName;
use leat::types::time::rfc3339_ms;

use crate::helpers::cluster::{Cluster, Process, SMALL, basin};
use crate::helpers::fixtures::frozen;

pub(crate) const DAY: u64 = 24 * 60 * 60 * 1_000;

/// A cluster in which few records make chunks and index pages.
pub(crate) fn small() -> Cluster {
    let mut cluster = Cluster::timed();
    cluster.options.manifest_limits = SMALL;
    cluster
}

impl Process {
    /// The backup. It has keys of its own in the store, so that its requests meet the faults of this process.
    pub(crate) fn backup(&self) -> Backup {
        Backup::new(Arc::new(self.faults.clone())).with_pack_bytes(16_000)
    }

    pub(crate) async fn save(&self) -> Saved {
        self.clock.advance_ms(1);
        self.backup()
            .save(&self.service, None, Copies::Changes)
            .await
            .expect("saved")
    }

    /// Restores a generation into a new store.
    pub(crate) async fn copy(&self, generation: Option<&Saved>) -> (Process, Restored) {
        let copy = Cluster {
            clock: self.clock.clone(),
            ..small()
        }
        .process();
        let at_ms = generation.and_then(|saved| rfc3339_ms(&saved.generation.started_at));
        let restore = self
            .backup()
            .restore(&copy.service, Selection::Store, at_ms)
            .await
            .expect("found");
        (
            copy,
            restore
                .run(Expired::Remove, Mode::Apply)
                .await
                .expect("restored"),
        )
    }

    /// Appends records that each become a chunk.
    pub(crate) async fn append_chunks(&self, stream: &str, count: usize) {
        for n in 0..count {
            self.append(stream, &[&format!("{n:1100}")])
                .await
                .expect("appended");
        }
    }

    /// Creates streams with one record that compresses like an event.
    pub(crate) async fn append_orders(&self, numbers: impl Iterator<Item = u64>) {
        for n in numbers {
            let mut random = fastrand::Rng::with_seed(n);
            let body: String = (0..300).map(|_| random.digit(16)).collect();
            self.append(&format!("order-{n}"), &[&body])
                .await
                .expect("appended");
        }
    }
}

/// A process with a basin that keeps its records for good.
pub(crate) async fn keeping(cluster: &Cluster) -> Process {
    let process = cluster.process();
    process
        .service
        .basins()
        .ensure_basin(&basin(), for_good(None))
        .await
        .expect("created");
    process
}

pub(crate) fn for_good(stream_cipher: Option<Cipher>) -> BasinConfig {
    let retention_policy = Some(RetentionPolicy::Infinite);
    let default_stream_config = StreamConfigLayer {
        retention_policy,
        ..StreamConfigLayer::default()
    };
    BasinConfig {
        default_stream_config,
        stream_cipher,
        create_stream_on_append: true,
        ..BasinConfig::default()
    }
}

/// Restores the backup in a fixture, which was once made of that of this process.
pub(crate) async fn restore_frozen(file: &str, process: &Process) -> (Process, Restored) {
    frozen_backup(file, process)
        .await
        .process()
        .copy(None)
        .await
}

/// A cluster with the backup in a fixture.
pub(crate) async fn frozen_backup(file: &str, process: &Process) -> Cluster {
    let mut objects = BTreeMap::new();
    for listed in [
        process.service_list("generations/").await,
        process.service_list("objects/").await,
    ]
    .concat()
    {
        let object = leat::store::Store::get(&process.faults, &listed.key)
            .await
            .expect("readable")
            .expect("listed");
        objects.insert(listed.key, BASE64_STANDARD.encode(object.bytes));
    }
    let stored = frozen(
        file,
        &serde_json::to_vec_pretty(&objects).expect("JSON").into(),
    );

    let cluster = small();
    for (key, text) in serde_json::from_slice::<BTreeMap<String, String>>(&stored).expect("JSON") {
        cluster
            .store
            .put(&key, BASE64_STANDARD.decode(text).expect("base64").into())
            .await
            .expect("stored");
    }
    cluster.clock.advance_ms(DAY);
    cluster
}

pub(crate) fn whole_basin() -> Selection {
    Selection::Container(ContainerName::Basin(basin()))
}

pub(crate) async fn restore(
    process: &Process,
    selection: Selection,
    expired: Expired,
) -> backup::Result<Restored> {
    process
        .backup()
        .restore(&process.service, selection, None)
        .await?
        .run(expired, Mode::Apply)
        .await
}

pub(crate) async fn delete_basin(process: &Process) {
    process
        .service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("deleted");
    process.service.finish().await;
}

/// Sweeps until all that is pending is done.
pub(crate) async fn sweep_all(cluster: &Cluster) {
    for days in [0, 2, 40, 2, 2] {
        cluster.clock.advance_ms(days * DAY);
        let report = cluster.process().sweep().await.expect("swept");
        assert_eq!(report.failures, 0, "{report}");
    }
}
