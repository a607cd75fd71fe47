//! The architecture rules. Each function returns the violations as `file:line: rule`.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{Named, Source};

/// Maximum lines of code in a file, without blank lines, comments and tests.
const FILE_LINES_MAX: usize = 600;

/// The layers from top to bottom. A module may import modules of lower layers only. A file belongs to the longest of these
/// paths that contains it.
const LAYERS: &[&[&str]] = &[
    &["main", "lib"],
    &["cli"],
    &["library"],
    &["serve", "lambda"],
    &["process"],
    &["api", "client"],
    &["sweeper", "backup"],
    &["service"],
    &[
        "service::subscriptions",
        "service::details",
        "service::owners",
        "service::restore",
        "service::transfer",
    ],
    &["service::events"],
    &["service::s2", "service::durable", "service::usage"],
    &["service::feed"],
    &[
        "service::lifecycle",
        "service::access_tokens",
        "service::read_back",
        "service::readiness",
    ],
    &["service::context"],
    &["service::error"],
    &["engine"],
    &["storage"],
    &["store"],
    &["runtime"],
    &["types"],
];

/// Modules of lower layers, and siblings, that a module may not import: importer, imported, reason.
const FORBIDDEN: [(&str, &str, &str); 8] = [
    ("api", "engine", "the API uses the service only"),
    ("api", "storage", "the API uses the service only"),
    ("api", "store", "the API uses the service only"),
    (
        "service::s2",
        "service::durable",
        "the two kinds of streams are independent",
    ),
    (
        "service::durable",
        "service::s2",
        "the two kinds of streams are independent",
    ),
    ("store", "types::stream", "a store has objects, not streams"),
    ("store", "types::record", "a store has objects, not records"),
    (
        "store",
        "types::config",
        "a store has objects, not configurations of streams",
    ),
];

/// The commit protocol, which works for any document.
const CAS: &str = "storage::cas";
/// All that the commit protocol may import, so that it knows nothing of streams, feeds, events or erasures.
const CAS_IMPORTS: [&str; 9] = [
    CAS,
    "storage::Error",
    "storage::frame",
    "store",
    "runtime",
    "types::id::CommitId",
    "types::id::Incarnation",
    "types::limits",
    "types::time",
];

/// What a module with an ordered table defines itself, for all its children.
const SHARED_ITEMS: [&str; 4] = [
    "backup::Backup",
    "backup::Error",
    "backup::Mode",
    "backup::Result",
];

/// The modules with routes. Only `api/mod.rs` imports them, so that they are independent.
const APIS: [&str; 6] = [
    "api::durable",
    "api::events",
    "api::feed",
    "api::protection",
    "api::s2",
    "api::subscriptions",
];

/// Imports of impure modules that a pure file may have.
const PURE_EXCEPTIONS: [(&str, &str); 9] = [
    ("src/lambda/event.rs", "api::MalformedRequest"),
    // These files report the failures whose details they keep from clients.
    ("src/api/durable/error.rs", "api::http::failure"),
    ("src/api/http/error.rs", "api::http::failure"),
    ("src/api/v1/error.rs", "api::http::failure"),
    // These files map the errors of other layers to responses.
    ("src/api/v1/error.rs", "service"),
    ("src/api/v1/error.rs", "api::http::request::body::BodyError"),
    ("src/api/durable/error.rs", "service"),
    (
        "src/api/durable/error.rs",
        "api::http::request::body::BodyError",
    ),
    (
        "src/api/durable/respond.rs",
        "service::durable::StreamProperties",
    ),
];

/// Crates and modules that a pure file may not use, and the one file that may.
const IMPURE: [(&str, &str); 11] = [
    ("tokio", "src/types/time.rs"),
    ("futures", ""),
    ("std::fs", ""),
    ("std::net", ""),
    ("std::env", ""),
    ("std::thread", ""),
    ("std::process", ""),
    ("std::time::Instant", "src/types/time.rs"),
    ("std::time::SystemTime", "src/types/time.rs"),
    ("std::sync::Mutex", ""),
    ("parking_lot", ""),
];

