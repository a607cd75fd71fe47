//! Chooses the seeds of the random tests of models, views and repairs.

/// The seeds that `LEAT_TEST_SEEDS` names, or else those of a range such as `1-8`.
pub(crate) fn seeds_or(default: &str) -> impl Iterator<Item = u64> {
    let seeds = std::env::var("LEAT_TEST_SEEDS").unwrap_or_else(|_| default.to_owned());
    let (first, last) = seeds
        .split_once('-')
        .unwrap_or((seeds.as_str(), seeds.as_str()));
    first.parse::<u64>().expect("a seed")..=last.parse().expect("a seed")
}
