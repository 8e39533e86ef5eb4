//! What was committed, as the first coordinator that came so far handed it out. All others have to agree with it.

use std::collections::BTreeMap;

use convoy_consensus::CommittedCommand;
use convoy_proto::raft::v1;
use convoy_state_machine::{Cluster, Command, CommandResult, Envelope, codec};

use crate::record::{Checked, Violation, violated};

/// The committed log and what came of it.
#[derive(Default)]
pub(crate) struct History {
    /// After all entries.
    state: Cluster,
    /// By index from 1 on: a digest of the entry's commands, 0 where it has none; and who handed it out first.
    entries: Vec<(u64, u64)>,
    /// By term: coordinator and life.
    leaders: BTreeMap<u64, (u64, u64)>,
    /// By client.
    newest: BTreeMap<String, Ran>,
    /// By index and term: every entry that was sent, committed or not, with the term of the one before it.
    sent: BTreeMap<(u64, u64), (u64, v1::Entry)>,
}

/// The newest command of a client that ran.
struct Ran {
    sequence: u64,
    /// Its entry.
    index: u64,
    /// In words.
    answer: String,
}

/// A command with what came of it.
pub(crate) struct Applied {
    pub(crate) envelope: Envelope,
    pub(crate) answer: CommandResult,
    /// Whether it ran before, and changed nothing now.
    pub(crate) is_repeated: bool,
}

impl History {
    pub(crate) fn state(&self) -> &Cluster {
        &self.state
    }

    /// The newest entry.
    pub(crate) fn index(&self) -> u64 {
        self.entries.len() as u64
    }

    /// Terms that had a leader.
    pub(crate) fn terms(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// At most one leader per term, in one life.
    pub(crate) fn leads(&mut self, coordinator: u64, life: u64, term: u64) -> Checked {
        let (other, other_life) = *self.leaders.entry(term).or_insert((coordinator, life));
        if (other, other_life) == (coordinator, life) {
            return Ok(());
        }
        violated(format!(
            "coordinator {coordinator} (life {life}) leads term {term}, which coordinator {other} (life {other_life}) led"
        ))
    }

    /// A coordinator sends entries of its log. Two logs that have an entry of the same index and term are equal up to there: what was
    /// sent with these two is the same, and so is what came before it.
    pub(crate) fn sends(&mut self, coordinator: u64, append: &v1::Append) -> Checked {
        let (mut index, mut before) = (append.previous_index, append.previous_term);
        for entry in &append.entries {
            index += 1;
            let sent = self.sent.entry((index, entry.term));
            let (term_before, known) = sent.or_insert_with(|| (before, entry.clone()));
            if (*term_before, &*known) != (before, entry) {
                return violated(format!(
                    "coordinator {coordinator} sends an entry {index} of term {} that is another than one before",
                    entry.term
                ));
            }
            before = entry.term;
        }
        Ok(())
    }

    /// A coordinator hands out an entry with these commands: whether it is the first to do so. Equal logs make equal states.
    ///
    /// # Errors
    /// If another coordinator has another entry there.
    pub(crate) fn is_new(
        &mut self,
        coordinator: u64,
        index: u64,
        commands: &[CommittedCommand],
    ) -> Result<bool, Violation> {
        let digest = commands
            .iter()
            .fold(0, |digest, command| absorbed(digest, &command.data));
        let Some((known, other)) = self.entries.get(index as usize - 1) else {
            if index != self.index() + 1 {
                return violated(format!(
                    "coordinator {coordinator} hands out entry {index}, and nobody did any after {}",
                    self.index()
                ));
            }
            self.entries.push((digest, coordinator));
            return Ok(true);
        };
        if *known == digest {
            return Ok(false);
        }
        violated(format!(
            "coordinator {coordinator} and coordinator {other} have different entries {index}"
        ))
    }

    /// Applies a command of a new entry. One that ran before is answered as it was then, and makes no second job.
    pub(crate) fn apply(&mut self, index: u64, data: &[u8]) -> Result<Applied, Violation> {
        let envelope = codec::decode_command(data).expect("commands are what coordinators wrote");
        let jobs_before = self.state.job_count();
        let answer = self.state.apply(envelope.clone());
        let makes_a_job = self.state.job_count() != jobs_before;
        let Some(origin) = &envelope.origin else {
            return Ok(Applied {
                envelope,
                answer,
                is_repeated: false,
            });
        };
        let (client, sequence, text) = (&origin.client_id, origin.sequence, format!("{answer:?}"));
        let before = self.newest.get(client);
        let is_repeated = before.is_some_and(|before| before.sequence >= sequence);
        if let Some(before) = before.filter(|_| is_repeated) {
            if makes_a_job {
                return violated(format!(
                    "command {sequence} of {client} made a job at entry {index}, after command {} at entry {}",
                    before.sequence, before.index
                ));
            }
            if before.sequence == sequence && before.answer != text {
                return violated(format!(
                    "command {sequence} of {client} is answered {text} at entry {index}, other than at entry {}",
                    before.index
                ));
            }
        } else {
            let is_missing = matches!(envelope.command, Command::SubmitJob { .. }) && !makes_a_job;
            if is_missing {
                return violated(format!(
                    "command {sequence} of {client} made no job at entry {index}: {text}"
                ));
            }
            let ran = Ran {
                sequence,
                index,
                answer: text,
            };
            self.newest.insert(client.clone(), ran);
        }
        Ok(Applied {
            envelope,
            answer,
            is_repeated,
        })
    }

    /// A client hears that its command is done.
    pub(crate) fn acknowledges(&self, client: &str, sequence: u64) -> Checked {
        let newest = self.newest.get(client).map_or(0, |ran| ran.sequence);
        if newest >= sequence {
            return Ok(());
        }
        violated(format!(
            "command {sequence} of {client} is acknowledged, and the newest that was committed is {newest}"
        ))
    }
}

/// FNV-1a; never 0.
fn absorbed(digest: u64, bytes: &[u8]) -> u64 {
    let absorbed = bytes
        .iter()
        .fold(digest ^ 0xcbf2_9ce4_8422_2325, |digest, byte| {
            (digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
    absorbed | 1
}
