//! The reference copy of the committed Raft log, used to check safety. Each entry is recorded from
//! the first coordinator that applies it, and all others must agree.

use std::collections::BTreeMap;

use convoy_consensus::CommittedCommand;
use convoy_proto::raft::v1;
use convoy_state_machine::{Cluster, Command, CommandResult, Envelope, codec};

use crate::record::{CheckResult, Violation, violated};

/// The committed log and the resulting state.
#[derive(Default)]
pub(crate) struct History {
    /// The state after applying all entries.
    state: Cluster,
    /// For each entry, from index 1: the digest of its commands (0 if none) and the first
    /// coordinator to apply it.
    entries: Vec<(u64, u64)>,
    /// The leader's id and incarnation, by term.
    leaders: BTreeMap<u64, (u64, u64)>,
    /// Keyed by client id.
    last_commands: BTreeMap<String, LastCommand>,
    /// Every entry ever sent, committed or not, with its predecessor's term. Keyed by index and
    /// term.
    sent: BTreeMap<(u64, u64), (u64, v1::Entry)>,
}

/// The last command applied for a client.
struct LastCommand {
    sequence: u64,
    /// Index of its log entry.
    index: u64,
    /// The result in `Debug` format.
    result: String,
}

pub(crate) struct AppliedCommand {
    pub(crate) envelope: Envelope,
    pub(crate) result: CommandResult,
    /// Whether this was a retry of an applied command, and so had no effect.
    pub(crate) is_duplicate: bool,
}

impl History {
    pub(crate) fn state(&self) -> &Cluster {
        &self.state
    }

    /// Index of the last entry.
    pub(crate) fn index(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Terms that had a leader.
    pub(crate) fn terms(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Checks election safety: each term has at most one leader, in one incarnation.
    pub(crate) fn record_leader(
        &mut self,
        coordinator: u64,
        incarnation: u64,
        term: u64,
    ) -> CheckResult {
        let (other, other_incarnation) = *self
            .leaders
            .entry(term)
            .or_insert((coordinator, incarnation));
        if (other, other_incarnation) == (coordinator, incarnation) {
            return Ok(());
        }
        violated(format!(
            "coordinator {coordinator} (life {incarnation}) leads term {term}, which coordinator {other} (life {other_incarnation}) led"
        ))
    }

    /// Checks log matching: entries with the same index and term must have the same content and the
    /// same preceding term.
    pub(crate) fn record_append(&mut self, coordinator: u64, append: &v1::Append) -> CheckResult {
        let (mut index, mut previous_term) = (append.previous_index, append.previous_term);
        for entry in &append.entries {
            index += 1;
            let sent = self.sent.entry((index, entry.term));
            let (recorded_term, recorded) = sent.or_insert_with(|| (previous_term, entry.clone()));
            if (*recorded_term, &*recorded) != (previous_term, entry) {
                return violated(format!(
                    "coordinator {coordinator} sends an entry {index} of term {} that is another than one before",
                    entry.term
                ));
            }
            previous_term = entry.term;
        }
        Ok(())
    }

    /// Records that a coordinator applied entry `index`. Returns whether it is the first to do so.
    ///
    /// # Errors
    /// If another coordinator applied a different entry at that index.
    pub(crate) fn record_entry(
        &mut self,
        coordinator: u64,
        index: u64,
        commands: &[CommittedCommand],
    ) -> Result<bool, Violation> {
        let digest = commands
            .iter()
            .fold(0, |digest, command| hash_bytes(digest, &command.data));
        let Some((recorded, other)) = self.entries.get(index as usize - 1) else {
            if index != self.index() + 1 {
                return violated(format!(
                    "coordinator {coordinator} hands out entry {index}, and nobody did any after {}",
                    self.index()
                ));
            }
            self.entries.push((digest, coordinator));
            return Ok(true);
        };
        if *recorded == digest {
            return Ok(false);
        }
        violated(format!(
            "coordinator {coordinator} and coordinator {other} have different entries {index}"
        ))
    }

    /// Applies a command of a new entry. A duplicate must return its original result and create no
    /// second job.
    pub(crate) fn apply(&mut self, index: u64, data: &[u8]) -> Result<AppliedCommand, Violation> {
        let envelope = codec::decode_command(data).expect("commands are what coordinators wrote");
        let jobs_before = self.state.job_count();
        let result = self.state.apply(envelope.clone());
        let created_job = self.state.job_count() != jobs_before;
        let Some(checkpoint_version) = &envelope.origin else {
            return Ok(AppliedCommand {
                envelope,
                result,
                is_duplicate: false,
            });
        };
        let (client, sequence, text) = (
            &checkpoint_version.client_id,
            checkpoint_version.sequence,
            format!("{result:?}"),
        );
        let previous = self.last_commands.get(client);
        let is_duplicate = previous.is_some_and(|previous| previous.sequence >= sequence);
        if let Some(previous) = previous.filter(|_| is_duplicate) {
            if created_job {
                return violated(format!(
                    "command {sequence} of {client} made a job at entry {index}, after command {} at entry {}",
                    previous.sequence, previous.index
                ));
            }
            if previous.sequence == sequence && previous.result != text {
                return violated(format!(
                    "command {sequence} of {client} is answered {text} at entry {index}, other than at entry {}",
                    previous.index
                ));
            }
        } else {
            let is_missing = matches!(envelope.command, Command::SubmitJob { .. }) && !created_job;
            if is_missing {
                return violated(format!(
                    "command {sequence} of {client} made no job at entry {index}: {text}"
                ));
            }
            let last = LastCommand {
                sequence,
                index,
                result: text,
            };
            self.last_commands.insert(client.clone(), last);
        }
        Ok(AppliedCommand {
            envelope,
            result,
            is_duplicate,
        })
    }

    /// Checks that a command acknowledged to a client was committed.
    pub(crate) fn check_acknowledged(&self, client: &str, sequence: u64) -> CheckResult {
        let last_sequence = self
            .last_commands
            .get(client)
            .map_or(0, |last| last.sequence);
        if last_sequence >= sequence {
            return Ok(());
        }
        violated(format!(
            "command {sequence} of {client} is acknowledged, and the newest that was committed is {last_sequence}"
        ))
    }
}

/// FNV-1a; never 0.
fn hash_bytes(digest: u64, bytes: &[u8]) -> u64 {
    let hash = bytes
        .iter()
        .fold(digest ^ 0xcbf2_9ce4_8422_2325, |digest, byte| {
            (digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
    hash | 1
}
