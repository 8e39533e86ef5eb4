//! Assigns the custom values that a job's script has logged to the rows that `convoy metrics` and
//! `convoy track` output.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::logged_values::{MAX_LOGGED_NAMES, curve_name};
use convoy_replay::losses::{StepLosses, StepValue};

use super::Values;

/// A long job has rows only for some steps, and a script may log a value in the steps between them.
/// Each row therefore gets the latest value of each name that was logged since the previous row.
#[derive(Default)]
pub(super) struct LoggedValues {
    /// The values by the step of their row. Within a row, they are in the order in which they were
    /// logged.
    pending: BTreeMap<u64, Vec<Pending>>,
    /// The names that have appeared in rows so far. Their number is limited here too, because each
    /// new group of workers may log additional names.
    names: BTreeSet<String>,
}

struct Pending {
    /// The step in which the value was logged, and the generation (the numbered group of workers)
    /// that computed it. The value with the highest pair wins.
    origin: (u64, u64),
    logged: StepValue,
}

impl LoggedValues {
    /// Adds the values in `record` to the row at `row_step`. Records may arrive in any order.
    pub(super) fn add(&mut self, row_step: u64, record: &StepLosses) {
        let origin = (record.step, record.generation);
        for logged in &record.values {
            let row = self.pending.entry(row_step).or_default();
            let new = Pending {
                origin,
                logged: logged.clone(),
            };
            let has_capacity = row.len() < MAX_LOGGED_NAMES;
            match row.iter_mut().find(|old| old.logged.name == logged.name) {
                Some(old) if old.origin < origin => *old = new,
                None if has_capacity => row.push(new),
                Some(_) | None => {}
            }
        }
    }

    /// Removes and returns the values of a row. Must be called for each row, in step order.
    pub(super) fn take(&mut self, row_step: u64) -> Values {
        let mut values = Values::new();
        for Pending { logged, .. } in self.pending.remove(&row_step).unwrap_or_default() {
            if self.names.len() < MAX_LOGGED_NAMES || self.names.contains(&logged.name) {
                values.insert(curve_name(&logged.name), logged.value);
                self.names.insert(logged.name);
            }
        }
        values
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(step: u64, generation: u64, name: &str, value: f64) -> StepLosses {
        let name = name.to_owned();
        StepLosses {
            step,
            generation,
            values: vec![StepValue { name, value }],
            ..StepLosses::default()
        }
    }

    #[test]
    fn row_has_the_latest_value_of_each_name_from_the_newest_generation() {
        let mut values = LoggedValues::default();
        values.add(4, &record(3, 2, "often", 3.0));
        values.add(4, &record(3, 1, "often", -3.0));
        values.add(4, &record(2, 3, "often", 2.0));
        values.add(4, &record(1, 1, "rare", 1.0));
        let expected = [("train/often".into(), 3.0), ("train/rare".into(), 1.0)];
        assert_eq!(values.take(4), Values::from(expected));
    }

    #[test]
    fn names_beyond_the_limit_get_no_column() {
        let mut values = LoggedValues::default();
        for step in 1..100 {
            values.add(step, &record(step, step, &format!("step {step}"), 1.0));
        }
        let columns: usize = (1..100).map(|step| values.take(step).len()).sum();
        assert_eq!(columns, MAX_LOGGED_NAMES);
    }
}
