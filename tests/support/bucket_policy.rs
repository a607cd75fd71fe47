//! The rule of `infra/bucket-policy.yaml` that denies writes without a condition. The stores of the tests enforce it.
#![allow(dead_code, reason = "each test binary uses a part")]

use std::sync::LazyLock;

use bytes::Bytes;
use leat::store::Store;

/// The keys that the policy names. A `*` at the end stands for any text.
static PATTERNS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let lines = include_str!("../../infra/bucket-policy.yaml").lines();
    lines
        .filter_map(|line| line.split_once("/${Prefix}/")?.1.strip_suffix('\''))
        .collect()
});

/// Whether a PUT to this key of a store must have a condition.
pub(crate) fn protects(key: &str) -> bool {
    PATTERNS.iter().any(|pattern| {
        pattern
            .strip_suffix('*')
            .map_or(key == *pattern, |it| key.starts_with(it))
    })
}

/// Panics if the policy denies a PUT or copy without a condition. A test with faults would tolerate an error.
pub(crate) fn assert_allows_put(key: &str) {
    assert!(
        !protects(key),
        "the bucket policy denies a write to `{key}` without a condition"
    );
}

/// Writes over whatever has this key, in a way that the policy allows.
pub(crate) async fn overwrite(store: &dyn Store, key: &str, bytes: Bytes) {
    let written = match store.get(key).await.expect("readable") {
        Some(found) => store.replace(key, bytes, &found.etag).await,
        None => store.create(key, bytes).await,
    };
    written.expect("written");
}
