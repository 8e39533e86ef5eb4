//! Generates the manual's page on errors from the list of codes.

use convoy_common::diagnostic::Code;

use crate::generated_page::assert_up_to_date;

const INTRO: &str = "# Errors

An error or a warning says what happened, and ends its first line with a code. Its causes, its place and
hints follow on lines of their own:

    error: tiny.toml:19:17: a number can't contain a comma [invalid-syntax]
      19 | learning_rate = 0,05
         |                 ^^^^
      hint: write 0.05

An error with the code `internal-error` is a bug in Convoy. Please [report it](../how-to/troubleshoot.md#report-a-bug).

Programs should decide by the code, because the wording may change. A job's JSON, from `convoy describe -o json` or the
status API, has a `diagnostic` that says what the job does, or why it waits or has failed. The `--summary` of a failed run has one too.
Lists of jobs have only its `reason_code`.

| field | meaning |
|---|---|
| `severity` | `note`, `warning`, `error` or `bug`. A wait is a warning if it won't end until someone acts |
| `code` | one of those below. Later versions may add codes, and may give a code to what is `other` today |
| `headline`, `causes`, `hints` | what happened, why, and what to do |
| `place` | the file and line, the step and data shard, the traceback and the worker's log, as far as they are known |

`reason` has the same content as text. A failure that an earlier release stored may have only a headline.

## Codes

This table is generated from the source.

| code | meaning |
|---|---|
";

#[test]
fn errors_page_matches_the_codes() {
    let rows = Code::ALL.iter();
    let rows = rows.map(|(name, meaning)| format!("| `{name}` | {meaning} |\n"));
    let page = INTRO.to_owned() + &String::from_iter(rows);
    assert_up_to_date("docs/reference/errors.md", &page);
}
