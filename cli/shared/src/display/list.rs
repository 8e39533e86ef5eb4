//! Tables for list commands: one row per item, with extra columns for `-o wide`.

use std::collections::BTreeMap;

use comfy_table::{Cell, Color, Table};
use convoy_status::{JobState, NodeState};

use super::colour;
use super::summary_table::plain_table;
use crate::formatting::{MAX_LISTED, count, one_line};

/// A longer table of workers or nodes is summarised, to leave room on a screen for the rest.
pub const MAX_ROWS: usize = 16;
/// How many healthy rows a summary keeps, for comparison with the others.
const TYPICAL_ROWS: usize = 2;

/// A column of a list of `T`s.
pub struct Column<T> {
    title: &'static str,
    /// Shown only with `-o wide`.
    is_wide: bool,
    cell: fn(&T) -> Cell,
}

impl<T> Column<T> {
    /// A column that is always shown.
    pub const fn always(title: &'static str, cell: fn(&T) -> Cell) -> Self {
        Self {
            title,
            is_wide: false,
            cell,
        }
    }

    /// A column that is shown only with `-o wide`.
    pub const fn wide(title: &'static str, cell: fn(&T) -> Cell) -> Self {
        Self {
            title,
            is_wide: true,
            cell,
        }
    }
}

/// Builds the table of `items`. Rows are never wrapped, so that `grep` and `awk` can read them.
pub fn list<T>(columns: &[Column<T>], is_wide: bool, items: &[T]) -> Table {
    let visible = || columns.iter().filter(|column| is_wide || !column.is_wide);
    let mut table = plain_table(visible().map(|column| column.title));
    if !colour::is_enabled() {
        table.force_no_tty();
    }
    for item in items {
        table.add_row(visible().map(|column| (column.cell)(item)));
    }
    table
}

/// Shortens a long list to the first few items of each category, with the rarest category first.
/// Returns a line with the full counts, or `None` if the list was short enough already.
pub fn summarise<T>(
    items: &mut Vec<T>,
    noun: &str,
    healthy: &str,
    category: impl Fn(&T) -> String,
) -> Option<String> {
    if items.len() <= MAX_ROWS {
        return None;
    }
    let total = count(items.len() as u64, noun);
    let groups = groups_by_size(std::mem::take(items), category);
    let counts = groups.iter().rev();
    let counts = Vec::from_iter(counts.map(|(name, group)| format!("{} {name}", group.len())));
    for (name, group) in groups {
        let is_healthy = name == healthy;
        let rows = if is_healthy { TYPICAL_ROWS } else { MAX_LISTED };
        items.extend(group.into_iter().take(rows));
    }
    let counts = one_line(&counts.join(", "));
    Some(format!("{total}: {counts}; use --all for the full list"))
}

/// Reorders a long list so that the rarest categories come first.
pub fn odd_ones_first<T>(items: Vec<T>, category: impl Fn(&T) -> String) -> Vec<T> {
    if items.len() <= MAX_ROWS {
        return items;
    }
    let groups = groups_by_size(items, category).into_iter();
    groups.flat_map(|(_, group)| group).collect()
}

fn groups_by_size<T>(items: Vec<T>, category: impl Fn(&T) -> String) -> Vec<(String, Vec<T>)> {
    let mut groups: BTreeMap<String, Vec<T>> = BTreeMap::new();
    for item in items {
        groups.entry(category(&item)).or_default().push(item);
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(_, group)| group.len());
    groups
}

/// A cell with the value, or `-` if there is none.
pub fn or_dash<T: ToString>(value: Option<T>) -> Cell {
    value.map_or_else(|| Cell::new("-"), Cell::new)
}

/// A coloured cell for a job's state.
pub fn job_state(state: JobState) -> Cell {
    let cell = Cell::new(state);
    match state {
        JobState::Unknown | JobState::Cancelled => cell,
        JobState::Waiting | JobState::Forming | JobState::Paused => cell.fg(Color::Yellow),
        JobState::Training | JobState::Running | JobState::Finished => cell.fg(Color::Green),
        JobState::Failed => cell.fg(Color::Red),
    }
}

/// A coloured cell for a node's state.
pub fn node_state(state: NodeState) -> Cell {
    match state {
        NodeState::Alive => Cell::new("alive").fg(Color::Green),
        NodeState::Unusable => Cell::new("unusable").fg(Color::Red),
        NodeState::Drains => Cell::new("drains").fg(Color::Yellow),
        NodeState::Drained => Cell::new("drained").fg(Color::Yellow),
        NodeState::Revoked => Cell::new("revoked").fg(Color::Yellow),
        NodeState::Lost => Cell::new("lost").fg(Color::Red),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: [Column<u32>; 3] = [
        Column::always("NUMBER", |number| Cell::new(number)),
        Column::wide("TWICE", |number| Cell::new(2 * number)),
        Column::always("REASON", |_| or_dash(None::<u32>)),
    ];

    fn lines(is_wide: bool) -> Vec<String> {
        let table = list(&COLUMNS, is_wide, &[7]).to_string();
        table.lines().map(|line| line.trim().to_owned()).collect()
    }

    #[test]
    fn only_the_healthy_category_is_cut_to_two_rows() {
        let mut items = [vec!["lost"; 20], vec!["alive"; 5]].concat();
        summarise(&mut items, "node", "alive", ToString::to_string).unwrap();
        assert_eq!(items, [vec!["alive"; 2], vec!["lost"; MAX_LISTED]].concat());
    }

    #[test]
    fn wide_columns_appear_in_declaration_order() {
        assert_eq!(lines(false), ["NUMBER  REASON", "7       -"]);
        assert_eq!(lines(true), ["NUMBER  TWICE  REASON", "7       14     -"]);
    }
}
