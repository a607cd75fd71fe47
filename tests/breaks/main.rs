//! Deliberate breaks of the product, and the number of seeds that the simulation needs to catch each.
//!
//! `list.yaml` has the breaks, `list` reads them, and `copy` builds the simulation with a switch for each.

#![allow(
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a test may fail loudly"
)]
#![allow(clippy::disallowed_methods, reason = "tests read their environment")]

mod copy;
mod list;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use self::list::Break;

/// Seeds within which a break must be caught, unless `LEAT_SEEDS` names others.
const SEEDS: &str = "0..2000";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(file: impl AsRef<Path>) -> String {
    let path = root().join(file);
    std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

#[test]
fn each_edit_finds_its_text_exactly_once() {
    let breaks = list::load();
    let edits = breaks
        .iter()
        .flat_map(|of| of.edits.iter().map(move |edit| (&of.name, edit)));
    let misses = edits.filter_map(|(name, edit)| Some(format!("{name}: {}", edit.find().err()?)));
    let misses: Vec<_> = misses.collect();
    assert!(
        misses.is_empty(),
        "adapt tests/breaks/list.yaml to the code:\n{}",
        misses.join("\n")
    );
}

#[test]
fn each_invariant_has_a_break_that_can_be_caught() {
    let breaks = list::load();
    let page = read("docs/design/invariants.md");
    let numbers = page
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split_once(" |"));
    let mut invariants: Vec<_> = numbers
        .map(|(number, _)| number)
        .filter(|it| it.starts_with("I-"))
        .collect();
    assert!(!invariants.is_empty(), "the invariants were not found");
    invariants.retain(|number| {
        !breaks
            .iter()
            .any(|of| of.invariant == *number && of.survives.is_none())
    });
    assert!(
        invariants.is_empty(),
        "add a break for {invariants:?} to tests/breaks/list.yaml"
    );
}

/// Runs the breaks that `LEAT_BREAKS` names, or else all, and prints a row for each.
#[test]
#[ignore = "builds a copy of the crate; run it with `just breaks`"]
fn the_simulation_catches_every_break() {
    let breaks = list::load();
    let names = std::env::var("LEAT_BREAKS").unwrap_or_default();
    let find = |name| {
        breaks
            .iter()
            .find(|of| of.name == name)
            .unwrap_or_else(|| panic!("no break is `{name}`"))
    };
    let named: Vec<_> = names.split_whitespace().map(find).collect();
    let seeds = std::env::var("LEAT_SEEDS").unwrap_or_else(|_| SEEDS.to_owned());
    let first = seeds
        .split("..")
        .next()
        .and_then(|first| first.parse::<u64>().ok())
        .expect("a range of seeds");
    let simulation = copy::build(&breaks);
    let mut problems = Vec::new();
    println!("| Invariant | Break | Seeds | Failure |\n|---|---|---|---|");
    for it in if named.is_empty() {
        breaks.iter().collect()
    } else {
        named
    } {
        let (needed, note) = match (
            first_failure(&simulation, it, &it.name, &seeds),
            &it.survives,
        ) {
            (None, Some(reason)) => ("survives".to_owned(), reason.clone()),
            (None, None) => {
                problems.push(format!(
                    "`{}` survives the seeds {seeds}: {}",
                    it.name, it.description
                ));
                ("survives".to_owned(), String::new())
            }
            (Some((seed, message)), survives) => {
                if first_failure(&simulation, it, "", &seed.to_string()).is_some() {
                    problems.push(format!(
                        "seed {seed} of `{}` also fails without a break",
                        it.test
                    ));
                } else if survives.is_some() {
                    problems.push(format!(
                        "`{}` is caught, so the reason why it survives is wrong",
                        it.name
                    ));
                }
                (
                    (seed - first + 1).to_string(),
                    format!("seed {seed}: {message:.150}"),
                )
            }
        };
        println!("| {} | `{}` | {needed} | {note} |", it.invariant, it.name);
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Runs the test of a break with one switch, until a seed fails. Returns that seed, and the message of its first panic.
fn first_failure(
    simulation: &Path,
    of: &Break,
    switch: &str,
    seeds: &str,
) -> Option<(u64, String)> {
    let test = || {
        let mut test = Command::new(simulation);
        test.args(["--exact", &of.test])
            .env(copy::SWITCH, switch)
            .env("LEAT_SEEDS", seeds);
        test.env("RUST_BACKTRACE", "0");
        test
    };
    let listed = test()
        .arg("--list")
        .output()
        .expect("the simulation starts")
        .stdout;
    assert!(
        listed.starts_with(of.test.as_bytes()),
        "`{}` names no test of the simulation",
        of.name
    );
    let running = test()
        .arg("--nocapture")
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn();
    let mut running = running.expect("the simulation starts");
    let mut lines = BufReader::new(running.stderr.take().expect("piped"))
        .lines()
        .map_while(Result::ok);
    let message = lines
        .by_ref()
        .skip_while(|line| !line.contains("panicked at"))
        .nth(1)
        .unwrap_or_default();
    let seed = lines.find_map(|line| {
        line.strip_prefix("seed ")?
            .split_once(" failed")?
            .0
            .parse()
            .ok()
    });
    if seed.is_some() {
        running.kill().expect("the simulation can be stopped");
    }
    let status = running.wait().expect("the simulation ends");
    assert!(
        seed.is_some() || status.success(),
        "`{}` ended with {status}, but no seed failed",
        of.name
    );
    seed.map(|seed| (seed, message))
}
