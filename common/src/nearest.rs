//! "Did you mean" suggestions for misspelt keys, job ids and node ids.

use crate::limits::MAX_ID_BYTES;

/// Longer input is unlikely to be a typo, and edit distance takes quadratic time.
const MAX_INPUT_BYTES: usize = 64;

const MAX_NAME_BYTES: usize = MAX_ID_BYTES;

/// The name closest to `text`, if it is within a few edits or one contains the other. Ignores case
/// and treats `-` as `_`.
pub fn nearest<'a>(text: &str, names: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if text.len() > MAX_INPUT_BYTES {
        return None;
    }
    let text = normalize(text);
    let ranked = names
        .into_iter()
        .filter(|name| name.len() <= MAX_NAME_BYTES)
        .filter_map(|name| Some((distance(&text, &normalize(name))?, name)));
    ranked.min().map(|(_, name)| name)
}

fn normalize(text: &str) -> String {
    text.to_lowercase().replace('-', "_")
}

/// The edit distance, or `None` if `name` is not a plausible suggestion. It is plausible if at most
/// a third of the characters differ (one edit is always allowed), or if one text contains the other
/// and both have at least four bytes.
fn distance(text: &str, name: &str) -> Option<usize> {
    let edits = strsim::damerau_levenshtein(text, name);
    let is_close = edits <= (text.len().max(name.len()) / 3).max(1);
    let is_substring =
        text.len().min(name.len()) >= 4 && (name.contains(text) || text.contains(name));
    (is_close || is_substring).then_some(edits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_and_prefixes_suggest_the_closest_name() {
        let jobs = ["fashion-1", "fashion-12", "tiny-1"];
        assert_eq!(nearest("fashon-1", jobs), Some("fashion-1"));
        assert_eq!(nearest("TINY_1", jobs), Some("tiny-1"));
        assert_eq!(nearest("fashion", jobs), Some("fashion-1"));
        assert_eq!(nearest("resnet-1", jobs), None);
    }
}
