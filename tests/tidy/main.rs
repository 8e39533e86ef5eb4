//! Repository-wide checks: allowed dependencies, use of `unsafe`, paths in documents, and more.
//! Each rule also has a unit test that shows it failing on a synthetic violation.

mod clippy_files;
mod code;
mod dependencies;
mod documents;
mod leader_only;
mod module_cycles;
mod module_paths;
mod private_references;
mod python_imports;
mod rust_source;
mod tree;
mod warnings;

use crate::dependencies::Graph;
use crate::tree::{File, Finding};

fn assert_no_findings(findings: &[Finding]) {
    let lines: Vec<String> = findings.iter().map(ToString::to_string).collect();
    assert!(
        findings.is_empty(),
        "{} found:\n{}",
        findings.len(),
        lines.join("\n")
    );
}

fn check_every_file(check: impl Fn(&File) -> Vec<Finding>) {
    let files = tree::files(&tree::root());
    assert_no_findings(&files.iter().flat_map(check).collect::<Vec<_>>());
}

#[test]
fn dependencies_point_one_way() {
    let graph = Graph::from_workspace();
    assert_no_findings(&dependencies::check_allowed(&graph));
    assert_no_findings(&dependencies::check_independence(&graph));
}

#[test]
fn pure_crates_reach_no_network_runtime_or_libtorch() {
    assert_no_findings(&dependencies::check_purity(&Graph::from_workspace()));
}

#[test]
fn only_the_worker_side_links_libtorch() {
    assert_no_findings(&dependencies::check_libtorch(&Graph::from_workspace()));
}

#[test]
fn modules_of_the_command_line_have_no_import_cycles() {
    assert_no_findings(&module_cycles::findings(&tree::files(&tree::root())));
}

#[test]
fn imports_of_the_python_worker_go_one_way() {
    assert_no_findings(&python_imports::findings(&tree::files(&tree::root())));
}

#[test]
fn replicated_modules_use_no_leader_only_code() {
    assert_no_findings(&leader_only::findings(&tree::files(&tree::root())));
}

#[test]
fn each_warning_has_a_reason_why_the_result_is_right() {
    assert_no_findings(&warnings::findings(
        &tree::files(&tree::root()),
        warnings::LIST,
    ));
}

#[test]
fn unsafe_is_used_only_in_ffi_crates() {
    check_every_file(code::misplaced_unsafe);
}

#[test]
fn no_source_file_is_too_long() {
    check_every_file(code::too_long);
}

#[test]
fn comments_wrap_at_100_columns() {
    check_every_file(code::wide_comments);
}

#[test]
fn ignored_tests_are_named_long() {
    check_every_file(code::misnamed_ignored_tests);
}

#[test]
fn only_the_renderer_writes_the_prefix_of_a_diagnostic() {
    check_every_file(code::hand_written_prefixes);
}

#[test]
fn no_test_sleeps() {
    check_every_file(code::sleeps_in_tests);
}

#[test]
fn clippy_files_repeat_the_root_and_pure_crates_ban_more() {
    assert_no_findings(&clippy_files::findings(&tree::files(&tree::root())));
}

#[test]
fn documents_mention_only_existing_paths() {
    let root = tree::root();
    check_every_file(|file| documents::missing_paths(file, &root));
}

#[test]
fn no_file_mentions_a_machine_specific_path_or_private_host() {
    check_every_file(private_references::findings);
}
