//! Explains the common mistakes in a command line that clap has rejected.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory};
use convoy_common::diagnostic::{Code, Diagnostic, ERROR_PREFIX};
use convoy_common::document::find_key;
use convoy_common::spec::JobSpec;

use super::Arguments;

/// Prints the error, or the text of `--help` or `--version`.
pub(crate) fn print_error(mut error: clap::Error) {
    let words = std::env::args_os().skip(1);
    let words = Vec::from_iter(words.map(|word| word.to_string_lossy().into_owned()));
    if let Some(diagnostic) = explain(&error, &words) {
        return convoy_cli::failure::emit(&diagnostic);
    }
    if !takes_command_line(&words) {
        remove_escape_tip(&mut error);
    }
    // Printing fails only if the output is closed, which is ignored.
    let _ = error.print();
}

/// `words` are the arguments after the program's name.
fn explain(error: &clap::Error, words: &[String]) -> Option<Diagnostic> {
    let argument = error.get(ContextKind::InvalidArg)?.to_string();
    let hint = if error.kind() == ErrorKind::UnknownArgument {
        unknown_argument_hint(&argument, words)?
    } else if error.kind() == ErrorKind::ValueValidation {
        let value = error.get(ContextKind::InvalidValue)?.to_string();
        invalid_value_hint(words.first()?, argument.split(' ').next()?, &value)?
    } else if error.kind() == ErrorKind::TooManyValues && argument.starts_with("--") {
        no_value_hint(&argument)
    } else {
        return None;
    };
    let text = error.to_string();
    let headline = text.lines().next()?.trim_start_matches(ERROR_PREFIX);
    Some(Diagnostic::error(Code::INVALID_USAGE, headline).hint(hint))
}

fn unknown_argument_hint(argument: &str, words: &[String]) -> Option<String> {
    let command = words.first()?.as_str();
    let takes_spec = ["run", "submit", "validate"].contains(&command);
    let is_script =
        |word: &String| word.ends_with(".py") || ["python", "python3"].contains(&&**word);
    if takes_spec && words.get(1).is_some_and(is_script) {
        return Some(format!(
            "`convoy {command}` takes a spec: write one with `convoy new SCRIPT -- ARGUMENTS`, or \
             run the script as it is on a cluster with `convoy exec python SCRIPT`"
        ));
    }
    if !argument.starts_with('-') {
        return stray_word_hint(argument, words);
    }
    let flag = argument.trim_start_matches('-').replace('_', "-");
    if let Some(hint) = unknown_flag_hint(command, &flag) {
        return Some(hint.to_owned());
    }
    let name = argument.strip_prefix("--").filter(|_| takes_spec)?;
    let key = find_key::<JobSpec>(&name.replace('-', "_"))?;
    Some(format!("to change the spec, use --set {key}=VALUE"))
}

