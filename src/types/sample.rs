//! An evenly spaced sample of a series of unknown length, in bounded memory.
//!
//! When the sample is full, it drops every second item, and takes only half as many from then on. The choice is not
//! random, so it can miss outliers, or follow a periodic pattern of the series.

/// Every item, or every second, fourth and so on, so that there are not too many.
#[derive(Clone, Debug)]
pub(crate) struct Sample<T> {
    /// The items that were kept.
    pub(crate) items: Vec<T>,
    items_max: usize,
    /// Number of items that were added.
    pub(crate) added: u64,
    step: u64,
}

impl<T> Sample<T> {
    /// Creates a sample of at most this many items.
    #[must_use]
    pub(crate) fn new(items_max: usize) -> Self {
        Self {
            items: Vec::new(),
            items_max,
            added: 0,
            step: 1,
        }
    }

    /// Adds the next item of the series.
    pub(crate) fn add(&mut self, item: T) {
        if self.added.is_multiple_of(self.step) {
            self.items.push(item);
        }
        self.added += 1;
        if self.items.len() > self.items_max {
            let mut is_kept = false;
            self.items.retain(|_| {
                is_kept = !is_kept;
                is_kept
            });
            self.step *= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_evenly_spread_items() {
        let sample = |items: u64| {
            let mut sample = Sample::new(10);
            (0..items).for_each(|item| sample.add(item));
            assert_eq!(sample.added, items);
            sample.items
        };
        assert_eq!(sample(10), (0..10).collect::<Vec<_>>());
        assert_eq!(sample(11), [0, 2, 4, 6, 8, 10]);
        assert_eq!(sample(50), [0, 8, 16, 24, 32, 40, 48]);
    }
}
