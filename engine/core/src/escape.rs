//! Escapes the characters with which a label could manipulate a terminal, forge a line, or reverse the text around it.
//! The escapes are those of JSON, so serialized JSON keeps its value. Escaping twice changes nothing.

/// True for control characters (C0, DEL, C1), bidirectional controls, and Unicode's line separators.
pub fn is_needed(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes a text that has to stay on one line.
pub fn line(text: &str) -> String {
    if text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '\n' => escaped.push_str("\\n"),
            _ if is_needed(c) => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => escaped.push(c),
        }
    }
    escaped
}

/// Escapes a complete output, which keeps its line breaks.
pub fn lines(text: &str) -> String {
    text.split('\n').map(line).collect::<Vec<_>>().join("\n")
}

/// The text within a size. One that is too long ends with a mark, so that nobody runs half of a command.
pub fn shortened(text: &str, max_bytes: usize) -> String {
    const MARK: &str = "…";
    if text.len() <= max_bytes {
        return text.into();
    }
    [&text[..text.floor_char_boundary(max_bytes.saturating_sub(MARK.len()))], MARK].concat()
}

/// A text as one word of a shell's command. It is quoted only if it has to be.
pub fn shell_word(text: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(text).expect("only a null character is refused").into()
}
