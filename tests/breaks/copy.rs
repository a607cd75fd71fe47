//! Builds tests in a copy of the crate, in which a variable of the environment switches on one break.

use std::cmp::Reverse;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::list::Break;
use crate::root;

/// The variable with the name of the break. Tests pass no variable that begins with `LEAT_` on to their servers.
pub(crate) const SWITCH: &str = "DELIBERATE_BREAK";
/// Cargo would store the artefacts of a copy with the same name in the place of those of the original.
const PACKAGE: &str = "leat-with-breaks";
/// The same for the client crate.
const CLIENT_PACKAGE: &str = "leat-events-with-breaks";
/// What the crates and their tests are built from, apart from the files that they include.
const SOURCES: [&str; 8] = [
    "Cargo.toml",
    "Cargo.lock",
    "src",
    "integrations/rust/Cargo.toml",
    "integrations/rust/src",
    "tests/engine",
    "tests/servers",
    "tests/support",
];

/// How the copy is compiled.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Build {
    /// Only what has changed is compiled again. That suits a few breaks.
    Incremental,
    /// The build takes longer, and the seeds are several times as fast.
    Optimised,
}

/// Returns the path of the executable for a folder below `tests`. It shares the compiled dependencies with the other tests.
pub(crate) fn build(suite: &str, breaks: &[Break], build: Build) -> PathBuf {
    let copy = Path::new(env!("CARGO_TARGET_TMPDIR")).join("breaks");
    for source in SOURCES {
        copy_changed(Path::new(source), &copy, breaks);
    }
    let mut cargo = Command::new(env!("CARGO"));
    // Cargo sets these for a test. A build script that watches them would run again.
    for (name, _) in std::env::vars() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
        {
            cargo.env_remove(name);
        }
    }
    if build == Build::Optimised {
        for package in [PACKAGE, CLIENT_PACKAGE] {
            let profile = format!("--config=profile.dev.package.{package}");
            cargo
                .arg(format!("{profile}.opt-level=1"))
                // One unit takes a quarter of the CPU time of many.
                .arg(format!("{profile}.codegen-units=1"));
        }
        cargo.env("CARGO_INCREMENTAL", "0");
    }
    let built = cargo
        .args([
            "test",
            "--no-run",
            "--test",
            suite,
            "--message-format=json-render-diagnostics",
        ])
        .arg("--manifest-path")
        .arg(copy.join("Cargo.toml"))
        .arg("--target-dir")
        .arg(
            Path::new(env!("CARGO_TARGET_TMPDIR"))
                .parent()
                .expect("it lies in the target folder"),
        )
        .stderr(Stdio::inherit())
        .output()
        .expect("cargo starts");
    assert!(
        built.status.success(),
        "the copy in {} cannot be built",
        copy.display()
    );
    let messages =
        serde_json::Deserializer::from_slice(&built.stdout).into_iter::<serde_json::Value>();
    messages
        .flatten()
        .filter(|it| it["target"]["name"] == suite)
        .find_map(|it| it["executable"].as_str().map(PathBuf::from))
        .expect("an executable")
}

/// Copies a file or folder. Files that are up to date keep their time, so that cargo does not build them again.
fn copy_changed(path: &Path, copy: &Path, breaks: &[Break]) {
    if let Ok(entries) = fs::read_dir(root().join(path)) {
        for old in fs::read_dir(copy.join(path))
            .into_iter()
            .flatten()
            .flatten()
        {
            if !root().join(path).join(old.file_name()).exists() {
                fs::remove_file(old.path())
                    .or_else(|_| fs::remove_dir_all(old.path()))
                    .expect("removed");
            }
        }
        for entry in entries {
            copy_changed(&path.join(entry.expect("listed").file_name()), copy, breaks);
        }
    } else {
        let content = match String::from_utf8(fs::read(root().join(path)).expect("readable")) {
            Ok(text) => {
                let text = with_switches(path, text, breaks);
                let text = with_original_includes(path, text);
                adapt(path, &text, breaks).into_bytes()
            }
            Err(binary) => binary.into_bytes(),
        };
        let target = copy.join(path);
        if fs::read(&target).ok().as_ref() != Some(&content) {
            fs::create_dir_all(target.parent().expect("a folder")).expect("created");
            fs::write(target, content).expect("written");
        }
    }
}

