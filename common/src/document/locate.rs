//! Maps the key path of a validation error to its byte range in the TOML source.

use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::finding::{Finding, Focus};
use super::key_path::{KeyPath, Segment};

/// Returns the byte range to underline for `finding` and the key path to print. Uses the first of
/// its paths that exists in the document. If none does, uses the deepest existing parent of the
/// first path; the root table has an empty range.
pub(super) fn locate<'f>(
    document: &DeTable<'_>,
    finding: &'f Finding,
) -> (Range<usize>, Option<&'f KeyPath>) {
    for path in &finding.paths {
        let (spans, found_all) = walk(document, path);
        if found_all {
            return (spans.range(finding.focus), Some(path));
        }
    }
    let first = finding.paths.first();
    let range = first.map_or(0..0, |path| walk(document, path).0.range(Focus::Value));
    (range, first)
}

#[derive(Clone, Default)]
struct Spans {
    key: Range<usize>,
    value: Range<usize>,
}

impl Spans {
    fn range(&self, focus: Focus) -> Range<usize> {
        match focus {
            Focus::Key => self.key.clone(),
            Focus::Value => self.value.clone(),
        }
    }
}

/// Follows `path` as far as it exists. Returns the last spans reached and whether the whole path
/// was found.
fn walk(document: &DeTable<'_>, path: &KeyPath) -> (Spans, bool) {
    let mut spans = Spans::default();
    // `value` is the value reached so far, and `table` is the same value if it is a table. The root
    // is only a table.
    let mut table = Some(document);
    let mut value: Option<&Spanned<DeValue<'_>>> = None;
    for segment in path.segments() {
        match segment {
            Segment::Key(key) => {
                let Some((key, inner)) = table.and_then(|table| table.get_key_value(key.as_str()))
                else {
                    return (spans, false);
                };
                spans = Spans {
                    key: key.span(),
                    value: inner.span(),
                };
                value = Some(inner);
            }
            Segment::Index(index) => {
                let array = value.and_then(|value| value.get_ref().as_array());
                let Some(inner) = array.and_then(|array| array.get(*index)) else {
                    return (spans, false);
                };
                // An array element has no key, so its own span serves as both.
                spans = Spans {
                    key: inner.span(),
                    value: inner.span(),
                };
                value = Some(inner);
            }
        }
        table = value.and_then(|value| value.get_ref().as_table());
    }
    (spans, true)
}
