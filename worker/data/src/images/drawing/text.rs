//! Text on a drawing, in a bitmap font with Latin, Greek and Cyrillic letters.

use embedded_graphics::mono_font::{
    MonoFont, MonoTextStyle, iso_8859_1, iso_8859_2, iso_8859_5, iso_8859_7, iso_8859_9,
};
use embedded_graphics::pixelcolor::Rgb888;
use embedded_graphics::prelude::*;
use embedded_graphics::text::{Baseline, Text};
use icu_normalizer::ComposingNormalizerBorrowed;
use image::{Rgb, RgbImage};

use super::Drawing;

/// The same typeface in several character sets.
const FONTS: [&MonoFont<'static>; 5] = [
    &iso_8859_1::FONT_7X14,
    &iso_8859_2::FONT_7X14,
    &iso_8859_5::FONT_7X14,
    &iso_8859_7::FONT_7X14,
    &iso_8859_9::FONT_7X14,
];

impl Drawing {
    /// Width and height of a character.
    pub const CHARACTER_PX: (u32, u32) = (7, 14);

    /// Whether the font has all characters of `text`. Missing ones are drawn as `?`.
    #[must_use]
    pub fn can_write(text: &str) -> bool {
        let text = ComposingNormalizerBorrowed::new_nfc().normalize(text);
        text.chars().all(|letter| font_with(letter).is_some())
    }

    /// Writes one line of text from the given top left corner, clipped at the drawing's edge.
    pub fn write(&mut self, text: &str, (left, top): (u32, u32), [red, green, blue]: [u8; 3]) {
        let text = ComposingNormalizerBorrowed::new_nfc().normalize(text);
        let lefts = (left..self.0.width()).step_by(Self::CHARACTER_PX.0 as usize);
        for (left, letter) in lefts.zip(text.chars()) {
            let (font, letter) = font_with(letter).map_or((FONTS[0], '?'), |font| (font, letter));
            let style = MonoTextStyle::new(font, Rgb888::new(red, green, blue));
            let (corner, mut bytes) = (Point::new(left as i32, top as i32), [0; 4]);
            let text =
                Text::with_baseline(letter.encode_utf8(&mut bytes), corner, style, Baseline::Top);
            let Ok(_) = text.draw(&mut Target(&mut self.0));
        }
    }
}

fn font_with(letter: char) -> Option<&'static MonoFont<'static>> {
    // A font maps the letters that it lacks to the glyph of `?`.
    let has_glyph = |font: &&MonoFont<'_>| {
        letter == '?' || font.glyph_mapping.index(letter) != font.glyph_mapping.index('?')
    };
    FONTS.into_iter().find(has_glyph)
}

struct Target<'a>(&'a mut RgbImage);

impl OriginDimensions for Target<'_> {
    fn size(&self) -> Size {
        Size::new(self.0.width(), self.0.height())
    }
}

impl DrawTarget for Target<'_> {
    type Color = Rgb888;
    type Error = !;

    fn draw_iter<I: IntoIterator<Item = Pixel<Rgb888>>>(&mut self, pixels: I) -> Result<(), !> {
        for Pixel(Point { x, y }, colour) in pixels {
            if let Some(pixel) = self.0.get_pixel_mut_checked(x as u32, y as u32) {
                *pixel = Rgb([colour.r(), colour.g(), colour.b()]);
            }
        }
        Ok(())
    }
}