/// The fix for a flag of another command or tool. `flag` has no leading dashes.
fn unknown_flag_hint(command: &str, flag: &str) -> Option<&'static str> {
    Some(match (command, flag) {
        ("submit", "gpus") => "omit --gpus: each node's agent decides whether its workers use GPUs",
        ("submit", "python") => {
            "omit --python: each node's agent decides which Python runs, unless the spec has a \
             [packages] section"
        }
        ("run" | "submit" | "validate", "config" | "spec") => "give the spec's file without a flag",
        ("run" | "submit" | "validate", "env" | "e") => "set variables in the spec's [env] section",
        ("run" | "submit" | "validate", "packages" | "requirements") => {
            "for a job with a script, name the file with --set packages.file=FILE"
        }
        ("run" | "submit", "n" | "np" | "nproc")
        | ("submit", "nodes" | "nnodes" | "nproc-per-node") => {
            "set the total number of workers with --workers N"
        }
        ("run", "device" | "cuda" | "cpu") => "workers use the CPU, or one GPU each with --gpus",
        ("run", "coordinator" | "cluster") => {
            "`convoy run` trains on this machine; to train on a cluster, use `convoy submit`"
        }
        ("run", "detach" | "d") => {
            "`convoy run` stays in the foreground; `convoy submit` leaves the job to a cluster"
        }
        ("submit", "detach" | "d") => {
            "omit it: `convoy submit` returns at once, unless you add --wait"
        }
        ("submit", "resume") => "to continue a paused or failed job, use `convoy resume JOB`",
        ("new", "script") => "give the script without a flag, as in `convoy new train.py`",
        ("exec", "nproc-per-node" | "nnodes") => {
            "to start a process for each GPU, as torchrun does, use `convoy torchrun`"
        }
        ("torchrun", "gpus" | "slots" | "workers") => {
            "set the processes on each node with --nproc-per-node, and the nodes with --nnodes"
        }
        ("exec" | "torchrun", "set") => {
            "a command has no spec: put its own arguments after it, and set variables with --env"
        }
        ("exec" | "torchrun", "memory" | "mem" | "cpus") => {
            "a job asks only for slots; to choose nodes by their labels, use --require KEY=VALUE"
        }
        ("exec" | "torchrun", "requirements") => "name the file with --packages FILE",
        ("submit" | "exec" | "torchrun" | "fetch" | "nodes" | "ps", "address" | "host" | "url") => {
            "give the cluster's address with --coordinator http://HOST:PORT"
        }
        (_, _) => return None,
    })
}

/// The fix for a word that is neither a flag nor a flag's value, and for which there is no room.
fn stray_word_hint(stray: &str, words: &[String]) -> Option<String> {
    let command = subcommand(words);
    let option = |name: &str| {
        let mut options = command.get_arguments();
        options.find(|option| option.get_long() == Some(name))
    };
    for (flag, value) in words.iter().zip(words.iter().skip(1)) {
        let Some(option) = flag.strip_prefix("--").and_then(option) else {
            continue;
        };
        if flag == "--set" && !value.contains('=') {
            return Some(format!("write --set {value}=VALUE, without spaces"));
        }
        let is_job = convoy_cli::arguments::job_id(value).is_ok() && !value.ends_with(".toml");
        if flag == "--resume" && is_job && !value.starts_with('-') {
            return Some(format!("write --resume={value}"));
        }
        // A number before the spec is taken for the spec, which then becomes the stray word.
        let is_value = (value == stray && !stray.contains('=')) || value.parse::<u32>().is_ok();
        if is_value && !option.get_action().takes_values() {
            return Some(no_value_hint(flag));
        }
    }
    if stray.contains('=') && option("set").is_some() {
        return Some(format!(
            "write --set {stray}; each setting needs its own --set"
        ));
    }
    let is_given = |flag: &str| words.iter().any(|word| word.starts_with(flag));
    match words.first()?.as_str() {
        "run" | "submit" if stray.parse::<u32>().is_ok() && !is_given("--workers") => Some(
            format!("to set the number of workers, write --workers {stray}"),
        ),
        "fetch" if !is_given("--out") => Some(format!(
            "`convoy fetch` takes one job; to choose where to save it, write --out {stray}"
        )),
        "new" if words.get(1)?.ends_with(".py") => {
            Some("put the script's own arguments after `--`, or name a dataset with --data".into())
        }
        _ => None,
    }
}

fn no_value_hint(flag: &str) -> String {
    match flag {
        "--gpus" => "--gpus takes no value; it gives each of the --workers one GPU".to_owned(),
        _ => format!("{flag} takes no value; write it alone"),
    }
}

fn invalid_value_hint(command: &str, flag: &str, value: &str) -> Option<String> {
    let hint = match (command, flag) {
        ("run", "--workers") if value.contains(':') => {
            "`convoy run` takes one number of workers; MIN:MAX is for `convoy submit`"
        }
        ("exec", "--slots") if value.parse::<f64>().is_err() => {
            "--gpus and --slots need a count, as in --gpus 1"
        }
        ("exec", "--workers") if value.contains(':') => {
            "a command has a fixed number of workers, as in --workers 2"
        }
        ("run", "--workers") if ["auto", "all", "gpu"].contains(&value) => {
            "give a number, as in --workers 2; with --gpus, each worker uses one GPU"
        }
        ("fetch", "--step") if ["last", "latest", "best"].contains(&value) => {
            "omit --step for the newest checkpoint, or use --best for the best one"
        }
        (_, _) => return None,
    };
    Some(hint.to_owned())
}

