//! The architecture rules: layers, pure files, third-party crates, file length, and clean text.
//!
//! This test reads the source files as text. It does not link the crate, so it runs within a second. The second half
//! tests the rules themselves.
#![allow(
    clippy::indexing_slicing,
    unreachable_pub,
    reason = "a test may fail loudly"
)]

#[path = "tidy/rules.rs"]
mod rules;
#[path = "tidy/source.rs"]
mod source;

use std::path::{Path, PathBuf};
use std::{fs, process::Command};

use source::Source;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The files that git tracks or would add. Without git, all files except build output.
fn files() -> Vec<PathBuf> {
    let listed = Command::new("git")
        .args([
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ])
        .current_dir(root())
        .output();
    match listed {
        Ok(output) if output.status.success() && !output.stdout.is_empty() => {
            let text = String::from_utf8_lossy(&output.stdout);
            let mut files: Vec<_> = text
                .split('\0')
                .filter(|name| !name.is_empty())
                .map(PathBuf::from)
                .collect();
            // Git also lists deleted files until the deletion is committed.
            files.retain(|file| root().join(file).is_file());
            files
        }
        _ => walk(Path::new("")),
    }
}

fn walk(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder))
        .expect("the tree can be read")
        .flatten()
    {
        let path = folder.join(entry.file_name());
        let name = entry.file_name();
        if ["target", "node_modules", ".git", "leat-data"]
            .iter()
            .any(|skipped| name == *skipped)
        {
            continue;
        }
        if entry.path().is_dir() {
            found.extend(walk(&path));
        } else {
            found.push(path);
        }
    }
    found
}

/// The sources in a folder of a package. Their paths are relative to the package.
fn sources(package: &str, folder: &str) -> Vec<Source> {
    let mut sources = Vec::new();
    for path in walk(&Path::new(package).join(folder)) {
        if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(root().join(&path)).expect("sources are UTF-8");
            let path = path.strip_prefix(package).expect("it is in the package");
            sources.push(Source::new(&path.to_string_lossy(), &text));
        }
    }
    sources.sort_by(|a, b| a.path.cmp(&b.path));
    without_tests(sources)
}

/// Removes files that are compiled for tests only: the modules that are declared as tests, and all modules in them.
fn without_tests(sources: Vec<Source>) -> Vec<Source> {
    let tests: Vec<_> = sources
        .iter()
        .flat_map(|source| source.test_files.clone())
        .collect();
    let folders: Vec<_> = tests.iter().map(|file| file.replace(".rs", "/")).collect();
    sources
        .into_iter()
        .filter(|source| !tests.contains(&source.path))
        .filter(|source| !folders.iter().any(|folder| source.path.starts_with(folder)))
        .collect()
}

#[test]
fn the_source_follows_the_architecture_rules() {
    let mut broken = Vec::new();
    // The client has the same layers as the server, as far as it needs them.
    for package in ["", "integrations/rust/"] {
        let sources = sources(package, "src");
        assert!(sources.len() > 10, "the source files were not found");
        let violations = rules::check(&sources).into_iter();
        broken.extend(violations.map(|violation| format!("{package}{violation}")));
    }
    assert!(
        broken.is_empty(),
        "{} violations:\n{}",
        broken.len(),
        broken.join("\n")
    );
}

