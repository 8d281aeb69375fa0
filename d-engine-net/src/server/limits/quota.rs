//! Counts the resources that clients hold, in total and per client.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex};

use crate::sync::lock;

/// A limited number of places, in total and for each holder.
#[derive(Debug)]
pub(crate) struct Quota<K> {
    total_max: usize,
    each_max: usize,
    taken: Mutex<Taken<K>>,
}

#[derive(Debug)]
struct Taken<K> {
    total: usize,
    by_holder: HashMap<K, usize>,
}

/// Which limit is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Full {
    Total,
    Each,
}

/// One place, until it is dropped.
pub(crate) struct Place<K: Eq + Hash> {
    quota: Arc<Quota<K>>,
    holder: K,
}

impl<K: Copy + Eq + Hash> Quota<K> {
    pub(crate) fn new(total_max: usize, each_max: usize) -> Arc<Self> {
        let taken = Mutex::new(Taken { total: 0, by_holder: HashMap::new() });
        Arc::new(Self { total_max, each_max, taken })
    }

    pub(crate) fn enter(self: &Arc<Self>, holder: K) -> Result<Place<K>, Full> {
        self.enter_up_to(holder, self.each_max)
    }

    /// [`enter`](Quota::enter) with another limit for this holder.
    pub(crate) fn enter_up_to(self: &Arc<Self>, holder: K, each_max: usize) -> Result<Place<K>, Full> {
        let mut taken = lock(&self.taken);
        if taken.total >= self.total_max {
            return Err(Full::Total);
        }
        let held = taken.by_holder.entry(holder).or_default();
        if *held >= each_max {
            return Err(Full::Each);
        }
        *held += 1;
        taken.total += 1;
        Ok(Place { quota: Arc::clone(self), holder })
    }
}

impl<K: Eq + Hash> Place<K> {
    /// The number of places that its holder has.
    pub(crate) fn count(&self) -> usize {
        lock(&self.quota.taken).by_holder.get(&self.holder).copied().unwrap_or(0)
    }
}

impl<K: Eq + Hash> Drop for Place<K> {
    fn drop(&mut self) {
        let mut taken = lock(&self.quota.taken);
        taken.total -= 1;
        if let Some(held) = taken.by_holder.get_mut(&self.holder) {
            *held -= 1;
            if *held == 0 {
                taken.by_holder.remove(&self.holder);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_limited_for_each_holder_and_in_total_and_free_again_when_dropped() {
        let quota = Quota::new(3, 2);
        let (one, two) = (quota.enter('a').ok(), quota.enter('a').ok());
        assert!(one.is_some() && two.is_some());
        assert_eq!(quota.enter('a').err(), Some(Full::Each));
        let three = quota.enter('b').ok();
        assert_eq!(quota.enter('b').err(), Some(Full::Total));
        drop(one);
        assert!(quota.enter('b').is_ok());
        drop((two, three));
        assert_eq!(lock(&quota.taken).total, 0);
        assert!(lock(&quota.taken).by_holder.is_empty());
    }
}
