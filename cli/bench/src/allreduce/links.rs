//! Identifies nodes with a slow network link from the bandwidth of pairwise all-reduces.

use std::collections::BTreeMap;
use std::fmt;

use convoy_cli::formatting::one_line;
use serde::Serialize;

use crate::report::table_with_headers;

/// A node is slow if its best link is below this share of the median node's best link.
const SLOW_SHARE: f64 = 0.5;
/// The table shows at most this many nodes, slowest first.
const MAX_ROWS: usize = 16;

#[derive(Debug, Serialize)]
pub(super) struct Link {
    pub(super) nodes: [String; 2],
    pub(super) busbw_gb_s: f64,
}

/// A node's links as (bandwidth, name of the other node), slowest first.
type Partners<'a> = Vec<(f64, &'a str)>;

/// Each node's name with its links, as in `[("a", [(0.1, "c"), (0.9, "b")]), ...]`. Nodes are
/// ordered by their best link, slowest first. The worst link would mislead: a healthy node is also
/// slow when paired with a slow one.
/// All bandwidths are in GB/s.
pub(super) struct Summary<'a>(Vec<(&'a str, Partners<'a>)>);

fn best_bandwidth(partners: &Partners<'_>) -> f64 {
    partners.last().map_or(0.0, |(rate, _)| *rate)
}

impl<'a> Summary<'a> {
    pub(super) fn new(links: &'a [Link]) -> Self {
        let mut nodes: BTreeMap<&str, Partners<'a>> = BTreeMap::new();
        for Link {
            nodes: [left, right],
            busbw_gb_s,
        } in links
        {
            nodes.entry(left).or_default().push((*busbw_gb_s, right));
            nodes.entry(right).or_default().push((*busbw_gb_s, left));
        }
        let mut nodes = Vec::from_iter(nodes);
        for (_, partners) in &mut nodes {
            partners.sort_by(|left, right| left.0.total_cmp(&right.0));
        }
        nodes.sort_by(|left, right| best_bandwidth(&left.1).total_cmp(&best_bandwidth(&right.1)));
        Self(nodes)
    }

    /// The best bandwidth of the median node.
    fn median(&self) -> f64 {
        self.0
            .get(self.0.len() / 2)
            .map_or(0.0, |(_, partners)| best_bandwidth(partners))
    }

    fn slow(&self) -> impl Iterator<Item = &(&'a str, Partners<'a>)> {
        self.0
            .iter()
            .filter(|(_, partners)| best_bandwidth(partners) < SLOW_SHARE * self.median())
    }

    pub(super) fn slow_nodes(&self) -> Vec<&'a str> {
        self.slow().map(|(node, _)| *node).collect()
    }
}

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // With two nodes there is only one link, so neither can be singled out.
        if self.0.len() < 3 {
            return write!(
                f,
                "not checked for slow nodes, which needs at least three hosts"
            );
        }
        let mut table =
            table_with_headers(&["node", "best busbw in a pair", "with", "worst", "with"]);
        for (node, partners) in self.0.iter().take(MAX_ROWS) {
            let best_and_worst = partners.last().into_iter().chain(partners.first());
            let cells = best_and_worst
                .flat_map(|(rate, partner)| [format!("{rate:.3}"), one_line(partner)]);
            table.add_row([one_line(node)].into_iter().chain(cells));
        }
        write!(f, "{table}")?;
        let median = self.median();
        for (node, partners) in self.slow() {
            let (node, best) = (one_line(node), best_bandwidth(partners));
            write!(
                f,
                "\nslow node: {node} reaches {best:.3} GB/s at best, versus {median:.3} for a \
                 typical node; check its network link"
            )?;
        }
        match self.slow().next() {
            None => write!(f, "\nno node is slow"),
            Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_node_is_named_and_its_partners_are_not() {
        let links = |slow_gb_s| {
            [
                ("a", "b", 9.0),
                ("a", "c", slow_gb_s),
                ("b", "c", slow_gb_s),
            ]
            .map(|(left, right, busbw_gb_s)| Link {
                nodes: [left, right].map(str::to_owned),
                busbw_gb_s,
            })
        };
        assert_eq!(Summary::new(&links(1.0)).slow_nodes(), ["c"]);
        assert!(
            Summary::new(&links(6.0))
                .to_string()
                .ends_with("no node is slow")
        );
    }
}
