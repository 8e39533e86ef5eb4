//! A linearizability checker for a single register: could each operation have taken effect
//! atomically, at some point between its call and its response? Does no I/O.
//!
//! Uses the search of Wing and Gong ("Testing and verifying concurrent objects", 1993) with Lowe's
//! memoisation ("Testing for linearizability", 2017). Operations are linearized one at a time,
//! earliest call first. The search backtracks on an inconsistent or already visited state.

use std::collections::HashSet;
use std::fmt;

/// The register's content. The check is strongest when every write uses a unique value.
pub type Value = Option<u64>;

/// How many operations a [`Violation`] shows on each side of the conflict.
const MAX_SHOWN_OPERATIONS: usize = 24;

/// An access to the register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Stores a value; `None` deletes.
    Write(Value),
    /// A read that returned this value.
    Read(Value),
}

/// One operation in a history. Timestamps can come from any monotonic counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Used only in messages.
    pub client: u64,
    pub action: Action,
    pub called_at: u64,
    /// When the response arrived. Without a response: the time after which the operation cannot
    /// take effect, or [`NEVER`].
    pub ended_at: u64,
    /// If false, the operation may or may not have taken effect.
    pub has_response: bool,
}

/// The end time of an operation that may take effect at any later time.
pub const NEVER: u64 = u64::MAX;

/// Describes a history that is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub initial: Value,
    /// The length of the history.
    pub operations: usize,
    /// The longest valid order found, as operation indexes.
    pub longest_order: Vec<usize>,
    /// The register's value after `longest_order`.
    pub current_value: Value,
    /// The earliest remaining operations by call time. None of them can come next.
    pub next: Vec<Operation>,
    /// The last operations of `longest_order`.
    pub last: Vec<Operation>,
}

/// Checks that `operations` are linearizable on a register that starts as `initial`.
///
/// # Errors
/// If they are not. The error holds the longest valid order found.
pub fn check(initial: Value, operations: &[Operation]) -> Result<(), Violation> {
    Search::new(initial, operations).run()
}

/// The register's value after `action`, or `None` if a read contradicts the current value.
fn apply(action: Action, current_value: Value) -> Option<Value> {
    match action {
        Action::Write(value) => Some(value),
        Action::Read(observed) => (observed == current_value).then_some(current_value),
    }
}

/// A linearized operation on the search stack.
struct Step {
    operation: usize,
    /// The register's value before the operation.
    before: Value,
    /// The operation got no response and is assumed not to have happened.
    had_no_effect: bool,
}

struct Search<'a> {
    initial: Value,
    operations: &'a [Operation],
    pending: Timeline,
    linearized: BitSet,
    current_value: Value,
    steps: Vec<Step>,
    /// States already explored: the set of linearized operations, and the register's value.
    visited: HashSet<(BitSet, Value)>,
    /// The longest order found so far, and the value after it.
    longest: (Vec<usize>, Value),
}

impl<'a> Search<'a> {
    fn new(initial: Value, operations: &'a [Operation]) -> Self {
        Self {
            initial,
            operations,
            pending: Timeline::new(operations),
            linearized: BitSet::empty(operations.len()),
            current_value: initial,
            steps: Vec::new(),
            visited: HashSet::new(),
            longest: (Vec::new(), initial),
        }
    }

    fn run(mut self) -> Result<(), Violation> {
        let mut cursor = self.pending.first();
        while let Some(Event { operation, is_call }) = self.pending.event(cursor) {
            let Operation {
                action,
                has_response,
                ..
            } = self.operations[operation];
            let next = match (is_call, has_response) {
                (true, _) => apply(action, self.current_value),
                // No response, and too late to take effect: treat it as a no-op.
                (false, false) => Some(self.current_value),
                // An operation must be linearized before its response.
                (false, true) => None,
            };
            if let Some(next) = next.filter(|next| self.mark_visited(operation, *next)) {
                self.linearize(operation, next, !is_call);
                cursor = self.pending.first();
            } else if is_call {
                cursor = self.pending.after(cursor);
            } else {
                self.record_longest();
                cursor = self.backtrack().ok_or_else(|| self.violation())?;
            }
        }
        Ok(())
    }

    /// Returns true if the state after `operation` was not visited before.
    fn mark_visited(&mut self, operation: usize, next: Value) -> bool {
        let mut linearized = self.linearized.clone();
        linearized.set(operation, true);
        self.visited.insert((linearized, next))
    }

    fn linearize(&mut self, operation: usize, next: Value, had_no_effect: bool) {
        self.steps.push(Step {
            operation,
            before: self.current_value,
            had_no_effect,
        });
        self.linearized.set(operation, true);
        self.pending.remove(operation);
        self.current_value = next;
    }

    /// Undoes steps back to the last one that has an alternative. Returns the timeline node to
    /// resume from.
    fn backtrack(&mut self) -> Option<usize> {
        loop {
            let Step {
                operation,
                before,
                had_no_effect,
            } = self.steps.pop()?;
            self.linearized.set(operation, false);
            self.pending.restore(operation);
            self.current_value = before;
            // Treating an operation as a no-op is the last alternative.
            if !had_no_effect {
                return Some(self.pending.after(Timeline::call_index(operation)));
            }
        }
    }

