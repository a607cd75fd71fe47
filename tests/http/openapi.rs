//! The OpenAPI document has exactly the routes of the server. `tests/support/openapi.rs` checks it in all other tests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::support::client::Client;
use crate::support::openapi::document;

/// The paths in all calls of `Router::route` in a folder.
fn routes(folder: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            routes(&path, found);
        } else if path.extension().is_some_and(|end| end == "rs") && !path.ends_with("tests.rs") {
            let source = fs::read_to_string(path).unwrap();
            let calls = source.split(".route(").skip(1).map(str::trim_start);
            let paths = calls.filter_map(|call| call.strip_prefix('"')?.split('"').next());
            found.extend(paths.map(|path| path.replace("{*", "{")));
        }
    }
}

#[tokio::test]
async fn the_document_has_all_paths_and_methods_and_no_others() {
    let mut expected = BTreeSet::from(["/".to_owned()]);
    routes(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("src/api"),
        &mut expected,
    );
    assert_eq!(document()["info"]["version"], env!("CARGO_PKG_VERSION"));
    let documented = document()["paths"].as_object().unwrap();
    assert_eq!(
        documented.keys().cloned().collect::<BTreeSet<_>>(),
        expected
    );

    let client = Client::bare();
    let mut differing = BTreeMap::new();
    for (path, item) in documented {
        let allowed = client
            .root("BREW", &path.replace(['{', '}'], ""))
            .send()
            .await
            .is(405)
            .header("allow");
        // Every path with `GET` also supports `HEAD`.
        let served: BTreeSet<_> = allowed
            .split(',')
            .map(|method| method.trim().to_lowercase())
            .filter(|method| method != "head")
            .collect();
        let known = ["get", "put", "post", "patch", "delete"].map(str::to_owned);
        let known: BTreeSet<_> = known
            .into_iter()
            .filter(|method| item.get(method).is_some())
            .collect();
        if served != known {
            differing.insert(path, (served, known));
        }
    }
    assert!(
        differing.is_empty(),
        "served and documented methods differ: {differing:?}"
    );
}
