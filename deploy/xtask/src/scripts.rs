//! Lints Python and JavaScript. ruff and ESLint check all files; mypy and `tsc --checkJs` check all
//! but tests. Files listed in `tests/lint/exempt.txt` are skipped.

mod files;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use convoy_setup::commands;
use serde_json::Value;

use self::files::{Language, Scripts};
use crate::steps::{StepOutcome, Steps};
use crate::workspace::Workspace;
use crate::{node, python};

/// Holds ESLint, its configuration, and the TypeScript compiler.
const NPM_FOLDER: &str = "tests/lint";

/// The sources in this folder are checked together, and with the types of torch.
const PYTHON_WORKER_FOLDER: &str = "worker/python/";

/// The JavaScript sources are modules that browsers load without a build step.
const TSC_OPTIONS: &str = "--allowJs --checkJs --noEmit --strict --pretty false --target es2023 \
     --module es2022 --moduleResolution bundler --lib es2023,dom,dom.iterable";

pub(crate) fn ensure_linters(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    python::LINTERS.ensure(workspace, steps)?;
    let description = "installing ESLint and TypeScript into tests/lint";
    node::install(workspace, NPM_FOLDER, description, steps)
}

/// Runs the installed linters, stopping at the first one that reports a problem.
pub(crate) fn lint(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    python::TORCHVISION.ensure(workspace, steps)?;
    let linters = Linters::new(workspace, &workspace.root);
    let scripts = Scripts::find(&workspace.root)?;
    for linter in Linter::ALL {
        let (name, description) = linter.name_and_description();
        steps.run(name, description, || linters.run(linter, &scripts))?;
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Linter {
    RuffFormat,
    Ruff,
    Mypy,
    Eslint,
    Tsc,
}

impl Linter {
    const ALL: [Self; 5] = [
        Self::RuffFormat,
        Self::Ruff,
        Self::Mypy,
        Self::Eslint,
        Self::Tsc,
    ];

    fn name_and_description(self) -> (&'static str, &'static str) {
        match self {
            Self::RuffFormat => ("ruff format", "checking the layout of Python"),
            Self::Ruff => ("ruff", "linting Python, including tests"),
            Self::Mypy => ("mypy", "type-checking Python sources"),
            Self::Eslint => ("ESLint", "linting JavaScript, including tests"),
            Self::Tsc => ("tsc", "type-checking JavaScript sources"),
        }
    }

    fn files(self, scripts: &Scripts) -> Vec<&str> {
        match self {
            Self::RuffFormat | Self::Ruff => scripts.all(Language::Python).collect(),
            Self::Mypy => scripts.sources(Language::Python).collect(),
            Self::Eslint => scripts.all(Language::JavaScript).collect(),
            Self::Tsc => scripts.sources(Language::JavaScript).collect(),
        }
    }
}

/// The installed linters, with the workspace's configuration.
struct Linters<'a> {
    workspace: &'a Workspace,
    /// The folder that script paths are relative to.
    tree: &'a Path,
}

impl<'a> Linters<'a> {
    fn new(workspace: &'a Workspace, tree: &'a Path) -> Self {
        Self { workspace, tree }
    }

    /// Runs `linter`. Any findings are returned as an error.
    fn run(&self, linter: Linter, scripts: &Scripts) -> Result<StepOutcome> {
        let files = linter.files(scripts);
        if files.is_empty() {
            return Ok(StepOutcome::UpToDate("no files to check".to_owned()));
        }
        let findings = match linter {
            Linter::RuffFormat => findings(self.ruff(&["format", "--diff"]).args(files))?,
            Linter::Ruff => {
                let check = ["check", "--output-format=concise"];
                findings(self.ruff(&check).args(files))?
            }
            Linter::Mypy => self.mypy(&files)?,
            Linter::Eslint => findings(self.eslint().args(files))?,
            Linter::Tsc => without_exempt(&findings(self.tsc().args(files))?, scripts),
        };
        ensure!(
            findings.is_empty(),
            "{} found:\n{}\nfix this, and check with `cargo xtask lint --scripts`",
            linter.name_and_description().0,
            findings.trim_end()
        );
        Ok(StepOutcome::Done)
    }

    fn python_folder(&self) -> PathBuf {
        python::LINTERS.folder(self.workspace)
    }

    fn ruff(&self, subcommand: &[&str]) -> Command {
        let mut ruff = Command::new(self.python_folder().join("bin/ruff"));
        ruff.args(subcommand)
            .args(["--no-cache", "--config"])
            .arg(self.workspace.root.join("pyproject.toml"))
            .current_dir(self.tree);
        ruff
    }

    /// Runs mypy once per folder, because it rejects two modules with the same name, and once per
    /// notebook, which it can't read itself.
    fn mypy(&self, files: &[&str]) -> Result<String> {
        let mut folders: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        let is_in_worker = |file: &&str| file.starts_with(PYTHON_WORKER_FOLDER);
        let (worker_files, files): (Vec<_>, Vec<_>) = files.iter().copied().partition(is_in_worker);
        let mut found = String::new();
        if !worker_files.is_empty() {
            found += &findings(self.mypy_with_torch()?.args(worker_files))?;
        }
        for file in files {
            let path = Path::new(file);
            if path.extension().is_some_and(|suffix| suffix == "ipynb") {
                let path = self.tree.join(path);
                let mut mypy = self.mypy_command();
                mypy.arg("-c").arg(notebook_code(&path)?);
                mypy.current_dir(path.with_file_name(""));
                found += &findings(&mut mypy)?.replace("<string>", file);
            } else {
                folders.entry(path.parent()).or_default().push(file);
            }
        }
        for files in folders.into_values() {
            found += &findings(self.mypy_command().args(files))?;
        }
        Ok(found)
    }

    fn mypy_command(&self) -> Command {
        let mut mypy = Command::new("python3");
        mypy.args(["-m", "mypy", "--config-file"])
            .arg(self.workspace.root.join("pyproject.toml"))
            .arg("--cache-dir")
            .arg(self.workspace.target.join("mypy"))
            .env("PYTHONPATH", self.python_folder())
            .current_dir(self.tree);
        mypy
    }

    fn mypy_with_torch(&self) -> Result<Command> {
        // A folder with only a link to torch, since its neighbours would hide mypy's own stubs.
        let folder = self.workspace.target.join("mypy-torch");
        let link = folder.join("torch");
        let torch = python::TORCHVISION.folder(self.workspace).join("torch");
        if !fs::read_link(&link).is_ok_and(|target| target == torch) {
            // There is an old link only if the checkout was moved.
            let _ = fs::remove_file(&link);
            let created = fs::create_dir_all(&folder).and_then(|()| symlink(torch, &link));
            created.with_context(|| format!("cannot create {}", link.display()))?;
        }
        let mut mypy = self.mypy_command();
        // The other runs see no torch, and would invalidate a shared cache.
        mypy.arg("--cache-dir").arg(folder.join(".cache"));
        mypy.env("MYPYPATH", folder);
        Ok(mypy)
    }

    fn npm_program(&self, path: &str) -> Command {
        let modules = self.workspace.root.join(NPM_FOLDER).join("node_modules");
        let mut command = Command::new("node");
        command.arg(modules.join(path)).current_dir(self.tree);
        command
    }

    fn eslint(&self) -> Command {
        let folder = self.workspace.root.join(NPM_FOLDER);
        let mut eslint = self.npm_program("eslint/bin/eslint.js");
        eslint
            .args(["--max-warnings=0", "--config"])
            .arg(folder.join("eslint.config.js"));
        eslint
    }

    fn tsc(&self) -> Command {
        let mut tsc = self.npm_program("typescript/bin/tsc");
        tsc.args(TSC_OPTIONS.split_whitespace());
        tsc
    }
}

/// The code cells of a notebook, as one program.
fn notebook_code(path: &Path) -> Result<String> {
    let read = || anyhow::Ok(serde_json::from_slice::<Value>(&fs::read(path)?)?);
    let notebook = read().with_context(|| format!("cannot read {}", path.display()))?;
    let mut code = String::new();
    let cells = notebook["cells"].as_array().into_iter().flatten();
    for cell in cells.filter(|cell| cell["cell_type"] == "code") {
        // The source is a list of lines, or one string. Chain both cases; `as_str` drops the list
        // itself.
        let source = &cell["source"];
        let lines = source.as_array().into_iter().flatten().chain([source]);
        code.extend(lines.filter_map(Value::as_str));
        code.push('\n');
    }
    Ok(code)
}

/// Runs `linter`. Returns its non-empty output if it failed, or an empty string if it succeeded.
fn findings(linter: &mut Command) -> Result<String> {
    let output = linter.output();
    let output = output.with_context(|| commands::spawn_error_message(linter, "a linter"))?;
    if output.status.success() {
        return Ok(String::new());
    }
    let printed = [output.stdout, output.stderr].concat();
    let printed = String::from_utf8_lossy(&printed);
    ensure!(
        !printed.trim().is_empty(),
        "the linter failed without output ({}):\n  {}",
        commands::describe_status(output.status),
        commands::command_line(linter)
    );
    Ok(printed.into_owned())
}

/// Removes tsc's findings in exempt files, which it reaches by following imports. A finding starts
/// with `PATH(LINE,COLUMN)` and continues on indented lines.
fn without_exempt(findings: &str, scripts: &Scripts) -> String {
    let mut is_exempt = false;
    let remaining_lines = findings.split_inclusive('\n').filter(|line| {
        if !line.starts_with(' ') {
            let path = line.split_once('(').map(|(path, _)| path);
            is_exempt = path.is_some_and(|path| scripts.is_exempt(path));
        }
        !is_exempt
    });
    remaining_lines.collect()
}
