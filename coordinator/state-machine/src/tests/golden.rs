//! Golden-file tests of the stored format. Each command, result and snapshot sample is checked in
//! as bytes and as JSON, so any format change fails here.

mod inputs;
mod portable;
mod queue;
mod rejections;
mod released;
mod runs;
mod samples;
mod stored_names;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;

use erased_serde::Serialize;
use serde::de::value::{Error, StrDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer};

use crate::codec::{self, CodecError};
use crate::command::{Command, CommandResult, Envelope, Outcome};
use crate::{Cluster, Rejection};

/// What to do when a golden file differs.
const ADVICE: &str = "\
Logs and snapshots with the old form exist: they must stay readable.
- A field was added: give it #[serde(default)], and set it only from a new cluster version on.
- A command or a case was added: raise ClusterVersion::NEWEST, and say in Command::since which version brings it.
- The form or meaning of something old changed: undo that, or raise COMMAND_FORMAT or SNAPSHOT_FORMAT and read both.
Then write the files anew; the old form is kept in them as \"... (old N)\" and must stay readable:
    CONVOY_GOLDEN=write cargo xtask test convoy-state-machine::golden";

/// One sample: its name, its encoded bytes, and the same value as JSON.
struct Golden {
    name: String,
    bytes: Vec<u8>,
    json: String,
}

impl Golden {
    fn new(name: &str, bytes: Vec<u8>, value: &dyn Serialize) -> Self {
        Self {
            name: name.to_owned(),
            bytes,
            json: serde_json::to_string_pretty(value).unwrap(),
        }
    }

    /// The sample's text in the golden file.
    fn block(&self) -> String {
        let mut hex = String::new();
        for line in self.bytes.chunks(48) {
            for byte in line {
                write!(hex, "{byte:02x}").unwrap();
            }
            hex.push('\n');
        }
        format!("# {}\n{}\n{hex}\n", self.name, self.json)
    }

    fn from_block(block: &str) -> Self {
        let (name, rest) = block.split_once('\n').unwrap();
        // The trailing lines of hex digits are the bytes; the lines before them are the JSON.
        let lines: Vec<&str> = rest.trim_end().lines().collect();
        let is_hex = |line: &&&str| line.chars().all(|letter| letter.is_ascii_hexdigit());
        let hex_lines = lines.iter().rev().take_while(is_hex).count();
        let (json, hex) = lines.split_at(lines.len() - hex_lines);
        let hex: Vec<u8> = hex.concat().into_bytes();
        let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16);
        Self {
            name: name.to_owned(),
            bytes: hex.chunks(2).map(|pair| byte(pair).unwrap()).collect(),
            json: json.join("\n"),
        }
    }
}

/// Compares the samples with the golden file, and decodes every entry in it, including old
/// encodings.
#[expect(
    clippy::disallowed_methods,
    reason = "golden files lie beside the source"
)]
fn check(file: &str, current: &[Golden], decode: impl Fn(&[u8]) -> Result<String, CodecError>) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("golden")
        .join(file);
    let stored = std::fs::read_to_string(&path).unwrap_or_default();
    let stored: Vec<Golden> = stored.split("# ").skip(1).map(Golden::from_block).collect();
    if std::env::var("CONVOY_GOLDEN").is_ok_and(|mode| mode == "write") {
        return std::fs::write(&path, regenerate(stored, current)).unwrap();
    }
    let stored: BTreeMap<&str, &Golden> = stored
        .iter()
        .map(|golden| (golden.name.as_str(), golden))
        .collect();
    for golden in current {
        let name = &golden.name;
        let Some(expected) = stored.get(name.as_str()) else {
            panic!("{name} is not in golden/{file}.\n{ADVICE}");
        };
        assert!(
            expected.bytes == golden.bytes && expected.json == golden.json,
            "the form of {name} changed: in golden/{file} it is\n{}\nand now\n{}\n{ADVICE}",
            expected.block(),
            golden.block()
        );
    }
    for (name, expected) in stored {
        let read = decode(&expected.bytes);
        let read = read.unwrap_or_else(|error| {
            panic!("{name} of golden/{file} can't be read any more: {error}\n{ADVICE}")
        });
        let is_old = name.ends_with(')');
        assert!(
            is_old || read == expected.json,
            "{name} of golden/{file} is read as\n{read}\ninstead of\n{}",
            expected.json
        );
    }
}

/// The file's new content. Entries that changed are retained as "(old N)".
fn regenerate(stored: Vec<Golden>, current: &[Golden]) -> String {
    let mut text: String = current.iter().map(Golden::block).collect();
    let mut old_forms = 0;
    for mut golden in stored {
        let is_old = golden.name.ends_with(')');
        let has_same_bytes = |sample: &&Golden| sample.bytes == golden.bytes;
        if !is_old && current.iter().find(has_same_bytes).is_some() {
            continue;
        }
        old_forms += 1;
        if !is_old {
            golden.name = format!("{} (old {old_forms})", golden.name);
        }
        text.push_str(&golden.block());
    }
    text
}

/// An enum's serialized variant names, parsed from serde's "unknown variant" error.
fn variant_names<T: DeserializeOwned>() -> Vec<String> {
    let name: StrDeserializer<Error> = "no such case".into_deserializer();
    let Err(error) = T::deserialize(name) else {
        panic!("a case has this name");
    };
    let error = error.to_string();
    let names = error.split('`').skip(1).step_by(2).skip(1);
    names.map(str::to_owned).collect()
}