/// Third-party crates and parts of `std`, and the only files that may use them.
const CONFINED: [(&str, &[&str]); 41] = [
    (
        "axum",
        &[
            "src/api/*",
            "src/serve*",
            "src/client/connection.rs",
            "src/library/mod.rs",
            "src/library/typed/stream.rs",
            "src/library/reactions/route.rs",
            "src/library/testing/receiver.rs",
            "src/lambda*",
        ],
    ),
    (
        "http",
        &[
            "src/client/*",
            "src/api/*",
            "src/serve*",
            "src/lambda*",
            "src/library/*",
            "src/runtime/proxy.rs",
            "src/store/*",
        ],
    ),
    (
        "http_body",
        &[
            "src/api/*",
            "src/serve*",
            "src/lambda*",
            "src/library/reactions/*",
            "src/store/transport/silence.rs",
        ],
    ),
    (
        "http_body_util",
        &[
            "src/api/*",
            "src/serve*",
            "src/lambda*",
            "src/library/reactions/webhook.rs",
            "src/store/transport/sockets.rs",
        ],
    ),
    (
        "tower",
        &[
            "src/client/connection.rs",
            "src/store/transport/sockets.rs",
            "src/api/*",
            "src/serve*",
            "src/lambda*",
        ],
    ),
    ("hyper", &["src/serve*"]),
    ("socket2", &["src/serve*"]),
    (
        "hyper_util",
        &[
            "src/serve*",
            "src/lambda/runtime.rs",
            "src/runtime/proxy.rs",
        ],
    ),
    ("tokio_rustls", &["src/serve*"]),
    ("rustls", &["src/serve*", "src/runtime/crypto.rs"]),
    (
        "reqwest",
        &[
            "src/store/*",
            "src/api/http/forward/*",
            "src/api/subscriptions/webhooks/*",
            "src/serve/mod.rs",
            "src/runtime/telemetry/traces.rs",
            "src/client/*",
        ],
    ),
    ("opentelemetry", &["src/runtime/telemetry/traces.rs"]),
    ("opentelemetry_http", &["src/runtime/telemetry/traces.rs"]),
    ("opentelemetry_otlp", &["src/runtime/telemetry/traces.rs"]),
    ("opentelemetry_sdk", &["src/runtime/telemetry/traces.rs"]),
    (
        "tracing_opentelemetry",
        &["src/runtime/telemetry/traces.rs"],
    ),
    ("object_store", &["src/store/*"]),
    ("lambda_runtime", &["src/lambda*"]),
    (
        "aws_config",
        &[
            "src/store/aws/mod.rs",
            "src/store/aws/profile_check.rs",
            "src/store/aws/profile_keys.rs",
            "src/store/aws/proxied_credentials.rs",
            "src/store/aws/role_credentials.rs",
        ],
    ),
    ("aws_credential_types", &["src/store/*"]),
    ("aws_smithy_http_client", &["src/store/aws/mod.rs"]),
    ("aws_types", &["src/store/*"]),
    ("aws_sdk_s3", &["src/cli/setup/*", "src/store/*"]),
    ("aws_sdk_sqs", &["src/store/queue.rs"]),
    ("subtle", &["src/api/http/security/root_token.rs"]),
    ("md5", &["src/cli/setup/*"]),
    (
        "prost",
        &[
            "src/api/s2/wire/proto.rs",
            "src/storage/*",
            "src/types/record.rs",
        ],
    ),
    ("clap", &["src/cli/*"]),
    // `CheckedStores::service` passes the URLs for the safety checks. The other two files build services that reach none.
    (
        "Service::new",
        &[
            "src/process/stores.rs",
            "src/cli/repair/work.rs",
            "src/cli/backup/mod.rs",
        ],
    ),
    // A program that uses the library chooses its own allocator.
    ("tikv_jemallocator", &["src/main.rs"]),
    (
        "rlimit",
        &["src/serve/limits.rs", "src/store/transport/sockets.rs"],
    ),
    ("tracing_subscriber", &["src/runtime/telemetry*"]),
    (
        "metrics_exporter_prometheus",
        &[
            "src/runtime/telemetry/exporter.rs",
            "src/runtime/telemetry/mod.rs",
            "src/cli/serve/mod.rs",
            "src/api/*",
        ],
    ),
    // The local folder backend needs hashes for its locks, and servers need them to distribute streams and to name prefixes.
    (
        "blake3",
        &[
            "src/storage/key.rs",
            "src/types/hash.rs",
            "src/store/local/*",
            "src/service/s2/encryption.rs",
            "src/api/http/forward/mod.rs",
            "src/api/http/security/namespace.rs",
        ],
    ),
    ("aegis", &["src/service/s2/encryption.rs"]),
    ("aes_gcm", &["src/service/s2/encryption.rs"]),
    (
        "zeroize",
        &["src/service/s2/encryption.rs", "src/types/encryption.rs"],
    ),
    ("getrandom", &["src/types/id.rs"]),
    (
        "std::env",
        &[
            "src/cli/mod.rs",
            "src/cli/environment.rs",
            "src/process/checker.rs",
            "src/runtime/executable.rs",
            "src/runtime/proxy.rs",
            "src/store/aws/profile_check.rs",
            "src/store/aws/proxied_credentials.rs",
        ],
    ),
    ("std::time::SystemTime", &["src/types/time.rs"]),
    ("std::process", &["src/cli/*", "src/main.rs"]),
];

