//! The top-level keys of a YAML file as PyYAML reads them: with aliases, merge keys, and the last
//! of two equal keys.

use std::collections::{BTreeMap, HashMap};
use std::panic::catch_unwind;

use libyaml_safer::{EventData, Parser};

/// Of a file, and of its texts once aliases are expanded. 100,000 class names take 3 MB.
const MAX_BYTES: usize = 16 << 20;
/// The parser's time grows with the square of the nesting.
const MAX_DEPTH: usize = 64;

/// The texts under each key, and whether they are the keys and values of a map.
pub(super) type Keys = BTreeMap<String, (Vec<String>, bool)>;

/// Children are indexes of earlier nodes, so that an alias copies nothing.
#[derive(Default)]
pub(crate) struct Node {
    pub(crate) text: Option<String>,
    children: Vec<usize>,
    is_map: bool,
}

impl Node {
    /// The value of a key of this map, without regard to merge keys.
    pub(crate) fn get<'n>(&self, key: &str, nodes: &'n [Self]) -> Option<&'n Self> {
        let mut pairs = self.children.as_chunks().0.iter();
        let [_, value] = pairs.rfind(|[own, _]| nodes[*own].text.as_deref() == Some(key))?;
        Some(&nodes[*value])
    }

    /// The items of a list; a map stands for a list of itself.
    pub(crate) fn items<'n>(&'n self, nodes: &'n [Self]) -> Vec<&'n Self> {
        match self.is_map {
            true => vec![self],
            false => self.children.iter().map(|index| &nodes[*index]).collect(),
        }
    }
}

/// What follows the key `last` may be anything.
pub(super) fn top_level(text: &str, last: Option<&str>) -> Result<Keys, String> {
    let (nodes, root) = document(text, last)?;
    let (mut keys, mut maps, mut bytes) = (Keys::new(), vec![&root], 0);
    let mut spend = |more: usize| {
        bytes += more + 1;
        (bytes <= MAX_BYTES).then_some(()).ok_or_else(too_long)
    };
    while let Some(map) = maps.pop() {
        spend(map.children.len())?;
        if !map.is_map {
            maps.extend(map.children.iter().rev().map(|index| &nodes[*index]));
            continue;
        }
        for [key, value] in map.children.as_chunks().0.iter().rev() {
            let (key, value) = (nodes[*key].text.clone().unwrap_or_default(), &nodes[*value]);
            let items = value.children.iter().flat_map(|index| &nodes[*index].text);
            let texts = value.text.iter().chain(items);
            spend(
                key.len() + value.children.len() + texts.clone().map(String::len).sum::<usize>(),
            )?;
            maps.extend((key == "<<").then_some(value));
            keys.entry(key)
                .or_insert_with(|| (texts.cloned().collect(), value.is_map));
        }
    }
    Ok(keys)
}

fn too_long() -> String {
    format!("it has more than {MAX_BYTES} bytes, with its aliases expanded")
}

/// All nodes of the first document, and its root.
pub(crate) fn document(text: &str, last: Option<&str>) -> Result<(Vec<Node>, Node), String> {
    if text.len() > MAX_BYTES {
        return Err(too_long());
    }
    // The parser panics on some malformed tags, and needs a line break at the end.
    let parsed = catch_unwind(|| parse(&format!("{text}\n"), last));
    parsed.map_err(|_| "its parser failed; remove the tags that begin with !")?
}

fn parse(text: &str, last: Option<&str>) -> Result<(Vec<Node>, Node), String> {
    let mut parser = Parser::new();
    parser.set_input(text.as_bytes());
    let (mut nodes, mut anchors) = (Vec::<Node>::new(), HashMap::new());
    let mut open = Vec::<(Option<String>, Node)>::new();
    loop {
        let event = match parser.parse() {
            Ok(event) => event.data,
            Err(error) => {
                let root = open.into_iter().next().unwrap_or_default().1;
                let mut pairs = root.children.as_chunks().0.iter();
                let has_last =
                    pairs.any(|[key, _]| last.is_some() && nodes[*key].text.as_deref() == last);
                return has_last.then_some((nodes, root)).ok_or(error.to_string());
            }
        };
        let is_map = matches!(event, EventData::MappingStart { .. });
        let (anchor, node) = match event {
            EventData::StreamStart { .. } | EventData::DocumentStart { .. } => continue,
            EventData::StreamEnd | EventData::DocumentEnd { .. } => return Ok(Default::default()),
            EventData::SequenceStart { anchor, .. } | EventData::MappingStart { anchor, .. } => {
                if open.len() == MAX_DEPTH {
                    return Err(format!("it is nested more than {MAX_DEPTH} levels deep"));
                }
                open.push((
                    anchor,
                    Node {
                        is_map,
                        ..Node::default()
                    },
                ));
                continue;
            }
            EventData::Alias { anchor } => {
                let known = open.last_mut().zip(anchors.get(&anchor));
                let ((_, parent), index) = known
                    .ok_or_else(|| format!("the alias *{anchor:.80} has no anchor before it"))?;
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
            EventData::SequenceEnd | EventData::MappingEnd => open.pop().unwrap_or_default(),
        };
        let Some((_, parent)) = open.last_mut() else {
            return Ok((nodes, node));
        };
        parent.children.push(nodes.len());
        anchors.extend(anchor.map(|anchor| (anchor, nodes.len())));
        nodes.push(node);
    }
}
