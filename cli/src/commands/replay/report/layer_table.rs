//! The layer table in the HTML report of `convoy replay`. It shows the magnitudes (RMS and maximum)
//! of each layer's outputs and gradients, as numbers and bars.

use convoy_replay::inspection::{LayerSizes, Number};
use serde_json::Value;

use super::{NOT_FINITE, format_number, sort_value};
use crate::html::sorting::{self, Direction};
use crate::html::{alert, escape, panel};

/// The column titles for the values that [`sizes`] returns.
const SIZE_COLUMNS: [&str; 4] = ["Output RMS", "Output max", "Gradient RMS", "Gradient max"];

/// A logarithmic scale between two powers of ten, given by their exponents.
#[derive(Clone, Copy)]
struct LogScale {
    low: f64,
    high: f64,
}

/// Renders the table. `failing_layer` is the layer in or after which the first NaN or infinity
/// arises, so its own output may be finite.
pub(super) fn render(layers: &[LayerSizes], failing_layer: Option<&str>) -> String {
    if layers.is_empty() {
        return String::new();
    }
    // Gradients are often orders of magnitude smaller than outputs, so each has its own scale.
    let outputs = LogScale::around(layers.iter().flat_map(output_sizes));
    let gradients = LogScale::around(layers.iter().flat_map(gradient_sizes));
    let scales = [outputs, outputs, gradients, gradients];

    let mut header = header_cell("Layer", 0, Direction::Ascending);
    for (column, name) in SIZE_COLUMNS.into_iter().enumerate() {
        header += &header_cell(name, column + 1, Direction::Descending);
    }
    let mut rows = String::new();
    for (position, layer) in layers.iter().enumerate() {
        // The first sort key is the layer's position, so the "Layer" column sorts in network order.
        let mut keys = vec![Value::from(position)];
        keys.extend(sizes(layer).map(|size| Value::from(size.map(sort_value))));
        let keys = sorting::keys_attribute(keys);
        rows += &format!("\n<tr {keys}><th scope=\"row\">{}", escape(&layer.layer));
        if failing_layer == Some(layer.layer.as_str()) {
            rows += &alert("fails in or just after this layer");
        }
        for (size, scale) in sizes(layer).into_iter().zip(scales) {
            rows += &size_cell(size, scale);
        }
    }
    let mut remark = "bars on a log scale".to_owned();
    for (name, scale) in [("outputs", outputs), ("gradients", gradients)] {
        if let Some(LogScale { low, high }) = scale {
            remark += &format!("; {name} from 1e{} to 1e{}", low as i32, high as i32);
        }
    }
    let table = format!(
        "<div class=\"scrolls\" tabindex=\"0\"><table class=\"layers\" data-sortable>\
         <thead><tr>{header}<tbody>{rows}</table></div>"
    );
    panel("Layers", &remark, &table)
}

fn output_sizes(layer: &LayerSizes) -> [Option<Number>; 2] {
    [Some(layer.activation_rms), Some(layer.activation_largest)]
}

fn gradient_sizes(layer: &LayerSizes) -> [Option<Number>; 2] {
    [layer.gradient_rms, layer.gradient_largest]
}

fn sizes(layer: &LayerSizes) -> [Option<Number>; 4] {
    let [output_rms, output_max] = output_sizes(layer);
    let [gradient_rms, gradient_max] = gradient_sizes(layer);
    [output_rms, output_max, gradient_rms, gradient_max]
}

fn header_cell(name: &str, key: usize, direction: Direction) -> String {
    let button = sorting::button(name, key, direction);
    format!("<th scope=\"col\">{button}")
}

fn size_cell(size: Option<Number>, scale: Option<LogScale>) -> String {
    let text = format_number(size);
    let Some(size) = size else {
        return format!("<td class=\"soft\">{text}");
    };
    let Some(value) = size.finite else {
        return format!("<td>{}", alert(NOT_FINITE));
    };
    let width = 100.0 * scale.map_or(0.0, |scale| scale.share(value));
    format!(
        "<td>{text}<span class=\"meter\">\
         <span class=\"meter-full fill-accent\" style=\"width: {width:.0}%\"></span></span>"
    )
}

impl LogScale {
    /// Returns the narrowest scale on which every positive size has a bar, or `None` if no size is
    /// positive.
    fn around(sizes: impl Iterator<Item = Option<Number>>) -> Option<Self> {
        let values = sizes.filter_map(|size| size?.finite);
        let exponents = Vec::from_iter(values.filter(|value| *value > 0.0).map(f64::log10));
        let lowest = exponents.iter().copied().reduce(f64::min)?;
        let highest = exponents.iter().copied().reduce(f64::max)?;
        Some(Self {
            // Strictly below `lowest`, so that the smallest size has a bar of positive length.
            low: lowest.ceil() - 1.0,
            high: highest.ceil(),
        })
    }

    /// The length of the bar for `value`, from 0 to 1.
    fn share(self, value: f64) -> f64 {
        ((value.log10() - self.low) / (self.high - self.low)).clamp(0.0, 1.0)
    }
}
