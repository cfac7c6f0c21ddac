//! Reads the TOML files that people write: a member's configuration, client.toml, and the file of `keyraft apply`.
//! No error quotes a line or a value, into which someone may have pasted a PIN or a private key.

use keyraft_core::bounded_read;
use keyraft_core::text::{decode_exactly, line_at, without_value};
use serde::de::DeserializeOwned;
use std::io::{self, Read};
use toml::de::{DeTable, DeValue};
use toml_parser::lexer::TokenKind;

/// A TOML file has at most one token for this many bytes of its limit. Its parser needs about 80 bytes for each.
const TOML_LIMIT_BYTES_PER_TOKEN: usize = 8;
/// The same for the tokens that can begin a table or an array. A table needs about 1 KiB.
const TOML_LIMIT_BYTES_PER_TABLE: usize = 64;

/// What is wrong with a line of a file.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {why}{}", String::from_iter(.hint.iter().map(|hint| format!(": {hint}"))))]
pub struct TomlError {
    pub line: usize,
    pub why: String,
    /// What helps, if the line shows a likely cause.
    pub hint: Option<String>,
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark.
///
/// # Errors
/// It cannot be read. With [`io::ErrorKind::FileTooLarge`], it is beyond the limits that follow from `max_bytes`. With
/// [`io::ErrorKind::InvalidData`], it has another encoding.
pub fn read(from: impl Read, max_bytes: usize) -> io::Result<String> {
    let text = decode_exactly(&bounded_read::all(from, max_bytes)?)?;
    check_tokens(&text, max_bytes)?;
    Ok(text.to_string())
}

/// The parser's memory depends on the number of tokens and tables, and can be 500 times the length of the text.
fn check_tokens(text: &str, max_bytes: usize) -> io::Result<()> {
    let (tokens_max, tables_max) =
        (max_bytes / TOML_LIMIT_BYTES_PER_TOKEN, max_bytes / TOML_LIMIT_BYTES_PER_TABLE);
    let mut tables = 0;
    for (tokens, token) in toml_parser::Source::new(text).lex().enumerate() {
        tables += usize::from(matches!(
            token.kind(),
            TokenKind::Dot | TokenKind::LeftSquareBracket | TokenKind::LeftCurlyBracket
        ));
        let what = if tokens >= tokens_max {
            format!("{tokens_max} tokens")
        } else if tables > tables_max {
            format!("{tables_max} dots and opening brackets")
        } else {
            continue;
        };
        let line = line_at(text, token.span().start());
        let why = format!("line {line} is beyond the limit of {what} for such a file");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(())
}

/// The content of a text that [`read`] has returned.
///
/// # Errors
/// It is not TOML, or not a `T`.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, TomlError> {
    toml::from_str(text).map_err(|error| {
        let offset = text.floor_char_boundary(error.span().map_or(0, |span| span.start));
        let (before, rest) = text.split_at(offset);
        let rest = rest.lines().next().unwrap_or_default();
        let is_unusual = |c: &char| !c.is_ascii_graphic() && !c.is_alphanumeric() && !matches!(c, ' ' | '\t');
        // The parser points at such a character, or just behind it.
        let mut near = before.chars().next_back().filter(|c| *c != '\n').into_iter().chain(rest.chars());
        let hint = match near.find(is_unusual) {
            Some(c) => Some(format!(
                "the line has the character U+{:04X}: use plain quotes, spaces and line ends",
                u32::from(c)
            )),
            None => before.ends_with('.').then(|| {
                "a dot separates keys, so write a name with dots in quotes, such as \"www.example.com\""
                    .into()
            }),
        };
        TomlError { line: line_at(text, offset), why: without_value(error.message()), hint }
    })
}

/// The lines of the values in a text.
pub struct Lines<'a> {
    root: DeValue<'a>,
    line_ends: Vec<usize>,
}

impl<'a> Lines<'a> {
    /// For a text that [`parse`] has accepted.
    pub fn of(text: &'a str) -> Self {
        let root = DeTable::parse(text).map(toml::Spanned::into_inner).unwrap_or_default();
        Self { root: DeValue::Table(root), line_ends: text.match_indices('\n').map(|(at, _)| at).collect() }
    }

    /// The line to which these keys and positions in arrays lead, or else that of the table which lacks the next one.
    pub fn find<'k>(&self, keys: impl IntoIterator<Item = &'k str>) -> usize {
        let (mut value, mut offset) = (&self.root, 0);
        for key in keys {
            let element = || value.get(key.parse::<usize>().ok()?);
            let Some(next) = value.get(key).or_else(element) else { break };
            (value, offset) = (next.get_ref(), next.span().start);
        }
        1 + self.line_ends.partition_point(|end| *end < offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(bytes: impl AsRef<[u8]>) -> Result<toml::Table, String> {
        let text = read(bytes.as_ref(), 1024).map_err(|error| error.to_string())?;
        parse(&text).map_err(|error| error.to_string())
    }

    fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(order).collect()
    }

    #[test]
    fn byte_order_mark_selects_the_encoding() {
        let marked = "\u{feff}# Büro\r\nname = 'Müller'\r\n";
        for bytes in [
            marked[3..].into(),
            marked.into(),
            utf16(marked, u16::to_le_bytes),
            utf16(marked, u16::to_be_bytes),
        ] {
            assert_eq!(table(bytes).expect("is read")["name"].as_str(), Some("Müller"));
        }
    }

    #[test]
    fn refused_value_is_not_repeated() {
        for value in ["73915528", "'73915528'", "'a, expected 73915528'"] {
            let text = format!("\nflag = {value}");
            let error = parse::<std::collections::BTreeMap<String, bool>>(&text).expect_err(value);
            assert_eq!(error.to_string(), "line 2: invalid value, expected a boolean");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        let cut_off = [utf16("\u{feff}a = 1\nb", u16::to_le_bytes), vec![b'=']].concat();
        for (bytes, line, cause) in [
            (b"a = 1\n# B\xfcro".to_vec(), 2, "not valid UTF-8"),
            (cut_off, 2, "not valid UTF-16LE"),
            (utf16("a = 1", u16::to_le_bytes), 1, "U+0000"),
            ("a = 1\rb = 2".into(), 1, "U+000D"),
            ("\r\na =\u{a0}'secret'".into(), 2, "U+00A0"),
            ("\na\u{a0}= 'secret'".into(), 2, "U+00A0"),
            ("\n\na = “secret”".into(), 3, "U+201C"),
            ("\n".repeat(200).into(), 129, "128 tokens"),
            (format!("\n{}a = 1", "a.".repeat(17)).into(), 2, "16 dots"),
        ] {
            let error = table(bytes).expect_err(cause);
            assert!(error.starts_with(&format!("line {line}")) && error.contains(cause), "{cause}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
        let endless = read(io::repeat(b'#'), 1024).expect_err("is refused");
        assert_eq!(endless.kind(), io::ErrorKind::FileTooLarge);
    }
}
