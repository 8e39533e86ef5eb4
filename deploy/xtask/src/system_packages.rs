//! Checks for and installs system packages: a C++ compiler, nasm, Python, pip, and the programs
//! that tests run.

use std::env;

use anyhow::{Result, bail};
use convoy_output::eprint_line;
use convoy_setup::commands;

use crate::apt;
use crate::steps::StepOutcome;

/// The Python tools that set-up needs in addition to the compilers.
pub(crate) struct PythonRequirements {
    /// pip, to fetch libtorch.
    pub(crate) pip: bool,
    /// Python without pip, in case the dataset is downloaded over HTTPS.
    pub(crate) python: bool,
}

struct Program {
    /// The name used in messages.
    name: &'static str,
    /// The Debian or Ubuntu package that provides the program.
    package: &'static str,
    is_installed: bool,
}

/// Installs missing packages if run as root. Otherwise fails with the command that installs them.
pub(crate) fn ensure(requirements: &PythonRequirements) -> Result<StepOutcome> {
    install_missing(&required_programs(requirements))
}

/// Like [`ensure`], for Python and pip alone.
pub(crate) fn ensure_pip() -> Result<StepOutcome> {
    install_missing(&[pip()])
}

/// Like [`ensure`], for Python's virtual environments.
pub(crate) fn ensure_venv() -> Result<StepOutcome> {
    install_missing(&[Program {
        name: "Python's venv",
        package: "python3-venv",
        is_installed: commands::succeeds("python3", &["-c", "import ensurepip, venv"]),
    }])
}

/// Like [`ensure`], for the programs with which tests simulate hosts.
pub(crate) fn ensure_namespace_tools() -> Result<StepOutcome> {
    install_missing(&[
        Program {
            name: "ip",
            package: "iproute2",
            is_installed: commands::succeeds("ip", &["-V"]),
        },
        Program {
            name: "unshare and nsenter",
            package: "util-linux",
            is_installed: commands::succeeds("unshare", &["--version"])
                && commands::succeeds("nsenter", &["--version"]),
        },
    ])
}

/// Like [`ensure`], for the browser in which tests open the dashboard.
pub(crate) fn ensure_chromium() -> Result<StepOutcome> {
    install_missing(&[Program {
        name: "Chromium",
        // The tests take a third of the time that they take in the whole browser.
        package: "chromium-headless-shell",
        is_installed: env::var_os("CONVOY_CHROMIUM").is_some()
            || commands::succeeds("chromium-headless-shell", &["--version"])
            || commands::succeeds("chromium", &["--version"]),
    }])
}

/// Like [`ensure`], for `(package, file)` pairs. A package counts as installed if its file exists.
pub(crate) fn ensure_by_files(packages: &[(&'static str, &str)]) -> Result<StepOutcome> {
    let programs = packages.iter().map(|(package, file)| Program {
        name: package,
        package,
        is_installed: std::path::Path::new(file).exists(),
    });
    install_missing(&Vec::from_iter(programs))
}

fn install_missing(programs: &[Program]) -> Result<StepOutcome> {
    let missing = missing(programs);
    if missing.is_empty() {
        return Ok(StepOutcome::UpToDate("nothing is missing".to_owned()));
    }
    let names: Vec<&str> = missing.iter().map(|program| program.name).collect();
    let packages: Vec<&str> = missing.iter().map(|program| program.package).collect();
    if !commands::succeeds("apt-get", &["--version"]) {
        bail!(
            "missing on this machine: {}; install them with your package manager, then run the \
             command again",
            names.join(", ")
        );
    }
    if !rustix::process::geteuid().is_root() {
        bail!(
            "missing on this machine: {}; run this line, then the command again:\n  sudo apt-get \
             update && sudo apt-get install -y {}",
            names.join(", "),
            packages.join(" ")
        );
    }
    eprint_line(format_args!("    installing {}", packages.join(" ")));
    apt::install(&packages)?;
    Ok(StepOutcome::Done)
}

fn required_programs(requirements: &PythonRequirements) -> Vec<Program> {
    let compiler = env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
    let mut programs = vec![Program {
        name: "a C++ compiler",
        package: "g++",
        is_installed: commands::succeeds(&compiler, &["--version"]),
    }];
    if cfg!(target_arch = "x86_64") {
        programs.push(Program {
            name: "nasm, for the JPEG decoder",
            package: "nasm",
            is_installed: commands::succeeds("nasm", &["-v"]),
        });
    }
    if requirements.pip || requirements.python {
        let is_installed = commands::succeeds("python3", &["--version"]);
        programs.push(Program {
            name: "Python 3",
            package: "python3",
            is_installed,
        });
    }
    if requirements.pip {
        programs.push(pip());
    }
    programs
}

fn pip() -> Program {
    Program {
        name: "pip",
        package: "python3-pip",
        is_installed: commands::succeeds("python3", &["-m", "pip", "--version"]),
    }
}

fn missing(programs: &[Program]) -> Vec<&Program> {
    programs
        .iter()
        .filter(|program| !program.is_installed)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installed_programs_are_not_reported_missing() {
        let installed = Program {
            name: "a",
            package: "pa",
            is_installed: true,
        };
        let absent = Program {
            name: "b",
            package: "pb",
            is_installed: false,
        };
        let programs = [installed, absent];
        let missing: Vec<_> = missing(&programs)
            .iter()
            .map(|program| program.package)
            .collect();
        assert_eq!(missing, ["pb"]);
    }

    #[test]
    fn pip_is_needed_only_to_fetch_libtorch() {
        let packages = |pip: bool, python: bool| {
            let programs = required_programs(&PythonRequirements { pip, python });
            Vec::from_iter(programs.iter().map(|program| program.package))
        };
        let compilers: &[&str] = if cfg!(target_arch = "x86_64") {
            &["g++", "nasm"]
        } else {
            &["g++"]
        };
        assert_eq!(packages(false, false), compilers);
        assert_eq!(packages(false, true), [compilers, &["python3"]].concat());
        assert_eq!(
            packages(true, false),
            [compilers, &["python3", "python3-pip"]].concat()
        );
    }
}
