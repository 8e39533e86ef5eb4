//! Bounds the size of a diagnostic that comes from another process, or is to be stored.

use super::{Diagnostic, Excerpt, Place};

/// The total size of a diagnostic's text. It allows for a traceback or a process's last lines.
pub const MAX_DIAGNOSTIC_BYTES: usize = 16 << 10;

/// The limit for each of the causes, the hints and the context. People read no more.
const MAX_ITEMS: usize = 6;
/// No hint, path or line of context is longer, unless it quotes something of unlimited length.
const MAX_SHORT_BYTES: usize = 1 << 10;
/// A headline or a cause may compare two long lists, such as the packages of two workers.
const MAX_LONG_BYTES: usize = 6 << 10;
/// An excerpt is cropped to fewer characters than this.
const MAX_EXCERPT_CHARS: u16 = 200;

const ELLIPSIS: &str = "...";

impl Diagnostic {
    /// Cuts the text to [`MAX_DIAGNOSTIC_BYTES`]. The headline and the hints always fit, and the
    /// trace gets what the other parts leave.
    #[must_use]
    pub fn truncated(mut self) -> Self {
        let mut budget = Budget(MAX_DIAGNOSTIC_BYTES);
        budget.keep_start(&mut self.headline, MAX_LONG_BYTES);
        budget.keep_starts(&mut self.hints, MAX_SHORT_BYTES);
        if let Some(place) = &mut self.place {
            budget.limit_position(place);
        }
        budget.keep_starts(&mut self.causes, MAX_LONG_BYTES);
        if let Some(trace) = self.place.as_mut().and_then(|place| place.trace.as_mut()) {
            budget.keep_end(trace);
        }
        self
    }
}

/// The bytes that are left.
struct Budget(usize);

impl Budget {
    fn limit_position(&mut self, place: &mut Place) {
        let names = [&mut place.file, &mut place.key, &mut place.log];
        for name in names.into_iter().flatten() {
            self.keep_start(name, MAX_SHORT_BYTES);
        }
        if let Some(Excerpt {
            text,
            offset,
            width,
        }) = &mut place.excerpt
        {
            self.keep_start(text, MAX_SHORT_BYTES);
            *offset = MAX_EXCERPT_CHARS.min(*offset);
            *width = MAX_EXCERPT_CHARS.min(*width);
        }
        self.keep_starts(&mut place.context, MAX_SHORT_BYTES);
    }

    fn keep_starts(&mut self, items: &mut Vec<String>, max_bytes: usize) {
        items.truncate(MAX_ITEMS);
        for item in items.iter_mut() {
            self.keep_start(item, max_bytes);
        }
        items.retain(|item| !item.is_empty());
    }

    fn keep_start(&mut self, text: &mut String, max_bytes: usize) {
        let max_bytes = max_bytes.min(self.0);
        if text.len() > max_bytes {
            match max_bytes.checked_sub(ELLIPSIS.len()) {
                Some(kept) => text.replace_range(text.floor_char_boundary(kept).., ELLIPSIS),
                None => text.clear(),
            }
        }
        self.0 -= text.len();
    }

    /// The end of a traceback or a log matters most.
    fn keep_end(&mut self, text: &mut String) {
        let excess = text.len().saturating_sub(self.0);
        text.drain(..text.ceil_char_boundary(excess));
        self.0 -= text.len();
    }
}