fn variant_name(value: &dyn Serialize) -> String {
    // A unit variant is a string; any other is an object with one key.
    let value = serde_json::to_value(value).unwrap();
    match value.as_object() {
        Some(fields) => fields.keys().next().unwrap().clone(),
        None => value.as_str().unwrap().to_owned(),
    }
}

/// One golden per value, named after its variant, with a suffix for repeats. Asserts that every
/// variant has a sample.
fn goldens_for_variants<T, W>(values: Vec<T>, encode: impl Fn(T) -> (W, Vec<u8>)) -> Vec<Golden>
where
    T: Serialize + DeserializeOwned,
    W: Serialize,
{
    let sample_names: Vec<String> = values.iter().map(|value| variant_name(value)).collect();
    for name in variant_names::<T>() {
        assert!(
            sample_names.contains(&name),
            "{name} has no sample for its golden file"
        );
    }
    let goldens = sample_names.iter().enumerate().zip(values);
    let goldens = goldens.map(|((index, name), value)| {
        let before = sample_names[..index]
            .iter()
            .filter(|earlier| *earlier == name);
        let suffix = ["", ", later", ", still later", ", fourth", ", fifth"][before.count()];
        let (wrapped, bytes) = encode(value);
        Golden::new(&format!("{name}{suffix}"), bytes, &wrapped)
    });
    goldens.collect()
}

fn json<T: Serialize>(value: T) -> String {
    serde_json::to_string_pretty(&value as &dyn Serialize).unwrap()
}

fn encode_result(result: CommandResult) -> (CommandResult, Vec<u8>) {
    let bytes = codec::encode_result(&result).unwrap();
    (result, bytes)
}

/// At least one sample of each command.
fn command_samples() -> Vec<Command> {
    [
        samples::commands(),
        samples::elastic_commands(),
        samples::observed_commands(),
        samples::resumable_commands(),
        vec![samples::register_with_withheld_slots()],
        portable::commands(),
        vec![super::recovery::adopt("a", 7, 20)],
        vec![inputs::pin(), super::accounts::add_user()],
        vec![super::removals::remove(true)],
        vec![portable::skipping_evaluation()],
        queue::commands(),
        super::lost_copies::commands(),
        vec![super::continuations::submit()],
        super::accounts::rotation_commands(),
        vec![super::not_finite::record(0, 3)],
        vec![samples::record_curves(), samples::record_upload()],
        super::notifications::commands(),
        vec![portable::accepted_code()],
        vec![super::file_copies::copied("a", Some("b"))],
        runs::commands(),
        super::diagnostics::commands(),
    ]
    .concat()
}

#[test]
fn golden_commands() {
    let mut goldens = goldens_for_variants(command_samples(), |command: Command| {
        let envelope = Envelope::from(command);
        let bytes = codec::encode_command(&envelope).unwrap();
        (envelope, bytes)
    });
    let with_origin = samples::with_origin();
    let bytes = codec::encode_command(&with_origin).unwrap();
    goldens.push(Golden::new("with its origin", bytes, &with_origin));
    let with_timestamp = samples::with_timestamp();
    let bytes = codec::encode_command(&with_timestamp).unwrap();
    goldens.push(Golden::new("with its moment", bytes, &with_timestamp));
    check("commands.txt", &goldens, |bytes| {
        codec::decode_command(bytes).map(json)
    });
}

#[test]
fn golden_results() {
    let mut goldens = goldens_for_variants(samples::outcomes(), |outcome: Outcome| {
        encode_result(Ok(outcome))
    });
    goldens.extend(goldens_for_variants(
        [
            rejections::all(),
            queue::rejections(),
            runs::rejections(),
            vec![super::lost_copies::rejection()],
        ]
        .concat(),
        |rejection: Rejection| encode_result(Err(rejection)),
    ));
    check("answers.txt", &goldens, |bytes| {
        codec::decode_result(bytes).map(json)
    });
}

#[test]
fn golden_snapshots() {
    let states = [
        ("empty", Cluster::default()),
        ("recovered", super::recovery::recovered().cluster),
        ("full", samples::state()),
        ("elastic", samples::elastic_state()),
        ("planned", samples::planned_state()),
        ("observed", samples::observed_state()),
        ("resumable", samples::resumable_state()),
        ("counted", samples::counted_state()),
        ("moved", portable::moved_state()),
        ("idle", portable::idle_state()),
        ("pinned", inputs::pinned_state()),
        ("forked", inputs::state_with("inherited_epochs", 3)),
        ("staged", inputs::state_with("slots_per_worker", 2)),
        ("with users", super::accounts::state()),
        ("scheduled", queue::state()),
        ("lost", super::lost_copies::with_lost_state().cluster),
        ("removed", super::removals::state()),
        ("rotating", super::accounts::rotating_state()),
        ("not finite", super::not_finite::with_step_3().cluster),
        ("drained", super::file_copies::copied_to_b().cluster),
        ("notified", super::notifications::with_long_wait().cluster),
        ("failed", super::diagnostics::failed_state()),
    ];
    let goldens = states.map(|(name, state)| {
        let mut bytes = Vec::new();
        codec::write_snapshot(&state, &mut bytes).unwrap();
        Golden::new(name, bytes, &state)
    });
    check("snapshots.txt", &goldens, |bytes| {
        codec::read_snapshot(bytes).map(json)
    });
}
