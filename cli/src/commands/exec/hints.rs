//! Finds the likeliest fix for a failed command, from its last error and the local files.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::CommandFactory;
use convoy_cli::inputs::code_files;
use convoy_common::command::WORKING_FOLDER;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::JobSpec;

use crate::arguments::Arguments;

/// The exit codes of a program that is not executable, and of one that was not found.
const CANNOT_START_CODES: [u8; 2] = [126, 127];
/// Linux reads this much of a file to find its `#!` line.
const FILE_START_BYTES: u64 = 256;
/// The exit code that stands for SIGKILL.
const KILLED_CODE: u8 = 137;

const NO_GPU_HINT: &str = "use nodes whose agents run with --gpus, or run on the CPU, with the \
                           backend \"gloo\" instead of \"nccl\"";
/// Phrases in the errors of other programs, each with its fix.
const KNOWN_ERRORS: [(&str, &str); 7] = [
    ("ProcessGroupNCCL is only supported with GPUs", NO_GPU_HINT),
    ("No CUDA GPUs are available", NO_GPU_HINT),
    ("Found no NVIDIA driver", NO_GPU_HINT),
    (
        "Torch not compiled with CUDA enabled",
        "the job's PyTorch is a CPU build: run on the CPU, or use a CUDA build on nodes whose \
         agents run with --gpus",
    ),
    (
        "invalid device ordinal",
        "the command sees only the GPUs of its own slots, numbered from 0",
    ),
    (
        "CUDA out of memory",
        "lower the batch size, or use a GPU with more memory",
    ),
    (
        "Address already in use",
        "jobs on a node share its ports: choose another port, or let the system choose with port 0",
    ),
];

/// A command as it was before its folder was uploaded.
pub(super) struct LocalCommand {
    /// Its paths are absolute.
    spec: JobSpec,
    subcommand: Option<&'static str>,
}

impl LocalCommand {
    pub(super) fn new(mut spec: JobSpec, folder: &Path, subcommand: Option<&'static str>) -> Self {
        spec.resolve_paths(folder);
        Self { spec, subcommand }
    }

    pub(super) fn hint(&self, failure: &Diagnostic, exit_code: u8) -> Option<String> {
        let command = self.spec.command.as_ref()?;
        let (program, arguments) = command.arguments.split_first()?;
        if CANNOT_START_CODES.contains(&exit_code) {
            return Some(start_hint(program, &command.folder));
        }
        let is_own_failure = [Code::COMMAND_FAILED, Code::OUT_OF_MEMORY].contains(&failure.code);
        if !is_own_failure || !failure.hints.is_empty() {
            return None;
        }
        if exit_code == KILLED_CODE {
            let hint = "if the node ran out of memory, lower the batch size or the number of data \
                        loader workers, or use a node with more memory";
            return Some(hint.to_owned());
        }
        // Earlier lines may be warnings, or errors that the program has handled.
        let trace = failure
            .place
            .as_ref()
            .and_then(|place| place.trace.as_deref());
        let last_line = trace.and_then(|trace| trace.trim_end().lines().next_back());
        let mut errors = last_line.into_iter().chain([failure.headline.as_str()]);
        errors.find_map(|error| {
            known_error_hint(error)
                .or_else(|| self.module_hint(error, &command.folder))
                .or_else(|| self.path_hint(missing_path(error)?, &command.folder))
                .or_else(|| missing_script_hint(error, &command.folder))
                .or_else(|| self.flag_hint(error, arguments))
        })
    }

    fn module_hint(&self, error: &str, folder: &Path) -> Option<String> {
        let name = error.split_once("No module named ")?.1.split(' ').next()?;
        let name = name.trim_matches('\'');
        let path = name.replace('.', "/");
        let files = [format!("{path}.py"), path];
        if let Some(file) = files.iter().find(|file| folder.join(file).exists()) {
            return self.path_hint(file, folder);
        }
        // The parent of a missing submodule is installed, so another package would not help.
        if name.contains('.') {
            return None;
        }
        if let Some(file) = self.spec.packages_file() {
            return Some(format!("add the package that provides {name} to {file:?}"));
        }
        let setting = match self.subcommand {
            Some(_) => "pass `--packages requirements.txt` before the command",
            None => "name that file in the spec as packages.file",
        };
        Some(format!(
            "the Python on the nodes lacks {name}: list the job's packages in a requirements.txt, \
             and {setting}"
        ))
    }

