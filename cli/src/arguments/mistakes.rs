//! Explains the common mistakes in a command line that clap has rejected.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, CommandFactory};
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::document::find_key;
use convoy_common::released_text::ERROR_PREFIX;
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
    } else {
        return None;
    };
    let text = error.to_string();
    let headline = text.lines().next()?.trim_start_matches(ERROR_PREFIX);
    Some(Diagnostic::error(Code::INVALID_USAGE, headline).hint(hint))
}

fn unknown_argument_hint(argument: &str, words: &[String]) -> Option<String> {
    match (words.first()?.as_str(), argument.strip_prefix("--")) {
        ("submit", Some("gpus")) => {
            Some("omit --gpus: each node's agent decides whether its workers use GPUs".to_owned())
        }
        ("submit", Some("python")) => Some(
            "omit --python: each node's agent decides which Python runs, unless the spec has a \
             [packages] section"
                .to_owned(),
        ),
        ("run" | "submit" | "validate", Some(flag)) => {
            let key = find_key::<JobSpec>(&flag.replace('-', "_"))?;
            Some(format!("to change the spec, use --set {key}=VALUE"))
        }
        ("run", None) if !argument.starts_with('-') => {
            let job = words.iter().skip_while(|word| *word != "--resume").nth(1)?;
            let is_job = convoy_cli::arguments::job_id(job).is_ok() && !job.ends_with(".toml");
            (is_job && !job.starts_with('-')).then(|| format!("write --resume={job}"))
        }
        (_, _) => None,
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
        (_, _) => return None,
    };
    Some(hint.to_owned())
}

/// Whether the command passes words on to another program, so that flags may follow a `--`.
fn takes_command_line(words: &[String]) -> bool {
    let root = Arguments::command();
    let mut command = &root;
    for word in words {
        command = command.find_subcommand(word).unwrap_or(command);
    }
    let takes_rest = |argument: &Arg| argument.is_trailing_var_arg_set() || argument.is_last_set();
    command.get_positionals().any(takes_rest)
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