#[test]
fn the_engine_tests_share_code_only_through_their_helpers() {
    let sources = sources("", "tests/engine");
    assert!(sources.len() > 10, "the tests were not found");
    let broken: Vec<_> = sources.iter().flat_map(rules::check_engine_test).collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn tracked_files_contain_no_machine_paths_and_no_registry_hosts() {
    let mut broken = Vec::new();
    for path in files() {
        // Files that are not UTF-8 are binary.
        if let Ok(text) = fs::read_to_string(root().join(&path)) {
            broken.extend(rules::check_text(&path.to_string_lossy(), &text));
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// If `include` in `Cargo.toml` lacks an embedded file, the published crate or its tests do not compile.
#[test]
fn the_crate_has_every_file_that_its_source_embeds() {
    let real = |path: &Path| root().join(path).canonicalize().expect("the file exists");
    let manifest = include_str!("../Cargo.toml");
    let list = manifest
        .lines()
        .find(|line| line.starts_with("include = "))
        .expect("a list of files");
    let names = list.split('"').filter_map(|name| name.strip_prefix('/'));
    let included: Vec<_> = names.map(|name| real(Path::new(name))).collect();
    for source in walk(Path::new("src")) {
        let text = fs::read_to_string(root().join(&source)).unwrap_or_default();
        let calls = ["include_str!(", "include_bytes!("]
            .into_iter()
            .flat_map(|call| text.split(call).skip(1));
        for name in calls.filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next())
        {
            let file = real(&source.with_file_name(name));
            assert!(
                included.iter().any(|path| file.starts_with(path)),
                "`include` in Cargo.toml lacks {}",
                file.display()
            );
        }
    }
}

/// Otherwise a stack without subscriptions would pay for them.
#[test]
fn the_resources_for_subscriptions_depend_on_their_condition() {
    let template = fs::read_to_string(root().join("template.yaml")).expect("readable");
    let section = template
        .lines()
        .skip_while(|line| *line != "Resources:")
        .take_while(|line| *line != "Outputs:");
    let lines: Vec<_> = section
        .filter(|line| !line.trim_start().starts_with('#'))
        .collect();
    let is_for_subscriptions = |resource: &&[&str]| {
        ["  Delivery", "  Subscription"]
            .iter()
            .any(|name| resource[0].starts_with(name))
            || resource
                .iter()
                .any(|line| line.contains("Type: AWS::SQS") || line.contains("Type: SQS"))
    };
    let resources: Vec<_> = lines
        .chunk_by(|_, next| next.is_empty() || next.starts_with("   "))
        .filter(is_for_subscriptions)
        .collect();
    assert!(resources.len() >= 6, "the resources were not found");
    for resource in resources {
        assert!(
            resource.contains(&"    Condition: HasSubscriptions"),
            "{}",
            resource[0]
        );
    }
}

/// Contributors find their way by the files and functions that the documents name.
#[test]
fn files_and_functions_in_the_documents_exist() {
    let files: Vec<_> = files()
        .iter()
        .map(|path| format!("/{}", path.display()))
        .collect();
    let code: String = (files.iter().filter(|file| file.ends_with(".rs")))
        .map(|file| fs::read_to_string(root().join(&file[1..])).expect("sources are UTF-8"))
        .collect();
    let mut missing = Vec::new();
    for document in files.iter().filter(|file| file.ends_with(".md")) {
        let text = fs::read_to_string(root().join(&document[1..])).expect("documents are UTF-8");
        for name in text
            .lines()
            .flat_map(|line| line.split('`').skip(1).step_by(2))
        {
            let exists = match name.split_once("::") {
                Some((owner, item)) if owner.starts_with(char::is_uppercase) => {
                    code.contains(&format!("fn {item}(")) || code.contains(&format!("fn {item}<"))
                }
                // A module, or a file with tests.
                Some(_)
                    if name
                        .bytes()
                        .all(|byte| byte.is_ascii_lowercase() || b":_".contains(&byte)) =>
                {
                    let path = name.replace("::", "/");
                    let has = |file: &String| {
                        ["src", "tests", "integrations/rust/src"].iter().any(|top| {
                            [".rs", "/mod.rs", "/main.rs"]
                                .iter()
                                .any(|end| *file == format!("/{top}/{path}{end}"))
                        })
                    };
                    files.iter().any(has)
                }
                None if name.ends_with(".rs") => {
                    files.iter().any(|file| file.ends_with(&format!("/{name}")))
                }
                _ => true,
            };
            if !exists {
                missing.push(format!("{}: `{name}`", &document[1..]));
            }
        }
    }
    assert!(missing.is_empty(), "{}", missing.join("\n"));
}

// Tests of the rules.

fn source(path: &str, code: &str) -> Source {
    Source::new(path, &format!("//! A file.\n{code}"))
}

/// The lines and paths that are found in a file.
fn paths(source: &Source) -> Vec<String> {
    source
        .paths()
        .iter()
        .map(|named| format!("{} {}", named.line, named.segments.join("::")))
        .collect()
}

/// Asserts that there is exactly one violation, at this place, with this text.
#[track_caller]
fn breaks(broken: &[String], place: &str, word: &str) {
    assert_eq!(broken.len(), 1, "{broken:#?}");
    assert!(
        broken[0].starts_with(place) && broken[0].contains(word),
        "{broken:?}"
    );
}

#[test]
fn paths_in_comments_strings_and_tests_are_ignored() {
    let text = r##"//! x
// crate::api::A
/* crate::api::B /* crate::api::C */ crate::api::D */
const A: &str = "crate::api::E \" crate::api::F";
const B: &str = r#"crate::api::G " "#;
const C: char = '"';
const D: char = '\'';
pub(in crate::engine) fn f<'a>(x: &'a str) -> crate::types::T { x }
#[cfg(test)]
mod tests { fn g() { crate::api::H; } }
fn h() { crate::store::S; }
#[cfg(test)]
use crate::api::I;
"##;
    let source = Source::new("src/engine/x.rs", text);
    assert_eq!(paths(&source), ["8 crate::types::T", "11 crate::store::S"]);
}

#[test]
fn test_files_are_not_checked() {
    let kept = without_tests(vec![
        source("src/api/mod.rs", "mod s2;\n#[cfg(test)]\nmod tests;\n"),
        source("src/api/tests.rs", "fn f() { g().unwrap() }\n"),
        source(
            "src/api/s2.rs",
            "#[cfg(test)]\n#[path = \"s2_tests.rs\"]\nmod tests;\n#[cfg(test)]\nmod more;\n",
        ),
        source("src/api/s2_tests.rs", ""),
        source("src/api/s2/more.rs", ""),
        source("src/api/other_tests.rs", ""),
        source("src/lib.rs", "#[cfg(test)]\nmod tests;\n"),
        source("src/tests/mod.rs", "mod fuzz;\n"),
        source("src/tests/fuzz/tree.rs", ""),
        source("src/tests_of_stores.rs", ""),
    ]);
    let kept: Vec<_> = kept.iter().map(|source| source.path.as_str()).collect();
    assert_eq!(
        kept,
        [
            "src/api/mod.rs",
            "src/api/s2.rs",
            "src/api/other_tests.rs",
            "src/lib.rs",
            "src/tests_of_stores.rs"
        ]
    );
}

#[test]
fn use_trees_and_relative_paths_are_resolved() {
    let code = "use crate::{a::{b, c::D as E}, f};\nuse super::{g, self as h};\nuse self::i::J;\nuse super::super::k;\n";
    let source = source("src/api/s2/wire.rs", code);
    let expected = [
        "2 crate::a::b",
        "2 crate::a::c::D",
        "2 crate::f",
        "3 crate::api::s2::g",
        "3 crate::api::s2::self",
        "4 crate::api::s2::wire::i::J",
        "5 crate::api::k",
    ];
    assert_eq!(paths(&source), expected);
}

#[test]
fn imports_of_higher_layers_and_forbidden_imports_are_violations() {
    for (path, code, place, why) in [
        (
            "src/store/mod.rs",
            "\nuse crate::engine::Engine;\n",
            "src/store/mod.rs:3",
            "not a lower layer",
        ),
        (
            "src/types/x.rs",
            "fn f() { crate::runtime::g(); }\n",
            "src/types/x.rs:2",
            "not a lower layer",
        ),
        (
            "src/store/s3/mod.rs",
            "use super::super::service::S;\n",
            "src/store/s3/mod.rs:2",
            "may not import `service`",
        ),
        (
            "src/api/s2/x.rs",
            "use crate::storage::manifest::M;\n",
            "src/api/s2/x.rs:2",
            "service only",
        ),
        (
            "src/api/http/x.rs",
            "use crate::api::s2::wire::W;\n",
            "src/api/http/x.rs:2",
            "may import `api::s2`",
        ),
        (
            "src/api/s2/x.rs",
            "use crate::api::events::erase;\n",
            "src/api/s2/x.rs:2",
            "may import `api::events`",
        ),
        (
            "src/store/mod.rs",
            "use crate::types::{limits, record::R};\n",
            "src/store/mod.rs:2",
            "not records",
        ),
        (
            "src/storage/cas/x.rs",
            "use crate::storage::header_fields::feed_role::FeedRole;\n",
            "src/storage/cas/x.rs:2",
            "commit ids",
        ),
        ("src/helpers.rs", "", "src/helpers.rs:1", "LAYERS"),
    ] {
        breaks(&rules::check_layers(&source(path, code)), place, why);
    }
    let down = source(
        "src/engine/mod.rs",
        "use crate::{storage::key::Key, types::name::StreamName};\n",
    );
    assert_eq!(rules::check_layers(&down), Vec::<String>::new());
}

#[test]
fn an_import_of_a_higher_folder_of_the_append_path_is_a_violation() {
    let check = |file: &str, code: &str| {
        let table = "//! | `writer` | a |\n//! | `commit` | b |\n";
        rules::check_order(
            &[
                source("src/engine/append/mod.rs", table),
                source(&format!("src/engine/append/{file}"), code),
            ],
            "engine::append",
        )
    };
    for code in [
        "use crate::engine::append::writer::Writer;",
        "use crate::engine::append::Writable;",
    ] {
        let place = "src/engine/append/commit/x.rs:2";
        breaks(&check("commit/x.rs", code), place, "below it");
    }
    breaks(&check("x.rs", ""), "src/engine/append/x.rs:1", "table");
    let down = "use crate::engine::{Shared, append::commit::C};\nuse super::Writer;";
    assert_eq!(check("writer/x.rs", down), Vec::<String>::new());
}

#[test]
fn a_crate_outside_its_files_is_a_violation() {
    for (path, code, place, name) in [
        (
            "src/service/mod.rs",
            "\nuse http::StatusCode;\n",
            "src/service/mod.rs:3",
            "`http`",
        ),
        (
            "src/engine/x.rs",
            "fn f() { object_store::path::g(); }\n",
            "src/engine/x.rs:2",
            "`object_store`",
        ),
        (
            "src/store/mod.rs",
            "use std::{env, fmt};\n",
            "src/store/mod.rs:2",
            "`std::env`",
        ),
        (
            "src/engine/x.rs",
            "use std::time::{Duration, SystemTime};\n",
            "src/engine/x.rs:2",
            "SystemTime",
        ),
    ] {
        breaks(&rules::check_confinement(&source(path, code)), place, name);
    }
    let fine = source(
        "src/api/mod.rs",
        "use axum::Router;\nuse tokio::time::sleep;\n",
    );
    assert_eq!(rules::check_confinement(&fine), Vec::<String>::new());
}

#[test]
fn io_clocks_and_async_in_a_pure_file_are_violations() {
    const FILE: &str = "src/types/tail.rs";
    let tree = |code: &str| {
        [
            source(FILE, code),
            source("src/storage/mod.rs", ""),
            source("src/types/name.rs", ""),
        ]
    };
    let line = format!("{FILE}:2");
    breaks(
        &rules::check_purity(&tree("use crate::storage::load;\n")),
        &line,
        "not pure",
    );
    breaks(
        &rules::check_purity(&tree("use std::fs;\n")),
        &line,
        "std::fs",
    );
    breaks(
        &rules::check_purity(&tree("async fn f() {}\n")),
        &line,
        "async",
    );
    breaks(
        &rules::check_purity(&tree("use std::time::Instant;\n")),
        &line,
        "Instant",
    );
    let marked = Source::new("src/engine/plan.rs", "//! Plans (*pure*).\nuse std::fs;\n");
    breaks(
        &rules::check_purity(&[marked]),
        "src/engine/plan.rs:2",
        "std::fs",
    );
    let fine = tree("use crate::types::name::StreamName;\nuse super::tail::Tail;\n");
    assert_eq!(rules::check_purity(&fine), Vec::<String>::new());
}

#[test]
fn an_import_cycle_is_a_violation() {
    let siblings = [
        source("src/engine/a.rs", "use super::b::B;\n"),
        source("src/engine/b.rs", "use super::c::C;\n"),
        source("src/engine/c.rs", "use crate::engine::a::A;\n"),
    ];
    breaks(
        &rules::check_cycles(&siblings),
        "src/engine/a.rs:2",
        "a -> b -> c -> a",
    );
    let modules = [
        source("src/engine/a.rs", "use crate::storage::K;\n"),
        source("src/storage/mod.rs", "use crate::engine::a::A;\n"),
    ];
    breaks(
        &rules::check_cycles(&modules),
        "src/engine/a.rs:2",
        "engine -> storage -> engine",
    );
    let parent = [
        source("src/engine/mod.rs", "use self::a::A;\n"),
        source("src/engine/a.rs", "use super::E;\n"),
    ];
    assert_eq!(rules::check_cycles(&parent), Vec::<String>::new());
}

#[test]
fn missing_headlines_long_files_and_unfinished_work_are_violations() {
    let bare = Source::new("src/types/x.rs", "use std::fmt;\n");
    breaks(&rules::check_shape(&bare), "src/types/x.rs:1", "//!");
    let long = source(
        "src/types/x.rs",
        &"const A: u8 = 0;\n// Why.\n\n".repeat(601),
    );
    breaks(
        &rules::check_shape(&long),
        "src/types/x.rs:1",
        "has 601 lines",
    );
    let tested = source(
        "src/types/x.rs",
        &format!("#[cfg(test)]\nmod tests {{\n{}}}\n", "\n".repeat(500)),
    );
    assert_eq!(rules::check_shape(&tested), Vec::<String>::new());
    let mark = source(
        "src/types/x.rs",
        &format!("// {}: later\n", concat!("TO", "DO")),
    );
    breaks(
        &rules::check_shape(&mark),
        "src/types/x.rs:2",
        "finish the work",
    );
}

#[test]
fn sharing_code_between_engine_tests_is_a_violation() {
    for code in [
        "pub(crate) fn f() {}",
        "impl Process { pub(crate) fn f() {} }",
        "use super::*;",
    ] {
        let test = source("tests/engine/feeds/x.rs", code);
        breaks(
            &rules::check_engine_test(&test),
            "tests/engine/feeds/x.rs:2",
            "helpers",
        );
        let helper = source("tests/engine/helpers/x.rs", code);
        assert_eq!(rules::check_engine_test(&helper), Vec::<String>::new());
    }
}

#[test]
fn machine_paths_and_registry_hosts_are_violations() {
    let path = format!("see {}{}", "/wo", "rk/x");
    breaks(
        &rules::check_text("README.md", &path),
        "README.md:1",
        "machine",
    );
    let host = format!("a\nhttps://{}.{}/x\n", "py\u{70}i", "org");
    breaks(&rules::check_text("a.toml", &host), "a.toml:2", "registry");
    let relative = format!("a{}rk/b", "/wo");
    assert_eq!(
        rules::check_text("README.md", &relative),
        Vec::<String>::new()
    );
    assert_eq!(rules::check_text("Cargo.lock", &host), Vec::<String>::new());
}
