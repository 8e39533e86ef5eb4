//! Divides the terminal's height among the tables of `convoy top`.

/// The headline, the job's status line, the key hints and four table headers.
const FIXED_LINES: u16 = 7;

const MIN_EVENT_LINES: u16 = 3;

/// Returns the heights, headers included, of the nodes, jobs and workers tables. `needed` is the
/// number of rows in each. Lines are assigned round-robin; the events table gets the rest.
pub(super) fn allocate(height: u16, needed: [usize; 3]) -> [u16; 3] {
    let mut remaining = height.saturating_sub(FIXED_LINES + MIN_EVENT_LINES);
    // An empty table keeps one line, so that the layout doesn't jump when its first row appears.
    let needed = needed.map(|lines| u16::try_from(lines).unwrap_or(u16::MAX).max(1));
    let mut allocated = [0_u16; 3];
    while remaining > 0 && allocated != needed {
        for (allocated, needed) in allocated.iter_mut().zip(needed) {
            if *allocated < needed && remaining > 0 {
                *allocated += 1;
                remaining -= 1;
            }
        }
    }
    // Add each table's header, which `FIXED_LINES` has reserved.
    allocated.map(|lines| lines + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_tables_leave_space_for_the_others() {
        assert_eq!(allocate(24, [2, 1, 4]), [3, 2, 5]);
        assert_eq!(allocate(24, [100, 1, 100]), [8, 2, 7]);
        assert_eq!(allocate(24, [0, 0, 0]), [2, 2, 2]);
    }

    #[test]
    fn small_terminal_shows_only_headers() {
        assert_eq!(allocate(5, [9, 9, 9]), [1, 1, 1]);
    }
}
