//! Shows why a job is in its state: the headline, causes and details as rows of the table, and the
//! hints below it.

use convoy_cli::formatting::printable_lines;
use convoy_status::Job;

pub(super) fn rows(job: &Job) -> Vec<(&'static str, String)> {
    let Some(diagnostic) = &job.diagnostic else {
        return vec![("reason", printable_lines(&job.reason))];
    };
    let mut rows = vec![("reason", printable_lines(&diagnostic.headline))];
    for cause in &diagnostic.causes {
        rows.push(("because", printable_lines(cause)));
    }
    let Some(place) = &diagnostic.place else {
        return rows;
    };
    let file = place.file.as_ref().map(|file| match place.line {
        Some(line) => format!("{file}:{line}"),
        None => file.clone(),
    });
    let details = Vec::from_iter(place.context.iter().chain(&place.trace).map(String::as_str));
    let details = (!details.is_empty()).then(|| details.join("\n"));
    let parts = [
        ("file", &file),
        ("key", &place.key),
        ("details", &details),
        ("log", &place.log),
    ];
    for (label, text) in parts {
        rows.extend(text.as_deref().map(|text| (label, printable_lines(text))));
    }
    rows
}

pub(super) fn hint_lines(job: &Job) -> Vec<String> {
    let hints = job.diagnostic.iter().flat_map(|known| &known.hints);
    hints.map(|hint| hint_line(hint)).collect()
}

pub(super) fn hint_line(hint: &str) -> String {
    format!("hint: {}", printable_lines(hint))
}

/// Puts `text` before the job's reason.
pub(super) fn prepend(job: &mut Job, text: &str) {
    job.reason = format!("{text}; {}", job.reason);
    if let Some(diagnostic) = &mut job.diagnostic {
        diagnostic.headline = format!("{text}; {}", diagnostic.headline);
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::diagnostic::{Code, Diagnostic};
    use convoy_proto::v1;

    use super::*;

    #[test]
    fn causes_and_hints_have_lines_of_their_own() {
        let wait = Diagnostic::warning(Code::NO_NODES, "waiting");
        let mut job = Job::from(v1::JobView::default());
        job.diagnostic = Some(wait.cause("no nodes").hint("add \u{1b}one").into());
        let expected = [("reason", "waiting"), ("because", "no nodes")];
        assert_eq!(
            rows(&job),
            expected.map(|(label, text)| (label, text.to_owned()))
        );
        assert_eq!(hint_lines(&job), ["hint: add \u{fffd}one"]);
    }
}
