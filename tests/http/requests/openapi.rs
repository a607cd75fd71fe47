//! The OpenAPI document has exactly the routes of the server, and suits the generators of clients.
//! `tests/support/openapi.rs` checks it in all other tests.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde_json::Value;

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

/// Why a node of the document would break generated clients. `.ci/nightly generated` runs such clients.
fn problem_for_generators(node: &Value) -> Option<&'static str> {
    let types = node["type"]
        .as_array()
        .map_or(std::slice::from_ref(&node["type"]), Vec::as_slice);
    let has_type = |name: &str| types.iter().any(|own| own == name);
    let fits_32_bits = node["maximum"]
        .as_i64()
        .is_some_and(|maximum| i32::try_from(maximum).is_ok());
    let is_parameter = node["in"].is_string() && node["type"] != "apiKey";
    let schema_default = node.get("type").and(node.get("default"));
    let rules = [
        (
            has_type("integer") && !fits_32_bits && node["format"] != "int64",
            "an integer without `format: int64` gets 32 bits",
        ),
        (
            schema_default.is_some_and(|default| default != false || node["type"] != "boolean")
                || is_parameter && node["schema"].get("default").is_some(),
            "clients send a `default` as if their caller had set it: move it into the description",
        ),
        (
            node.get("oneOf").is_some()
                || node["anyOf"].as_array().is_some_and(|variants| {
                    variants
                        .iter()
                        .filter(|variant| variant["type"] != "null")
                        .count()
                        > 1
                }),
            "Java cannot tell the variants of a union apart: use one object with optional fields",
        ),
        (
            is_parameter && node.get("schema").is_none(),
            "a parameter needs a `schema`",
        ),
        (
            types.iter().filter(|name| *name != "null").count() > 1,
            "a list of types loses its `format` and `items`: use one type, or none",
        ),
        (
            node.get("*/*").is_some() && node.as_object().unwrap().len() == 1,
            "Python needs a specific media type beside `*/*`",
        ),
    ];
    rules
        .into_iter()
        .find_map(|(is_broken, why)| is_broken.then_some(why))
}

fn assert_suits_generators(node: &Value, path: &str) {
    assert_eq!(problem_for_generators(node), None, "{path}");
    for (name, field) in node.as_object().into_iter().flatten() {
        assert_suits_generators(field, &format!("{path}.{name}"));
    }
    for (index, item) in node.as_array().into_iter().flatten().enumerate() {
        assert_suits_generators(item, &format!("{path}[{index}]"));
    }
}

#[test]
fn the_document_avoids_what_generators_get_wrong() {
    assert_suits_generators(document(), "");
    let aliases = include_str!("../../../docs/openapi.yaml")
        .matches(": *")
        .count();
    assert!(
        aliases <= 50,
        "OpenAPI Generator refuses {aliases} aliases of YAML"
    );
}

#[test]
fn a_schema_that_extends_another_has_all_its_fields() {
    let fields = |name: &str| {
        document()["components"]["schemas"][name]["properties"]
            .as_object()
            .unwrap()
    };
    for (base, extended) in [
        ("EventPage", "QueriedEvents"),
        ("Event", "DeliveredEvent"),
        ("RecordBatch", "EventBatch"),
    ] {
        for name in fields(base).keys() {
            assert!(fields(extended).contains_key(name), "{extended}.{name}");
        }
    }
}
