//! Tests that a server keeps working while S3 throttles, and comes back by itself after any fault.
//!
//! The simulation asks whether anything was lost. These tests ask for progress, with the real S3 store in simulated
//! time. Each function states the goal during one fault, and [`Scenario::run`] checks the recovery from it. See
//! `docs/design/progress-tests.md`.

mod background_work;
mod clients;
mod dead_connections;
mod feed_obstacles;
mod fleet;
mod hot_spots;
mod scenario;
mod server;
mod slow_store;
mod table;

use std::time::Duration;

use crate::store::Outage;
use crate::tests::recovery::{clients::Kind, scenario::Scenario};

/// A short scenario. It allows less time for the recovery than the 30 s of the manual, which saves CPU time.
const SHORT: Scenario = Scenario {
    seed: 1,
    requests_per_sec: 150,
    streams: 60,
    has_journal: true,
    has_feed: false,
    has_feed_reader: false,
    fault_secs: 6,
    recovery_secs: 6,
};

fn three_refusals(scenario: Scenario) {
    let outcome = scenario.run(|_| Outage::RefusesNext(3));
    assert_eq!(outcome.traffic.refused, 3);
    assert_eq!(outcome.responses.failures(), 0);
    assert_eq!(outcome.later_responses.failures(), 0);
    outcome.assert_complete_sweep();
}

fn random_refusals(scenario: Scenario) {
    let outcome = scenario.run(|_| Outage::RefusesPercent(5));
    assert!(outcome.responses.failures() * 1_000 <= outcome.responses.0.len());
    assert!(outcome.has_sweep_ended);
    outcome.assert_complete_sweep();
}

fn half_the_rate(scenario: Scenario) {
    let outcome = scenario.run(|needed| Outage::AllowsRate(needed / 2));
    let useful = outcome.responses.useful_store_requests();
    let useful_percent = useful * 100 / (outcome.usual_requests / 2);
    println!("{useful_percent} % of the allowed rate was useful");
    assert!(useful_percent >= 70);
    // Without any waste, half of the requests of each kind could succeed.
    for kind in [Kind::SmallAppend, Kind::LargeAppend, Kind::Read] {
        assert!(
            outcome.responses.success_share(kind) >= 0.35,
            "{kind:?} starves"
        );
    }
    assert!(outcome.traffic.requests < outcome.usual_requests);
    let unknown_outcomes = outcome.responses.count(500);
    assert!(unknown_outcomes * 50 <= outcome.responses.0.len());
    assert!(outcome.delivered_events > 0);
    outcome.assert_complete_sweep();
}

fn little_spare_rate(scenario: Scenario) {
    let outcome = scenario.run(|needed| Outage::AllowsRate(needed * 3 / 2));
    assert_eq!(outcome.responses.failures(), 0);
    assert!(outcome.responses.median(Kind::SmallAppend) < Duration::from_millis(300));
    outcome.assert_complete_sweep();
}

fn half_the_rate_with_a_feed(scenario: Scenario) {
    let scenario = Scenario {
        has_feed: true,
        ..scenario
    };
    let outcome = scenario.run(|needed| Outage::AllowsRate(needed / 2));
    assert!(outcome.responses.success_share(Kind::SmallAppend) >= 0.35);
    assert!(
        outcome.delivered_events > 2 * u64::from(scenario.requests_per_sec),
        "the feed has stopped"
    );
    outcome.assert_complete_sweep();
}

fn with_a_feed_reader(scenario: Scenario) -> Scenario {
    Scenario {
        has_feed: true,
        has_feed_reader: true,
        ..scenario
    }
}

fn half_the_rate_with_a_feed_reader(scenario: Scenario) {
    let outcome = with_a_feed_reader(scenario).run(|needed| Outage::AllowsRate(needed / 2));
    let appends = outcome.responses.success_share(Kind::SmallAppend);
    let reads = outcome.responses.success_share(Kind::FeedTail);
    println!(
        "{:.0} % of the appends and {:.0} % of the reads of the feed succeeded",
        appends * 100.0,
        reads * 100.0
    );
    assert!(appends >= 0.35, "appends starve");
    assert!(reads >= 0.7 * appends, "reads of the feed starve");
    assert!(outcome.delivered_events > 0, "the feed has stopped");
}