    fn record_longest(&mut self) {
        if self.steps.len() >= self.longest.0.len() {
            let order = self.steps.iter().map(|step| step.operation).collect();
            self.longest = (order, self.current_value);
        }
    }

    fn violation(&mut self) -> Violation {
        let (longest_order, current_value) = std::mem::take(&mut self.longest);
        let mut linearized = BitSet::empty(self.operations.len());
        longest_order
            .iter()
            .for_each(|operation| linearized.set(*operation, true));
        let mut next: Vec<Operation> = (0..self.operations.len())
            .filter(|operation| !linearized.get(*operation))
            .map(|operation| self.operations[operation])
            .collect();
        next.sort_by_key(|operation| operation.called_at);
        next.truncate(MAX_SHOWN_OPERATIONS);
        let last = longest_order.iter().rev().take(MAX_SHOWN_OPERATIONS).rev();
        Violation {
            initial: self.initial,
            operations: self.operations.len(),
            current_value,
            next,
            last: last.map(|operation| self.operations[*operation]).collect(),
            longest_order,
        }
    }
}

/// A call or a response.
#[derive(Clone, Copy)]
struct Event {
    operation: usize,
    is_call: bool,
}

/// The calls and responses of pending operations in time order, as a circular doubly linked list.
/// Node 0 is the sentinel; operation `i` has its call at `2 i + 1` and its response at `2 i + 2`.
struct Timeline {
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl Timeline {
    fn new(operations: &[Operation]) -> Self {
        // On equal timestamps calls sort first, so such operations count as concurrent.
        let mut events: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * operations.len());
        for (index, operation) in operations.iter().enumerate() {
            events.push((operation.called_at, false, Self::call_index(index)));
            events.push((operation.ended_at, true, Self::call_index(index) + 1));
        }
        events.sort_unstable();
        let mut timeline = Self {
            next: vec![0; events.len() + 1],
            previous: vec![0; events.len() + 1],
        };
        let mut before = 0;
        for (_, _, node) in events {
            timeline.link(before, node);
            before = node;
        }
        timeline.link(before, 0);
        timeline
    }

    fn link(&mut self, before: usize, after: usize) {
        self.next[before] = after;
        self.previous[after] = before;
    }

    fn call_index(operation: usize) -> usize {
        2 * operation + 1
    }

    fn first(&self) -> usize {
        self.next[0]
    }

    fn after(&self, node: usize) -> usize {
        self.next[node]
    }

    /// `None` for the sentinel. Every call has an end event, so the search reaches it only once all
    /// operations are linearized.
    fn event(&self, node: usize) -> Option<Event> {
        let index = node.checked_sub(1)?;
        Some(Event {
            operation: index / 2,
            is_call: index % 2 == 0,
        })
    }

    fn remove(&mut self, operation: usize) {
        let call = Self::call_index(operation);
        for node in [call, call + 1] {
            self.unlink(node);
        }
    }

    fn unlink(&mut self, node: usize) {
        let (before, after) = (self.previous[node], self.next[node]);
        self.link(before, after);
    }

    /// Undoes a `remove`. Must be called in reverse order of removal.
    fn restore(&mut self, operation: usize) {
        let call = Self::call_index(operation);
        for node in [call + 1, call] {
            let (before, after) = (self.previous[node], self.next[node]);
            self.next[before] = node;
            self.previous[after] = node;
        }
    }
}

/// A set of operation indexes.
#[derive(Clone, PartialEq, Eq, Hash)]
struct BitSet(Vec<u64>);

impl BitSet {
    fn empty(count: usize) -> Self {
        Self(vec![0; count.div_ceil(64)])
    }

    fn get(&self, index: usize) -> bool {
        (self.0[index / 64] >> (index % 64)) & 1 == 1
    }

    fn set(&mut self, index: usize, is_set: bool) {
        let bit = 1 << (index % 64);
        if is_set {
            self.0[index / 64] |= bit;
        } else {
            self.0[index / 64] &= !bit;
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            client,
            action,
            called_at,
            ended_at,
            has_response,
        } = self;
        let description = match action {
            Action::Write(Some(value)) => format!("writes {value}"),
            Action::Write(None) => "deletes".to_owned(),
            Action::Read(Some(value)) => format!("reads {value}"),
            Action::Read(None) => "reads nothing".to_owned(),
        };
        write!(f, "{called_at:>8} ")?;
        match (has_response, *ended_at) {
            (true, ended_at) => write!(f, "to {ended_at:>8}")?,
            (false, NEVER) => write!(f, "no answer  ")?,
            (false, ended_at) => write!(f, "lost {ended_at:>6}")?,
        }
        write!(f, ": client {client} {description}")
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "no order explains the {} operations on a register that held {:?} at first; {} of them can be put in order, of which \
             the last are",
            self.operations,
            self.initial,
            self.longest_order.len()
        )?;
        for operation in &self.last {
            writeln!(f, "  {operation}")?;
        }
        writeln!(
            f,
            "then it holds {:?}, and none of these can be next:",
            self.current_value
        )?;
        for operation in &self.next {
            writeln!(f, "  {operation}")?;
        }
        Ok(())
    }
}
