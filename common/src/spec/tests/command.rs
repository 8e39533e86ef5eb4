//! Tests of specs with `[command]`.

use crate::confinement::check_member_spec;
use crate::job_kind::JobKind;
use crate::spec::{ElasticSpec, JobSpec};

const SPEC: &str = "name = 'a'\ncommand.arguments = ['python', 'a.py']\n";

#[test]
fn command_needs_no_other_table_and_survives_json() {
    let spec = JobSpec::parse(&format!("{SPEC}env.OMP_NUM_THREADS = '4'"), "a.toml").unwrap();
    let json = spec.to_json().unwrap();
    assert!(!json.contains("training"), "{json}");
    assert_eq!(JobSpec::from_json(&json).unwrap(), spec);
    assert_eq!(check_member_spec(&spec), Ok(()));
}

#[test]
fn command_derives_no_default_from_the_placeholder() {
    let spec = JobSpec::parse(SPEC, "a.toml").unwrap();
    assert!(matches!(spec.kind(), JobKind::Command(_)));
    assert_eq!(spec.elastic, ElasticSpec::default());
}

/// A member may set any variable for a command, so no node may download anything with them.
#[test]
fn command_can_have_no_remote_input_or_bucket() {
    for line in [
        "model.init = 'hf://a/b'",
        "checkpoints.folder = 's3://a/b'",
        "checkpoints = { folder = 'a', bucket = 's3://a/b' }",
    ] {
        let text = format!("{SPEC}{line}");
        assert!(JobSpec::parse(&text, "a.toml").is_err(), "{line}");
        let json: serde_json::Value = toml::from_str(&text).unwrap();
        assert!(JobSpec::from_json(&json.to_string()).is_err(), "{line}");
    }
}

#[test]
fn other_jobs_still_need_their_training_table() {
    let text = "name = 'a'\npython.script = 'a.py'\ncheckpoints.folder = 'c'";
    let json: serde_json::Value = toml::from_str(text).unwrap();
    for result in [
        JobSpec::parse(text, "a.toml"),
        JobSpec::from_json(&json.to_string()),
    ] {
        assert!(result.unwrap_err().to_string().contains("training"));
    }
}
