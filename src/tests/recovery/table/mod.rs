//! Tests that one bad store request costs little, for each request of each operation in `operations.yaml`.
//!
//! `LEAT_OPERATIONS` selects operations or rows, separated by commas, and prints their runs without a fault. See
//! `docs/design/progress-tests.md`.

mod client;
mod commands;
mod reply;
mod rows;
mod trial;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::store::Fault;
use crate::tests::recovery::table::rows::{Row, TABLE, operation_of};
use crate::tests::recovery::table::trial::{Caches, Fixture, Reference};

const FAULTS: [Fault; 4] = [
    Fault::Unavailable,
    Fault::Held,
    Fault::HangAfterApply,
    // This delay causes a hedge, but fits into the time of an append.
    Fault::Delay(Duration::from_millis(3_500)),
];

#[derive(Default)]
struct Report {
    is_quick: bool,
    trials: u32,
    /// Trials whose request was not sent, because it depends on timing.
    missed: u32,
    errors: u32,
    /// One entry for each trial that has broken a rule.
    violations: Vec<String>,
}

impl Report {
    fn run_row(&mut self, name: &str, row: &'static Row) -> Result<(), String> {
        let fixture = Fixture::new(row)?;
        let warm = fixture.reference(Caches::Warm)?;
        if selection().is_some() {
            println!("{name}: {warm:?}");
        }
        if row.warm_up.is_empty() {
            let cold = fixture.reference(Caches::Cold)?;
            self.run_trials(name, &fixture, Caches::Cold, &cold)?;
            if cold.requests == warm.requests {
                return Ok(());
            }
        }
        self.run_trials(name, &fixture, Caches::Warm, &warm)
    }

    fn run_trials(
        &mut self,
        name: &str,
        fixture: &Fixture,
        caches: Caches,
        reference: &Reference,
    ) -> Result<(), String> {
        for request in &reference.requests {
            let is_write = request.kind.starts_with("PUT") || request.kind.starts_with("DELETE");
            for fault in FAULTS {
                // A read changes nothing, so this trial would equal the silent one.
                if fault == Fault::HangAfterApply && !is_write {
                    continue;
                }
                // The hedge overtakes a slow read as it does a silent one, so the quick run saves this trial.
                if matches!(fault, Fault::Delay(_)) && !is_write && self.is_quick {
                    continue;
                }
                let trial = format!(
                    "{name}, {caches:?}, {} #{}, {fault:?}",
                    request.kind, request.number
                );
                let mut verdict = fixture
                    .trial(caches, reference, request, fault)
                    .map_err(|failure| format!("{trial}: {failure}"))?;
                self.trials += 1;
                self.missed += u32::from(verdict.has_missed);
                if let Some(error) = verdict.error {
                    self.errors += 1;
                    if TABLE.allows_error(name, request, fault) {
                        println!("allowed error: {trial}: {}", error.status);
                    } else {
                        verdict
                            .violations
                            .push(format!("the error is not allowed: {error:?}"));
                    }
                }
                if !verdict.violations.is_empty() {
                    self.violations.push(format!(
                        "{trial}:\n    {}",
                        verdict.violations.join("\n    ")
                    ));
                }
            }
        }
        Ok(())
    }
}

#[allow(clippy::disallowed_methods, reason = "the setting of this test")]
fn selection() -> Option<String> {
    std::env::var("LEAT_OPERATIONS").ok()
}

#[derive(Clone, Copy, PartialEq)]
enum Size {
    Quick,
    Full,
}

fn run_rows(size: Size) {
    let mut report = Report {
        is_quick: size == Size::Quick && selection().is_none(),
        ..Report::default()
    };
    for (name, row) in &TABLE.rows {
        let is_default = size == Size::Full || TABLE.quick_rows.contains(name);
        let is_selected = selection().map_or(is_default, |names| {
            names
                .split(',')
                .any(|selected| selected == name || selected == operation_of(name))
        });
        if is_selected && let Err(failure) = report.run_row(name, row) {
            report
                .violations
                .push(format!("{name}, in a step without a fault: {failure}"));
        }
    }
    let Report {
        trials,
        missed,
        errors,
        violations,
        ..
    } = report;
    for violation in &violations {
        println!("violation: {violation}");
    }
    println!(
        "{trials} trials: {errors} ended with an error, {} broke a rule, and {missed} missed their request",
        violations.len()
    );
    assert!(violations.is_empty(), "see the violations above");
    assert!(trials > 0, "no operation is selected");
    assert!(missed * 20 <= trials, "too many trials had no fault");
}

#[test]
fn one_bad_store_request_costs_little() {
    run_rows(Size::Quick);
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_one_bad_store_request_costs_little() {
    run_rows(Size::Full);
}

#[test]
fn the_table_has_each_operation_of_the_apis() {
    let documented: BTreeSet<_> = include_str!("../../../../docs/openapi.yaml")
        .lines()
        .filter_map(|line| line.trim().strip_prefix("operationId: "))
        .collect();
    for name in &TABLE.quick_rows {
        assert!(TABLE.rows.contains_key(name), "there is no row {name}");
    }
    let names = TABLE.rows.keys().chain(&TABLE.without_store);
    let mut listed: BTreeSet<_> = names.map(|name| operation_of(name)).collect();
    listed.remove("command");
    let differences: Vec<_> = documented.symmetric_difference(&listed).collect();
    assert!(
        differences.is_empty(),
        "missing or unknown: {differences:?}"
    );
}
