//! A list for the panes of `convoy top`, whose cursor stays on the same item when the list changes.

#[derive(Debug)]
pub(in crate::commands::top) struct CursorList<T> {
    items: Vec<T>,
    cursor: usize,
    /// The scroll offset, maintained by the renderer.
    pub(in crate::commands::top) offset: usize,
}

impl<T> Default for CursorList<T> {
    fn default() -> Self {
        Self {
            items: Vec::new(),
            cursor: 0,
            offset: 0,
        }
    }
}

impl<T> CursorList<T> {
    pub(in crate::commands::top) fn items(&self) -> &[T] {
        &self.items
    }

    pub(in crate::commands::top) fn cursor(&self) -> usize {
        self.cursor
    }

    pub(in crate::commands::top) fn selected(&self) -> Option<&T> {
        self.items.get(self.cursor)
    }

    /// Replaces the items. The cursor follows the item with the same key, or else keeps its index.
    pub(super) fn replace<Key: PartialEq>(&mut self, items: Vec<T>, key: impl Fn(&T) -> Key) {
        let selected = self.selected().map(&key);
        self.items = items;
        let index = self
            .items
            .iter()
            .position(|item| Some(key(item)) == selected);
        self.cursor = index.unwrap_or(self.cursor);
        // Clamp the cursor, in case the list has become shorter.
        self.move_cursor(0);
    }

    /// Like [`Self::replace`], but a cursor on the first row stays on the first row, so that new
    /// items at the top remain visible.
    pub(super) fn replace_from_top<K: PartialEq>(&mut self, items: Vec<T>, key: impl Fn(&T) -> K) {
        match self.cursor {
            0 => self.items = items,
            _ => self.replace(items, key),
        }
    }

    /// Moves the cursor, clamped to the list.
    pub(super) fn move_cursor(&mut self, delta: isize) {
        let last = self.items.len().saturating_sub(1);
        self.cursor = self.cursor.saturating_add_signed(delta).min(last);
    }
}
