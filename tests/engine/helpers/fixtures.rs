//! Loads the frozen files in `tests/fixtures`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;

use crate::helpers::backups::small;
use crate::helpers::cluster::Cluster;

/// The content of a fixture.
#[allow(
    clippy::disallowed_methods,
    reason = "writes fixtures only when told to"
)]
pub(crate) fn frozen(file: &str, current: &Bytes) -> Bytes {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/fixtures")
        .join(file);
    if std::env::var("LEAT_WRITE_FIXTURES").is_ok() && !path.exists() {
        std::fs::write(&path, current).expect("written");
    }
    std::fs::read(&path)
        .unwrap_or_else(|e| panic!("{}: {e}", path.display()))
        .into()
}

/// A store with small manifests and the objects in a file, which was written from one like `cluster`.
pub(crate) async fn frozen_store(file: &str, cluster: &Cluster) -> Cluster {
    let mut objects = BTreeMap::new();
    for listed in cluster.process().service_list("").await {
        let bytes = cluster
            .store
            .get(&listed.key)
            .await
            .expect("readable")
            .expect("listed")
            .bytes;
        objects.insert(listed.key, BASE64_STANDARD.encode(bytes));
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
            .expect("written");
    }
    cluster
}
