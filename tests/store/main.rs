//! Every store backend: one suite of behaviours over memory, a local folder, S3, and a store with an express store.
//!
//! `LEAT_TEST_S3` chooses the S3 server (see `tests/support/s3.rs`). `cargo test --test store given -- --ignored` uses the
//! bucket `LEAT_SUITE_BUCKET` instead, with `AWS_ENDPOINT_URL`, `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "a test may fail loudly, and reads its environment"
)]

#[path = "../support/mod.rs"]
mod support;

mod behaviours;
mod folder_sequences;
mod local_folder;
mod sockets;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::{any::Any, sync::Arc};

use bytes::Bytes;
use futures::future::join_all;
use leat::storage::placement::Placement;
use leat::storage::startup::{self, OpenMode};
use leat::store::{
    Error, ListQuery, LocalStore, Object, S3Options, Store, StoreUrl, WithExpress, memory, open,
};
use leat::types::time::Clock;

use support::s3::{S3, SECRET_KEY};
use support::s3_server::Ignored;

/// A store to test, and the load for it.
struct Backend {
    store: Arc<dyn Store>,
    writers: usize,
    rounds: usize,
    keys: usize,
    /// Must live as long as the store.
    _held: Box<dyn Any + Send + Sync>,
}

impl std::ops::Deref for Backend {
    type Target = dyn Store;

    fn deref(&self) -> &Self::Target {
        self.store.as_ref()
    }
}

async fn memory_backend() -> Backend {
    Backend {
        store: memory(),
        writers: 64,
        rounds: 200,
        keys: 2_345,
        _held: Box::new(()),
    }
}

async fn local_backend() -> Backend {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(LocalStore::new(folder.path()));
    Backend {
        store,
        writers: 32,
        rounds: 20,
        keys: 1_100,
        _held: Box::new(folder),
    }
}

async fn s3_backend() -> Backend {
    backend_on(S3::shared().await).await
}

async fn quirky_backend() -> Backend {
    backend_on(Arc::new(S3::in_process(Ignored::QuotesAndMissingObjects))).await
}

async fn backend_on(server: Arc<S3>) -> Backend {
    let options = S3Options::at(&format!("http://{}", server.address), "test", SECRET_KEY);
    let store = open_with_workarounds(&server.store(&fresh_prefix()), &options).await;
    Backend {
        store,
        writers: 16,
        rounds: 10,
        keys: 2_100,
        _held: Box::new(server),
    }
}

/// Opens an empty store with the workarounds that `leat` would use. The probe has its own prefix in the bucket.
async fn open_with_workarounds(url: &str, options: &S3Options) -> Arc<dyn Store> {
    let url: StoreUrl = url.parse().unwrap();
    let probed = open(
        &format!("s3://{}/probed", url.bucket().unwrap().0)
            .parse()
            .unwrap(),
        options,
    )
    .unwrap();
    let opened = startup::open(
        &*probed,
        &url.endpoint(options),
        OpenMode::ReuseProbe,
        &Clock::system(),
    )
    .await;
    opened
        .unwrap()
        .with_workarounds(open(&url, options).unwrap())
}

/// Two stores in one: the keys that start with `a` or another letter are in different ones.
async fn express_backend() -> Backend {
    let store = Arc::new(Placement::new(Arc::new(WithExpress::new(
        memory(),
        memory(),
        "a",
    ))));
    Backend {
        store,
        writers: 64,
        rounds: 200,
        keys: 2_345,
        _held: Box::new(()),
    }
}

/// The bucket that the environment names.
async fn given_backend() -> Backend {
    let variable = |name| std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set"));
    let options = S3Options::at(
        &variable("AWS_ENDPOINT_URL"),
        &variable("AWS_ACCESS_KEY_ID"),
        &variable("AWS_SECRET_ACCESS_KEY"),
    );
    let url = format!(
        "s3://{}/{}-{}",
        variable("LEAT_SUITE_BUCKET"),
        std::process::id(),
        fresh_prefix()
    );
    let store = open_with_workarounds(&url, &options).await;
    Backend {
        store,
        writers: 8,
        rounds: 5,
        keys: 1_100,
        _held: Box::new(()),
    }
}

