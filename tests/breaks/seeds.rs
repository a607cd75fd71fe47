//! Chooses the seeds for a break, and remembers the one that has caught it.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::Mutex;

use crate::list::Break;
use crate::{read, root};

/// Has a line with the name of each break, and the seed that has caught it last.
const FILE: &str = "tests/breaks/seeds.txt";
/// Seeds within which a break must be caught.
const SEEDS: Range<u64> = 0..2_000;
/// Seeds for a break that cannot be caught, according to the list.
const SEEDS_OF_SURVIVOR: Range<u64> = 0..20;
/// Seeds that differ by a multiple of this have the same features and faults.
const PLANS: u64 = 1_000_000_000;
/// Seeds with the plan of a remembered one that are tried first. A change of the code gives a seed another course, but its plan
/// remains more promising than others.
const COURSES: u64 = 20;

pub(crate) struct Seeds {
    /// Those in `LEAT_SEEDS`, which take the place of all others.
    given: Option<Range<u64>>,
    remembered: Mutex<BTreeMap<String, u64>>,
}

impl Seeds {
    pub(crate) fn load() -> Self {
        let number = |text: &str| text.parse::<u64>().expect("a seed");
        let range = |text: String| {
            let (from, to) = text.split_once("..").expect("a range such as `0..1000`");
            number(from)..number(to)
        };
        let entry = |line: &str| {
            let (name, seed) = line.split_once(' ').expect("a name and a seed");
            (name.to_owned(), number(seed))
        };
        Self {
            given: std::env::var("LEAT_SEEDS").ok().map(range),
            remembered: Mutex::new(read(FILE).lines().map(entry).collect()),
        }
    }

    pub(crate) fn to_try(&self, of: &Break) -> Vec<u64> {
        if !of.is_simulated() {
            return vec![0];
        }
        if let Some(given) = &self.given {
            return given.clone().collect();
        }
        if of.survives.is_some() {
            return SEEDS_OF_SURVIVOR.collect();
        }
        let last = self.remembered.lock().get(&of.name).copied();
        let with_same_plan = |last| (0..COURSES).map(move |course| last + course * PLANS);
        last.into_iter()
            .flat_map(with_same_plan)
            .chain(SEEDS)
            .collect()
    }

    /// Writes the file at once, so that an interrupted run is not wasted.
    pub(crate) fn remember(&self, of: &Break, seed: u64) {
        if !of.is_simulated() || self.given.is_some() {
            return;
        }
        let mut remembered = self.remembered.lock();
        remembered.insert(of.name.clone(), seed);
        let lines: Vec<_> = remembered
            .iter()
            .map(|(name, seed)| format!("{name} {seed}\n"))
            .collect();
        std::fs::write(root().join(FILE), lines.concat()).expect("written");
    }
}
