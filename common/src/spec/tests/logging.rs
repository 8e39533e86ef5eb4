//! Tests of the job spec's `[logging]` table.

use super::*;

#[test]
fn tensorboard_folder_is_resolved_like_other_paths() {
    let logging = |keys: &str| replaced("[env]\n", &format!("[logging]\n{keys}\n[env]\n"));
    let mut spec = parse(&logging("tensorboard = \"curves\"")).unwrap();
    spec.resolve_paths(Path::new("/jobs"));
    assert_eq!(
        spec.logging.tensorboard.as_deref(),
        Some(Path::new("/jobs/curves"))
    );
    check(
        &logging("tensorboard = \"\""),
        &["41:15 logging.tensorboard: must not be empty"],
    );
}

#[test]
fn default_logging_is_omitted_from_json() {
    let json = valid().to_json().unwrap();
    assert!(!json.contains("logging"), "{json}");
    assert_eq!(JobSpec::from_json(&json).unwrap(), valid());
}
