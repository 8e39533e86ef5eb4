//! Inspects the loaded libtorch and checks that it is the version this program was built for.

use crate::sys;

/// tch 0.24 requires exactly this libtorch version. A build suffix such as `+cpu` is ignored.
pub const EXPECTED_VERSION: &str = "2.11.0";

/// The loaded libtorch has the wrong version.
#[derive(Debug, thiserror::Error)]
#[error(
    "the loaded libtorch is version {found}, but this convoy-worker was built for {EXPECTED_VERSION}: run `convoy setup`, or set CONVOY_LIBTORCH to the folder of libtorch {EXPECTED_VERSION}"
)]
pub struct LibraryError {
    found: String,
}

/// The version of the loaded libtorch, without the build suffix.
#[must_use]
pub fn library_version() -> String {
    parse_version(&sys::build_settings())
}

/// The CPU instruction set that libtorch uses, such as `AVX2`. `ATEN_CPU_CAPABILITY` can force an
/// older one.
#[must_use]
pub fn cpu_capability() -> String {
    parse_capability(&sys::build_settings())
}

/// Checks that the loaded libtorch is the one that the program was built for.
///
/// # Errors
/// If libtorch reports another version.
pub fn check_library() -> Result<(), LibraryError> {
    let found = library_version();
    if found == EXPECTED_VERSION {
        Ok(())
    } else {
        Err(LibraryError { found })
    }
}

fn parse_version(settings: &str) -> String {
    settings
        .split("TORCH_VERSION=")
        .nth(1)
        .and_then(|rest| rest.split([',', '+', ' ', '\n']).next())
        .unwrap_or("unknown")
        .to_owned()
}

fn parse_capability(settings: &str) -> String {
    settings
        .split("CPU capability usage: ")
        .nth(1)
        .and_then(|rest| rest.lines().next())
        .unwrap_or("unknown")
        .trim()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loaded_library_reports_its_instruction_set() {
        assert_ne!(cpu_capability(), "unknown");
        let settings =
            "  - OpenMP 201511\n  - CPU capability usage: AVX512\n  - Build settings: A=1";
        assert_eq!(parse_capability(settings), "AVX512");
    }

    #[test]
    fn loaded_library_has_the_expected_version() {
        assert_eq!(library_version(), EXPECTED_VERSION);
        check_library().unwrap();
    }

    #[test]
    fn version_is_parsed_from_build_settings_or_unknown() {
        assert_eq!(parse_version("PyTorch built with: GCC"), "unknown");
        assert_eq!(
            parse_version("Build settings: A=1, TORCH_VERSION=2.13.0+cpu, USE_X=0"),
            "2.13.0"
        );
    }
}
