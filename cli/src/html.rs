//! The page layout and shared elements of the CLI's HTML reports. Each report is a self-contained
//! file, styled like the dashboard.
//!
//! **Invariant:** all text that comes from data passes through [`escape`]. A page loads no external
//! resources. Its only script is that of [`sorting`], and it shows all its content without that
//! script.

mod file_caption;
pub(crate) mod gallery;
mod picture;
pub(crate) mod sorting;
#[cfg(test)]
pub(crate) mod tests;

use base64::prelude::{BASE64_STANDARD, Engine};
use convoy_cli::formatting::printable;
use sha2::{Digest, Sha256};

const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; img-src data:; style-src 'unsafe-inline'";
const STYLE: &str = concat!(
    include_str!("../../coordinator/dashboard/dashboard.css"),
    include_str!("html.css")
);

/// Builds a page. `title` is plain text, and is also the heading; `body` is HTML.
pub(crate) fn page(title: &str, body: &str) -> String {
    document(title, body, CONTENT_SECURITY_POLICY)
}

/// A [`page`] whose lists can be sorted.
pub(crate) fn sortable_page(title: &str, body: &str) -> String {
    let script = sorting::SCRIPT;
    let hash = BASE64_STANDARD.encode(Sha256::digest(script));
    let policy = format!("{CONTENT_SECURITY_POLICY}; script-src 'sha256-{hash}'");
    let body = format!("{body}<script type=\"module\">{script}</script>");
    document(title, &body, &policy)
}

fn document(title: &str, body: &str, policy: &str) -> String {
    let title = escape(title);
    format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\">\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{policy}\">\
         <title>{title}</title><style>{STYLE}</style>\n<main><h1>{title}</h1>{body}</main></html>\n"
    )
}

/// A titled section. `heading` and `remark` are text; `content` is HTML.
pub(crate) fn panel(heading: &str, remark: &str, content: &str) -> String {
    format!(
        "\n<section class=\"panel\"><div class=\"panel-head\"><h2>{}</h2>\
         <p class=\"panel-beside\">{}</p></div>{content}</section>",
        escape(heading),
        escape(remark)
    )
}

/// A row of large numbers, each under its name. Names and values are plain text.
pub(crate) fn key_figures(figures: &[(&str, String)]) -> String {
    let figure = |(name, value): &(&str, String)| {
        format!("<div><dt>{}<dd>{}</div>", escape(name), escape(value))
    };
    let figures = String::from_iter(figures.iter().map(figure));
    format!("<dl class=\"figures\">{figures}</dl>")
}

/// A short text that marks something as bad, without relying on its colour.
pub(crate) fn alert(text: &str) -> String {
    format!("<span class=\"mark is-bad\">{}</span>", escape(text))
}

/// An `<img>` element that contains the picture.
pub(crate) fn image(alternative_text: &str, png: &[u8]) -> String {
    let alternative_text = escape(alternative_text);
    let data = BASE64_STANDARD.encode(png);
    format!("<img alt=\"{alternative_text}\" src=\"data:image/png;base64,{data}\">")
}

/// Escapes text for use as element content, or as an attribute in double quotes.
pub(crate) fn escape(text: &str) -> String {
    printable(text)
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