fn outage(scenario: Scenario, fault: Outage) {
    let outcome = scenario.run(|_| fault);
    assert!(outcome.traffic.requests < 14 * outcome.usual_requests);
}

#[test]
fn three_refusals_fail_no_request() {
    three_refusals(Scenario {
        recovery_secs: 0,
        ..SHORT
    });
}

#[test]
fn three_refusals_fail_no_request_of_a_busy_server() {
    three_refusals(Scenario {
        requests_per_sec: 1_500,
        streams: 300,
        fault_secs: 1,
        recovery_secs: 0,
        ..SHORT
    });
}

#[test]
fn appends_and_a_sweep_succeed_despite_random_refusals() {
    random_refusals(Scenario {
        fault_secs: 10,
        recovery_secs: 0,
        ..SHORT
    });
}

#[test]
fn half_of_the_needed_rate_mostly_serves_requests_that_succeed() {
    half_the_rate(Scenario {
        requests_per_sec: 200,
        streams: 500,
        has_journal: false,
        fault_secs: 15,
        recovery_secs: 8,
        ..SHORT
    });
}

#[test]
fn reads_of_a_throttled_feed_succeed_about_as_often_as_appends() {
    half_the_rate_with_a_feed_reader(Scenario {
        streams: 20,
        has_journal: false,
        fault_secs: 15,
        recovery_secs: 10,
        ..SHORT
    });
}

#[test]
fn a_sweep_gets_only_the_rate_that_clients_leave() {
    little_spare_rate(Scenario {
        recovery_secs: 3,
        ..SHORT
    });
}

#[test]
fn a_server_comes_back_after_the_store_has_stalled() {
    outage(SHORT, Outage::STALLS);
}

#[test]
fn a_server_comes_back_after_the_store_was_down() {
    let scenario = Scenario {
        requests_per_sec: 40,
        streams: 200,
        has_journal: false,
        ..SHORT
    };
    outage(scenario, Outage::DOWN);
}

/// Runs each test for longer with a new seed, with and without a journal.
fn at_full_size(requests_per_sec: u32, fault_secs: u32, tests: &[fn(Scenario)]) {
    for test in tests {
        for (has_journal, streams) in [(false, requests_per_sec * 3), (true, requests_per_sec / 3)]
        {
            test(Scenario {
                seed: fastrand::u64(..),
                requests_per_sec,
                streams,
                has_journal,
                has_feed: false,
                has_feed_reader: false,
                fault_secs,
                recovery_secs: 30,
            });
        }
    }
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_single_refusals_do_no_harm() {
    at_full_size(150, 60, &[three_refusals, random_refusals]);
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_a_limited_rate_is_used_well() {
    at_full_size(250, 60, &[half_the_rate, little_spare_rate]);
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_a_feed_goes_on_at_a_limited_rate() {
    at_full_size(150, 60, &[half_the_rate_with_a_feed]);
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_a_feed_can_be_read_at_a_limited_rate() {
    at_full_size(150, 60, &[half_the_rate_with_a_feed_reader]);
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_a_feed_comes_back_after_outages() {
    let stalls = |scenario| outage(with_a_feed_reader(scenario), Outage::STALLS);
    let down = |scenario| outage(with_a_feed_reader(scenario), Outage::DOWN);
    at_full_size(60, 10, &[stalls, down]);
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_a_busy_server_uses_a_limited_rate_well() {
    at_full_size(1_500, 15, &[half_the_rate]);
}

#[test]
#[ignore = "takes minutes"]
fn at_full_size_a_server_comes_back_after_outages() {
    let stalls = |scenario| outage(scenario, Outage::STALLS);
    let down = |scenario| outage(scenario, Outage::DOWN);
    let refuses_all = |scenario| outage(scenario, Outage::RefusesPercent(100));
    let slow = |scenario| outage(scenario, Outage::delays(Duration::from_millis(1_500)));
    at_full_size(150, 40, &[stalls, slow, down, refuses_all]);
}
