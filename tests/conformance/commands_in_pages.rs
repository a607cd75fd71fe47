//! Runs the commands in the documentation as a new user does: page by page, with an empty home folder.
//!
//! Comments in the pages say what a reader does besides. Each command must either run here or have a reason why not.
//!
//! | Comment | Meaning |
//! |---|---|
//! | `<!-- run:`, lines, `-->` | the reader also runs these commands |
//! | `<!-- another terminal -->` | the commands of the next block do not end |
//! | `<!-- answers: PATTERN -->` | status codes of the requests in the next block. Without this comment, all succeed |
//! | `<!-- input of: COMMAND -->` | the command reads the next block, which is a program |
//! | `<!-- not run: REASON -->` | the commands of the next block cannot run here |
//!
//! A block of JSON must have the same fields as the last answer before it.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::{fs::PermissionsExt, process::CommandExt};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::s3::{self, S3};
use crate::support::{server, tools};

/// Replaces `cargo`, because Leat is built already.
const CARGO: &str = "#!/bin/sh\n[ \"$1\" = run ] || exit 1\nexec leat\n";
/// `npm install` takes the versions of this day, so that a later release does not break the test.
const NPM_DATE: &str = "2027-01-07";
/// The S3-compatible server in the examples.
const EXAMPLE_S3: &str = "127.0.0.1:9000";
/// Selects the pages with this text in their name.
const ONLY_VARIABLE: &str = "LEAT_TEST_PAGES";

/// The commands of a page.
#[derive(Debug, Default)]
struct Tour {
    script: String,
    /// Line of the last commands.
    last: usize,
    /// Blocks of JSON, with the line of the commands before them.
    answers: Vec<(usize, String)>,
}

impl Tour {
    fn of(page: &str) -> Self {
        let mut tour = Self::default();
        let mut comment = None;
        let mut lines = (1..).zip(page.lines());
        while let Some((number, line)) = lines.next() {
            let mut until = |end: &str| {
                let block = lines
                    .by_ref()
                    .map(|(_, line)| line)
                    .take_while(|line| *line != end);
                block.collect::<Vec<_>>().join("\n")
            };
            if line == "<!-- run:" {
                let commands = until("-->");
                tour.add(number, "sh", &commands, comment.take());
            } else if let Some(text) = line.strip_circumfix("<!-- ", " -->") {
                comment = Some(text.split_once(": ").unwrap_or((text, "")));
            } else if let Some(language) = line.strip_prefix("```") {
                let block = until("```");
                tour.add(number, language, &block, comment.take());
            }
        }
        tour
    }

    fn add(&mut self, line: usize, language: &str, block: &str, comment: Option<(&str, &str)>) {
        let commands = match (language, comment) {
            ("json", None) => return self.answers.push((self.last, block.to_owned())),
            ("sh", None) => format!("{{\n{block}\n}} > \"$NOTES/$line\"\nanswered '(2.. ?)*'"),
            ("sh", Some(("answers", status))) => {
                format!("{{\n{block}\n}} > \"$NOTES/$line\"\nanswered '{status}'")
            }
            ("sh", Some(("another terminal", _))) => {
                format!("(\n{block}\n) &> \"$NOTES/$line\" &\nstarted $!")
            }
            (_, Some(("input of", command))) => {
                format!("{{\n{command}\n}} > \"$NOTES/$line\" <<'END'\n{block}\nEND")
            }
            (_, None | Some(("not run", _))) => return,
            (_, Some(other)) => panic!("line {line}: {other:?} has no meaning here"),
        };
        self.last = line;
        writeln!(self.script, "at {line}\n{commands}").expect("a text can be written");
    }
}

/// Replaces all values, so that only the fields remain.
fn fields(value: &Value) -> Value {
    match value {
        Value::Object(fields_of) => fields_of
            .iter()
            .map(|(name, value)| (name.clone(), fields(value)))
            .collect(),
        Value::Array(values) => values.iter().take(1).map(fields).collect(),
        _ => Value::Null,
    }
}

/// Follows a page, and returns what went wrong.
fn follow(page: &str) -> Result<(), String> {
    let s3 = S3::start();
    let text = fs::read_to_string(page).expect("the page can be read");
    let tour = Tour::of(&text.replace(EXAMPLE_S3, &s3.address));
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [home, notes, programs, work] =
        ["home", "notes", "bin", "work"].map(|name| folder.path().join(name));
    for folder in [&home, &notes, &programs, &work] {
        fs::create_dir(folder).expect("a temporary folder");
    }
    let cargo = programs.join("cargo");
    fs::write(&cargo, CARGO).expect("a temporary folder");
    fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755)).expect("an own file");
    let python = tools::python_script("s2_sessions");
    let [leat, python] = [env!("CARGO_BIN_EXE_leat").as_ref(), python.get_program()].map(Path::new);
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let own = [leat, python].map(|program| program.parent().expect("it is in a folder").to_owned());
    let path = std::env::join_paths(
        [programs]
            .into_iter()
            .chain(own)
            .chain(std::env::split_paths(&inherited)),
    );
    let prelude = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance/pages.sh");
    let output = server::without_settings("bash")
        .args([
            "-c",
            &format!("cp -r \"$EXAMPLES\" .\n. \"$0\"\n{}", tour.script),
        ])
        .arg(prelude)
        .current_dir(&work)
        .process_group(0)
        .env("PATH", path.expect("the folders can be joined"))
        .env("HOME", &home)
        .env("NOTES", &notes)
        .env(
            "EXAMPLES",
            Path::new(env!("CARGO_MANIFEST_DIR")).join("examples"),
        )
        .env("npm_config_before", NPM_DATE)
        .env("npm_config_cache", tools::folder().join("npm-cache"))
        .envs(s3::variables(&s3.address))
        .output()
        .expect("bash can be run");
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    for (line, block) in tour.answers {
        let printed =
            fs::read_to_string(notes.join(line.to_string())).expect("the commands have run");
        let answer = serde_json::Deserializer::from_str(&printed)
            .into_iter::<Value>()
            .filter_map(Result::ok)
            .last();
        let expected: Value =
            serde_json::from_str(&block).map_err(|error| format!("{block}: {error}"))?;
        if answer.as_ref().map(fields) != Some(fields(&expected)) {
            return Err(format!(
                "the commands in line {line} do not print {block}, but {printed}"
            ));
        }
    }
    Ok(())
}

#[test]
fn the_commands_in_the_documentation_work() {
    let files = Command::new("git")
        .args(["ls-files", "*.md"])
        .output()
        .expect("git can be run");
    let files = String::from_utf8(files.stdout).expect("the names are text");
    let only = std::env::var(ONLY_VARIABLE).unwrap_or_default();
    let failed = files
        .lines()
        .filter(|page| page.contains(&only))
        .filter_map(|page| {
            let failure = follow(page).err()?;
            Some(format!("--- {page} ---\n{failure}"))
        });
    let failed: Vec<_> = failed.collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
