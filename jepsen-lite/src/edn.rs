//! The values in histories, and a parser for the part of EDN (<https://github.com/edn-format/edn>) that
//! histories use: nil, booleans, integers, strings, keywords, vectors, lists, sets and maps. Tags are
//! ignored. Fractions, characters and symbols are refused.
//!
//! Histories are stored in EDN because Jepsen's tools read it. They need errors with line numbers, and limits on depth and
//! length. The existing crates for EDN are either unmaintained, or bring a value type with more features than that.

use crate::limits;
use std::fmt;

/// A value in a history.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    /// nil
    #[default]
    Nil,
    /// true, false
    Bool(bool),
    /// 7
    Int(i64),
    /// "text"
    Text(String),
    /// :word, without the colon
    Keyword(String),
    /// [1 2]. Lists and sets are read as this too
    List(Vec<Value>),
    /// {:a 1}, in the order of the text
    Map(Vec<(Value, Value)>),
}

impl Value {
    /// A keyword.
    pub fn keyword(text: &str) -> Self {
        Self::Keyword(text.into())
    }

    /// A map with keywords as keys.
    pub fn map<const N: usize>(rows: [(&str, Value); N]) -> Self {
        Self::Map(rows.into_iter().map(|(key, value)| (Self::keyword(key), value)).collect())
    }

    /// A list of numbers.
    pub fn numbers(numbers: impl IntoIterator<Item = i64>) -> Self {
        Self::List(numbers.into_iter().map(Self::Int).collect())
    }

    /// The number, if it is one.
    pub fn int(&self) -> Option<i64> {
        if let Self::Int(number) = self { Some(*number) } else { None }
    }

    /// The text, if it is a string or a keyword.
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Text(text) | Self::Keyword(text) => Some(text),
            _ => None,
        }
    }

    /// The elements, if it is a list.
    pub fn list(&self) -> Option<&[Value]> {
        if let Self::List(list) = self { Some(list) } else { None }
    }

    /// The numbers, if it is a list of numbers.
    pub fn ints(&self) -> Option<Vec<i64>> {
        self.list()?.iter().map(Self::int).collect()
    }

    /// The value of a keyword in a map.
    pub fn get(&self, key: &str) -> Option<&Value> {
        let Self::Map(rows) = self else { return None };
        rows.iter()
            .find(|(name, _)| matches!(name, Self::Keyword(word) if word == key))
            .map(|(_, value)| value)
    }

    /// The number of a keyword in a map.
    pub fn int_at(&self, key: &str) -> Option<i64> {
        self.get(key)?.int()
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("nil"),
            Self::Bool(flag) => write!(f, "{flag}"),
            Self::Int(number) => write!(f, "{number}"),
            Self::Text(text) => write_quoted(f, text),
            Self::Keyword(word) => write!(f, ":{word}"),
            Self::List(list) => {
                f.write_str("[")?;
                for (at, value) in list.iter().enumerate() {
                    write!(f, "{}{value}", if at == 0 { "" } else { " " })?;
                }
                f.write_str("]")
            }
            Self::Map(rows) => {
                f.write_str("{")?;
                for (at, (key, value)) in rows.iter().enumerate() {
                    write!(f, "{}{key} {value}", if at == 0 { "" } else { ", " })?;
                }
                f.write_str("}")
            }
        }
    }
}

fn write_quoted(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    f.write_str("\"")?;
    for c in text.chars() {
        match c {
            '"' => f.write_str("\\\"")?,
            '\\' => f.write_str("\\\\")?,
            '\n' => f.write_str("\\n")?,
            '\t' => f.write_str("\\t")?,
            '\r' => f.write_str("\\r")?,
            c => write!(f, "{c}")?,
        }
    }
    f.write_str("\"")
}

/// Why a text cannot be parsed, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct EdnError {
    /// The line, from 1.
    pub line: usize,
    /// The reason.
    pub why: String,
}

/// Parses a text value by value.
#[derive(Debug)]
pub struct Reader<'a> {
    text: &'a str,
    position: usize,
    line: usize,
}

type ParseResult<T> = Result<T, EdnError>;

impl<'a> Reader<'a> {
    /// Starts at the beginning of a text.
    pub fn new(text: &'a str) -> Self {
        Self { text, position: 0, line: 1 }
    }

