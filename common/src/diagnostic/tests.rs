//! Tests the text forms of diagnostics, their limits, and how a chain of errors becomes one.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::ids::StepIndex;

fn exception() -> Diagnostic {
    let step = FailedStep {
        step: StepIndex(3),
        shard: None,
    };
    let place = Place {
        file: Some("train.py".to_owned()),
        line: Some(12),
        trace: Some("Traceback:\n  File \"train.py\", line 12".to_owned()),
        log: Some("worker-0.log".to_owned()),
        ..Place::default()
    };
    Diagnostic::error(Code::SCRIPT_EXCEPTION, "the script raised KeyError")
        .context("worker 0 failed")
        .hint("fix the script")
        .at(place)
        .in_step(step, None)
}

#[test]
fn terminal_form_ends_with_the_hints() {
    let expected = "\
error: worker 0 failed [script-exception]
  because: the script raised KeyError
  In step 3.
  Traceback:
    File \"train.py\", line 12
  log: worker-0.log
  hint: fix the script";
    assert_eq!(exception().render(), expected);
}

#[test]
fn plain_form_has_everything_but_the_place_on_its_first_line() {
    let expected = "\
worker 0 failed: the script raised KeyError; fix the script; its log is worker-0.log
In step 3.
Traceback:
  File \"train.py\", line 12";
    assert_eq!(exception().to_string(), expected);
}

#[test]
fn quoted_text_can_neither_pose_as_a_message_nor_control_the_terminal() {
    let quoted = "a\nerror: b\r\u{1b}[2J";
    let warning = Diagnostic::warning(Code::OTHER, quoted).hint(quoted);
    let expected = "warning: a\n  error: b\u{fffd}\u{fffd}[2J\n  \
                    hint: a\n  error: b\u{fffd}\u{fffd}[2J";
    assert_eq!(warning.render(), expected);
}

#[test]
fn long_message_of_a_library_leaves_the_hint_on_the_first_line() {
    let error = exception()
        .cause("CUDA error\nframe 0")
        .with_short_summary();
    let text = error.to_string();
    let lines = Vec::from_iter(text.lines());
    assert!(lines[0].contains("CUDA error; fix the script"), "{text}");
    assert_eq!(lines[2..4], ["frame 0", "Traceback:"]);
}

#[test]
fn bug_is_printed_as_an_error_and_stays_a_bug() {
    let bug = Diagnostic::bug("no coordinator").with_severity(Severity::Warning);
    assert_eq!(bug.severity, Severity::Bug);
    assert!(bug.render().starts_with("error: internal error: "));
    assert_eq!(bug.hints, [BUG_HINT]);
}

#[test]
fn chain_passes_on_the_code_and_shows_each_hint_once() {
    #[derive(Debug, thiserror::Error)]
    #[error("cannot read a.csv: {0}")]
    struct Repeating(#[source] Diagnostic);

    #[derive(Debug, thiserror::Error)]
    #[error("the check failed")]
    struct Outer(#[source] Repeating);

    let inner = Diagnostic::error(Code::INVALID_DATA, "row 3 is empty").hint("delete the row");
    let expected = Diagnostic::error(Code::INVALID_DATA, "the check failed")
        .cause("cannot read a.csv: row 3 is empty")
        .hint("delete the row");
    assert_eq!(Diagnostic::from_error(&Outer(Repeating(inner))), expected);
    assert_eq!(Diagnostic::from_error(&exception()), exception());
}

#[test]
fn codes_are_distinct_and_survive_being_sent() {
    let names = BTreeSet::from_iter(Code::ALL.iter().map(|(name, _)| *name));
    assert_eq!(names.len(), Code::ALL.len());
    for name in names {
        assert_eq!(Code::parse(name).as_str(), name);
    }
    assert_eq!(Code::parse("added-later").as_str(), "added-later");
    assert_eq!(Code::parse("x]\nerror: forged"), Code::OTHER);
}

fn text_bytes(diagnostic: &Diagnostic) -> usize {
    let place = diagnostic.place.as_ref().unwrap();
    let lists = [&diagnostic.causes, &diagnostic.hints, &place.context];
    let single = [&place.file, &place.key, &place.trace, &place.log];
    let texts = lists.into_iter().flatten();
    let texts = texts.chain(single.into_iter().flatten());
    diagnostic.headline.len() + texts.map(String::len).sum::<usize>()
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn truncated_diagnostic_fits_and_keeps_its_first_hint(
        chars in 1..9_000_usize,
        items in 1..9_usize,
    ) {
        let long = "é".repeat(chars);
        let mut diagnostic = exception().hints(vec![&long; items]).context(&long);
        diagnostic.causes = vec![long.clone(); items];
        diagnostic.place_mut().context = vec![long.clone(); items];
        diagnostic.place_mut().trace = Some(long);

        let truncated = diagnostic.truncated();
        prop_assert!(text_bytes(&truncated) <= MAX_DIAGNOSTIC_BYTES);
        prop_assert_eq!(&truncated.hints[0], "fix the script");
        prop_assert_eq!(truncated.clone().truncated(), truncated);
    }
}
