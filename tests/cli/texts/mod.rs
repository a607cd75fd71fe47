//! Freezes the help texts and the usage errors, so that no change of the code alters them unnoticed.
//!
//! Each file in this folder is a transcript: a line that begins with `$ ` is a command, and its output follows.
//! After an intended change, `LEAT_TEST_REWRITE=1 cargo test --test cli texts` writes the files again.

use std::fs;
use std::path::{Path, PathBuf};

use crate::help::commands;
use crate::support::server::leat;
use crate::{stderr, stdout};

const PROMPT: &str = "$ ";

fn path_of(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/cli/texts")
        .join(file)
}

/// Runs a line such as `NAME=value leat --flag`, and returns its part of a transcript.
fn run(line: &str, folder: &Path) -> String {
    let words: Vec<_> = line.split(' ').collect();
    let program = words.iter().position(|word| *word == "leat").unwrap();
    let variables = words[..program]
        .iter()
        .map(|word| word.split_once('=').unwrap());
    let output = leat()
        .args(&words[program + 1..])
        .envs(variables)
        .env("COLUMNS", "100")
        .env("NO_COLOR", "1")
        .current_dir(folder)
        .output()
        .unwrap();
    let code = output.status.code().unwrap();
    let (text, other_text) = if code == 0 {
        (stdout(&output), stderr(&output))
    } else {
        (stderr(&output), stdout(&output))
    };
    assert_eq!(other_text, "", "{line}");
    let lines: Vec<_> = text.lines().map(str::trim_end).collect();
    format!("{PROMPT}{line}\n{}\n[exit {code}]\n\n", lines.join("\n"))
}

/// Runs the lines, and compares their outputs with a transcript.
fn assert_transcript(file: &str, lines: &[String]) {
    let folder = tempfile::tempdir().unwrap();
    let parts: Vec<_> = lines.iter().map(|line| run(line, folder.path())).collect();
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    if std::env::var_os("LEAT_TEST_REWRITE").is_some() {
        fs::write(path_of(file), parts.concat()).unwrap();
    }
    let frozen = fs::read_to_string(path_of(file)).unwrap();
    for part in &parts {
        assert!(frozen.contains(part), "{file} does not have:\n{part}");
    }
    assert!(frozen == parts.concat(), "{file} has further text");
}

/// The command and all its subcommands, as a user types them.
fn with_subcommands(command: &str) -> Vec<String> {
    let help = run(&format!("{command} -h"), Path::new("."));
    let mut all = vec![command.to_owned()];
    for (name, _) in commands(&help) {
        all.extend(with_subcommands(&format!("{command} {name}")));
    }
    all
}

#[test]
fn the_help_texts_are_unchanged() {
    let lines: Vec<_> = with_subcommands("leat")
        .iter()
        .flat_map(|command| [format!("{command} --help"), format!("{command} -h")])
        .collect();
    assert_transcript("help.txt", &lines);
}

#[test]
fn the_usage_errors_are_unchanged() {
    let frozen = fs::read_to_string(path_of("usage_errors.txt")).unwrap();
    let lines = frozen.lines().filter_map(|line| line.strip_prefix(PROMPT));
    let lines: Vec<_> = lines.map(str::to_owned).collect();
    assert_transcript("usage_errors.txt", &lines);
}
