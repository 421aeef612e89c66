//! Regular expressions of subscriptions. KIP-848 specifies RE2/J's syntax.
//!
//! Topic names are ASCII, so the matcher has no Unicode tables, and Unicode classes become their ASCII members.

use regex_lite::{Regex, RegexBuilder};

use crate::GroupError;

/// Bounds the memory of a compiled expression, and so the time of a match.
const MAX_REGEX_BYTES: usize = 256 << 10;

/// The characters of a topic name.
const ALPHABET: &str = "-.0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz";

/// The general categories and scripts that have no such character.
const FOREIGN_CLASSES: &str = "C Cc Cf Co Cs Lm Lo Lt M Mc Me Mn Nl No Pe Pf Pi Ps S Sc Sk Sm So Z Zl Zp Zs \
    Arabic Armenian Balinese Bengali Bopomofo Braille Buginese Buhid Canadian_Aboriginal Carian Cham Cherokee Coptic Cuneiform Cypriot \
    Cyrillic Deseret Devanagari Ethiopic Georgian Glagolitic Gothic Greek Gujarati Gurmukhi Han Hangul Hanunoo Hebrew Hiragana \
    Inherited Kannada Katakana Kayah_Li Kharoshthi Khmer Lao Lepcha Limbu Linear_B Lycian Lydian Malayalam Mongolian Myanmar \
    New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic Old_Persian Oriya Osmanya Phags_Pa Phoenician Rejang Runic Saurashtra Shavian Sinhala \
    Sundanese Syloti_Nagri Syriac Tagalog Tagbanwa Tai_Le Tamil Telugu Thaana Thai Tibetan Tifinagh Ugaritic Vai Yi";

/// The expression has to match a whole name.
pub(crate) fn compile(pattern: &str) -> Result<Regex, GroupError> {
    let (rest, out) = (pattern, String::new());
    let pattern = Translator { rest, out }.run().ok_or(GroupError::INVALID_REGEX)?;
    let build = |pattern: &str| RegexBuilder::new(pattern).size_limit(MAX_REGEX_BYTES).build();
    // Alone first: `a)|(b` is valid only once it is wrapped.
    build(&pattern)
        .and_then(|_| build(&format!("^(?:{pattern})$")))
        .map_err(|_| GroupError::INVALID_REGEX)
}

fn is_in_class(name: &str, letter: char) -> Option<bool> {
    Some(match name {
        "Any" => true,
        "L" | "Latin" => letter.is_ascii_alphabetic(),
        "Lu" => letter.is_ascii_uppercase(),
        "Ll" => letter.is_ascii_lowercase(),
        "N" | "Nd" => letter.is_ascii_digit(),
        "P" => letter.is_ascii_punctuation(),
        "Pc" => letter == '_',
        "Pd" => letter == '-',
        "Po" => letter == '.',
        "Common" => !letter.is_ascii_alphabetic(),
        _ => FOREIGN_CLASSES
            .split(' ')
            .find(|known| *known == name)
            .map(|_| false)?,
    })
}

/// Rewrites what RE2 has and the matcher lacks, or reads differently.
struct Translator<'a> {
    rest: &'a str,
    out: String,
}

impl<'a> Translator<'a> {
    fn run(mut self) -> Option<String> {
        while let Some(letter) = self.next() {
            match letter {
                '\\' => self.escape(false)?,
                '[' => self.class()?,
                '{' => self.brace(),
                _ => self.out.push(letter),
            }
            if self.out.len() > MAX_REGEX_BYTES {
                return None;
            }
        }
        Some(self.out)
    }

