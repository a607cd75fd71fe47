//! Deliberate breaks of the product, and the number of seeds that the simulation needs to catch each.
//!
//! `list.yaml` has the breaks, `list` reads them, and `copy` builds the simulation with a switch for each. `seeds` chooses the seeds,
//! and `runs` runs them.

#![allow(
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a test may fail loudly"
)]
#![allow(clippy::disallowed_methods, reason = "tests read their environment")]

mod copy;
mod list;
mod runs;
mod seeds;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::path::Path;
use std::time::Instant;

use parking_lot::Mutex;

use self::copy::Build;
use self::list::Break;
use self::runs::{Outcome, Runner};
use self::seeds::Seeds;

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

/// A switch fits only around an expression, and one misplaced switch would keep all breaks from being built.
#[test]
fn each_file_is_valid_rust_with_its_switches() {
    let breaks = list::load();
    let edits = breaks.iter().flat_map(|of| &of.edits);
    let files: BTreeSet<_> = edits.map(|edit| &edit.file).collect();
    let mut problems = Vec::new();
    for file in files {
        let text = copy::with_switches(Path::new(file), read(file), &breaks);
        if let Err(error) = syn::parse_file(&text) {
            let line = text.lines().nth(error.span().start().line - 1);
            problems.push(format!(
                "{file}: {error}: {}",
                line.unwrap_or_default().trim()
            ));
        }
    }
    assert!(
        problems.is_empty(),
        "`old` and `new` in tests/breaks/list.yaml must be expressions:\n{}",
        problems.join("\n")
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
    let (chosen, build) = if named.is_empty() {
        (breaks.iter().collect(), Build::Optimised)
    } else {
        (named, Build::Incremental)
    };
    let mut runners = BTreeMap::new();
    for of in &chosen {
        let build_suite = || Runner::new(copy::build(of.suite(), &breaks, build));
        runners.entry(of.suite()).or_insert_with(build_suite);
    }
    let seeds = Seeds::load();
    let waiting = Mutex::new(chosen.into_iter());
    let next = || waiting.lock().next();
    let problems = Mutex::new(Vec::new());
    println!("| Invariant | Break | Runs | Seconds | Failure |\n|---|---|---|---|---|");
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(|| {
                while let Some(of) = next() {
                    let problem = try_break(of, &runners[of.suite()], &seeds).err();
                    problems.lock().extend(problem);
                }
            });
        }
    });
    let problems = problems.into_inner();
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

/// Runs a break until its test fails, and prints its row. Fails unless the list is right about it.
fn try_break(of: &Break, runner: &Runner, seeds: &Seeds) -> Result<(), String> {
    let Break {
        name,
        invariant,
        test,
        ..
    } = of;
    runner.check_exists(test)?;
    let started = Instant::now();
    let mut runs = 0;
    let caught = seeds.to_try(of).into_iter().find_map(|seed| {
        runs += 1;
        match runner.run(test, name, seed) {
            Outcome::Failed(message) => Some((seed, message)),
            Outcome::Passed | Outcome::Endless => None,
        }
    });
    let print_row = |note: &str| {
        let seconds = started.elapsed().as_secs();
        println!("| {invariant} | `{name}` | {runs} | {seconds} | {note} |");
    };
    let Some((seed, message)) = caught else {
        let Some(reason) = &of.survives else {
            print_row("SURVIVES");
            return Err(format!("`{name}` survives: {}", of.description));
        };
        print_row(&format!("survives: {reason}"));
        return Ok(());
    };
    print_row(&format!("seed {seed}: {message:.150}"));
    if !runner.passes_unbroken(test, seed) {
        return Err(format!(
            "seed {seed} of `{test}` also fails without a break"
        ));
    }
    if of.survives.is_some() {
        return Err(format!(
            "`{name}` is caught, so the reason why it survives is wrong"
        ));
    }
    seeds.remember(of, seed);
    Ok(())
}
