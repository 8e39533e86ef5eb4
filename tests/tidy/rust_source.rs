//! A minimal Rust lexer that blanks out comments and literals, so that the tidy checks see only
//! code.

/// Replaces comments and string and character literals with spaces, preserving line numbers.
pub(crate) fn code_only(text: &str) -> String {
    let chars: Vec<char> = text.chars().collect();
    let mut code = String::with_capacity(text.len());
    let mut offset = 0;
    while offset < chars.len() {
        let end = end_of_token(&chars, offset);
        match end {
            Some(end) => {
                let blank = |ch: &char| if *ch == '\n' { '\n' } else { ' ' };
                code.extend(chars[offset..end].iter().map(blank));
                offset = end;
            }
            None => {
                code.push(chars[offset]);
                offset += 1;
            }
        }
    }
    code
}

/// The end of the comment or literal that starts at `offset`, if there is one.
fn end_of_token(chars: &[char], offset: usize) -> Option<usize> {
    let next = chars.get(offset + 1).copied();
    match (chars[offset], next) {
        ('/', Some('/')) => Some(find(chars, offset, |rest| rest[0] == '\n')),
        ('/', Some('*')) => Some(end_of_block_comment(chars, offset)),
        ('"', _) => Some(end_of_quoted(chars, offset, '"')),
        ('r', Some('"' | '#')) if !is_inside_word(chars, offset) => end_of_raw(chars, offset),
        ('\'', Some('\\')) => Some(end_of_quoted(chars, offset, '\'')),
        // 'x' is a character, 'x without a closing quote a lifetime.
        ('\'', Some(_)) if chars.get(offset + 2) == Some(&'\'') => Some(offset + 3),
        _ => None,
    }
}

/// Whether the `r` at `offset` continues an identifier. The prefixes in `br"` and `cr"` don't
/// count.
fn is_inside_word(chars: &[char], offset: usize) -> bool {
    let Some(before) = offset.checked_sub(1).map(|index| chars[index]) else {
        return false;
    };
    let prefixed = matches!(before, 'b' | 'c')
        && offset
            .checked_sub(2)
            .is_none_or(|index| !is_word_char(chars[index]));
    is_word_char(before) && !prefixed
}

fn find(chars: &[char], from: usize, is_end: impl Fn(&[char]) -> bool) -> usize {
    (from..chars.len())
        .find(|&offset| is_end(&chars[offset..]))
        .unwrap_or(chars.len())
}

fn end_of_block_comment(chars: &[char], from: usize) -> usize {
    let mut depth = 0_usize;
    let mut offset = from;
    while offset < chars.len() {
        let step = match &chars[offset..chars.len().min(offset + 2)] {
            ['/', '*'] => {
                depth += 1;
                2
            }
            ['*', '/'] => {
                depth -= 1;
                2
            }
            _ => 1,
        };
        offset += step;
        if depth == 0 {
            break;
        }
    }
    offset.min(chars.len())
}

fn end_of_quoted(chars: &[char], from: usize, quote: char) -> usize {
    let mut offset = from + 1;
    while offset < chars.len() {
        match chars[offset] {
            '\\' => offset += 2,
            ch if ch == quote => return offset + 1,
            _ => offset += 1,
        }
    }
    chars.len()
}

/// The end of a raw string, or `None` for a raw identifier such as `r#type`.
fn end_of_raw(chars: &[char], from: usize) -> Option<usize> {
    let hashes = chars[from + 1..]
        .iter()
        .take_while(|ch| **ch == '#')
        .count();
    let open = from + 1 + hashes;
    if chars.get(open) != Some(&'"') {
        return None;
    }
    let mut close = vec!['"'];
    close.resize(1 + hashes, '#');
    let end = find(chars, open + 1, |rest| rest.starts_with(&close));
    Some((end + close.len()).min(chars.len()))
}

pub(crate) fn is_word_char(ch: char) -> bool {
    ch.is_alphanumeric() || ch == '_'
}

/// Whether `line` contains `word` as a whole word.
pub(crate) fn has_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(offset, _)| {
        let before = line[..offset].chars().next_back();
        let after = line[offset + word.len()..].chars().next();
        !before.is_some_and(is_word_char) && !after.is_some_and(is_word_char)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(source: &str, code: &str) {
        assert_eq!(code_only(source), code, "of {source}");
    }

    #[test]
    fn comments_are_blanked_and_lines_kept() {
        check("a // b\nc", "a     \nc");
        check("a /* b /* c */\n d */ e", "a             \n      e");
        check("x / y", "x / y");
    }

    #[test]
    fn literals_are_blanked_regardless_of_content() {
        check(r#"f("a // \" b") g"#, "f(           ) g");
        check(r##"f(r#"a " b"#) g"##, "f(          ) g");
        check(r#"f(br"\") g"#, "f(b    ) g");
        check(r"f('\'') g", "f(    ) g");
        check("f('\"') g", "f(   ) g");
    }

    #[test]
    fn lifetimes_raw_identifiers_and_words_with_r_are_code() {
        check("fn f<'a>(x: &'a str)", "fn f<'a>(x: &'a str)");
        check("r#type + for", "r#type + for");
        check("let bar\"x\"", "let bar   ");
    }

    #[test]
    fn has_word_matches_only_whole_words() {
        assert!(has_word("pub unsafe fn", "unsafe"));
        assert!(!has_word("unsafe_code", "unsafe"));
        assert!(!has_word("not_unsafe", "unsafe"));
    }
}
