//! A grid of training samples for the HTML reports, which the reader can sort and filter. Each
//! sample is a card with a picture and a caption.

use convoy_replay::picture::Picture;
use serde_json::Value;

use super::sorting::{self, Direction};
use super::{alert, escape, file_caption, picture};

/// The names of the sort keys that every card has. They follow the measures in [`Card::keys`].
const COMMON_KEYS: [&str; 4] = ["Label", "Prediction", "File", "Index"];

pub(crate) struct Gallery<'a> {
    /// The names of [`Card::measures`]. The cards must be sorted by the first measure, descending.
    pub(crate) measures: &'a [&'a str],
    /// The class names for boxes and masks, in label order.
    pub(crate) class_names: &'a [String],
    pub(crate) cards: Vec<Card<'a>>,
}

/// One sample in the gallery. All strings are plain text, not HTML.
#[derive(Default)]
pub(crate) struct Card<'a> {
    /// The index in the training split.
    pub(crate) index: u64,
    pub(crate) file: Option<&'a str>,
    pub(crate) picture: Option<&'a Picture>,
    /// The caption's first line, such as the loss.
    pub(crate) headline: String,
    /// Marks the sample as the cause of a failure.
    pub(crate) alert: Option<&'a str>,
    pub(crate) label: Option<String>,
    pub(crate) prediction: Option<String>,
    pub(crate) is_wrong: bool,
    /// A further line of the caption.
    pub(crate) remark: Option<String>,
    /// Finite numbers to sort by.
    pub(crate) measures: Vec<Option<f64>>,
}

/// Whether both classes are known, and differ.
pub(crate) fn is_wrong(label: Option<u32>, prediction: Option<u32>) -> bool {
    label.is_some() && prediction.is_some() && label != prediction
}

impl Gallery<'_> {
    /// Renders the gallery. Sorting works only inside a [`sortable_page`](super::sortable_page).
    pub(crate) fn render(&self) -> String {
        let mut controls = self.sort_buttons();
        if self.cards.iter().any(|card| card.is_wrong) {
            controls += "<label><input type=\"checkbox\" class=\"only-wrong\">\
                         Only wrong predictions</label>";
        }
        let mut pictures = self.cards.iter().filter_map(|card| card.picture);
        if pictures.any(picture::has_targets) {
            controls += "<label><input type=\"checkbox\" class=\"show-targets\" checked>\
                         Boxes and masks</label>";
        }
        let cards = String::from_iter(self.cards.iter().map(|card| card.render(self.class_names)));
        format!(
            "<div class=\"gallery\" data-sortable><div class=\"filters\">{controls}</div>\
             <div class=\"samples\">{cards}</div></div>"
        )
    }

    /// Renders a button for each sort key that at least one sample has a value for.
    fn sort_buttons(&self) -> String {
        let keys = Vec::from_iter(self.cards.iter().map(Card::keys));
        let measures = self.measures.iter();
        let measures = measures.map(|name| (*name, Direction::Descending));
        let orders = measures.chain(COMMON_KEYS.map(|name| (name, Direction::Ascending)));
        let mut buttons = String::new();
        for (key, (name, direction)) in orders.enumerate() {
            if keys.iter().any(|card_keys| !card_keys[key].is_null()) {
                buttons += &sorting::button(name, key, direction);
            }
        }
        format!(
            "<div class=\"choices\" role=\"group\" aria-label=\"Sort by\">\
             <span class=\"soft\" aria-hidden=\"true\">Sort by</span>{buttons}</div>"
        )
    }
}

impl Card<'_> {
    fn keys(&self) -> Vec<Value> {
        let common: [Value; COMMON_KEYS.len()] = [
            self.label.as_deref().into(),
            self.prediction.as_deref().into(),
            self.file.into(),
            self.index.into(),
        ];
        let measures = self.measures.iter().map(|measure| Value::from(*measure));
        measures.chain(common).collect()
    }

    fn render(&self, class_names: &[String]) -> String {
        let render = |shown| picture::render(shown, self.index, class_names);
        let picture = self.picture.and_then(render).unwrap_or_default();
        let caption = self.caption(class_names);
        let modifier = if self.is_wrong { " is-wrong" } else { "" };
        let keys = sorting::keys_attribute(self.keys());
        format!(
            "\n<figure class=\"sample{modifier}\" {keys}>{picture}\
             <figcaption>{caption}</figcaption></figure>"
        )
    }

    fn caption(&self, class_names: &[String]) -> String {
        let alerts = self.is_wrong.then_some("✗ wrong").into_iter();
        let alerts = String::from_iter(alerts.chain(self.alert).map(alert));
        let headline = escape(&self.headline);
        let mut caption = format!("<p class=\"sample-head\"><b>{headline}</b>{alerts}</p>");
        for (role, class) in [("labelled", &self.label), ("predicted", &self.prediction)] {
            if let Some(class) = class {
                let class = escape(class);
                caption += &format!("<p><span class=\"soft\">{role}</span> {class}</p>");
            }
        }
        if let Some(shown) = self.picture {
            caption += &picture::legend(shown, class_names);
        }
        if let Some(remark) = &self.remark {
            caption += &format!("<small>{}</small>", escape(remark));
        }
        let link = self.file.and_then(file_caption::link_to_original);
        let link = link.map(|link| format!(" · {link}")).unwrap_or_default();
        caption += &format!("<small>sample {}{link}</small>", self.index);
        caption.extend(self.file.map(file_caption::short_name));
        caption
    }
}