    /// The fix if `name` exists on this machine, but the command did not find it.
    fn path_hint(&self, name: &str, folder: &Path) -> Option<String> {
        let in_copy = name.split_once(&format!("/{WORKING_FOLDER}/"));
        let name = Path::new(in_copy.map_or(name, |(_, rest)| rest));
        let path = folder.join(name).canonicalize().ok()?;
        let folder = folder.canonicalize().ok()?;
        let Ok(relative) = path.strip_prefix(&folder) else {
            return Some(format!(
                "{name:?} is outside {folder:?}, and only that folder is copied to the nodes: move \
                 it there, or use an absolute path that exists on the nodes"
            ));
        };
        if name.is_absolute() {
            let relative = PathBuf::from(".").join(relative);
            return Some(format!(
                "the command runs in a copy of {folder:?}: use the relative path {relative:?}"
            ));
        }
        if path
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_none())
        {
            return Some(format!(
                "{name:?} is empty, so it was not copied to the nodes: let the command create it"
            ));
        }
        let code = code_files(&self.spec).ok()?;
        let ignored = relative.ancestors().filter(|entry| !code.contains(entry));
        Some(format!(
            "{name:?} was not copied to the nodes: to include it, add the line !{} to \
             .convoyignore",
            ignored.last()?.display()
        ))
    }

    /// The fix if the program's error names a flag that Convoy has too.
    fn flag_hint(&self, error: &str, arguments: &[String]) -> Option<String> {
        let root = Arguments::command();
        let subcommand = root.find_subcommand(self.subcommand?)?;
        let mut names = Vec::new();
        for option in subcommand.get_arguments() {
            names.extend(option.get_long());
            names.extend(option.get_all_aliases().unwrap_or_default());
        }
        let flag = arguments
            .iter()
            .filter_map(|word| word.split('=').next())
            .filter(|flag| error.contains(flag))
            .find(|flag| {
                flag.strip_prefix("--")
                    .is_some_and(|name| names.contains(&name))
            })?;
        Some(format!(
            "{flag} was passed to the program; if it is meant for Convoy, put it right after \
             `convoy {}`",
            subcommand.get_name()
        ))
    }
}

/// Rejects the name of a package in place of the file of `--packages`.
pub(super) fn check_packages_file(file: &Path) -> Result<(), Diagnostic> {
    if file.exists() || file.extension().is_some() || file.components().count() > 1 {
        return Ok(());
    }
    let headline = format!("the packages file {} does not exist", file.display());
    Err(Diagnostic::error(Code::FILE_NOT_FOUND, headline)
        .hint("--packages takes a file: list the packages in a requirements.txt, and pass that"))
}

/// The fix if Python did not find its script in the copy of `folder`.
fn missing_script_hint(error: &str, folder: &Path) -> Option<String> {
    let (_, error) = error.split_once("can't open file ")?;
    let (_, name) = missing_path(error)?.split_once(&format!("/{WORKING_FOLDER}/"))?;
    Some(format!(
        "there is no {name} in {folder:?}, and the command runs in a copy of that folder: give the \
         script's path from there"
    ))
}

fn known_error_hint(error: &str) -> Option<String> {
    let error = error.to_lowercase();
    let mut known = KNOWN_ERRORS.iter();
    let (_, hint) = known.find(|(phrase, _)| error.contains(&phrase.to_lowercase()))?;
    Some((*hint).to_owned())
}

/// The path in an error about a missing file, as Python and the shell's tools print it.
fn missing_path(error: &str) -> Option<&str> {
    let before = error.split_once(": No such file or directory");
    if before.is_none() && !error.contains("[Errno 2]") {
        return None;
    }
    let quoted = error.rsplit('\'').nth(1);
    quoted.or_else(|| before?.0.rsplit(": ").next())
}

/// The likeliest fix if `program` can't be started. `folder` is the local original of the folder in
/// which it runs.
fn start_hint(program: &str, folder: &Path) -> String {
    let path = folder.join(program);
    let first_word = program.split(' ').next().unwrap_or(program);
    if !path.is_file() {
        return if first_word.contains('=') {
            format!("{first_word:?} is not a program; set variables with `--env {first_word}`")
        } else if ["cd", "export", "source"].contains(&first_word) {
            format!("`{first_word}` needs a shell; run the whole line with `bash -c '...'`")
        } else if first_word != program {
            format!("{program:?} was taken as the name of one program; remove the quotes around it")
        } else if program.contains('/') {
            format!("check the path {program:?}: there is no such file on this machine")
        } else {
            install_hint(program)
        };
    }
    if program.contains('/') {
        script_hint(program, &path).unwrap_or_else(|| install_hint(program))
    } else if path.extension().is_some_and(|extension| extension == "py") {
        format!("{program} is not on the PATH; run it as `python {program}`")
    } else {
        format!("{program} is not on the PATH; run it as `./{program}`")
    }
}