/// Makes each old expression the `else` of a switch. It may contain others.
pub(crate) fn with_switches(path: &Path, mut text: String, breaks: &[Break]) -> String {
    let mut insertions = Vec::new();
    for Break { name, edits, .. } in breaks {
        for edit in edits.iter().filter(|edit| *path == *edit.file) {
            let old = edit.find().unwrap_or_else(|why| panic!("{name}: {why}"));
            let switch = format!("(if crate::is_broken({name:?}) {{ {} }} else {{ ", edit.new);
            insertions.extend([
                (old.start, old.len(), switch),
                (old.end, 0, " })".to_owned()),
            ]);
        }
    }
    insertions.sort_by_key(|(at, length, _)| (Reverse(*at), *length));
    for (at, _, inserted) in insertions {
        text.insert_str(at, &inserted);
    }
    text
}

/// Lets a source include the files of the original, so that the copy needs none of them.
fn with_original_includes(path: &Path, mut text: String) -> String {
    let folder = root().join(path.parent().expect("a folder"));
    let folder = folder.to_string_lossy();
    for start in ["include_str!(\"", "include_bytes!(\""] {
        text = text.replace(start, &format!("{start}{}/", folder.escape_default()));
    }
    text
}

/// Renames the packages and the binary, adds the switch, and leaves out the engine tests that no break names, which take long to build.
fn adapt(path: &Path, text: &str, breaks: &[Break]) -> String {
    let text = text.replace("BIN_EXE_leat", &format!("BIN_EXE_{PACKAGE}"));
    let renamed = || {
        text.replace(env!("CARGO_PKG_NAME"), PACKAGE)
            .replace("leat-events", CLIENT_PACKAGE)
    };
    let disable = |text: String, test: &str| text.replace(test, &format!("#[cfg(any())] {test}"));
    match path.to_str() {
        Some("Cargo.lock") => renamed(),
        // The copy lies inside the original's workspace, so it needs one of its own.
        Some("Cargo.toml") => {
            plain_manifest(&renamed().replace("shop.opt-level = 0\n", "")) + "\n[workspace]\n"
        }
        Some("integrations/rust/Cargo.toml") => {
            plain_manifest(&renamed()) + "\n[lib]\nname = \"leat_events\"\n"
        }
        Some("src/lib.rs" | "integrations/rust/src/lib.rs") => format!(
            "{text}\nfn is_broken(name: &str) -> bool {{\n    use std::sync::LazyLock;\n    \
             static NAME: LazyLock<String> = LazyLock::new(|| std::env::var({SWITCH:?}).unwrap_or_default());\n    \
             *NAME == name\n}}\n"
        ),
        _ if has_only_other_tests(path, breaks) => {
            ["#[test]", "#[tokio::test", "#[apply(simulated_test!)]"]
                .into_iter()
                .fold(text, disable)
        }
        _ => text,
    }
}

/// A manifest without its further targets, its lints and its workspace.
fn plain_manifest(text: &str) -> String {
    let is_needed = |table: &&str| {
        !table.contains("[[") && !table.starts_with("[lints") && !table.starts_with("[workspace")
    };
    let tables: Vec<_> = text.split("\n\n").filter(is_needed).collect();
    tables.join("\n\n") + "\n\n[lints.rust]\nwarnings = \"allow\"\n"
}

fn has_only_other_tests(path: &Path, breaks: &[Break]) -> bool {
    let file = path.with_extension("");
    let Ok(file) = file.strip_prefix("tests/engine") else {
        return false;
    };
    let names = file.iter().filter_map(|name| name.to_str());
    let names: Vec<_> = names.filter(|name| *name != "mod").collect();
    let module = names.join("::");
    !breaks.iter().any(|of| of.is_tested_in(&module))
}