    fn next(&mut self) -> Option<char> {
        let letter = self.rest.chars().next()?;
        self.rest = &self.rest[letter.len_utf8()..];
        Some(letter)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        self.rest
            .strip_prefix(prefix)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (text, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(text)
    }

    fn literal(&mut self, letter: char) {
        if letter.is_ascii_alphanumeric() {
            self.out.push(letter);
        } else {
            self.out.push_str(&format!("\\x{{{:x}}}", u32::from(letter)));
        }
    }

    /// A brace that begins no repetition is a literal.
    fn brace(&mut self) {
        let counts = self
            .rest
            .trim_start_matches(|letter: char| letter.is_ascii_digit() || letter == ',');
        if self.rest.starts_with(|letter: char| letter.is_ascii_digit()) && counts.starts_with('}') {
            self.out.push('{');
        } else {
            self.literal('{');
        }
    }

    /// RE2 has no nested classes and no set operations, so their signs are literals.
    fn class(&mut self) -> Option<()> {
        self.out.push('[');
        if self.skip("^") {
            self.out.push('^');
        }
        if self.skip("]") {
            self.literal(']');
        }
        while self.out.len() <= MAX_REGEX_BYTES {
            match self.next()? {
                ']' => break,
                '\\' => self.escape(true)?,
                '[' => self.named_class(),
                letter @ ('&' | '~') => self.literal(letter),
                letter => self.out.push(letter),
            }
        }
        self.out.push(']');
        Some(())
    }

    fn named_class(&mut self) {
        let name = self.rest.strip_prefix(':').unwrap_or_default();
        let after = name.trim_start_matches(|letter: char| letter.is_ascii_alphabetic() || letter == '^');
        match after.strip_prefix(":]") {
            Some(rest) => {
                self.out.push('[');
                self.out.push_str(&self.rest[..self.rest.len() - rest.len()]);
                self.rest = rest;
            }
            None => self.literal('['),
        }
    }

    fn escape(&mut self, is_in_class: bool) -> Option<()> {
        match self.next()? {
            'Q' if !is_in_class => {
                let text = self
                    .until("\\E")
                    .unwrap_or_else(|| std::mem::take(&mut self.rest));
                text.chars().for_each(|letter| self.literal(letter));
            }
            sign @ ('p' | 'P') => self.unicode_class(sign == 'P', is_in_class)?,
            'x' if self.skip("{") => {
                let code = u32::from_str_radix(self.until("}")?, 16).ok()?;
                self.literal(char::from_u32(code)?);
            }
            first @ '0'..='7' => self.octal(first)?,
            // A hyphen after a class forms no range, as in `[\w-.]`.
            letter @ ('d' | 'D' | 's' | 'S' | 'w' | 'W') if is_in_class && self.skip("-") => {
                self.out.extend(['\\', letter]);
                self.out.push_str("\\x2d-\\x2d");
            }
            letter if letter.is_ascii_alphanumeric() => self.out.extend(['\\', letter]),
            letter => self.literal(letter),
        }
        Some(())
    }

    /// A single digit other than 0 would be a backreference, which RE2 lacks.
    fn octal(&mut self, first: char) -> Option<()> {
        let more = self
            .rest
            .chars()
            .take(2)
            .take_while(|digit| digit.is_digit(8))
            .count();
        let (digits, rest) = self.rest.split_at(more);
        let code = u32::from_str_radix(&format!("{first}{digits}"), 8).ok()?;
        self.rest = rest;
        self.literal(char::from_u32(code)?);
        (first == '0' || more > 0).then_some(())
    }

    fn unicode_class(&mut self, is_negated: bool, is_nested: bool) -> Option<()> {
        let name = if self.skip("{") { self.until("}")?.to_owned() } else { self.next()?.to_string() };
        let (name, is_negated) = name
            .strip_prefix('^')
            .map_or((&*name, is_negated), |name| (name, !is_negated));
        // A class must not be empty, and no name has a NUL.
        self.out.push_str(if is_nested { "\\x00" } else { "[\\x00" });
        for letter in ALPHABET.chars() {
            if is_in_class(name, letter)? != is_negated {
                self.literal(letter);
            }
        }
        // The range keeps a hyphen that follows from joining the last member.
        self.out.push_str(if is_nested { "\\x00-\\x00" } else { "]" });
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::compile;

    #[test]
    fn patterns_select_what_re2_selects() {
        for (pattern, matching, other) in [
            (r"\Qshop.\E.*", "shop.eu", "shop-us"),
            (r"\Qa.b", "a.b", "a-b"),
            (r"\Qab\E+", "abb", "abab"),
            (r"\\Q|a", "a", "Q"),
            (r"shop\.\p{L}+", "shop.eu", "shop.1"),
            (r"\pL\PL", "a1", "ab"),
            (r"\p{^Lu}\P{^Lu}", "aB", "AB"),
            (r"(?i)\p{Lu}", "a", "1"),
            (r"[\p{Nd}_]+", "1_2", "1-2"),
            (r"[\p{Lu}-]+", "A-B", "A_B"),
            (r"[^\p{L}]", "7", "x"),
            (r"[\d-.]+", "1-2.3", "1_2"),
            (r"a\p{Greek}*", "a", "aa"),
            (r"[[:alpha:]&&]{2}", "ab", "a1"),
            (r"[]a[]", "a", "b"),
            (r"a{,2}|b", "b", "a"),
            (r"\141\x{62}\x63\_\-", "abc_-", "abc"),
            (r"(?P<x>a)(?<y>b)\z", "ab", "abb"),
        ] {
            let regex = compile(pattern).unwrap_or_else(|_| panic!("{pattern}"));
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
    }

    #[test]
    fn invalid_and_oversized_patterns_are_refused() {
        let long = r"\pL".repeat(10_000);
        for pattern in [
            r"a)|(b",
            r"\p{Klingon}",
            r"\p{L",
            r"(a)\1",
            r"[a",
            r"a\",
            r"(?=a)",
            &long,
        ] {
            assert!(compile(pattern).is_err(), "{pattern:.20}");
        }
    }
}
