//! The median and spread of several rounds or runs.

/// Lowest, median and highest of one figure in several rounds or runs.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub struct Spread {
    /// The lowest value.
    pub lowest: f64,
    /// The median; of an even number of values the higher one of the two in the middle.
    pub median: f64,
    /// The highest value.
    pub highest: f64,
}

impl Spread {
    /// Summarizes values; `None` if there are none.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = values.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        Some(Self { lowest: *sorted.first()?, median: sorted[sorted.len() / 2], highest: *sorted.last()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_summarized_in_any_order() {
        assert_eq!(Spread::of([3.0, 1.0, 2.0]), Some(Spread { lowest: 1.0, median: 2.0, highest: 3.0 }));
        assert_eq!(Spread::of([]), None);
    }
}