fn fresh_prefix() -> String {
    static PREFIXES: AtomicUsize = AtomicUsize::new(0);
    format!("suite-{}", PREFIXES.fetch_add(1, Ordering::SeqCst))
}

/// Runs each behaviour over each backend.
macro_rules! behaviours {
    ($($name:ident),+ $(,)?) => {
        behaviours!(memory from memory_backend []: $($name),+);
        behaviours!(local from local_backend []: $($name),+);
        behaviours!(s3 from s3_backend []: $($name),+);
        behaviours!(quirky from quirky_backend []: $($name),+);
        behaviours!(express from express_backend []: $($name),+);
        behaviours!(given from given_backend [#[ignore = "needs a bucket in LEAT_SUITE_BUCKET"]]: $($name),+);
    };
    ($backend:ident from $make:ident $attributes:tt: $($name:ident),+) => {
        mod $backend {
            $(behaviours!(test $name on $make $attributes);)+
        }
    };
    (test $name:ident on $make:ident [$($attributes:tt)*]) => {
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        $($attributes)*
        async fn $name() {
            crate::behaviours::$name(&crate::$make().await).await;
        }
    };
}

behaviours!(
    get_returns_what_put_wrote,
    every_read_of_a_missing_object_returns_none,
    an_empty_object_exists,
    a_large_object_is_read_completely,
    get_if_changed_distinguishes_unchanged_changed_and_absent,
    ranges_are_clipped_to_the_object,
    create_succeeds_once,
    create_succeeds_again_after_a_delete,
    replace_succeeds_for_the_current_etag_only,
    replace_of_a_missing_key_is_a_conflict,
    put_changes_the_etag,
    put_and_get_return_the_same_etag,
    a_copy_is_independent_of_its_source,
    copying_a_missing_object_copies_nothing,
    delete_is_idempotent,
    keys_can_have_900_bytes,
    keys_that_some_stores_do_not_support_are_refused,
    objects_have_the_time_of_their_last_write,
    a_read_returns_the_current_time_of_the_store,
    lists_are_in_byte_order,
    list_prefixes_need_not_end_at_a_slash,
    start_after_does_not_need_to_exist,
    pages_of_one_key_list_each_key_once,
    pages_list_thousands_of_keys_once,
    changes_between_pages_do_not_skip_other_keys,
    deleted_keys_are_not_listed,
    one_of_several_concurrent_replaces_succeeds,
    one_of_several_concurrent_creates_succeeds,
    every_backend_passes_the_consistency_probe,
    a_recorded_probe_is_not_repeated,
);

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn is_conflict<T>(outcome: &Result<T, Error>) -> bool {
    matches!(outcome, Err(Error::Conflict { .. }))
}

fn is_refused<T>(outcome: &Result<T, Error>) -> bool {
    matches!(outcome, Err(Error::Refused { .. }))
}

async fn content(store: &dyn Store, key: &str) -> Object {
    store.get(key).await.unwrap().unwrap()
}

async fn list(store: &dyn Store, prefix: &str, after: Option<&str>, limit: usize) -> Vec<String> {
    let query = ListQuery {
        prefix: prefix.to_owned(),
        start_after: after.map(str::to_owned),
        limit,
    };
    store
        .list(query)
        .await
        .unwrap()
        .into_iter()
        .map(|listed| listed.key)
        .collect()
}

/// All keys with this prefix, read in pages of this size.
async fn pages(store: &dyn Store, prefix: &str, limit: usize) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    loop {
        let page = list(store, prefix, all.last().map(String::as_str), limit).await;
        assert!(page.len() <= limit);
        let last = page.len() < limit;
        all.extend(page);
        if last {
            return all;
        }
    }
}

async fn put_all(store: &dyn Store, keys: &[String]) {
    for some in keys.chunks(32) {
        for outcome in join_all(some.iter().map(|key| store.put(key, bytes("x")))).await {
            outcome.unwrap();
        }
    }
}
