//! A queue whose items can also be found and removed by key, in logarithmic time.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An item of a [`KeyedQueue`].
pub trait Keyed {
    type Key: Clone + Debug + Ord;

    fn key(&self) -> Self::Key;
}

/// A queue that is compared and serialized as a plain list, oldest first. If several items have the
/// same key, a lookup finds the oldest.
#[derive(Clone, Debug)]
pub struct KeyedQueue<T: Keyed> {
    /// The items, keyed by a sequence number that gives their order.
    items: BTreeMap<u64, T>,
    /// The key and sequence number of each item.
    index: BTreeSet<(T::Key, u64)>,
}

impl<T: Keyed> KeyedQueue<T> {
    #[must_use]
    pub fn len(&self) -> usize {
        self.items.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.items.values()
    }

    pub fn get(&self, key: &T::Key) -> Option<&T> {
        self.items.get(&self.sequence_number(key)?)
    }

    pub fn push(&mut self, item: T) {
        let number = self.items.last_key_value().map_or(0, |(last, _)| last + 1);
        self.index.insert((item.key(), number));
        self.items.insert(number, item);
    }

    pub fn pop_front(&mut self) -> Option<T> {
        let key = self.iter().next()?.key();
        self.remove(&key)
    }

    pub fn remove(&mut self, key: &T::Key) -> Option<T> {
        let number = self.sequence_number(key)?;
        self.index.remove(&(key.clone(), number));
        self.items.remove(&number)
    }

    fn sequence_number(&self, key: &T::Key) -> Option<u64> {
        let (found, number) = self.index.range((key.clone(), 0)..).next()?;
        (found == key).then_some(*number)
    }
}

impl<T: Keyed> Default for KeyedQueue<T> {
    fn default() -> Self {
        Self::from_iter([])
    }
}

impl<T: Keyed> FromIterator<T> for KeyedQueue<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let items: BTreeMap<u64, T> = (0..).zip(items).collect();
        let index = BTreeSet::from_iter(items.iter().map(|(number, item)| (item.key(), *number)));
        Self { items, index }
    }
}

impl<T: Keyed + PartialEq> PartialEq for KeyedQueue<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Keyed + Serialize> Serialize for KeyedQueue<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

impl<'de, T: Keyed + Deserialize<'de>> Deserialize<'de> for KeyedQueue<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<T>::deserialize(deserializer).map(Self::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Keyed for (char, u8) {
        type Key = char;

        fn key(&self) -> char {
            self.0
        }
    }

    #[test]
    fn removals_keep_the_order_of_arrival() {
        let mut queue = KeyedQueue::from_iter([('c', 0), ('b', 1), ('b', 2)]);
        assert_eq!(queue.remove(&'a'), None);
        assert_eq!(queue.remove(&'b'), Some(('b', 1)));
        queue.push(('a', 3));
        assert_eq!(queue.pop_front(), Some(('c', 0)));
        assert_eq!(queue, KeyedQueue::from_iter([('b', 2), ('a', 3)]));
    }
}
