//! Files in the format of `java.util.Properties`, and the options of `sasl.jaas.config`. Errors contain no values,
//! because these may be passwords.

use std::collections::BTreeMap;
use std::iter::{Peekable, from_fn};
use std::str::Chars;

use anyhow::{Context, ensure};
use milepost_types::input;

#[derive(Default)]
pub struct Properties(BTreeMap<String, String>);

impl Properties {
    /// A file that is not Unicode is in Latin-1, Java's encoding for these files.
    pub fn decode(bytes: &[u8]) -> anyhow::Result<Properties> {
        if let Some(text) = input::decode(bytes) {
            return Properties::parse(&text);
        }
        ensure!(!bytes.contains(&0), "the file must be text in UTF-8 or Latin-1");
        // Read as Latin-1, a password in such a line would have other characters.
        let is_utf8 = |line: &[u8]| !line.is_ascii() && str::from_utf8(line).is_ok();
        let is_mixed = bytes.split(|byte| matches!(byte, b'\n' | b'\r')).any(is_utf8);
        ensure!(!is_mixed, "the file has lines in UTF-8 and lines in Latin-1: save all of it in UTF-8");
        Properties::parse(&input::decode_latin1(bytes))
    }

    /// The last line with a key counts. Values are trimmed, as by Kafka.
    pub fn parse(text: &str) -> anyhow::Result<Properties> {
        let text = text.replace("\r\n", "\n");
        let mut lines = (1..).zip(text.split(['\n', '\r']).map(input::trim));
        let mut properties = BTreeMap::new();
        while let Some((number, mut line)) = lines.find(|(_, line)| !line.is_empty() && !line.starts_with(['#', '!'])) {
            let mut entry = String::new();
            while line.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1 {
                entry += &line[..line.len() - 1];
                line = lines.next().map_or("", |(_, next)| next);
            }
            entry += line;
            let (key, rest) = entry.split_at(entry.find(['=', ':', ' ', '\t']).unwrap_or(entry.len()));
            let value = unescape(rest.trim_start().strip_prefix(['=', ':']).unwrap_or(rest));
            let value = value.with_context(|| format!("line {number}: invalid \\u escape; a backslash is \\\\"))?;
            properties.insert(key.to_ascii_lowercase(), value.trim().to_owned());
        }
        Ok(Properties(properties))
    }

    /// The options of a login module: `Class required name="value" …;`.
    pub fn parse_jaas(text: &str) -> anyhow::Result<Properties> {
        const FORM: &str = r#"sasl.jaas.config must have the form: MODULE required username="…" password="…";"#;
        let chars = &mut text.chars().peekable();
        let (_module, _flag) = jaas_word(chars).zip(jaas_word(chars)).context(FORM)?;
        let mut options = BTreeMap::new();
        while chars.peek().is_some_and(|c| *c != ';') {
            let name = jaas_word(chars).filter(|_| chars.next() == Some('=')).context(FORM)?;
            options.insert(name.to_ascii_lowercase(), jaas_word(chars).context(FORM)?);
        }
        ensure!(chars.skip(1).all(char::is_whitespace), FORM);
        Ok(Properties(options))
    }

    /// An empty value is not set.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

/// `\uXXXX` is a unit of UTF-16, so a character may take two.
fn unescape(text: &str) -> Option<String> {
    let (mut chars, mut units) = (text.chars(), Vec::new());
    while let Some(c) = chars.next() {
        if c == '\\' && chars.as_str().starts_with('u') {
            units.push(u16::from_str_radix(chars.as_str().get(1..5)?, 16).ok()?);
            chars.nth(4);
        } else {
            let c = if c == '\\' { escaped(chars.next()?) } else { c };
            units.extend_from_slice(c.encode_utf16(&mut [0; 2]));
        }
    }
    String::from_utf16(&units).ok()
}

fn escaped(c: char) -> char {
    match c {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'f' => '\x0c',
        other => other,
    }
}

/// Takes a word or a quoted string, and the white space around it.
fn jaas_word(chars: &mut Peekable<Chars>) -> Option<String> {
    let skip_spaces = |chars: &mut Peekable<Chars>| while chars.next_if(|c| c.is_whitespace()).is_some() {};
    skip_spaces(chars);
    let mut word = String::new();
    if let Some(quote) = chars.next_if(|c| matches!(c, '"' | '\'')) {
        while let Some(c) = chars.next_if(|c| *c != quote) {
            word.push(if c == '\\' { escaped(chars.next()?) } else { c });
        }
        chars.next()?;
    } else {
        word.extend(from_fn(|| chars.next_if(|c| !c.is_whitespace() && !matches!(c, '=' | ';'))));
        if word.is_empty() {
            return None;
        }
    }
    skip_spaces(chars);
    Some(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separators_comments_continuations_and_escapes_are_those_of_java() {
        let text = "\u{feff}# note \\\r\na=0\r\nA = 1 \r\n! b=0\nb:x=y#z\rc  3\nd=4 \\\r\n   #5\ne=\\\\\nf=\\u00e9\\ud83d\\ude00\\:\ng=";
        let properties = Properties::parse(text).unwrap();
        let values: Vec<_> = properties.keys().map(|key| properties.get(key).unwrap_or("unset")).collect();
        assert_eq!(values, ["1", "x=y#z", "3", "4 #5", "\\", "é😀:", "unset"]);
        assert!(Properties::parse("\na=c:\\users").is_err_and(|e| e.to_string().starts_with("line 2:")));
    }

    #[test]
    fn a_file_is_in_utf_8_or_in_latin_1() {
        for file in [&b"# f\xfcr\na=\xe9"[..], "# für\na=é".as_bytes()] {
            assert_eq!(Properties::decode(file).unwrap().get("a"), Some("é"));
        }
        assert!(Properties::decode(b"# f\xfcr\na=\xc3\xa9").is_err(), "both");
        assert!(Properties::decode(b"a\0=\0b\0").is_err(), "UTF-16 without a BOM");
        assert!(Properties::decode(b"\xfe\xed\xfe\xed\0\0\0\x02").is_err(), "a keystore");
    }

    #[test]
    fn a_password_in_jaas_may_contain_any_character() {
        let password = |options: &str| {
            let options = Properties::parse_jaas(&format!("a.Module required {options}")).ok()?;
            options.get("password").map(str::to_owned)
        };
        assert_eq!(password(r#"username=a password = " ;=\"\\' " ; "#).unwrap(), r#" ;="\' "#);
        assert_eq!(password(r#"password='a"' username="password=b""#).unwrap(), "a\"");
        for malformed in ["password=\"a;", "password=a b;", "password=a;b;", "password=;", "password=\"a\"b\";"] {
            assert_eq!(password(malformed), None, "{malformed}");
        }
    }
}
