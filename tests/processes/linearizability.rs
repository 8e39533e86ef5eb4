//! Tests the linearizability checker on fixed histories, and against a brute-force search.

use harness::linearizability::{Action, NEVER, Operation, Value, check};
use harness::random::Random;

/// How many random histories are compared with the brute-force search.
const SMALL_HISTORIES: u64 = 10_000;

const fn completed(client: u64, called_at: u64, ended_at: u64, action: Action) -> Operation {
    Operation {
        client,
        action,
        called_at,
        ended_at,
        has_response: true,
    }
}

const fn write(client: u64, called_at: u64, ended_at: u64, value: u64) -> Operation {
    completed(client, called_at, ended_at, Action::Write(Some(value)))
}

const fn delete(client: u64, called_at: u64, ended_at: u64) -> Operation {
    completed(client, called_at, ended_at, Action::Write(None))
}

const fn read(client: u64, called_at: u64, ended_at: u64, read_value: Value) -> Operation {
    completed(client, called_at, ended_at, Action::Read(read_value))
}

/// A write without a response, which cannot take effect after `ended_at`.
const fn unacknowledged_write(client: u64, called_at: u64, ended_at: u64, value: u64) -> Operation {
    Operation {
        has_response: false,
        ..write(client, called_at, ended_at, value)
    }
}

const LINEARIZABLE: &[(&str, &[Operation])] = &[
    ("nothing happened", &[]),
    (
        "one after the other",
        &[
            read(1, 1, 2, None),
            write(1, 3, 4, 7),
            read(2, 5, 6, Some(7)),
            delete(2, 7, 8),
            read(1, 9, 10, None),
        ],
    ),
    (
        "two writes at once in either order, the later call first",
        &[
            write(1, 1, 10, 7),
            write(2, 2, 9, 8),
            read(1, 11, 12, Some(7)),
        ],
    ),
    (
        "a read during a write finds what was, or what is",
        &[
            write(1, 1, 10, 7),
            read(2, 2, 3, None),
            read(3, 4, 5, Some(7)),
        ],
    ),
    (
        "a write without an answer happened",
        &[unacknowledged_write(1, 1, NEVER, 7), read(2, 2, 3, Some(7))],
    ),
    (
        "a write without an answer happened long after",
        &[
            unacknowledged_write(1, 1, NEVER, 7),
            read(2, 2, 3, None),
            write(2, 4, 5, 8),
            read(2, 6, 7, Some(8)),
            read(2, 8, 9, Some(7)),
        ],
    ),
    (
        "a write without an answer did not happen",
        &[unacknowledged_write(1, 1, 4, 7), read(2, 5, 6, None)],
    ),
    (
        "the only order that fits is not that of the calls",
        &[
            write(1, 1, 20, 1),
            write(2, 2, 20, 2),
            write(3, 3, 20, 3),
            read(4, 4, 5, Some(3)),
            read(4, 6, 7, Some(1)),
            read(4, 21, 22, Some(2)),
        ],
    ),
];

const NOT_LINEARIZABLE: &[(&str, &[Operation])] = &[
    (
        "a stale read: what it found had been replaced before it began",
        &[write(1, 1, 2, 7), write(1, 3, 4, 8), read(2, 5, 6, Some(7))],
    ),
    (
        "a lost write: it was acknowledged, and is not there",
        &[write(1, 1, 2, 7), read(2, 3, 4, None)],
    ),
    (
        "a lost deletion",
        &[write(1, 1, 2, 7), delete(1, 3, 4), read(2, 5, 6, Some(7))],
    ),
    (
        "a write applied twice: it comes back after the next one",
        &[
            write(1, 1, 2, 7),
            write(2, 3, 4, 8),
            read(3, 5, 6, Some(8)),
            read(3, 7, 8, Some(7)),
        ],
    ),
    (
        "a write without an answer applied twice",
        &[
            unacknowledged_write(1, 1, NEVER, 7),
            read(2, 2, 3, Some(7)),
            write(2, 4, 5, 8),
            read(2, 6, 7, Some(8)),
            read(2, 8, 9, Some(7)),
        ],
    ),
    (
        "a write without an answer happened after its client's next command",
        &[
            unacknowledged_write(1, 1, 4, 7),
            read(2, 5, 6, None),
            read(2, 7, 8, Some(7)),
        ],
    ),
    (
        "a value that nobody ever wrote",
        &[write(1, 1, 2, 7), read(2, 3, 4, Some(9))],
    ),
    (
        "a value from the future",
        &[read(2, 1, 2, Some(7)), write(1, 3, 4, 7)],
    ),
    (
        "two reads at one time that saw two writes in different orders",
        &[
            write(1, 1, 20, 1),
            write(2, 1, 20, 2),
            read(3, 2, 3, Some(1)),
            read(3, 4, 5, Some(2)),
            read(4, 6, 7, Some(1)),
        ],
    ),
];

#[test]
fn linearizable_histories_are_accepted() {
    for (description, history) in LINEARIZABLE {
        check(None, history).unwrap_or_else(|violation| panic!("{description}: {violation}"));
    }
}

#[test]
fn non_linearizable_histories_are_rejected() {
    for (description, history) in NOT_LINEARIZABLE {
        assert!(check(None, history).is_err(), "{description}");
    }
}

