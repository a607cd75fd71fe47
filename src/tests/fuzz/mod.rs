//! Fuzzes the parsers: mutates stored objects and the inputs of clients, and then uses them.
//!
//! A checksum stops accidental damage, so other tests never get a malformed object past it. A bug or another program
//! can still write one. Here each *mutant* gets valid checksums, and takes the place of its original in a small store.
//! Clients, the sweeper or an operator then work on that store. They may get any value or error, but must stay within
//! the limits of the `sandbox`.
//!
//! | file | content |
//! |---|---|
//! | `tree`, `mutation` | take an object apart, change it, and repair its lengths and checksums |
//! | `scene`, `decoders` | a store, the objects in it that are mutated, and their decoders |
//! | `frozen`, `written` | the scenes of the files in `tests/fixtures`, and those that this release writes |
//! | `process`, `uses` | a process on a store, and what it does there |
//! | `inputs` | frames of sessions, offsets, and lines of an import |
//! | `sandbox`, `bucket` | detect panics, large allocations and endless loops |
//! | `regressions` | mutants that have revealed a fault |
//!
//! A *round* has one case for each fixture, written store and kind of input. `PROPTEST_RNG_SEED` chooses the cases,
//! and `LEAT_FUZZ_ROUNDS` their number. `LEAT_FUZZ_CASE` runs only the case that a failure names, or one subject.
//! A failed allocation aborts the process, and `--nocapture` then shows its case.

mod bucket;
mod decoders;
mod frozen;
mod inputs;
mod mutation;
mod process;
mod regressions;
mod sandbox;
mod scene;
mod tree;
mod uses;
mod written;

use std::sync::Arc;

use fastrand::Rng;

use crate::tests::fuzz::{inputs::Input, scene::Scene};
use crate::types::hash::short_hash;

const ROUNDS: u64 = 2;

/// What a case mutates.
#[derive(Clone)]
enum Subject {
    Stored(Arc<Scene>),
    Sent(Input),
}

/// How far the mutants of a subject have got.
#[derive(Debug, Default)]
struct Tally {
    mutants: u64,
    /// Mutants that their parser has accepted.
    accepted: u64,
}

impl Tally {
    fn add(&mut self, other: &Self) {
        self.mutants += other.mutants;
        self.accepted += other.accepted;
    }
}

#[allow(clippy::disallowed_methods, reason = "the settings of this test")]
fn setting<T: std::str::FromStr<Err: std::fmt::Debug>>(name: &str) -> Option<T> {
    Some(std::env::var(name).ok()?.parse().expect(name))
}

/// The names of all subjects.
fn names() -> Vec<String> {
    let mut names = frozen::names();
    names.extend(written::NAMES.map(str::to_owned));
    names.extend(Input::ALL.map(|(name, _)| name.to_owned()));
    names
}

fn subject_named(name: &str) -> Subject {
    match Input::ALL.into_iter().find(|(known, _)| *known == name) {
        Some((_, input)) => Subject::Sent(input),
        None => Subject::Stored(scene_named(name)),
    }
}

fn scene_named(name: &str) -> Arc<Scene> {
    Arc::new(match written::objects(name) {
        Some(objects) => Scene::whole(objects),
        None => frozen::scene(name),
    })
}

/// Runs the case with this seed.
fn run(subject: Subject, seed: u64) -> Result<Tally, String> {
    sandbox::run(seed, async move || {
        let mut rng = Rng::with_seed(seed);
        match subject {
            Subject::Sent(input) => input.send_mutants(&mut rng).await,
            Subject::Stored(scene) => {
                let target = scene.choose(&mut rng);
                let (mutant, tally) = target.mutate(&mut rng);
                uses::until_read(&scene, scene.with(target, mutant), &mut rng).await;
                tally
            }
        }
    })
}

#[test]
fn mutants_yield_a_value_or_an_error() {
    let seed = setting("PROPTEST_RNG_SEED").unwrap_or(1u64);
    let seed_of = |case: &str| short_hash(&[&seed.to_le_bytes(), case.as_bytes()]);
    let mut names = names();
    let mut rounds = 0..setting("LEAT_FUZZ_ROUNDS").unwrap_or(ROUNDS);
    if let Some(only) = setting::<String>("LEAT_FUZZ_CASE") {
        let (name, round) = only.split_once(':').unwrap_or((&only, ""));
        names = vec![name.to_owned()];
        rounds = round.parse().map_or(rounds, |round| round..round + 1);
    }

    let is_whole_run = names.len() > 1;
    let mut failures = Vec::new();
    let mut of_all = Tally::default();
    for name in names {
        let subject = subject_named(&name);
        let mut total = Tally::default();
        for round in rounds.clone() {
            let case = format!("{name}:{round}");
            println!("case {case}");
            match run(subject.clone(), seed_of(&case)) {
                Ok(tally) => total.add(&tally),
                Err(why) => failures.push(format!("LEAT_FUZZ_CASE={case} {why}")),
            }
        }
        println!("{name}: {total:?}");
        of_all.add(&total);
        if total.accepted == 0 {
            failures.push(format!("{name}: no mutant is accepted"));
        }
    }
    println!("all subjects: {of_all:?}");
    // A mutant whose checksum is wrong tests nothing else.
    if is_whole_run && of_all.accepted * 3 < of_all.mutants {
        failures.push(format!("too few mutants are accepted: {of_all:?}"));
    }
    assert!(
        failures.is_empty(),
        "PROPTEST_RNG_SEED={seed}\n{}",
        failures.join("\n")
    );
}

/// A step that always fails, for example after a route has changed, would reach no mutant.
#[test]
fn each_step_succeeds_without_a_mutant() {
    let scenes = ["events", "messages", "backup-2-kept.json"].map(scene_named);
    let outcomes = sandbox::run(1, async move || {
        let mut outcomes = uses::Outcomes::new();
        for scene in scenes {
            let target = &scene.targets[0];
            let store = scene.with(target, target.tree.encode());
            for chosen in uses::Use::all_for(&scene) {
                uses::run(chosen, &scene, &store, &mut outcomes).await;
            }
        }
        outcomes
    });
    let mut failed = outcomes.unwrap();
    failed.retain(|_, outcome| outcome.is_err());
    assert!(failed.is_empty(), "{failed:#?}");
}
