//! Tiles in a grid, below a title and a legend.

use convoy_data::Drawing;

use super::tiles::Tile;

const GAP_PX: u32 = 8;
const LINE_PX: u32 = Drawing::CHARACTER_PX.1 + 2;
/// Tiles have at least this width, for their text.
const MIN_TILE_WIDTH_PX: u32 = 224;
/// Of tiles without a picture, whose text is all there is to see.
const TEXT_TILE_WIDTH_PX: u32 = 560;
/// Lines that one text may be folded into.
const MAX_LINES: usize = 4;
const PAPER: [u8; 3] = [232; 3];
const INK: [u8; 3] = [0; 3];
const FAINT_INK: [u8; 3] = [96; 3];

/// A sheet that is about square.
pub(super) fn compose(title: &str, tiles: &[Tile], legend: &[(String, [u8; 3])]) -> Drawing {
    let pictures = tiles.iter().map(|tile| tile.pictures.len() as u32).max();
    let first = tiles.iter().find_map(|tile| tile.pictures.first());
    let (picture_width, picture_height) = first.map_or((0, 0), Drawing::size);
    let tile_width = match pictures.unwrap_or(0) {
        0 => TEXT_TILE_WIDTH_PX,
        pictures => (pictures * picture_width).max(MIN_TILE_WIDTH_PX),
    };
    let characters = (tile_width / Drawing::CHARACTER_PX.0) as usize;
    let texts = Vec::from_iter(tiles.iter().map(|tile| folded(&tile.lines, characters)));
    let lines = texts.iter().map(Vec::len).max().unwrap_or(0) as u32 + 1;
    let (across, down) = (
        tile_width + GAP_PX,
        picture_height + lines * LINE_PX + GAP_PX,
    );
    let count = tiles.len() as u32;
    let columns = (f64::from(count * down) / f64::from(across)).sqrt().round() as u32;
    let columns = columns.clamp(1, count.max(1));
    let width = GAP_PX + (columns * across).max(text_width(title) + GAP_PX);
    let (corners, top) = legend_corners(legend, width);
    let mut sheet = Drawing::blank((width, top + count.div_ceil(columns) * down), PAPER);
    sheet.write(title, (GAP_PX, GAP_PX), INK);
    for ((name, colour), corner) in legend.iter().zip(corners) {
        sheet.draw_tag(name, corner, *colour);
    }
    for (number, (tile, text)) in (0..).zip(tiles.iter().zip(texts)) {
        let (left, mut top) = (
            GAP_PX + number % columns * across,
            top + number / columns * down,
        );
        for (index, picture) in (0..).zip(&tile.pictures) {
            sheet.paste(picture, (left + index * picture_width, top));
        }
        top += picture_height + 2;
        for line in text {
            sheet.write(&line, (left, top), INK);
            top += LINE_PX;
        }
        sheet.write(&ending(&tile.source, characters), (left, top), FAINT_INK);
    }
    sheet
}

fn text_width(text: &str) -> u32 {
    text.chars().count() as u32 * Drawing::CHARACTER_PX.0
}

/// Where its entries go, in rows below the title, and where the tiles begin.
fn legend_corners(legend: &[(String, [u8; 3])], width: u32) -> (Vec<(u32, u32)>, u32) {
    let (mut left, mut top) = (width, GAP_PX);
    let corner = |(name, _): &(String, _)| {
        let entry = text_width(name) + GAP_PX;
        if left + entry > width {
            (left, top) = (GAP_PX, top + LINE_PX + 2);
        }
        left += entry;
        (left - entry, top)
    };
    (legend.iter().map(corner).collect(), top + LINE_PX + GAP_PX)
}

fn folded(texts: &[String], characters: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for text in texts {
        let mut letters = Vec::from_iter(text.chars());
        if letters.len() > MAX_LINES * characters {
            letters.truncate(MAX_LINES * characters - 3);
            letters.extend(['.'; 3]);
        }
        lines.extend(letters.chunks(characters).map(String::from_iter));
    }
    lines
}

/// The end of a path says most.
fn ending(text: &str, characters: usize) -> String {
    match text.chars().count().saturating_sub(characters) {
        0 => text.to_owned(),
        over => "...".chars().chain(text.chars().skip(over + 3)).collect(),
    }
}
