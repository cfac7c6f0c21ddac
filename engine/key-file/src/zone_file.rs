//! Splits text in the syntax of zone files into entries and words (RFC 1035, 5.1). Any other text may surround them. Pure.

/// The words of one entry. A quoted string is one word, with its quotes. Escapes stay as they are.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    pub words: Vec<&'a str>,
    /// True if the text ends within its parentheses.
    pub is_cut: bool,
}

/// An entry ends with its line, or with the line that closes its parentheses.
pub(super) fn entries(text: &str) -> impl Iterator<Item = Entry<'_>> {
    let mut lines = text.lines();
    std::iter::from_fn(move || {
        let (mut words, mut depth) = (Vec::new(), 0usize);
        for line in &mut lines {
            for word in words_of(line) {
                match word {
                    "(" => depth += 1,
                    ")" => depth = depth.saturating_sub(1),
                    word => words.push(word),
                }
            }
            if depth == 0 {
                return Some(Entry { words, is_cut: false });
            }
        }
        (depth > 0).then_some(Entry { words, is_cut: true })
    })
}

/// Each parenthesis is a word. A comment begins with a semicolon, or as in the files of trust anchors with `#`.
fn words_of(mut line: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        line = line.trim_start();
        let mut characters = line.char_indices();
        let (mut is_quoted, mut end) = (false, line.len());
        while let Some((at, character)) = characters.next() {
            match character {
                '\\' => _ = characters.next(),
                '"' => is_quoted = !is_quoted,
                _ if is_quoted => {}
                '#' if at > 0 => {}
                _ if character.is_whitespace() || "();#".contains(character) => {
                    end = if at == 0 && "()".contains(character) { 1 } else { at };
                    break;
                }
                _ => {}
            }
        }
        let word;
        (word, line) = line.split_at(end);
        (!word.is_empty()).then_some(word)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parentheses_join_lines_unless_they_are_quoted_escaped_or_in_a_comment() {
        let text = "a(b ; c)\n d)e\n\"(;\" \\( f#g # (\nh (";
        let found = Vec::from_iter(entries(text).map(|entry| (entry.words.join("|"), entry.is_cut)));
        assert_eq!(found, [("a|b|d|e".into(), false), ("\"(;\"|\\(|f#g".into(), false), ("h".into(), true)]);
    }
}
