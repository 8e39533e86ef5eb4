//! An ordered copy-on-write map, so that a snapshot can be written while the state keeps changing.
//!
//! Entries are stored in sorted, reference-counted chunks. A clone copies one pointer. The first
//! change after that copies the chunk list, one chunk's keys and one value; unshared data is
//! changed in place.

#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Chosen so that, with ten thousand entries, the chunk list and one chunk are of similar length.
const MAX_CHUNK_ENTRIES: usize = 64;

type Chunk<K, V> = Vec<(K, Arc<V>)>;

/// An ordered map that is cheap to clone.
///
/// **Invariant:** chunks are not empty, and keys ascend within and across chunks. Chunk boundaries
/// depend on the order of changes, and are not part of the map's value.
pub struct SharedMap<K, V> {
    chunks: Arc<Vec<Arc<Chunk<K, V>>>>,
    len: usize,
}

impl<K: Ord, V> SharedMap<K, V> {
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let chunk = self.chunks.get(self.chunk_index(key))?;
        let offset = find(chunk, key).ok()?;
        chunk.get(offset).map(|(_, value)| &**value)
    }

    #[must_use]
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Iterates in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        let entries = self.chunks.iter().flat_map(|chunk| chunk.iter());
        entries.map(|(key, value)| (key, &**value))
    }

    /// Iterates in key order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The entries from `key` on.
    pub fn starting_at<'a, Q: Ord + ?Sized>(
        &'a self,
        key: &Q,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V, Q>
    where
        K: Borrow<Q>,
    {
        let first = self.chunk_index(key);
        // The number of smaller keys in the first chunk.
        let skipped = self
            .chunks
            .get(first)
            .map_or(0, |chunk| find(chunk, key).unwrap_or_else(|next| next));
        let rest = self.chunks.iter().skip(first);
        let entries = rest.flat_map(|chunk| chunk.iter()).skip(skipped);
        entries.map(|(key, value)| (key, &**value))
    }

    /// The index of the chunk that contains `key`, or into which it would be inserted.
    fn chunk_index<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        let starts_before = |chunk: &Arc<Chunk<K, V>>| {
            let first = chunk.first();
            first.is_some_and(|(first, _)| first.borrow() <= key)
        };
        self.chunks.partition_point(starts_before).saturating_sub(1)
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Copies the value first if a clone shares it.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let index = self.chunk_index(key);
        // Search first, so that a missing key copies nothing.
        let offset = find(self.chunks.get(index)?, key).ok()?;
        let chunk = Arc::make_mut(Arc::make_mut(&mut self.chunks).get_mut(index)?);
        chunk.get_mut(offset).map(|(_, value)| Arc::make_mut(value))
    }

    pub fn insert(&mut self, key: K, value: V) {
        let index = self.chunk_index(&key);
        let chunks = Arc::make_mut(&mut self.chunks);
        // There is no such chunk only if the map is empty.
        let Some(chunk) = chunks.get_mut(index) else {
            chunks.push(Arc::new(vec![(key, Arc::new(value))]));
            self.len += 1;
            return;
        };
        let chunk = Arc::make_mut(chunk);
        match find(chunk, &key) {
            Ok(offset) => chunk[offset].1 = Arc::new(value),
            Err(offset) => {
                chunk.insert(offset, (key, Arc::new(value)));
                self.len += 1;
                if chunk.len() > MAX_CHUNK_ENTRIES {
                    // Split at the end when appending, so that ascending inserts fill each chunk.
                    let at_end = offset == MAX_CHUNK_ENTRIES;
                    let split_at = if at_end {
                        offset
                    } else {
                        MAX_CHUNK_ENTRIES / 2
                    };
                    let rest = chunk.split_off(split_at);
                    chunks.insert(index + 1, Arc::new(rest));
                }
            }
        }
    }

    /// Returns whether `key` was present.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        let index = self.chunk_index(key);
        let Some(Ok(offset)) = self.chunks.get(index).map(|chunk| find(chunk, key)) else {
            return false;
        };
        let chunks = Arc::make_mut(&mut self.chunks);
        let chunk = Arc::make_mut(&mut chunks[index]);
        chunk.remove(offset);
        self.len -= 1;
        if chunk.len() < MAX_CHUNK_ENTRIES / 4 {
            merge(chunks, index);
        }
        true
    }
}

/// Where `key` is in the chunk, or where it belongs.
fn find<K, V, Q>(chunk: &Chunk<K, V>, key: &Q) -> Result<usize, usize>
where
    K: Borrow<Q>,
    Q: Ord + ?Sized,
{
    chunk.binary_search_by(|(entry_key, _)| entry_key.borrow().cmp(key))
}

/// Merges a small chunk with a neighbour if both fit into one. Removes an empty chunk.
fn merge<K: Clone, V>(chunks: &mut Vec<Arc<Chunk<K, V>>>, index: usize) {
    // The chunks `left` and `left + 1` are this one and the next, or the previous one and this one
    // if it is the last.
    let left = if index + 1 < chunks.len() {
        index
    } else {
        index.saturating_sub(1)
    };
    let neighbours = (chunks.get(left), chunks.get(left + 1));
    match neighbours {
        (Some(first), Some(other)) if first.len() + other.len() <= MAX_CHUNK_ENTRIES => {
            let other = chunks.remove(left + 1);
            Arc::make_mut(&mut chunks[left]).extend(other.iter().cloned());
        }
        (Some(only), None) if only.is_empty() => chunks.clear(),
        (_, _) => {}
    }
}

// Implemented by hand, because deriving would add needless bounds on `K` and `V`.

impl<K, V> Clone for SharedMap<K, V> {
    fn clone(&self) -> Self {
        Self {
            chunks: Arc::clone(&self.chunks),
            len: self.len,
        }
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: Arc::default(),
            len: 0,
        }
    }
}

impl<K: Ord + fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord, V: PartialEq> PartialEq for SharedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord + Serialize, V: Serialize> Serialize for SharedMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Passing the length lets the serializer stream the entries.
        let mut map = serializer.serialize_map(Some(self.len))?;
        for (key, value) in self.iter() {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'de, K, V> Deserialize<'de> for SharedMap<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MapVisitor(PhantomData))
    }
}

struct MapVisitor<K, V>(PhantomData<(K, V)>);

impl<'de, K, V> Visitor<'de> for MapVisitor<K, V>
where
    K: Ord + Clone + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    type Value = SharedMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut map = SharedMap::default();
        while let Some((key, value)) = entries.next_entry()? {
            map.insert(key, value);
        }
        Ok(map)
    }
}

#[cfg(test)]
impl<K: Ord, V> SharedMap<K, V> {
    /// Whether both maps share all their storage.
    pub(crate) fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.chunks, &other.chunks)
    }

    /// The number of values that both maps share.
    pub(crate) fn shared_values(&self, other: &Self) -> usize {
        let others = other.chunks.iter().flat_map(|chunk| chunk.iter());
        let others: std::collections::BTreeSet<_> =
            others.map(|(_, value)| Arc::as_ptr(value)).collect();
        let own = self.chunks.iter().flat_map(|chunk| chunk.iter());
        own.filter(|(_, value)| others.contains(&Arc::as_ptr(value)))
            .count()
    }
}
