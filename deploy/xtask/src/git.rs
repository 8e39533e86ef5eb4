//! Runs git on the repository of a given folder, whatever the environment says.

use std::path::Path;
use std::process::Command;

/// The variables that point git to a repository or to its parts. Git sets them for hooks.
const REPOSITORY_VARIABLES: [&str; 6] = [
    "GIT_ALTERNATE_OBJECT_DIRECTORIES",
    "GIT_COMMON_DIR",
    "GIT_DIR",
    "GIT_INDEX_FILE",
    "GIT_OBJECT_DIRECTORY",
    "GIT_WORK_TREE",
];

/// Returns the command `git`, without arguments, for the repository that contains `folder`.
pub(crate) fn command(folder: &Path) -> Command {
    let mut git = Command::new("git");
    git.current_dir(folder);
    remove_repository_variables(&mut git);
    git
}

/// Keeps `command` and its children out of the repository whose hook started this process.
pub(crate) fn remove_repository_variables(command: &mut Command) {
    for name in REPOSITORY_VARIABLES {
        command.env_remove(name);
    }
}

/// Runs git in a test's own repository, without the user's configuration.
#[cfg(test)]
pub(crate) fn run_in_test(folder: &Path, arguments: &str) -> String {
    let mut git = command(folder);
    git.args(["-c", "user.name=test", "-c", "user.email=test@example.com"])
        .args(arguments.split(' '))
        .env("GIT_CONFIG_GLOBAL", "/dev/null");
    convoy_setup::commands::capture(&mut git, "git").unwrap()
}

#[cfg(test)]
mod tests {
    use std::{env, fs};

    use convoy_setup::commands;

    use super::*;

    #[test]
    fn tests_that_a_hook_starts_leave_its_repository_alone() {
        let repository = tempfile::tempdir().unwrap();
        run_in_test(repository.path(), "init");
        let git_folder = repository.path().join(".git");
        let mut tests = Command::new(env::current_exe().unwrap());
        tests
            .arg("list_of_exempt_files_may_only_shrink")
            .env("GIT_DIR", &git_folder)
            .env("GIT_INDEX_FILE", git_folder.join("index"));
        let output = commands::capture(&mut tests, "the test that commits").unwrap();
        assert!(output.contains(" 1 passed"), "{output}");
        assert_eq!(run_in_test(repository.path(), "rev-list --all"), "");
        assert!(!fs::exists(git_folder.join("index")).unwrap());
    }
}