/// The innermost command that `words` name.
fn subcommand(words: &[String]) -> Command {
    let root = Arguments::command();
    let mut command = &root;
    for word in words {
        command = command.find_subcommand(word).unwrap_or(command);
    }
    command.clone()
}

/// Whether the command passes words on to another program, so that flags may follow a `--`.
fn takes_command_line(words: &[String]) -> bool {
    let takes_rest = |argument: &Arg| argument.is_trailing_var_arg_set() || argument.is_last_set();
    subcommand(words).get_positionals().any(takes_rest)
}

/// Removes clap's tip to pass an unknown flag as a value, after `--`.
fn remove_escape_tip(error: &mut clap::Error) {
    if let Some(ContextValue::StyledStrs(mut tips)) = error.remove(ContextKind::Suggested) {
        tips.retain(|tip| !tip.to_string().contains("as a value"));
        if !tips.is_empty() {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected(line: &str) -> (clap::Error, Vec<String>) {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        let command = Arguments::command().no_binary_name(true);
        (command.try_get_matches_from(&words).unwrap_err(), words)
    }

    #[test]
    fn common_mistakes_get_a_hint() {
        for (line, expected) in [
            ("run b.toml --epochs 3", "--set training.epochs=VALUE"),
            (
                "submit b.toml --lr=3",
                "--set optimizer.learning_rate=VALUE",
            ),
            ("validate b.toml --batch-size 3", "training.global_batch"),
            ("submit b.toml --gpus", "agent"),
            ("run b.toml --resume ok-1", "--resume=ok-1"),
            ("run --resume ok-1 b.toml", "--resume=ok-1"),
            ("run b.toml --workers 1:2", "one number"),
            ("exec --gpus python x.py", "a count"),
            ("run b.toml --workers 1 --gpus 1", "--gpus takes no value"),
            ("run --gpus 1 b.toml", "--gpus takes no value"),
            ("run b.toml --gpus=1", "--gpus takes no value"),
            ("submit b.toml --wait true", "--wait takes no value"),
            (
                "run b.toml --set training.epochs 3",
                "--set training.epochs=VALUE",
            ),
            ("run b.toml --set a=1 b=2", "--set b=2"),
            ("run b.toml --gpus b=2", "--set b=2"),
            ("run b.toml 2", "--workers 2"),
            ("run python a.py", "convoy new"),
            ("run a.py --lr 3", "convoy new"),
            ("run b.toml -n 2", "--workers N"),
            ("run b.toml --cluster c", "convoy submit"),
            ("run b.toml --workers auto", "a number"),
            ("submit b.toml --packages r.txt", "packages.file"),
            ("new a.py t.csv", "--data"),
            ("exec --nproc_per_node 2 ls", "convoy torchrun"),
            ("torchrun --gpus 2 a.py", "--nproc-per-node"),
            ("fetch a-1 here", "--out here"),
            ("fetch a-1 --step last", "omit --step"),
        ] {
            let (error, words) = rejected(line);
            let hints = explain(&error, &words).expect(line).hints;
            assert!(hints[0].contains(expected), "{line}: {hints:?}");
        }
    }

    #[test]
    fn escape_tip_is_only_for_commands_that_take_a_command_line() {
        let (mut error, words) = rejected("run b.toml --zzz");
        assert!(explain(&error, &words).is_none() && !takes_command_line(&words));
        remove_escape_tip(&mut error);
        assert!(!error.to_string().contains("-- --zzz"), "{error}");
        assert!(takes_command_line(&["exec".to_owned()]));
    }
}