/// Whether a path equals a pattern, which may end in `*`.
fn matches(path: &str, pattern: &str) -> bool {
    pattern
        .strip_suffix('*')
        .map_or(path == pattern, |prefix| path.starts_with(prefix))
}

/// Whether a file must not have I/O, a clock or async. The first line of such a file says so.
fn is_pure(source: &Source) -> bool {
    source.path.starts_with("src/types/")
        || source
            .text
            .lines()
            .next()
            .is_some_and(|line| line.contains("(*pure*)"))
}

/// Whether a path is `what` or an item in it.
fn names(segments: &[String], what: &str) -> bool {
    let mut segments = segments.iter();
    what.split("::")
        .all(|part| segments.next().is_some_and(|segment| segment == part))
}

/// The layer of a module or item: its position from the top, and its name.
fn layer(path: &[String]) -> Option<(usize, &'static str)> {
    let layers = LAYERS
        .iter()
        .enumerate()
        .flat_map(|(level, all)| all.iter().map(move |name| (level, *name)));
    layers
        .filter(|(_, name)| names(path, name))
        .max_by_key(|(_, name)| name.len())
}

/// The paths to items of this crate, without the leading `crate`.
fn own_paths(source: &Source) -> Vec<Named> {
    let inside = |mut named: Named| {
        (named.segments.first()? == "crate").then(|| {
            named.segments.remove(0);
            named
        })
    };
    source.paths().into_iter().filter_map(inside).collect()
}

/// Runs every rule.
pub fn check(sources: &[Source]) -> Vec<String> {
    let mut broken = Vec::new();
    for source in sources {
        broken.extend(check_shape(source));
        broken.extend(check_layers(source));
        broken.extend(check_confinement(source));
    }
    broken.extend(check_purity(sources));
    broken.extend(check_cycles(sources));
    broken.extend(check_order(sources, "backup"));
    broken.extend(check_order(sources, "engine"));
    broken.extend(check_order(sources, "engine::append"));
    broken
}

/// Checks the first line, the length, and marks of unfinished work.
pub fn check_shape(source: &Source) -> Vec<String> {
    let mut broken = Vec::new();
    let path = &source.path;
    if !source.text.starts_with("//! ") {
        broken.push(format!(
            "{path}:1: the first line must be a `//!` comment that names the content of the file"
        ));
    }
    let lines = source.code().len();
    if lines > FILE_LINES_MAX {
        broken.push(format!(
            "{path}:1: the file has {lines} lines of code without tests and comments; {FILE_LINES_MAX} are allowed"
        ));
    }
    for (index, line) in source.text.lines().enumerate() {
        for mark in ["TODO", "FIXME", "XXX"] {
            if line.contains(mark) {
                broken.push(format!(
                    "{path}:{}: finish the work that `{mark}` marks, or open an issue for it",
                    index + 1
                ));
            }
        }
    }
    broken
}

/// Checks that a module imports lower layers only, and nothing that is forbidden to it.
pub fn check_layers(source: &Source) -> Vec<String> {
    let mut broken = Vec::new();
    let path = &source.path;
    let module = if source.module.is_empty() {
        vec![source.top().to_owned()]
    } else {
        source.module.clone()
    };
    let Some((level, own)) = layer(&module) else {
        return vec![format!(
            "{path}:1: add the module `{}` to LAYERS in tests/tidy/rules.rs",
            source.top()
        )];
    };
    for named in own_paths(source) {
        let line = named.line;
        if let Some((target_level, target)) = layer(&named.segments)
            && target != own
            && target_level <= level
        {
            broken.push(format!(
                "{path}:{line}: `{own}` may not import `{target}`, which is not a lower layer"
            ));
        }
        for api in APIS {
            if names(&named.segments, api) && !names(&module, api) && module != ["api"] {
                broken.push(format!(
                    "{path}:{line}: only `api/mod.rs` may import `{api}`: move what is shared to `api::http` or `api::v1`"
                ));
            }
        }
        if names(&module, CAS) && !CAS_IMPORTS.iter().any(|it| names(&named.segments, it)) {
            broken.push(format!(
                "{path}:{line}: `{CAS}` knows only versions, incarnations, states and commit ids: put the rest into `storage::header`"
            ));
        }
        for (importer, imported, reason) in FORBIDDEN {
            if names(&source.module, importer) && names(&named.segments, imported) {
                broken.push(format!(
                    "{path}:{line}: `{importer}` may not import `{imported}`: {reason}"
                ));
            }
        }
    }
    broken
}