/// Shells exit with the same codes if they can't start a program, so `program` may have run.
fn install_hint(program: &str) -> String {
    format!(
        "check that {program} and the programs that it starts are installed on the nodes, or add \
         them with --packages"
    )
}

/// The fix for a file that can't be executed as it is. Its permissions don't matter: on a node, a
/// file is executable if it is a binary or starts with `#!`.
fn script_hint(program: &str, path: &Path) -> Option<String> {
    let file = File::open(path).ok()?;
    let mut start = Vec::new();
    file.take(FILE_START_BYTES).read_to_end(&mut start).ok()?;
    let first_line = start.split(|byte| *byte == b'\n').next()?;
    let is_binary = start.contains(&0);
    if is_binary {
        None
    } else if !first_line.starts_with(b"#!") {
        Some(format!(
            "{program} does not name its interpreter; add a first line such as `#!/bin/sh` or \
             `#!/usr/bin/env python3`"
        ))
    } else if first_line.ends_with(b"\r") {
        Some(format!(
            "{program} has Windows line endings; convert them with `sed -i 's/\\r$//' {program}`"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use convoy_common::spec::CommandSpec;

    use super::*;

    #[test]
    fn package_name_is_not_a_packages_file() {
        assert!(check_packages_file("numpy".as_ref()).is_err());
        assert!(check_packages_file("requirements.txt".as_ref()).is_ok());
    }

    #[test]
    fn failed_command_gets_a_hint_only_for_a_known_mistake() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("project");
        std::fs::create_dir_all(folder.join("data")).unwrap();
        for name in ["../far.csv", "near.csv", "data/a.csv", ".convoyignore"] {
            std::fs::write(folder.join(name), "data\n").unwrap();
        }
        let words = ["python", "a.py", "--slots", "2", "--lr=1"].map(str::to_owned);
        let json = serde_json::json!({"name": "a", "command": CommandSpec::new(words.into())});
        let local = LocalCommand::new(serde_json::from_value(json).unwrap(), &folder, Some("exec"));
        let hint = |error: &str, exit_code| {
            let mut failure = Diagnostic::error(Code::COMMAND_FAILED, "failed");
            failure.place_mut().trace = Some(format!("CUDA out of memory\n{error}\n"));
            local.hint(&failure, exit_code)
        };
        for (error, expected) in [
            ("unrecognized arguments: --slots 2", "--slots was passed"),
            ("[Errno 2] No such file: '../far.csv'", "is outside"),
            ("cat: data/a.csv: No such file or directory", "!data to"),
            (
                "can't open file '/n/working-folder/b.py': [Errno 2]",
                "no b.py in",
            ),
            ("No module named 'timm'", "--packages"),
            ("ProcessGroupNCCL is only supported with GPUs", "gloo"),
            ("[Errno 98] Address already in use", "another port"),
            ("CUDA out of memory", "batch size"),
        ] {
            assert!(hint(error, 1).expect(error).contains(expected), "{error}");
        }
        assert!(hint("", KILLED_CODE).unwrap().contains("memory"));
        for error in [
            "KeyError: 'near.csv'",
            "[Errno 2] No such file: 'near.csv'",
            "[Errno 2] No such file: 'typo.csv'",
            "No module named 'torch.six'",
        ] {
            assert_eq!(hint(error, 1), None, "{error}");
        }
    }

    #[test]
    fn program_that_cannot_start_gets_the_hint_for_its_mistake() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text, mode) in [
            ("hi.py", "print()\n", 0o644),
            ("crlf.sh", "#!/bin/sh\r\nls\r\n", 0o755),
            ("bare.sh", "ls\n", 0o755),
            ("good.sh", "#!/bin/sh\nls\n", 0o755),
        ] {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
        }
        for (program, expected) in [
            ("hi.py", "`python hi.py`"),
            ("good.sh", "`./good.sh`"),
            ("python hi.py", "remove the quotes"),
            ("cd", "`bash -c"),
            ("FOO=1", "`--env FOO=1`"),
            ("./hi.py", "python3"),
            ("./crlf.sh", "Windows line endings"),
            ("./bare.sh", "`#!/bin/sh`"),
            ("./none.sh", "no such file"),
            ("./good.sh", "installed on the nodes"),
            ("nvcc", "installed on the nodes"),
        ] {
            let hint = start_hint(program, folder.path());
            assert!(hint.contains(expected), "{program}: {hint}");
        }
    }
}
