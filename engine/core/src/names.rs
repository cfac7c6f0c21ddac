//! Names that people could not tell from other names: those with white space at an end, or with a character that shows
//! as nothing or as a space. Operators cannot create them, and tables quote those that applications have created.

use std::borrow::Cow;

/// Unicode's default ignorable code points, the blank of Braille, and the controls of annotations.
fn is_ignorable(c: char) -> bool {
    matches!(c,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{115f}' | '\u{1160}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180f}'
        | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{2800}' | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}' | '\u{feff}' | '\u{ffa0}' | '\u{fff0}'..='\u{fffb}' | '\u{1bca0}'..='\u{1bca3}'
        | '\u{1d173}'..='\u{1d17a}' | '\u{e0000}'..='\u{e0fff}')
}

fn is_invisible(c: char) -> bool {
    // A letter with a combining accent looks like the single character that keyboards produce.
    let is_accent = matches!(c, '\u{300}'..='\u{36f}' | '\u{3099}' | '\u{309a}');
    // The same goes for the parts of a Korean syllable, and for the signs of ohm, kelvin and angstrom.
    let is_duplicate =
        matches!(c, '\u{1161}'..='\u{1175}' | '\u{11a8}'..='\u{11c2}' | '\u{2126}' | '\u{212a}' | '\u{212b}');
    is_duplicate || c.is_control() || c.is_whitespace() && c != ' ' || is_ignorable(c) || is_accent
}

/// The first character that does not show, if there is one.
fn hidden_character(name: &str) -> Option<char> {
    // Persian, Indic scripts and emoji are spelled with joiners and selectors, which shape the character before them.
    let shapes = |before: char, c: char| {
        matches!(c, '\u{200c}' | '\u{200d}' | '\u{fe0f}')
            && matches!(before, '\u{620}'..='\u{dff}' | '\u{2190}'..='\u{2bff}' | '\u{1f000}'..='\u{1faff}')
    };
    let before = [' '].into_iter().chain(name.chars());
    let hidden = before.zip(name.chars()).find(|(before, c)| is_invisible(*c) && !shapes(*before, *c));
    let at_an_end = || name.chars().next_back().filter(|c| matches!(c, ' ' | '\u{200c}' | '\u{200d}'));
    hidden.map(|(_, c)| c).or(name.starts_with(' ').then_some(' ')).or_else(at_an_end)
}

/// Checks a name that an operator gives to something new. `what` is its kind, such as "the label".
///
/// # Errors
/// It would look like another name.
pub fn check_visible(what: &str, name: &str) -> Result<(), String> {
    let why = match hidden_character(name) {
        None => return Ok(()),
        Some(' ') => "begins or ends with a space".into(),
        Some(c) => format!("has the combining or invisible character U+{:04X}", u32::from(c)),
    };
    Err(format!("{what} {} {why}, so it would look like another one: type it again", quoted(name)))
}

/// A text from elsewhere, such as a file's name, as a name that [`check_visible`] accepts.
pub fn made_visible(text: &str) -> String {
    if hidden_character(text).is_none() {
        return text.into();
    }
    let spaced = text.chars().map(|c| if c.is_whitespace() && !c.is_control() { ' ' } else { c });
    spaced.filter(|c| !is_invisible(*c)).collect::<String>().trim().into()
}

/// A name for a table. If it could be taken for another one, it is in quotes, with the escapes of JSON.
pub fn quoted(name: &str) -> Cow<'_, str> {
    if hidden_character(name).is_none() && !name.starts_with('"') {
        return name.into();
    }
    let mut text = String::from('"');
    for c in name.chars() {
        match c {
            '"' | '\\' => text.extend(['\\', c]),
            '\n' => text.push_str("\\n"),
            _ if is_invisible(c) => {
                text.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
            }
            _ => text.push(c),
        }
    }
    (text + "\"").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_look_like_others_are_refused_and_quoted() {
        let ends = ["web ", " web", "web\n", "web\r", "\u{feff}web", "web\u{fe0f}", "\u{645}\u{200c}", " "];
        let inside = ["a\tb", "a\u{a0}b", "a\u{200b}b", "a\u{200d}b", "a\u{e0041}b", "a\u{3164}", "a\u{308}"];
        for name in ends.into_iter().chain(inside).chain(["\u{212b}", "\u{1112}\u{1161}\u{11ab}"]) {
            assert!(check_visible("the label", name).is_err(), "{name:?}");
            assert_eq!(check_visible("the label", &made_visible(name)), Ok(()));
            assert_eq!(serde_json::from_str::<String>(&quoted(name)).expect("is quoted"), name);
        }
        assert_eq!(quoted("a\nb"), r#""a\nb""#);
        assert_eq!(quoted(r#""web ""#), r#""\"web \"""#);
    }

    #[test]
    fn names_in_any_script_stay_as_they_are() {
        for name in
            ["", "web", "my key", r"a\nb", "schlüssel", "鍵", "\u{645}\u{6cc}\u{200c}\u{62e}", "❤\u{fe0f}"]
        {
            assert_eq!((check_visible("the label", name), &*quoted(name)), (Ok(()), name));
        }
    }
}