/// Checks that each child of a module imports only those below it in the table of that module's comment.
pub fn check_order(sources: &[Source], module: &str) -> Vec<String> {
    let map_path = format!("src/{}/mod.rs", module.replace("::", "/"));
    let depth = module.split("::").count();
    let map = sources.iter().filter(|source| source.path == map_path);
    let folders: Vec<_> = map
        .flat_map(|source| source.text.lines())
        .filter_map(|line| line.strip_prefix("//! | `")?.split('`').next())
        .collect();
    let row = |path: &[String]| {
        let folder = path.get(depth).filter(|_| names(path, module))?;
        folders.iter().position(|listed| listed == folder)
    };
    let mut broken = Vec::new();
    for source in sources {
        let path = &source.path;
        if !names(&source.module, module) || *path == map_path {
            continue;
        }
        let Some(own) = row(&source.module) else {
            broken.push(format!(
                "{path}:1: add its folder to the table in {map_path}"
            ));
            continue;
        };
        for named in own_paths(source) {
            let is_shared = SHARED_ITEMS.iter().any(|it| names(&named.segments, it));
            // An item that the module re-exports has no row, and could come from any folder.
            if names(&named.segments, module) && !is_shared && row(&named.segments) < Some(own) {
                broken.push(format!(
                    "{path}:{}: `{}` may import only from the folders below it in {map_path}",
                    named.line, folders[own]
                ));
            }
        }
    }
    broken
}

/// Checks that each third-party crate is used in its files only.
pub fn check_confinement(source: &Source) -> Vec<String> {
    let mut broken = Vec::new();
    for named in source.paths() {
        for (what, places) in CONFINED {
            if names(&named.segments, what)
                && !places.iter().any(|place| matches(&source.path, place))
            {
                let places = places.join(", ");
                broken.push(format!(
                    "{}:{}: `{what}` may be used in {places} only",
                    source.path, named.line
                ));
            }
        }
    }
    broken
}

/// Checks that pure files import pure files only, and use no I/O, clock or async.
pub fn check_purity(sources: &[Source]) -> Vec<String> {
    let mut broken = Vec::new();
    for source in sources.iter().filter(|source| is_pure(source)) {
        let path = &source.path;
        for named in own_paths(source) {
            let Some(target) = target(sources, &named.segments) else {
                continue;
            };
            let allowed = target.path == *path
                || is_pure(target)
                || PURE_EXCEPTIONS
                    .iter()
                    .any(|(who, whom)| who == path && names(&named.segments, whom));
            if !allowed {
                let line = named.line;
                broken.push(format!(
                    "{path}:{line}: a pure file may not import {}, which is not pure",
                    target.path
                ));
            }
        }
        for named in source.paths() {
            for (what, exception) in IMPURE {
                if names(&named.segments, what) && path != exception {
                    broken.push(format!(
                        "{path}:{}: a pure file may not use `{what}`",
                        named.line
                    ));
                }
            }
        }
        for token in source
            .tokens
            .iter()
            .filter(|token| matches!(token.text.as_str(), "async" | "await"))
        {
            broken.push(format!(
                "{path}:{}: a pure file may not be async",
                token.line
            ));
        }
    }
    broken
}

/// The file of the module that contains an item.
fn target<'a>(sources: &'a [Source], segments: &[String]) -> Option<&'a Source> {
    (1..=segments.len()).rev().find_map(|length| {
        sources
            .iter()
            .find(|source| source.module == segments[..length])
    })
}

