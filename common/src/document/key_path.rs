//! Paths to values in a TOML document, such as `training.global_batch` or `data.mean[0]`.

use std::fmt;

use super::finding::quoted;

/// A table key or array index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Segment {
    Key(String),
    Index(usize),
}

/// The path from the document's root to a value; empty for the root.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyPath(Vec<Segment>);

impl KeyPath {
    /// Parses a path such as `a.b[0]`, as the garde validation crate writes it. This is unambiguous
    /// because our field names contain neither '.' nor '['.
    pub fn parse(text: &str) -> Self {
        let parts = text.split(['.', '[']).filter(|part| !part.is_empty());
        Self(parts.map(parse_segment).collect())
    }

    pub fn key(&self, key: &str) -> Self {
        self.join(Segment::Key(key.to_owned()))
    }

    pub fn index(&self, index: usize) -> Self {
        self.join(Segment::Index(index))
    }

    pub(crate) fn segments(&self) -> &[Segment] {
        &self.0
    }

    fn join(&self, segment: Segment) -> Self {
        let mut segments = self.0.clone();
        segments.push(segment);
        Self(segments)
    }
}

fn parse_segment(part: &str) -> Segment {
    match part.strip_suffix(']').map(str::parse) {
        Some(Ok(index)) => Segment::Index(index),
        Some(Err(_)) | None => Segment::Key(part.to_owned()),
    }
}

impl fmt::Display for KeyPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (depth, segment) in self.0.iter().enumerate() {
            match segment {
                Segment::Index(index) => write!(f, "[{index}]")?,
                Segment::Key(key) => {
                    f.write_str(if depth == 0 { "" } else { "." })?;
                    if is_bare(key) {
                        f.write_str(key)?
                    } else {
                        f.write_str(&quoted(key))?
                    }
                }
            }
        }
        Ok(())
    }
}

/// Whether the key is a TOML bare key and short enough to print unquoted.
fn is_bare(key: &str) -> bool {
    (1..=64).contains(&key.len())
        && key
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-'))
}
