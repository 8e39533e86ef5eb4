//! A minimal SVG writer for the chaos timeline and the scaling plot.

use std::fmt::Write;

/// Light and dark themes. Generations alternate between two blues that differ in lightness, so
/// readers need not distinguish hues.
const STYLE: &str = "\
text{font:12px system-ui,sans-serif;fill:#1f2328}.title{font-size:18px;font-weight:600}.quiet{fill:#59636e}\
.middle{text-anchor:middle}.end{text-anchor:end}.number{fill:#fff;font-size:11px}.ground{fill:#fff}\
.grid{stroke:#d1d9e0}.curve{fill:none;stroke:#0969da;stroke-width:2}\
.odd{fill:#0a53a8}.even{fill:#4184d6}.joins{fill:#e8b339}.alive{fill:#afb8c1}.drains{fill:#d98b2b}.leads{fill:#7a4bc2}\
.fault{stroke:#cf222e;stroke-dasharray:3 3}.mark{fill:#cf222e;stroke:#fff}\
@media(prefers-color-scheme:dark){text{fill:#f0f6fc}.quiet{fill:#9198a1}.number{fill:#fff}.ground{fill:#0d1117}\
.grid{stroke:#3d444d}.curve{stroke:#4493f8}.odd{fill:#1a5fb4}.alive{fill:#59636e}.fault{stroke:#ff7b72}.mark{fill:#da3633;stroke:#0d1117}}";

/// The shapes so far; later ones are painted on top.
#[derive(Default)]
pub struct Svg(String);

impl Svg {
    /// Draws text, left-aligned unless `class` overrides that.
    pub fn text(&mut self, (x, y): (f64, f64), class: &str, text: &str) {
        let text = escape(text);
        self.add(&format!(
            "<text x=\"{x:.1}\" y=\"{y:.1}\" class=\"{class}\">{text}</text>"
        ));
    }

    pub fn line(&mut self, (x1, y1): (f64, f64), (x2, y2): (f64, f64), class: &str) {
        self.add(&format!(
            "<line x1=\"{x1:.1}\" y1=\"{y1:.1}\" x2=\"{x2:.1}\" y2=\"{y2:.1}\" class=\"{class}\"/>"
        ));
    }

    /// Draws a rectangle with a tooltip.
    pub fn bar(
        &mut self,
        (x, y): (f64, f64),
        (width, height): (f64, f64),
        class: &str,
        tooltip: &str,
    ) {
        let tooltip = escape(tooltip);
        self.add(&format!(
            "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" rx=\"2\" class=\"{class}\"><title>{tooltip}</title></rect>"
        ));
    }

    /// Draws a polyline through `points`, given as `x,y x,y ...`.
    pub fn curve(&mut self, points: &str) {
        self.add(&format!("<polyline points=\"{points}\" class=\"curve\"/>"));
    }

    pub fn diamond(&mut self, (x, y): (f64, f64)) {
        let (top, bottom, left, right) = (y - 6.0, y + 6.0, x - 6.0, x + 6.0);
        self.add(&format!(
            "<path d=\"M{x:.1} {top:.1}L{right:.1} {y:.1}L{x:.1} {bottom:.1}L{left:.1} {y:.1}Z\" class=\"mark\"/>"
        ));
    }

    /// A number in a circle.
    pub fn badge(&mut self, (x, y): (f64, f64), text: &str) {
        self.add(&format!(
            "<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"8\" class=\"mark\"/>"
        ));
        self.text((x, y + 4.0), "number middle", text);
    }

    /// Returns the complete SVG document.
    #[must_use]
    pub fn finish(self, width: f64, height: f64) -> String {
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" width=\"{width:.0}\" height=\"{height:.0}\">\n\
             <style>{STYLE}</style>\n<rect width=\"100%\" height=\"100%\" class=\"ground\"/>\n{}</svg>\n",
            self.0
        )
    }

    fn add(&mut self, shape: &str) {
        // Writing to a `String` can't fail.
        let _ = writeln!(self.0, "{shape}");
    }
}

/// Escapes XML markup and replaces control characters.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            _ if character.is_control() => escaped.push(char::REPLACEMENT_CHARACTER),
            _ => escaped.push(character),
        }
    }
    escaped
}
