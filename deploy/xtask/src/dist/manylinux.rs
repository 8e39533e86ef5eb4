//! Builds for `manylinux_2_28` (PEP 600), so that the packages install wherever PyTorch does.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use convoy_setup::commands;

use super::write;
use crate::conda;
use crate::steps::StepOutcome;

/// The oldest supported system, the *baseline*, is RHEL 8 with glibc 2.28.
const BASELINE_GLIBC: u32 = 28;
const CC: &str = "bin/x86_64-conda-linux-gnu-gcc";
const CXX: &str = "bin/x86_64-conda-linux-gnu-g++";

/// A linker script that replaces libstdc++. libtorch's headers need a newer GCC than the baseline
/// has, so the few functions that the baseline's libstdc++ lacks are linked statically.
const LIBSTDCXX: &str = "INPUT(runtime/lib/libstdc++.so.6 -l:libstdc++.a)\n";

/// Installs a GCC for the baseline into `folder`, and makes the cargo command `build` use it.
pub(super) fn use_toolchain(folder: &Path, build: &mut Command) -> Result<StepOutcome> {
    let (gcc, runtime) = (folder.join("gcc"), folder.join("runtime"));
    let sysroot = format!("sysroot_linux-64=2.{BASELINE_GLIBC}");
    conda::install(&runtime, &["libstdcxx-ng=7.5"], &["lib/libstdc++.so.6"])?;
    let outcome = conda::install(&gcc, &["gxx_impl_linux-64=12.4", &sysroot], &[CC, CXX])?;
    write(&folder.join("libstdc++.so"), LIBSTDCXX)?;
    // Shadow libtorch.so with a script that links only the CPU library. The real one needs CUDA,
    // and GNU ld would link it because it exports libstdc++ symbols.
    write(&folder.join("libtorch.so"), "INPUT(-ltorch_cpu)\n")?;
    // Use GCC's built-in specs: conda's would add this folder to the programs' library search path.
    let script = format!(
        r#"#!/bin/sh
here=$(dirname "$0")
exec "$here/gcc/{CC}" -specs=builtin.specs -L"$here" -Wl,--exclude-libs,libstdc++.a "$@"
"#
    );
    let linker = folder.join("link-gcc");
    write(&linker, &script)?;
    fs::set_permissions(&linker, Permissions::from_mode(0o755))?;
    build.env("CC", gcc.join(CC)).env("CXX", gcc.join(CXX));
    build.env("CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER", linker);
    Ok(outcome)
}

/// Fails if `program` needs a newer system than the baseline, and lists the reasons.
pub(super) fn check(program: &Path) -> Result<()> {
    let symbols = symbol_versions(&[program.to_owned()])?;
    // A line without a known version gives `None`, which compares below any `Some`.
    let is_too_new = |line: &&str| required_glibc(line) > Some(BASELINE_GLIBC);
    let too_new = Vec::from_iter(symbols.lines().filter(is_too_new));
    ensure!(
        too_new.is_empty(),
        "{} needs symbols that manylinux_2_{BASELINE_GLIBC} lacks; avoid them, or build for newer \
         systems only with --system-compiler:\n{}",
        program.display(),
        too_new.join("\n")
    );
    Ok(())
}

/// The minor version of the oldest glibc 2 whose distributions run all `programs`.
pub(super) fn oldest_glibc(programs: &[PathBuf]) -> Result<u32> {
    required_glibc(&symbol_versions(programs)?)
        .context("cannot determine which glibc version the binaries need")
}

fn symbol_versions(programs: &[PathBuf]) -> Result<String> {
    let mut objdump = Command::new("objdump");
    objdump.args(["--private-headers", "--dynamic-syms", "--demangle"]);
    commands::capture(objdump.args(programs), "objdump")
}

/// Returns the glibc minor version that `symbols` require. Versions of libstdc++ and libgcc are
/// mapped to glibc versions as in auditwheel's policies.
fn required_glibc(symbols: &str) -> Option<u32> {
    // A symbol version looks like `GLIBC_2.34` or `(GLIBCXX_3.4.29)`.
    let required = |word: &str| {
        let (library, version) = word.trim_matches(['(', ')']).split_once('_')?;
        let version = Vec::from_iter(version.split('.').map_while(|part| part.parse().ok()));
        Some(match (library, version.as_slice()) {
            ("GLIBC", [2, minor, ..]) => BASELINE_GLIBC.max(*minor),
            ("GLIBCXX", [3, 4, 25..=28]) | ("CXXABI", [1, 3, 12]) => 31,
            ("GLIBCXX", [3, 4, 29]) | ("CXXABI", [1, 3, 13]) => 34,
            ("GLIBCXX", [3, 4, 30]) | ("GCC", [8..=12, ..]) => 35,
            ("GLIBCXX", [3, 4, (31..)]) | ("CXXABI", [1, 3, (14..)]) | ("GCC", [(13..), ..]) => 39,
            _ => return None,
        })
    };
    symbols.split_whitespace().filter_map(required).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_symbol_decides_which_systems_a_package_is_for() {
        for (symbols, glibc) in [
            ("GLIBC_2.2.5 GLIBCXX_3.4.24 CXXABI_1.3.11 GCC_7.0.0", 28),
            ("03 GLIBC_2.34\n04 GLIBC_2.9 GLIBCXX_3.4.21", 34),
            ("(GLIBC_2.29) pow", 29),
            ("GLIBC_2.28 GLIBCXX_3.4.25", 31),
            ("GLIBC_2.28 CXXABI_1.3.13", 34),
            ("GLIBC_2.28 GCC_12.0.0", 35),
            ("GLIBC_2.34 GLIBCXX_3.4.30", 35),
        ] {
            assert_eq!(required_glibc(symbols), Some(glibc), "{symbols}");
        }
    }

    #[test]
    fn check_names_the_symbol_that_is_too_new() {
        let folder = tempfile::tempdir().unwrap();
        let check_with = |version: &str| {
            for (name, text) in [
                (
                    "versions",
                    format!("{version} {{ recent_call; }};").as_str(),
                ),
                ("library.c", "void recent_call(void) {}"),
                (
                    "user.c",
                    "void recent_call(void); void f(void) { recent_call(); }",
                ),
            ] {
                write(&folder.path().join(name), text).unwrap();
            }
            for arguments in [
                ["library.so", "library.c", "-Wl,--version-script=versions"],
                ["user.so", "user.c", "library.so"],
            ] {
                let mut cc = Command::new("cc");
                cc.current_dir(&folder).args(["-shared", "-fPIC", "-o"]);
                commands::capture(cc.args(arguments), "cc").unwrap();
            }
            check(&folder.path().join("user.so"))
        };
        check_with("GLIBC_2.28").unwrap();
        let error = check_with("GLIBC_2.29").unwrap_err().to_string();
        assert!(error.contains("recent_call"), "{error}");
    }
}
