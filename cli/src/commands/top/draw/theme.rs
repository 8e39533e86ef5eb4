//! The text styles of `convoy top`. Colour is optional, since everything it conveys is also shown
//! as text.

use ratatui::style::{Color, Modifier, Style};

#[derive(Clone, Copy, Debug)]
pub(super) struct Theme {
    is_coloured: bool,
}

impl Theme {
    pub(super) fn new(is_coloured: bool) -> Self {
        Self { is_coloured }
    }

    /// For the headline and the job's status line.
    pub(super) fn title(self) -> Style {
        Style::new().add_modifier(Modifier::BOLD)
    }

    /// For column headers.
    pub(super) fn header(self, has_focus: bool) -> Style {
        match has_focus {
            true => self
                .foreground(Color::Cyan)
                .add_modifier(Modifier::BOLD | Modifier::UNDERLINED),
            false => self.dim().add_modifier(Modifier::UNDERLINED),
        }
    }

    /// For the selected row.
    pub(super) fn cursor(self, has_focus: bool) -> Style {
        match has_focus {
            true => Style::new().add_modifier(Modifier::REVERSED),
            false => Style::new(),
        }
    }

    pub(super) fn dim(self) -> Style {
        Style::new().add_modifier(Modifier::DIM)
    }

    pub(super) fn success(self) -> Style {
        self.foreground(Color::Green)
    }

    pub(super) fn warning(self) -> Style {
        self.foreground(Color::Yellow)
    }

    pub(super) fn error(self) -> Style {
        self.foreground(Color::Red).add_modifier(Modifier::BOLD)
    }

    fn foreground(self, colour: Color) -> Style {
        match self.is_coloured {
            true => Style::new().fg(colour),
            false => Style::new(),
        }
    }
}
