//! Sorts the parts of a combined commit, so that the appends of each producer are in order (*pure*).
//!
//! The inbox lists submissions by their random ids. Their callers are all still waiting, so any order is linearizable, but
//! admission accepts a producer's appends only in the order of their sequence numbers.

use std::collections::BTreeMap;

use crate::types::durable::Producer;

/// Lets the parts of each producer exchange their places, so that epochs and sequence numbers ascend. Parts without a
/// producer keep their places.
pub(crate) fn sort_by_producer<T>(
    parts: Vec<T>,
    producer_of: impl Fn(&T) -> Option<&Producer>,
) -> Vec<T> {
    let mut places_by_id: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (place, part) in parts.iter().enumerate().rev() {
        if let Some(producer) = producer_of(part) {
            let id = producer.id().to_owned();
            places_by_id.entry(id).or_default().push(place);
        }
    }
    let mut placed: Vec<_> = parts.into_iter().enumerate().collect();
    placed
        .sort_by_key(|(_, part)| producer_of(part).map(|producer| (producer.epoch, producer.seq)));
    for (place, part) in &mut placed {
        let places = producer_of(part).and_then(|producer| places_by_id.get_mut(producer.id()));
        if let Some(first_free) = places.and_then(Vec::pop) {
            *place = first_free;
        }
    }
    placed.sort_by_key(|(place, _)| *place);
    placed.into_iter().map(|(_, part)| part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_parts_of_one_producer_exchange_places() {
        let a = |epoch, seq| Producer::new("a", epoch, seq).ok();
        let b = |seq| Producer::new("b", 0, seq).ok();
        let parts = vec![a(1, 0), b(4), None, a(0, 9), b(3), a(0, 8), None];
        let sorted = [a(0, 8), b(3), None, a(0, 9), b(4), a(1, 0), None];
        assert_eq!(sort_by_producer(parts, Option::as_ref), sorted);
    }
}
