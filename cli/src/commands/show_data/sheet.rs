//! Lays out the contact sheet of `convoy data show`: a title, a legend, and a grid with one tile
//! per sample.

use convoy_data::Drawing;

use super::tiles::Tile;

const GAP_PX: u32 = 8;
const LINE_PX: u32 = Drawing::CHARACTER_PX.1 + 2;
/// Leaves space for a tile's text.
const MIN_TILE_WIDTH_PX: u32 = 224;
/// The width of tiles that have only text.
const TEXT_TILE_WIDTH_PX: u32 = 560;
/// Longer texts are truncated after wrapping.
const MAX_LINES: usize = 4;
const BACKGROUND: [u8; 3] = [232; 3];
const TEXT_COLOUR: [u8; 3] = [0; 3];
const DIM_TEXT_COLOUR: [u8; 3] = [96; 3];

/// Draws the tiles on a roughly square sheet.
pub(super) fn compose(title: &str, tiles: &[Tile], legend: &[(String, [u8; 3])]) -> Drawing {
    let images_per_tile = tiles.iter().map(|tile| tile.images.len() as u32).max();
    let first = tiles.iter().find_map(|tile| tile.images.first());
    let (image_width, image_height) = first.map_or((0, 0), Drawing::size);
    let tile_width = match images_per_tile.unwrap_or(0) {
        0 => TEXT_TILE_WIDTH_PX,
        images_per_tile => (images_per_tile * image_width).max(MIN_TILE_WIDTH_PX),
    };
    let chars_per_line = (tile_width / Drawing::CHARACTER_PX.0) as usize;
    let texts = Vec::from_iter(
        tiles
            .iter()
            .map(|tile| wrap_lines(&tile.lines, chars_per_line)),
    );
    // One extra line shows the sample's source.
    let lines = texts.iter().map(Vec::len).max().unwrap_or(0) as u32 + 1;
    let (column_width, row_height) = (tile_width + GAP_PX, image_height + lines * LINE_PX + GAP_PX);
    let count = tiles.len() as u32;
    // The sheet is square when columns * column_width = (count / columns) * row_height.
    let columns = (f64::from(count * row_height) / f64::from(column_width))
        .sqrt()
        .round() as u32;
    let columns = columns.clamp(1, count.max(1));
    let width = GAP_PX + (columns * column_width).max(text_width(title) + GAP_PX);
    let (corners, top) = legend_corners(legend, width);
    let mut sheet = Drawing::blank(
        (width, top + count.div_ceil(columns) * row_height),
        BACKGROUND,
    );
    sheet.write(title, (GAP_PX, GAP_PX), TEXT_COLOUR);
    for ((name, colour), corner) in legend.iter().zip(corners) {
        sheet.draw_tag(name, corner, *colour);
    }
    for (number, (tile, text)) in (0..).zip(tiles.iter().zip(texts)) {
        let (left, mut top) = (
            GAP_PX + number % columns * column_width,
            top + number / columns * row_height,
        );
        for (index, image) in (0..).zip(&tile.images) {
            sheet.paste(image, (left + index * image_width, top));
        }
        top += image_height + 2;
        for line in text {
            sheet.write(&line, (left, top), TEXT_COLOUR);
            top += LINE_PX;
        }
        sheet.write(
            &truncate_start(&tile.source, chars_per_line),
            (left, top),
            DIM_TEXT_COLOUR,
        );
    }
    sheet
}

fn text_width(text: &str) -> u32 {
    text.chars().count() as u32 * Drawing::CHARACTER_PX.0
}

/// Returns the top-left corner of each legend entry, and the y coordinate at which the tiles start.
fn legend_corners(legend: &[(String, [u8; 3])], width: u32) -> (Vec<(u32, u32)>, u32) {
    // Start at the right edge, so that the first entry wraps to the line below the title.
    let (mut left, mut top) = (width, GAP_PX);
    let corner = |(name, _): &(String, _)| {
        let entry_width = text_width(name) + GAP_PX;
        if left + entry_width > width {
            (left, top) = (GAP_PX, top + LINE_PX + 2);
        }
        left += entry_width;
        (left - entry_width, top)
    };
    (legend.iter().map(corner).collect(), top + LINE_PX + GAP_PX)
}

fn wrap_lines(texts: &[String], chars_per_line: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for text in texts {
        let mut letters = Vec::from_iter(text.chars());
        if letters.len() > MAX_LINES * chars_per_line {
            letters.truncate(MAX_LINES * chars_per_line - 3);
            letters.extend(['.'; 3]);
        }
        lines.extend(letters.chunks(chars_per_line).map(String::from_iter));
    }
    lines
}

/// Keeps the end of `text`, the most informative part of a path.
fn truncate_start(text: &str, chars_per_line: usize) -> String {
    match text.chars().count().saturating_sub(chars_per_line) {
        0 => text.to_owned(),
        excess => "...".chars().chain(text.chars().skip(excess + 3)).collect(),
    }
}
