//! Reads the top-level keys of a YAML file as PyYAML does: aliases and merge keys are resolved, and
//! the last duplicate key wins.
//!
//! ```text
//! train: images/train        (["images/train"], false)
//! val: [a, b]                (["a", "b"], false)
//! names: {0: cat, 1: dog}    (["0", "cat", "1", "dog"], true)
//! ```

use std::collections::{BTreeMap, HashMap};
use std::panic::catch_unwind;

use libyaml_safer::{EventData, Parser};

/// Limits the file size, and the total string size after alias expansion. 100,000 class names take
/// 3 MB.
const MAX_BYTES: usize = 16 << 20;
/// Limits nesting, because the parser's time grows with the square of the depth.
const MAX_DEPTH: usize = 64;

/// For each key: its scalar values, and whether they are the alternating keys and values of a map.
pub type TopLevelKeys = BTreeMap<String, (Vec<String>, bool)>;

/// A scalar, list or map. Children are indexes of earlier nodes, so that an alias copies nothing. A
/// map's children are its keys and values, alternating.
#[derive(Default)]
pub struct Node {
    pub text: Option<String>,
    children: Vec<usize>,
    is_map: bool,
}

impl Node {
    /// Looks up `key` in this map, ignoring merge keys.
    pub fn get<'n>(&self, key: &str, nodes: &'n [Self]) -> Option<&'n Self> {
        let mut pairs = self.children.as_chunks().0.iter();
        let [_, value] =
            pairs.rfind(|[key_index, _]| nodes[*key_index].text.as_deref() == Some(key))?;
        Some(&nodes[*value])
    }

    /// The items of a list. A map is treated as a list with one item.
    pub fn items<'n>(&'n self, nodes: &'n [Self]) -> Vec<&'n Self> {
        match self.is_map {
            true => vec![self],
            false => self.children.iter().map(|index| &nodes[*index]).collect(),
        }
    }
}

/// Parses `text` into its top-level keys. Syntax errors after `last_key` are ignored.
pub(super) fn top_level_keys(text: &str, last_key: Option<&str>) -> Result<TopLevelKeys, String> {
    let (nodes, root) = parse_document(text, last_key)?;
    let (mut keys, mut maps, mut bytes) = (TopLevelKeys::new(), vec![&root], 0);
    let mut count_bytes = |added: usize| {
        bytes += added + 1;
        (bytes <= MAX_BYTES).then_some(()).ok_or_else(too_long)
    };
    // Visit the root, then whatever it merges with `<<`: a map, or a list of maps. The first value
    // seen for a key is kept, so each map is read backwards.
    while let Some(map) = maps.pop() {
        count_bytes(map.children.len())?;
        if !map.is_map {
            maps.extend(map.children.iter().rev().map(|index| &nodes[*index]));
            continue;
        }
        for [key, value] in map.children.as_chunks().0.iter().rev() {
            let (key, value) = (nodes[*key].text.clone().unwrap_or_default(), &nodes[*value]);
            // The value's own text if it is a scalar, or else the texts of its scalar children.
            let items = value.children.iter().flat_map(|index| &nodes[*index].text);
            let texts = value.text.iter().chain(items);
            count_bytes(
                key.len() + value.children.len() + texts.clone().map(String::len).sum::<usize>(),
            )?;
            maps.extend((key == "<<").then_some(value));
            keys.entry(key)
                .or_insert_with(|| (texts.cloned().collect(), value.is_map));
        }
    }
    Ok(keys)
}

/// Describes the first character that looks like a space but is not one, such as a no-break space,
/// in a place where YAML needs a real one: in the indentation, or after a key or a dash. Such
/// characters are common in text pasted from web pages.
pub(super) fn find_unusual_space(text: &str) -> Option<String> {
    const ZERO_WIDTH_SPACE: char = '\u{200b}';
    let is_unusual = |ch: char| (ch.is_whitespace() && !ch.is_ascii()) || ch == ZERO_WIDTH_SPACE;
    let is_key = |key: &str| key.chars().all(|ch| ch.is_alphanumeric() || ch == '_');
    (1..).zip(text.lines()).find_map(|(number, line)| {
        let (offset, space) = line.char_indices().find(|(_, ch)| is_unusual(*ch))?;
        let before = line[..offset].trim();
        let needs_space =
            ["", "-"].contains(&before) || before.strip_suffix(':').is_some_and(is_key);
        needs_space.then(|| {
            format!(
                "line {number} has U+{:04X}, which looks like a plain space but is not one in \
                 YAML; replace each such character with a plain space",
                u32::from(space)
            )
        })
    })
}

fn too_long() -> String {
    format!("it has more than {MAX_BYTES} bytes once its YAML aliases are expanded")
}

/// All nodes of the first document, and its root.
pub fn parse_document(text: &str, last_key: Option<&str>) -> Result<(Vec<Node>, Node), String> {
    if text.len() > MAX_BYTES {
        return Err(too_long());
    }
    // The parser panics on some malformed tags, and needs a line break at the end.
    let parsed = catch_unwind(|| parse(&format!("{text}\n"), last_key));
    parsed.map_err(|_| "the YAML parser failed; remove the tags that begin with !")?
}

fn parse(text: &str, last_key: Option<&str>) -> Result<(Vec<Node>, Node), String> {
    let mut parser = Parser::new();
    parser.set_input(text.as_bytes());
    let (mut nodes, mut anchors) = (Vec::<Node>::new(), HashMap::new());
    // The lists and maps that are still open, each with its anchor.
    let mut stack = Vec::<(Option<String>, Node)>::new();
    loop {
        let event = match parser.parse() {
            Ok(event) => event.data,
            Err(error) => {
                // Tolerate the error if `last_key` and its value were already parsed completely.
                let root = stack.into_iter().next().unwrap_or_default().1;
                let mut pairs = root.children.as_chunks().0.iter();
                let has_last_key = pairs
                    .any(|[key, _]| last_key.is_some() && nodes[*key].text.as_deref() == last_key);
                return has_last_key
                    .then_some((nodes, root))
                    .ok_or(error.to_string());
            }
        };
        let is_map = matches!(event, EventData::MappingStart { .. });
        // The node that this event completes. Events that complete none continue or return.
        let (anchor, node) = match event {
            EventData::StreamStart { .. } | EventData::DocumentStart { .. } => continue,
            EventData::StreamEnd | EventData::DocumentEnd { .. } => return Ok(Default::default()),
            EventData::SequenceStart { anchor, .. } | EventData::MappingStart { anchor, .. } => {
                if stack.len() == MAX_DEPTH {
                    return Err(format!("it is nested more than {MAX_DEPTH} levels deep"));
                }
                stack.push((
                    anchor,
                    Node {
                        is_map,
                        ..Node::default()
                    },
                ));
                continue;
            }
            EventData::Alias { anchor } => {
                let resolved = stack.last_mut().zip(anchors.get(&anchor));
                let ((_, parent), index) = resolved.ok_or_else(|| {
                    format!("the alias *{anchor:.80} refers to an undefined anchor")
                })?;
                parent.children.push(*index);
                continue;
            }
            EventData::Scalar { anchor, value, .. } => (
                anchor,
                Node {
                    text: Some(value),
                    ..Node::default()
                },
            ),
            EventData::SequenceEnd | EventData::MappingEnd => stack.pop().unwrap_or_default(),
        };
        // A completed node without an open parent is the root.
        let Some((_, parent)) = stack.last_mut() else {
            return Ok((nodes, node));
        };
        parent.children.push(nodes.len());
        anchors.extend(anchor.map(|anchor| (anchor, nodes.len())));
        nodes.push(node);
    }
}
