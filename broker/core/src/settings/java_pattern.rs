//! Rewrites what Java's regular expressions have and our matcher lacks, or reads differently.

/// Java's `\p{Alpha}` is the matcher's `[:alpha:]`. Both are ASCII only.
const POSIX_CLASSES: [&str; 13] = [
    "Alnum", "Alpha", "ASCII", "Blank", "Cntrl", "Digit", "Graph", "Lower", "Print", "Punct", "Space",
    "Upper", "XDigit",
];

/// What it does not know stays as it is, for the matcher to refuse.
pub(super) fn translate(pattern: &str) -> String {
    let mut translator = Translator {
        rest: pattern,
        out: String::new(),
    };
    while let Some(letter) = translator.next() {
        match letter {
            '\\' => translator.escape(false),
            '[' => translator.class(),
            _ => translator.out.push(letter),
        }
    }
    translator.out
}

struct Translator<'a> {
    rest: &'a str,
    out: String,
}

impl Translator<'_> {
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

    fn literal(&mut self, letter: char) {
        self.out.push_str(&format!("\\x{{{:x}}}", u32::from(letter)));
    }

    fn class(&mut self) {
        let start = if self.skip("^") { "[^" } else { "[" };
        self.out.push_str(start);
        if self.skip("]") {
            self.literal(']');
        }
        self.members();
    }

    /// Up to and including the closing bracket.
    fn members(&mut self) {
        while let Some(letter) = self.next() {
            match letter {
                '\\' => self.escape(true),
                // A nested class adds its members.
                '[' if !self.rest.starts_with(['^', ':']) => {
                    self.hyphen();
                    self.members();
                    self.out.pop();
                    self.hyphen();
                }
                '[' => self.class(),
                '~' => self.literal(letter),
                '-' if self.rest.starts_with([']', '[']) => self.literal(letter),
                ']' => return self.out.push(letter),
                _ => self.out.push(letter),
            }
        }
    }

    /// For where a hyphen cannot form a range, as in `[\w-.]`. As a range of its own, it joins no neighbour.
    fn hyphen(&mut self) {
        if self.skip("-") {
            self.out.push_str(r"\x2d-\x2d");
        }
    }

    fn escape(&mut self, is_in_class: bool) {
        match self.next() {
            Some('Q') => {
                let (text, rest) = self.rest.split_once("\\E").unwrap_or((self.rest, ""));
                self.rest = rest;
                text.chars().for_each(|letter| self.literal(letter));
            }
            Some('Z') => self.out.push_str(r"\z"),
            Some(sign @ ('p' | 'P')) => self.named_class(sign, is_in_class),
            Some(letter) if letter.is_ascii_alphanumeric() => {
                self.out.extend(['\\', letter]);
                if is_in_class && "dDsSwW".contains(letter) {
                    self.hyphen();
                }
            }
            // The matcher would take `\<` for the start of a word.
            Some(letter) => self.literal(letter),
            None => self.out.push('\\'),
        }
    }

    fn named_class(&mut self, sign: char, is_in_class: bool) {
        let Some(name) = POSIX_CLASSES.iter().find(|it| self.skip(&format!("{{{it}}}"))) else {
            return self.out.extend(['\\', sign]);
        };
        let negation = if sign == 'P' { "^" } else { "" };
        let class = format!("[:{negation}{}:]", name.to_lowercase());
        if is_in_class {
            self.out.push_str(&class);
            self.hyphen();
        } else {
            self.out.push_str(&format!("[{class}]"));
        }
    }
}

#[cfg(test)]
mod tests {
    use regex_lite::Regex;

    use super::translate;

    #[test]
    fn patterns_select_what_java_selects() {
        for (pattern, matching, other) in [
            (r"[\w-.]+", "a-b.c_1", "a/b"),
            (r"[\d-z]+", "1-z", "a"),
            (r"[^\s-,]+", "ab", "a-b"),
            (r"[a-z-.]+", "a-.", "A"),
            (r"[\w.-]+@[\w\-]+", "a.b@c-d", "a@c.d"),
            (r"\p{Alpha}\P{Digit}", "ab", "a1"),
            (r"[\p{Alnum}-_]+", "a-1_", "a.b"),
            (r"[a-c[x-z]]+", "ay", "m"),
            (r"[a[x]-z]+", "ax-z", "y"),
            (r"[]a]+", "]a", "b"),
            (r"\QO=A (B)\E.", "O=A (B)x", "O=A Bx"),
            (r"\<a\>\ \=\,\Z", "<a> =,", "a =,"),
            (r"(?i)cn=(?<name>[[:alpha:]]+)", "CN=a", "CN=1"),
        ] {
            let regex = Regex::new(&format!("^(?:{})$", translate(pattern))).expect(pattern);
            assert!(regex.is_match(matching) && !regex.is_match(other), "{pattern}");
        }
    }

    #[test]
    fn what_has_no_equivalent_is_still_refused() {
        for pattern in [
            r"[a-z&&[^b]]",
            r"[a[^b]]",
            r"\p{L}",
            r"(?!a)",
            r"(a)\1",
            "[a[b]",
            "[a[b",
            r"a\",
        ] {
            assert!(Regex::new(&translate(pattern)).is_err(), "{pattern}");
        }
    }
}
