//! Assigns the values that a script has logged to the rows of metrics.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::logged_values::{MAX_LOGGED_NAMES, curve_name};
use convoy_replay::losses::{StepLosses, StepValue};

use super::Values;

/// A long job has a row only for some steps, and a script may log a value only in others. So a row
/// has the latest value of each name since the previous row.
#[derive(Default)]
pub(super) struct LoggedValues {
    /// By the step of their row, in the order in which they were logged.
    pending: BTreeMap<u64, Vec<Pending>>,
    /// The names of the rows so far. Each group of workers may have added some.
    names: BTreeSet<String>,
}

struct Pending {
    /// The step and the generation that logged it.
    origin: (u64, u64),
    logged: StepValue,
}

impl LoggedValues {
    /// Records may come in any order.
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

    /// Call for each row, in the order of their steps.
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
