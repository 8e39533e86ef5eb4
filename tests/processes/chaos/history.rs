//! Records the operations of the chaos test's clients, and checks that registers are linearizable
//! and submissions apply at most once.

use std::collections::BTreeMap;

use harness::linearizability::{Action, Operation, Value, check};

/// The job annotations that serve as registers.
pub(crate) const KEYS: [&str; 3] = ["a", "b", "c"];

/// The value of each non-empty register.
pub(crate) type Values = BTreeMap<&'static str, u64>;

/// The operations on each register.
#[derive(Debug, Default)]
pub(crate) struct History {
    by_key: BTreeMap<&'static str, Vec<Operation>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct OperationId {
    key: &'static str,
    index: usize,
}

impl History {
    pub(crate) fn push(&mut self, key: &'static str, operation: Operation) -> OperationId {
        let operations = self.by_key.entry(key).or_default();
        operations.push(operation);
        OperationId {
            key,
            index: operations.len() - 1,
        }
    }

    /// Records that the operation cannot take effect after `time`.
    pub(crate) fn seal(&mut self, id: OperationId, time: u64) {
        if let Some(operations) = self.by_key.get_mut(id.key) {
            operations[id.index].ended_at = time;
        }
    }

    pub(crate) fn append(&mut self, other: Self) {
        for (key, operations) in other.by_key {
            self.by_key.entry(key).or_default().extend(operations);
        }
    }

    /// # Errors
    /// If a register's history is not linearizable, with its key and the violation.
    pub(crate) fn check(&self, initial: &Values) -> Result<(), String> {
        for (key, operations) in &self.by_key {
            let result = check(initial.get(key).copied(), operations);
            result.map_err(|violation| format!("note {key:?}: {violation}"))?;
        }
        Ok(())
    }

    /// A copy that omits one write that was acknowledged and read, if there is one. Used to test
    /// the checker.
    pub(crate) fn with_a_lost_write(&self) -> Option<Self> {
        for (key, operations) in &self.by_key {
            let was_read = |value: Value| {
                let mut reads = operations.iter().filter(|operation| operation.has_response);
                reads.any(|operation| operation.action == Action::Read(value))
            };
            let write_index = operations.iter().position(|operation| {
                let Action::Write(value @ Some(_)) = operation.action else {
                    return false;
                };
                operation.has_response && was_read(value)
            });
            if let Some(write_index) = write_index {
                let mut by_key = self.by_key.clone();
                by_key.entry(key).or_default().remove(write_index);
                return Some(Self { by_key });
            }
        }
        None
    }
}

/// The submitted jobs, each with a unique name.
#[derive(Debug, Default)]
pub(crate) struct Submissions {
    /// The job id from the response, or `None` if there was no response.
    pub(crate) by_name: BTreeMap<String, Option<String>>,
}

impl Submissions {
    /// Asserts that acknowledged submissions exist exactly once, the others at most once, and no
    /// other job exists. `jobs` holds the `(name, id)` of every job in the cluster.
    pub(crate) fn check(&self, jobs: &[(String, String)]) {
        let mut ids: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, id) in jobs {
            ids.entry(name).or_default().push(id);
        }
        for (name, acknowledged_id) in &self.by_name {
            let ids = ids.remove(name.as_str()).unwrap_or_default();
            assert!(
                ids.len() <= 1,
                "{name} was submitted once and is there as {ids:?}"
            );
            if let Some(id) = acknowledged_id {
                assert_eq!(
                    ids,
                    [id],
                    "{name} was acknowledged as {id}, and this is there"
                );
            }
        }
        assert!(ids.is_empty(), "nobody submitted {ids:?}");
    }

    pub(crate) fn append(&mut self, mut other: Self) {
        self.by_name.append(&mut other.by_name);
    }
}
