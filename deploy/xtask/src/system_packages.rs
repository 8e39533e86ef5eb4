//! Programs that come from the distribution: a C++ compiler, nasm, Python, pip, and those that tests run.

use std::env;
use std::process::Command;

use anyhow::{Context, Result, bail};
use convoy_output::eprint_line;
use convoy_setup::commands;

use crate::steps::Ending;

/// What set-up is about to need.
pub(crate) struct Needs {
    /// pip, to fetch libtorch.
    pub(crate) pip: bool,
    /// Python alone, in case the dataset comes over HTTPS.
    pub(crate) python: bool,
}

struct Program {
    /// For messages.
    name: &'static str,
    /// Debian's and Ubuntu's package of it.
    package: &'static str,
    is_there: bool,
}

/// Installs what is missing as root, or names the one line that does.
pub(crate) fn establish(needs: &Needs) -> Result<Ending> {
    provide(&programs(needs))
}

/// The same for what tests run beside our own programs.
pub(crate) fn establish_for_tests() -> Result<Ending> {
    provide(&programs_of_tests())
}

/// The same for packages that are known by one of their files.
pub(crate) fn establish_files(packages: &[(&'static str, &str)]) -> Result<Ending> {
    let programs = packages.iter().map(|(package, file)| Program {
        name: package,
        package,
        is_there: std::path::Path::new(file).exists(),
    });
    provide(&Vec::from_iter(programs))
}

fn provide(programs: &[Program]) -> Result<Ending> {
    let missing = missing(programs);
    if missing.is_empty() {
        return Ok(Ending::AlreadyRight("nothing is missing".to_owned()));
    }
    let names: Vec<&str> = missing.iter().map(|program| program.name).collect();
    let packages: Vec<&str> = missing.iter().map(|program| program.package).collect();
    if !commands::succeeds("apt-get", &["--version"]) {
        bail!(
            "missing here: {}; install them with your package manager, then run the command again",
            names.join(", ")
        );
    }
    if !rustix::process::geteuid().is_root() {
        bail!(
            "missing here: {}; run this line, then the command again:\n  sudo apt-get update && sudo apt-get install -y {}",
            names.join(", "),
            packages.join(" ")
        );
    }
    eprint_line(format_args!("    installing {}", packages.join(" ")));
    install(&packages)?;
    Ok(Ending::Done)
}

fn programs(needs: &Needs) -> Vec<Program> {
    let compiler = env::var("CXX").unwrap_or_else(|_| "c++".to_owned());
    let mut programs = vec![Program {
        name: "a C++ compiler",
        package: "g++",
        is_there: commands::succeeds(&compiler, &["--version"]),
    }];
    if cfg!(target_arch = "x86_64") {
        programs.push(Program {
            name: "nasm, for the JPEG decoder",
            package: "nasm",
            is_there: commands::succeeds("nasm", &["-v"]),
        });
    }
    if needs.pip || needs.python {
        let is_there = commands::succeeds("python3", &["--version"]);
        programs.push(Program {
            name: "Python 3",
            package: "python3",
            is_there,
        });
    }
    if needs.pip {
        programs.push(pip());
    }
    programs
}

fn pip() -> Program {
    Program {
        name: "pip",
        package: "python3-pip",
        is_there: commands::succeeds("python3", &["-m", "pip", "--version"]),
    }
}

/// They make hosts of their own on this machine, network namespaces and links between them, compare with programs in Python, and look at the dashboard.
fn programs_of_tests() -> [Program; 4] {
    [
        Program {
            name: "ip",
            package: "iproute2",
            is_there: commands::succeeds("ip", &["-V"]),
        },
        Program {
            name: "unshare and nsenter",
            package: "util-linux",
            is_there: commands::succeeds("unshare", &["--version"])
                && commands::succeeds("nsenter", &["--version"]),
        },
        pip(),
        Program {
            name: "Chromium",
            package: "chromium",
            is_there: env::var_os("CONVOY_CHROMIUM").is_some()
                || commands::succeeds("chromium", &["--version"]),
        },
    ]
}

fn missing(programs: &[Program]) -> Vec<&Program> {
    programs
        .iter()
        .filter(|program| !program.is_there)
        .collect()
}

fn install(packages: &[&str]) -> Result<()> {
    let apt = |arguments: &[&str]| {
        let mut command = Command::new("apt-get");
        command
            .args(arguments)
            .env("DEBIAN_FRONTEND", "noninteractive");
        commands::capture(&mut command, &format!("apt-get {}", arguments[0]))
    };
    let arguments = [&["install", "--yes", "--no-install-recommends"], packages].concat();
    // Lists that were never fetched, or are out of date, are the usual reason to fail.
    apt(&arguments)
        .or_else(|_| apt(&["update"]).and_then(|_| apt(&arguments)))
        .map(drop)
        .with_context(|| {
            format!(
                "{} could not be installed; run the command again once apt-get can",
                packages.join(", ")
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_not_there_is_missing() {
        let there = Program {
            name: "a",
            package: "pa",
            is_there: true,
        };
        let absent = Program {
            name: "b",
            package: "pb",
            is_there: false,
        };
        let programs = [there, absent];
        let missing: Vec<_> = missing(&programs)
            .iter()
            .map(|program| program.package)
            .collect();
        assert_eq!(missing, ["pb"]);
    }

    #[test]
    fn pip_is_needed_only_to_fetch_libtorch() {
        let packages = |pip: bool, python: bool| {
            let programs = programs(&Needs { pip, python });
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
