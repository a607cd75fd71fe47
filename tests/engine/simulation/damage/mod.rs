//! Damage to a store and its backup, and the commands of an operator, beside writers and sweepers.
//!
//! | file | content |
//! |---|---|
//! | `scenario` | what happens when |
//! | `clients`, `operator` | calls of users, and commands |
//! | `harm` | objects that vanish or flip a bit |
//! | `ledger`, `audit` | what must not disappear, and what the store and the backup really have |

mod audit;
mod clients;
mod harm;
mod ledger;
mod operator;
mod scenario;

use super::world::Trace;

fn run(seed: u64, trace: Trace) {
    fastrand::seed(seed);
    scenario::Scenario::new(trace).run();
}

#[test]
fn every_seed_passes_all_checks() {
    super::check_seeds(run, "just simulate-damage");
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "tokio can only be seeded with `--cfg tokio_unstable`")]
fn a_seed_gives_the_same_trace_twice() {
    super::check_traces(run);
}
