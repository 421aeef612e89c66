//! `ssl.principal.mapping.rules`: turns a certificate's subject into a user's name.

use regex_lite::{Captures, Regex};

use super::java_pattern::translate;

const SYNTAX: &str = r"^\s*(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,|$)";

#[derive(Debug, Clone)]
enum Rule {
    Default,
    Replace {
        whole: Regex,
        pattern: Regex,
        replacement: String,
        case: fn(&str) -> String,
    },
}

#[derive(Debug, Clone)]
pub struct PrincipalRules(Vec<Rule>);

impl Default for PrincipalRules {
    fn default() -> PrincipalRules {
        PrincipalRules(vec![Rule::Default])
    }
}

fn compile(pattern: &str, finish: fn(String) -> String) -> Result<Regex, String> {
    Regex::new(&finish(translate(pattern))).map_err(|error| format!("rewrite the pattern {pattern}: {error}"))
}

impl PrincipalRules {
    pub(super) fn parse(mut text: &str) -> Result<PrincipalRules, String> {
        let (syntax, mut rules) = (compile(SYNTAX, |it| it)?, Vec::new());
        while rules.is_empty() || !text.trim().is_empty() {
            let rule = syntax
                .captures(text)
                .ok_or_else(|| format!("expected DEFAULT or RULE:pattern/replacement/[LU] at '{text}'"))?;
            text = &text[rule[0].len()..];
            rules.push(match rule.get(1).map(|it| it.as_str()) {
                None => Rule::Default,
                Some(pattern) => Rule::Replace {
                    pattern: compile(pattern, |it| it)?,
                    whole: compile(pattern, |it| format!("^(?:{it})$"))?,
                    replacement: rule[2].to_owned(),
                    case: match &rule[3] {
                        "L" => str::to_lowercase,
                        "U" => str::to_uppercase,
                        _ => str::to_owned,
                    },
                },
            });
        }
        Ok(PrincipalRules(rules))
    }

    /// The first rule that matches the whole subject decides.
    pub fn apply(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace {
                whole,
                pattern,
                replacement,
                case,
            } => whole.is_match(subject).then(|| {
                case(&pattern.replace_all(subject, |groups: &Captures<'_>| expand(replacement, groups)))
            }),
        })
    }
}

/// Java's syntax, in which `$1_a` is group 1 and then `_a`.
fn expand(mut rest: &str, groups: &Captures<'_>) -> String {
    let mut name = String::new();
    loop {
        if let Some((group, after)) = rest.strip_prefix('$').and_then(|it| reference(it, groups)) {
            name.push_str(group);
            rest = after;
            continue;
        }
        let mut letters = rest.strip_prefix('\\').unwrap_or(rest).chars();
        let Some(letter) = letters.next() else { return name };
        name.push(letter);
        rest = letters.as_str();
    }
}

/// The group that `text` begins with, and the text after it.
fn reference<'a, 'b>(text: &'a str, groups: &Captures<'b>) -> Option<(&'b str, &'a str)> {
    let (group, after) = match text.strip_prefix('{').and_then(|it| it.split_once('}')) {
        Some((name, after)) => (groups.name(name), after),
        None => [2, 1].into_iter().find_map(|digits| {
            let (number, after) = text.split_at_checked(digits)?;
            Some((
                groups.get(number.parse().ok().filter(|it| *it < groups.len())?),
                after,
            ))
        })?,
    };
    Some((group.map_or("", |it| it.as_str()), after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_rule_that_matches_names_the_user() {
        for (rules, name) in [
            ("DEFAULT", Some("CN=Ann,OU=a/b")),
            (
                "RULE:^CN=(.*?),OU=x$/$1/, RULE:^CN=(.*?),OU=(.*)$/$1_$2/L,DEFAULT",
                Some("ann_a/b"),
            ),
            (r"RULE:CN=(\w{1,9}),OU=a\/b/$10\/$7\$1/U", Some("ANN0/$7$1")),
            ("RULE:CN=(?<user>[^,]*).*/${user}/", Some("Ann")),
            (r"RULE:^CN=([\w-.]+),OU=\p{Lower}\/.*$/$1/L", Some("ann")),
            ("RULE:CN=Ann/admin/", None),
        ] {
            assert_eq!(
                PrincipalRules::parse(rules)
                    .unwrap()
                    .apply("CN=Ann,OU=a/b")
                    .as_deref(),
                name,
                "{rules}"
            );
        }
        for rules in [
            "",
            "default",
            "RULE:a/b",
            "RULE:a/b/X",
            "RULE:(/b/",
            "RULE:a)|(b/c/",
            "DEFAULT,x",
        ] {
            assert!(PrincipalRules::parse(rules).is_err(), "{rules}");
        }
    }
}
