//! Deterministic simulation: servers, functions and sweepers on one store, with faults, over months.
//!
//! One seed decides everything. `docs/simulation.md` says how to run and replay seeds.
//!
//! | files | content |
//! |---|---|
//! | `plan`, `races` | the features and faults that a seed enables |
//! | `scenario`, `workload` | what happens when: calls, faults of processes, pauses, sweeps |
//! | `world`, `network` | processes with their own clocks, and their requests to the store |
//! | `s2`, `durable`, `backup`, `history` | clients, and what they have sent and received |
//! | `model`, `linearize`, `reads`, `bucket` | the checks |
//! | `feed` | clients and checks of feeds |
//! | `damage` | a scenario of its own, with lost objects and the commands of an operator |
//! | `events` | a scenario of its own, with queries and conditions |
//! | `erasure` | a scenario of its own, with erasures beside appends, collections, sweeps and backups |
//! | `incident` | what happens to a process in these two |

mod backup;
mod bucket;
mod damage;
mod durable;
mod erasure;
mod events;
mod feed;
mod history;
mod incident;
mod linearize;
mod model;
mod network;
mod plan;
mod races;
mod reads;
mod s2;
mod scenario;
mod subscriptions;
mod workload;
mod world;

use std::ops::Range;

use self::plan::Plan;
use self::scenario::Scenario;
use self::world::Trace;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Seeds that run unless `LEAT_SEEDS` names others.
const FIXED_SEEDS: Range<u64> = 0..100;

fn one_in(n: u32) -> bool {
    fastrand::u32(..n) == 0
}

fn pick<T: Clone>(choices: &[T]) -> T {
    choices[fastrand::usize(..choices.len())].clone()
}

/// Runs and checks one seed. All chance comes from the generator of this thread.
fn run(seed: u64, trace: Trace) {
    fastrand::seed(seed);
    let has_race = one_in(2);
    let plan = if has_race { Plan::mixed() } else { Plan::random() };
    let plan = if seed.is_multiple_of(2) { plan } else { plan.with_feeds() };
    Scenario::new(if has_race { races::random(plan) } else { plan }, trace).run();
}

/// The seeds in `LEAT_SEEDS`.
fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("LEAT_SEEDS") else { return FIXED_SEEDS };
    let seeds = match text.split_once("..") {
        Some((from, to)) => from.parse().and_then(|from| Ok(from..to.parse()?)),
        None => text.parse().map(|seed: u64| seed..seed + 1),
    };
    let seeds = seeds.ok().filter(|seeds| !seeds.is_empty());
    seeds.unwrap_or_else(|| panic!("expected a seed such as `7` or a range such as `0..1000`, got `{text}`"))
}

#[test]
fn every_seed_passes_all_checks() {
    check_seeds(run, "just simulate");
}

/// Runs a scenario with all seeds. `command` replays one.
#[allow(clippy::print_stderr, reason = "names the seeds that fail")]
fn check_seeds(run: fn(u64, Trace), command: &str) {
    let seeds = seeds();
    let count = seeds.end - seeds.start;
    let fails = |seed: &u64| {
        let run = || run(*seed, if count == 1 { Trace::Printed } else { Trace::Off });
        let outcome = std::panic::catch_unwind(run);
        outcome.inspect_err(|_| eprintln!("seed {seed} failed; replay it with `{command} {seed}`")).is_err()
    };
    let failed: Vec<_> = seeds.filter(fails).collect();
    assert!(failed.is_empty(), "{} of {count} seeds failed: {failed:?}", failed.len());
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "tokio can only be seeded with `--cfg tokio_unstable`")]
fn a_seed_gives_the_same_trace_twice() {
    check_traces(run);
}

fn check_traces(run: fn(u64, Trace)) {
    let trace = |seed| {
        let (sender, lines) = std::sync::mpsc::channel();
        run(seed, Trace::Sent(sender));
        lines.try_iter().collect::<Vec<_>>()
    };
    let mut previous = Vec::new();
    for seed in seeds().step_by(11) {
        let (first, second) = (trace(seed), trace(seed));
        assert_eq!(first.iter().zip(&second).find(|(a, b)| a != b), None, "seed {seed}");
        assert_eq!(first.len(), second.len(), "seed {seed}");
        assert!(first != previous, "seed {seed} has no trace of its own");
        previous = first;
    }
}