/// The first import for each pair of modules.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// Finds import cycles between top-level modules, and between the files of each folder.
pub fn check_cycles(sources: &[Source]) -> Vec<String> {
    let mut graphs: BTreeMap<String, Graph> = BTreeMap::new();
    for source in sources {
        for named in own_paths(source) {
            let Some(target) = target(sources, &named.segments) else {
                continue;
            };
            let common = source
                .module
                .iter()
                .zip(&target.module)
                .take_while(|(a, b)| a == b)
                .count();
            let (Some(from), Some(to)) = (source.module.get(common), target.module.get(common))
            else {
                // A parent and its child may import each other.
                continue;
            };
            let place = format!("{}:{}", source.path, named.line);
            let folder = source.module[..common].join("::");
            let edges = graphs
                .entry(folder)
                .or_default()
                .entry(from.to_owned())
                .or_default();
            edges.entry(to.to_owned()).or_insert(place);
        }
    }
    let mut broken = Vec::new();
    for (folder, graph) in &graphs {
        if let Some(cycle) = find_cycle(graph) {
            let places: Vec<_> = cycle
                .windows(2)
                .filter_map(|pair| graph.get(&pair[0])?.get(&pair[1]).cloned())
                .collect();
            let place = places.first().cloned().unwrap_or_default();
            let within = if folder.is_empty() {
                "the crate"
            } else {
                folder
            };
            let places = places.join(", ");
            broken.push(format!(
                "{place}: import cycle in {within}: {} ({places})",
                cycle.join(" -> ")
            ));
        }
    }
    broken
}

fn find_cycle(graph: &Graph) -> Option<Vec<String>> {
    let mut done = BTreeSet::new();
    graph
        .keys()
        .find_map(|start| visit(graph, start, &mut Vec::new(), &mut done))
}

fn visit(
    graph: &Graph,
    node: &str,
    trail: &mut Vec<String>,
    done: &mut BTreeSet<String>,
) -> Option<Vec<String>> {
    if let Some(start) = trail.iter().position(|seen| seen == node) {
        let mut cycle = trail[start..].to_vec();
        cycle.push(node.to_owned());
        return Some(cycle);
    }
    if !done.insert(node.to_owned()) {
        return None;
    }
    trail.push(node.to_owned());
    let found = graph.get(node).and_then(|edges| {
        edges
            .keys()
            .find_map(|next| visit(graph, next, trail, done))
    });
    trail.pop();
    found
}

/// Texts that no tracked file may contain. They are written in pieces here, because this file is tracked too.
fn unwanted() -> Vec<(String, &'static str)> {
    let mut unwanted = Vec::new();
    for folder in ["work", "root", "tmp", "home"] {
        unwanted.push((
            format!("/{folder}/"),
            "paths of one machine are not allowed",
        ));
    }
    for (host, end) in [
        ("crates", "io"),
        ("registry.npmjs", "org"),
        ("npmjs", "com"),
        ("pypi", "org"),
        ("pythonhosted", "org"),
        ("deb.debian", "org"),
    ] {
        unwanted.push((
            format!("{host}.{end}"),
            "names of registry hosts are not allowed",
        ));
    }
    unwanted
}

/// Finds paths of one machine and names of registry hosts in a text file.
pub fn check_text(path: &str, text: &str) -> Vec<String> {
    if path.rsplit('/').next() == Some("Cargo.lock") {
        // Cargo writes the address of its index into this file.
        return Vec::new();
    }
    let unwanted = unwanted();
    let mut broken = Vec::new();
    for (index, line) in text.lines().enumerate() {
        for (what, rule) in &unwanted {
            if line
                .match_indices(what.as_str())
                .any(|(at, _)| !what.starts_with('/') || begins(line, at))
            {
                broken.push(format!("{path}:{}: {rule}", index + 1));
            }
        }
    }
    broken
}

/// Whether the path at `at` is absolute, and not the end of a longer path.
fn begins(line: &str, at: usize) -> bool {
    let before = line[..at].chars().next_back().unwrap_or(' ');
    !before.is_alphanumeric() && !matches!(before, '_' | '-' | '.' | '}')
}

/// A file of engine tests exports nothing and takes nothing from its parent module, so tests cannot import each other.
pub fn check_engine_test(source: &Source) -> Vec<String> {
    // The files of the simulation are the parts of one test.
    let shared = ["tests/engine/helpers/", "tests/engine/simulation/"];
    if shared.iter().any(|folder| source.path.starts_with(folder)) {
        return Vec::new();
    }
    source
        .tokens
        .iter()
        .filter(|token| matches!(token.text.as_str(), "pub" | "super"))
        .map(|token| {
            format!(
                "{}:{}: `{}` shares code between tests; move that code to tests/engine/helpers",
                source.path, token.line, token.text
            )
        })
        .collect()
}