#[test]
fn initial_value_is_respected() {
    let history = [read(1, 1, 2, Some(5))];
    assert_eq!(check(Some(5), &history), Ok(()));
    assert!(check(None, &history).is_err());
}

#[test]
fn violation_reports_the_longest_order_and_the_conflicting_operations() {
    let history = [write(1, 1, 2, 7), write(1, 3, 4, 8), read(2, 5, 6, Some(7))];
    let violation = check(None, &history).unwrap_err();
    assert_eq!(
        (violation.longest_order.len(), violation.current_value),
        (2, Some(8))
    );
    assert_eq!(violation.next, [history[2]]);
    let text = violation.to_string();
    let expected = "then it holds Some(8), and none of these can be next:\n         5 to        6: client 2 reads 7\n";
    assert!(text.ends_with(expected), "{text}");
}

#[test]
fn checker_agrees_with_brute_force() {
    let mut random = Random::new(20_261_124);
    let (mut possible, mut impossible) = (0, 0);
    for number in 0..SMALL_HISTORIES {
        let history = small_history(&mut random);
        let expected = brute_force_check(None, &history);
        let result = check(None, &history);
        assert_eq!(result.is_ok(), expected, "history {number}: {history:#?}");
        if expected {
            possible += 1;
        } else {
            impossible += 1;
        }
    }
    assert!(
        possible > SMALL_HISTORIES / 10 && impossible > SMALL_HISTORIES / 10,
        "{possible} possible, {impossible} impossible"
    );
}

#[test]
fn large_history_is_accepted_and_rejected_once_a_write_is_removed() {
    let mut random = Random::new(7);
    let (history, _) = simulate_register(&mut random, 8, 3_000);
    check(None, &history).unwrap_or_else(|violation| panic!("{violation}"));
    let was_read = |value: Value| {
        let reads_value = |operation: &&Operation| operation.action == Action::Read(value);
        history.iter().any(|operation| reads_value(&operation))
    };
    let observed_write = history.iter().position(|operation| match operation.action {
        Action::Write(value) => value.is_some() && operation.has_response && was_read(value),
        Action::Read(_) => false,
    });
    let mut mutated = history.clone();
    mutated.remove(observed_write.expect("some write was seen"));
    assert!(check(None, &mutated).is_err());
}

/// Up to six operations with random times and values, not necessarily consistent.
fn small_history(random: &mut Random) -> Vec<Operation> {
    let operations = 1 + random.below(6);
    let value = |random: &mut Random| match random.below(4) {
        0 => None,
        number => Some(number),
    };
    let mut history = Vec::new();
    for client in 0..operations {
        let called_at = random.below(12);
        let action = if random.chance(500) {
            Action::Write(value(random))
        } else {
            Action::Read(value(random))
        };
        let is_write = matches!(action, Action::Write(_));
        history.push(Operation {
            client,
            action,
            called_at,
            ended_at: called_at + random.below(8),
            has_response: !(is_write && random.chance(300)),
        });
    }
    history
}

/// Tries every order, with every subset of the operations that got no response.
fn brute_force_check(current_value: Value, pending: &[Operation]) -> bool {
    if pending.iter().all(|operation| !operation.has_response) {
        return true;
    }
    // An operation cannot go first if another ended before its call. That other one must be applied
    // or dropped first.
    let first_end = pending.iter().map(|operation| operation.ended_at).min();
    (0..pending.len()).any(|index| {
        let mut rest = pending.to_vec();
        let first = rest.remove(index);
        if Some(first.called_at) > first_end {
            return false;
        }
        let fits_if_applied = match first.action {
            Action::Write(value) => brute_force_check(value, &rest),
            Action::Read(read_value) => {
                read_value == current_value && brute_force_check(current_value, &rest)
            }
        };
        fits_if_applied || (!first.has_response && brute_force_check(current_value, &rest))
    })
}

/// Simulates clients of a correct register, using step numbers as timestamps. Returns the history
/// and the final value.
fn simulate_register(random: &mut Random, clients: u64, steps: u64) -> (Vec<Operation>, Value) {
    #[derive(Clone, Copy)]
    enum ClientState {
        Idle,
        Called(Operation),
        Applied(Operation),
    }
    let (mut current_value, mut history) = (None, Vec::new());
    let mut states = vec![ClientState::Idle; clients as usize];
    for now in 1..=steps {
        let client = random.below(clients);
        let state = &mut states[client as usize];
        *state = match *state {
            ClientState::Idle => ClientState::Called(match random.below(3) {
                0 => write(client, now, NEVER, now),
                1 => delete(client, now, NEVER),
                _ => read(client, now, NEVER, None),
            }),
            ClientState::Called(mut operation) => {
                match &mut operation.action {
                    Action::Write(value) => current_value = *value,
                    Action::Read(read_value) => *read_value = current_value,
                }
                ClientState::Applied(operation)
            }
            ClientState::Applied(operation) => {
                let ended_at = now;
                history.push(Operation {
                    ended_at,
                    ..operation
                });
                ClientState::Idle
            }
        };
    }
    for state in states {
        match state {
            ClientState::Idle => {}
            ClientState::Called(operation) | ClientState::Applied(operation) => {
                if matches!(operation.action, Action::Write(_)) {
                    history.push(Operation {
                        has_response: false,
                        ..operation
                    });
                }
            }
        }
    }
    (history, current_value)
}
