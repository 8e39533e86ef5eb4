//! The links of the wheel's page on PyPI, where the README's relative links would lead nowhere.

use std::env;

/// The public repository and the commit from which the wheel is built.
pub(super) struct Repository {
    url: String,
    commit: String,
}

impl Repository {
    /// Known only in GitHub Actions, which builds the released packages.
    pub(super) fn from_environment() -> Option<Self> {
        let server = env::var("GITHUB_SERVER_URL").ok()?;
        let name = env::var("GITHUB_REPOSITORY").ok()?;
        Some(Self {
            url: format!("{server}/{name}"),
            commit: env::var("GITHUB_SHA").ok()?,
        })
    }

    /// The `Project-URL` lines of the wheel's metadata.
    pub(super) fn project_urls(&self) -> String {
        let (url, commit) = (&self.url, &self.commit);
        format!(
            "Project-URL: Source, {url}\n\
             Project-URL: Documentation, {url}/blob/{commit}/docs/README.md\n\
             Project-URL: Issues, {url}/issues\n"
        )
    }
}

/// Points the relative links and images of `markdown` at the repository. Without one, a link
/// becomes its text, and an image is left out.
pub(super) fn for_package_index(markdown: &str, repository: Option<&Repository>) -> String {
    let mut result = String::new();
    let mut rest = markdown;
    while let Some((link, after)) = next_link(rest) {
        let Link {
            before,
            text,
            target,
            is_image,
        } = link;
        result += before;
        let mark = if is_image { "!" } else { "" };
        let is_relative = !target.contains("://") && !target.starts_with('#');
        result += &match repository {
            _ if !is_relative => format!("{mark}[{text}]({target})"),
            Some(Repository { url, commit }) => {
                let view = if is_image { "raw" } else { "blob" };
                format!("{mark}[{text}]({url}/{view}/{commit}/{target})")
            }
            None if is_image => String::new(),
            None => text.to_owned(),
        };
        rest = after;
    }
    result + rest
}

/// An inline link or image, with the Markdown that precedes it.
struct Link<'a> {
    before: &'a str,
    text: &'a str,
    target: &'a str,
    is_image: bool,
}

/// Returns the first link, and the Markdown after it.
fn next_link(markdown: &str) -> Option<(Link<'_>, &str)> {
    let (start, rest) = markdown.split_once("](")?;
    let (before, text) = start.rsplit_once('[')?;
    let (target, after) = rest.split_once(')')?;
    let link = Link {
        before: before.strip_suffix('!').unwrap_or(before),
        text,
        target,
        is_image: before.ends_with('!'),
    };
    Some((link, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    const README: &str = "[a] ![Shot](a.png) [Manual](docs/a.md#b), [Web](https://example.com).";

    #[test]
    fn relative_links_point_at_the_commit() {
        let repository = Repository {
            url: "https://example.com/lab".to_owned(),
            commit: "c1".to_owned(),
        };
        assert_eq!(
            for_package_index(README, Some(&repository)),
            "[a] ![Shot](https://example.com/lab/raw/c1/a.png) \
             [Manual](https://example.com/lab/blob/c1/docs/a.md#b), [Web](https://example.com)."
        );
    }

    #[test]
    fn relative_links_become_text_without_a_repository() {
        let expected = "[a]  Manual, [Web](https://example.com).";
        assert_eq!(for_package_index(README, None), expected);
    }
}