    /// The current line, from 1.
    pub fn line(&self) -> usize {
        self.line
    }

    /// The next value. None at the end of the text.
    ///
    /// # Errors
    /// It is not a supported value.
    pub fn next_value(&mut self) -> ParseResult<Option<Value>> {
        self.skip()?;
        if self.peek().is_none() { Ok(None) } else { self.value(0).map(Some) }
    }

    /// Skips spaces, commas and comments. Returns the next byte, or None at the end of the text.
    ///
    /// # Errors
    /// A comment or an ignored value is incomplete.
    pub fn peek_significant(&mut self) -> ParseResult<Option<u8>> {
        self.skip()?;
        Ok(self.peek())
    }

    /// Skips the byte that [`peek_significant`](Self::peek_significant) has returned.
    pub fn consume(&mut self) {
        self.bump();
    }

    fn fail<T>(&self, why: impl Into<String>) -> ParseResult<T> {
        Err(EdnError { line: self.line, why: why.into() })
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.position).copied()
    }

    fn bump(&mut self) -> Option<u8> {
        let byte = self.peek()?;
        self.position += 1;
        self.line += usize::from(byte == b'\n');
        Some(byte)
    }

    /// The text up to the next byte that ends it, which must be ASCII, or up to the end.
    fn take_until(&mut self, is_end: impl Fn(u8) -> bool) -> &'a str {
        let rest = self.text.get(self.position..).unwrap_or_default();
        let taken = &rest[..rest.bytes().position(is_end).unwrap_or(rest.len())];
        self.position += taken.len();
        taken
    }

    fn skip(&mut self) -> ParseResult<()> {
        while let Some(byte) = self.peek() {
            match byte {
                b' ' | b'\t' | b'\r' | b'\n' | b',' => {
                    self.bump();
                }
                b';' => while self.bump().is_some_and(|byte| byte != b'\n') {},
                b'#' if self.text.as_bytes().get(self.position + 1) == Some(&b'_') => {
                    self.position += 2;
                    self.skip()?;
                    self.value(0)?;
                }
                _ => break,
            }
        }
        Ok(())
    }

    fn value(&mut self, depth: usize) -> ParseResult<Value> {
        if depth > limits::DEPTH_MAX {
            return self.fail(format!("more than {} brackets within brackets", limits::DEPTH_MAX));
        }
        match self.peek() {
            Some(b'"') => self.string(),
            Some(b'[') => self.list(b']', depth),
            Some(b'(') => self.list(b')', depth),
            Some(b'{') => self.map(depth),
            Some(b'#') => {
                self.position += 1;
                if self.peek() == Some(b'{') {
                    return self.list(b'}', depth);
                }
                // A tag defines the meaning of the next value. Histories need only the value.
                self.token()?;
                self.skip()?;
                self.value(depth + 1)
            }
            Some(_) => self.atom(),
            None => self.fail("the text ends within a value"),
        }
    }

    fn list(&mut self, close: u8, depth: usize) -> ParseResult<Value> {
        let from = self.line;
        self.position += 1;
        // The map of an event then fits without growing.
        let mut list = Vec::with_capacity(if close == b'}' { 16 } else { 0 });
        loop {
            self.skip()?;
            match self.peek() {
                Some(byte) if byte == close => {
                    self.position += 1;
                    return Ok(Value::List(list));
                }
                None => return self.fail(format!("the bracket of line {from} is not closed")),
                Some(_) => list.push(self.value(depth + 1)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> ParseResult<Value> {
        let Value::List(flat) = self.list(b'}', depth)? else { return self.fail("no map") };
        if flat.len() % 2 == 1 {
            return self.fail("a map has a key without a value");
        }
        let mut rows: Vec<(Value, Value)> = Vec::with_capacity(flat.len() / 2);
        let mut flat = flat.into_iter();
        while let (Some(key), Some(value)) = (flat.next(), flat.next()) {
            if rows.iter().any(|(known, _)| *known == key) {
                return self.fail(format!("a map has {key} twice"));
            }
            rows.push((key, value));
        }
        Ok(Value::Map(rows))
    }

    fn string(&mut self) -> ParseResult<Value> {
        let from = self.line;
        self.position += 1;
        let mut text = String::new();
        loop {
            text.push_str(self.take_until(|byte| matches!(byte, b'"' | b'\\' | b'\n')));
            match self.bump() {
                Some(b'"') => return Ok(Value::Text(text)),
                Some(b'\\') => match self.bump() {
                    Some(b'n') => text.push('\n'),
                    Some(b't') => text.push('\t'),
                    Some(b'r') => text.push('\r'),
                    Some(byte @ (b'"' | b'\\')) => text.push(char::from(byte)),
                    _ => return self.fail("an escape in a string is none of \\n \\t \\r \\\" \\\\"),
                },
                Some(newline) => text.push(char::from(newline)),
                None => return self.fail(format!("the string of line {from} is not closed")),
            }
        }
    }

    fn token(&mut self) -> ParseResult<&'a str> {
        match self.take_until(|byte| byte.is_ascii_whitespace() || b",[](){}\";".contains(&byte)) {
            "" => self.fail(match self.peek() {
                Some(byte) => format!("'{}' was found where a value was expected", byte.escape_ascii()),
                None => "the text ends where a value was expected".into(),
            }),
            token => Ok(token),
        }
    }

    fn atom(&mut self) -> ParseResult<Value> {
        let token = self.token()?;
        match token {
            "nil" => return Ok(Value::Nil),
            "true" => return Ok(Value::Bool(true)),
            "false" => return Ok(Value::Bool(false)),
            _ => {}
        }
        if let Some(word) = token.strip_prefix(':').filter(|word| !word.is_empty()) {
            return Ok(Value::keyword(word));
        }
        token.parse().map(Value::Int).or_else(|_| {
            self.fail(format!("'{token}' is neither nil, true, false, an integer, a string nor a keyword"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn parse_one(text: &str) -> Result<Value, EdnError> {
        let mut reader = Reader::new(text);
        let value = reader.next_value()?.expect("there is a value");
        assert_eq!(reader.next_value()?, None);
        Ok(value)
    }

    #[test]
    fn all_value_types_are_parsed() {
        let text = "; a comment\n#jepsen.history.Op{:process 0, :f :cas #_ :not-this\n :value [3 nil], :key \"a\\\"b\" :set #{1 2} :l (true)}";
        let value = parse_one(text).expect("is read");
        assert_eq!(value.int_at("process"), Some(0));
        assert_eq!(value.get("value"), Some(&Value::List(vec![Value::Int(3), Value::Nil])));
        assert_eq!(value.get("key").and_then(Value::text), Some("a\"b"));
        assert_eq!(value.get("set"), Some(&Value::numbers([1, 2])));
        assert_eq!(value.get("l"), Some(&Value::List(vec![Value::Bool(true)])));
    }

    #[test]
    fn parse_errors_contain_the_line() {
        for (text, line, why) in [
            ("{:a 1\n:b}", 2, "without a value"),
            ("{:a 1\n :a 2}", 2, "twice"),
            ("[1\n\n", 3, "not closed"),
            ("\n\"abc", 2, "not closed"),
            ("\n1.5", 2, "1.5"),
            ("]", 1, "was found where"),
            ("\"\\x\"", 1, "escape"),
            ("99999999999999999999", 1, "integer"),
            ("#", 1, "ends"),
            (&"[".repeat(100), 1, "brackets"),
        ] {
            let error = parse_one(text).expect_err(text);
            assert_eq!(error.line, line, "{text}: {error}");
            assert!(error.why.contains(why), "{text}: {error}");
        }
    }

    fn values() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Nil),
            any::<bool>().prop_map(Value::Bool),
            any::<i64>().prop_map(Value::Int),
            ".{0,12}".prop_map(Value::Text),
            "[a-z][a-z-]{0,8}".prop_map(Value::Keyword),
        ];
        leaf.prop_recursive(4, 32, 6, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..6).prop_map(Value::List),
                prop::collection::btree_map(inner.clone(), inner, 0..4)
                    .prop_map(|map| Value::Map(map.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn values_round_trip(value in values()) {
            prop_assert_eq!(parse_one(&value.to_string()), Ok(value));
        }

        #[test]
        fn parsing_any_text_does_not_panic(text in ".{0,64}") {
            let mut reader = Reader::new(&text);
            while let Ok(Some(_)) = reader.next_value() {}
        }
    }
}
