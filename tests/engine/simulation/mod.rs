//! Deterministic simulation: servers, functions and sweepers on one store, with faults, over months.
//!
//! One seed decides everything. `docs/design/simulation.md` says how to run and replay seeds.
//!
//! | files | content |
//! |---|---|
//! | `plan`, `features`, `races`, `tool_races` | the features and faults that a seed enables |
//! | `scenario`, `workload` | what happens when: calls, incidents, pauses, and the checks at the end |
//! | `site`, `world`, `network` | processes with their own clocks, and their requests to the store |
//! | `client`, `s2`, `durable`, `history` | clients, and what they have sent and received |
//! | `ledger` | which records were acknowledged, removed and erased |
//! | `model`, `linearize`, `sightings`, `reads`, `bucket`, `remains` | the checks of streams |
//! | `feed`, `events`, `erasure`, `subscriptions`, `backup`, `damage`, `hints` | the actions and checks of one feature each |
//! | `coverage` | how often seeds reach shared commits, hints and the inbox |

mod backup;
mod bucket;
mod client;
mod coverage;
mod damage;
mod durable;
mod erasure;
mod events;
mod features;
mod feed;
mod hints;
mod history;
mod ledger;
mod linearize;
mod model;
mod network;
mod plan;
mod races;
mod reads;
mod remains;
mod s2;
mod scenario;
mod sightings;
mod site;
mod subscriptions;
mod tool_races;
mod workload;
mod world;

use std::collections::BTreeSet;
use std::ops::Range;

use self::coverage::Coverage;
use self::plan::Plan;
use self::scenario::Scenario;
use self::world::Trace;
use crate::extent::first_or_all;

const SECOND: u64 = 1_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

/// Seeds that differ by a multiple of this have the same plan, and different courses.
const PLANS: u64 = 1_000_000_000;
/// The seeds that CI runs of a subset at which no break aims.
const FIRST_SEEDS: Range<u64> = 0..8;

fn one_in(n: u32) -> bool {
    fastrand::u32(..n) == 0
}

fn pick<T: Clone>(choices: &[T]) -> T {
    choices[fastrand::usize(..choices.len())].clone()
}

/// About half of the choices.
fn subset<T: Copy>(choices: &[T]) -> Vec<T> {
    choices.iter().copied().filter(|_| one_in(2)).collect()
}

/// Runs and checks one seed. All chance comes from the generator of this thread.
fn run(plan: fn() -> Plan, seed: u64, trace: Trace, coverage: &mut Coverage) {
    fastrand::seed(seed % PLANS);
    let plan = plan();
    if seed >= PLANS {
        fastrand::seed(seed);
    }
    Scenario::new(plan, trace).run(coverage);
}

/// The seeds in `LEAT_SEEDS`.
fn given_seeds() -> Option<Vec<u64>> {
    let text = std::env::var("LEAT_SEEDS").ok()?;
    let seeds = match text.split_once("..") {
        Some((from, to)) => from.parse().and_then(|from| Ok(from..to.parse()?)),
        None => text.parse().map(|seed: u64| seed..seed + 1),
    };
    let seeds = seeds.ok().filter(|seeds| !seeds.is_empty());
    let seeds = seeds.unwrap_or_else(|| {
        panic!("expected a seed such as `7` or a range such as `0..1000`, got `{text}`")
    });
    Some(seeds.collect())
}

/// The seeds of a subset that have caught a deliberate break, or else its first ones.
fn proven_seeds(subset: &str) -> Vec<u64> {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/breaks/seeds.txt");
    let catches = std::fs::read_to_string(file).expect("the file can be read");
    let mut seeds = BTreeSet::new();
    for line in catches.lines() {
        let words: Vec<_> = line.split(' ').collect();
        if words[1] == subset {
            seeds.insert(words[2].parse().expect("a seed"));
        }
    }
    if seeds.is_empty() {
        seeds.extend(FIRST_SEEDS);
    }
    seeds.into_iter().collect()
}

#[allow(clippy::print_stderr, reason = "names the seeds that fail")]
fn check_seeds(subset: &str, plan: fn() -> Plan) {
    let seeds = given_seeds().unwrap_or_else(|| first_or_all(proven_seeds(subset)).collect());
    let count = seeds.len();
    let is_replay = std::env::var("LEAT_SEEDS").is_ok_and(|text| !text.contains(".."));
    let mut failed = Vec::new();
    for seed in seeds {
        let trace = if is_replay {
            Trace::Printed
        } else {
            Trace::Off
        };
        let check = || run(plan, seed, trace, &mut Coverage::default());
        if std::panic::catch_unwind(check).is_err() {
            eprintln!("seed {seed} failed; replay it with `just simulate {seed} {subset}`");
            failed.push(seed);
        }
    }
    assert!(
        failed.is_empty(),
        "{} of {count} seeds failed: {failed:?}",
        failed.len()
    );
}

/// Makes a test for each function of `features`.
macro_rules! subsets {
    ($($name:ident,)*) => {
        mod seeds_pass_with {
            $(#[test]
            fn $name() {
                super::check_seeds(stringify!($name), super::features::$name);
            })*
        }
    };
}

subsets! {
    everything,
    streams,
    producers,
    retention,
    damage,
    events,
    erasure,
    erasure_and_tools,
    marks,
    states,
    subscriptions,
    feed_timers,
    pipelining,
    hints,
    many_functions,
}

/// Runs the first seeds of a subset until they have reached enough, or else all that are given.
#[allow(clippy::print_stdout, reason = "shows the counts")]
fn assert_reaches(plan: fn() -> Plan, is_enough: fn(&Coverage) -> bool) {
    let given = given_seeds();
    let mut coverage = Coverage::default();
    for seed in given.clone().unwrap_or_else(|| (0..100).collect()) {
        run(plan, seed, Trace::Off, &mut coverage);
        if given.is_none() && is_enough(&coverage) {
            break;
        }
    }
    println!("{coverage:?}");
    assert!(is_enough(&coverage), "{coverage:?}");
}

#[test]
fn seeds_reach_shared_commits_with_each_kind_of_trouble() {
    assert_reaches(features::pipelining, |reached| {
        reached.with_conflict >= 3
            && reached.with_lost_response >= 3
            && reached.with_freeze >= 3
            && reached.during_erasure >= 3
    });
}

#[test]
fn seeds_reach_followers_with_hints() {
    assert_reaches(features::hints, |reached| reached.hints >= 200);
}

#[test]
fn seeds_reach_the_inbox_on_new_functions_and_with_refusals() {
    assert_reaches(features::many_functions, |reached| {
        let inbox = reached.inbox;
        inbox.submissions >= 200 && inbox.after_first_load >= 10 && inbox.refused >= 10
    });
}

#[test]
fn seeds_reach_the_overlapping_steps_of_submitters() {
    assert_reaches(features::many_functions, |reached| {
        let inbox = reached.inbox;
        inbox.own_upload_listed >= 3 && inbox.hidden_early >= 3 && inbox.news_during_commit >= 10
    });
}

#[test]
#[cfg_attr(
    not(tokio_unstable),
    ignore = "tokio can only be seeded with `--cfg tokio_unstable`"
)]
fn a_seed_gives_the_same_trace_twice() {
    let trace = |seed| {
        let (sender, lines) = std::sync::mpsc::channel();
        let trace = Trace::Sent(sender);
        run(features::everything, seed, trace, &mut Coverage::default());
        lines.try_iter().collect::<Vec<_>>()
    };
    let mut previous = Vec::new();
    let seeds = given_seeds().unwrap_or_else(|| FIRST_SEEDS.collect());
    for seed in seeds.into_iter().step_by(7) {
        let first = trace(seed);
        let second = trace(seed);
        assert_eq!(
            first.iter().zip(&second).find(|(a, b)| a != b),
            None,
            "seed {seed}"
        );
        assert_eq!(first.len(), second.len(), "seed {seed}");
        assert!(first != previous, "seed {seed} has no trace of its own");
        previous = first;
    }
}
