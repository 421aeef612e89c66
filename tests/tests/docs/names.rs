//! The commands, flags, settings and metrics that the manual names exist. Programs that follow the manual rely on them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use ringfence_tests::process::{cli, program};

use crate::links::{files_below, pages_below};
use crate::repository;

/// The settings of other programs, and dotted names that are no settings.
const FOREIGN: &str = include_str!("foreign-names.txt");

/// Each code span of a page, and each line of its code blocks.
fn code(page: &Path) -> Vec<String> {
    let source = fs::read_to_string(page).expect("the page is readable");
    let (mut code, mut is_in_block) = (Vec::new(), false);
    for event in Parser::new_ext(&source, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::CodeBlock(_)) => is_in_block = true,
            Event::End(TagEnd::CodeBlock) => is_in_block = false,
            Event::Text(text) if is_in_block => {
                code.extend(text.replace("\\\n", " ").lines().map(str::to_owned));
            }
            Event::Code(text) => code.push(text.into_string()),
            _ => {}
        }
    }
    code
}

/// What `unknown` finds in the code of the pages for users, each with its page.
fn in_manual(unknown: impl Fn(&str) -> Vec<String>) -> BTreeSet<String> {
    let docs = repository().join("docs");
    let mut pages = pages_below(&docs);
    pages.retain(|page| !page.starts_with(docs.join("internals")));
    pages.push(repository().join("README.md"));
    let of_page = |page: &Path| {
        let found: Vec<_> = code(page).iter().flat_map(|line| unknown(line)).collect();
        found
            .iter()
            .map(|name| format!("{name} in {}", page.display()))
            .collect::<Vec<_>>()
    };
    pages.iter().flat_map(|page| of_page(page)).collect()
}

/// By command, such as `ringfence topics`, its subcommands and flags.
struct Commands(BTreeMap<String, BTreeSet<String>>);

impl Commands {
    fn of_program() -> Commands {
        let script = String::from_utf8(cli(program(), &["completions", "bash"], b"").stdout).expect("text");
        let lines: Vec<_> = script.lines().map(str::trim).collect();
        let commands = lines.windows(2).filter_map(|pair| {
            let words = pair[1]
                .strip_prefix("opts=")?
                .trim_matches('"')
                .split_whitespace();
            let name = pair[0]
                .trim_end_matches(')')
                .replace("__subcmd", "")
                .replace("__", " ");
            Some((name, words.map(str::to_owned).collect()))
        });
        Commands(commands.collect())
    }

    fn has_subcommands(&self, command: &str) -> bool {
        self.0.contains_key(&format!("{command} help"))
    }

    /// The words that `ringfence` would refuse. The manual often leaves out the program's name.
    fn unknown(&self, line: &str) -> Vec<String> {
        let words: Vec<_> = line.split_whitespace().take_while(|word| *word != "#").collect();
        let calls = words.split(|word| ["|", "&&", "||", ">", "do"].contains(word));
        calls.flat_map(|call| self.unknown_in_call(call)).collect()
    }

    fn unknown_in_call(&self, call: &[&str]) -> Vec<String> {
        let mut command = "ringfence".to_owned();
        let (is_named, mut rest) = match call {
            ["ringfence", rest @ ..] => (true, rest),
            [first, _, ..] if self.0[&command].contains(*first) && !first.starts_with('-') => (false, call),
            _ => return Vec::new(),
        };
        while let [word, later @ ..] = rest
            && self.has_subcommands(&command)
            && word.starts_with(|it: char| it.is_ascii_lowercase())
        {
            let word = word.split('|').next().unwrap_or(word);
            if !self.0[&command].contains(word) {
                // Without the program's name, it may be a line of output.
                return Vec::from_iter((is_named || call.len() == 2).then(|| format!("{command} {word}")));
            }
            (command, rest) = (format!("{command} {}", word.replace('-', " ")), later);
        }
        let flags = rest
            .iter()
            .filter(|word| word.starts_with("--") && word.len() > 2);
        let flags = flags.filter_map(|flag| flag.split(['=', ')']).next());
        let unknown = flags.filter(|flag| !self.0[&command].contains(*flag));
        unknown.map(|flag| format!("{command} {flag}")).collect()
    }
}

#[test]
fn every_command_and_flag_exists() {
    let commands = Commands::of_program();
    assert_eq!(
        commands.unknown("seq 3 | ringfence produce t --acks 1 --gone && ringfence topics lost"),
        ["ringfence produce --gone", "ringfence topics lost"]
    );
    assert_eq!(in_manual(|line| commands.unknown(line)), BTreeSet::new());
}

/// The names in the first column of the generated tables of a page. Another test compares those with the code.
fn generated_names(page: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(repository().join(page)).expect("the page is readable");
    let sections = text.split("<!-- generated: ").skip(1);
    let rows = sections.flat_map(|it| it.lines().take_while(|line| *line != "<!-- end -->"));
    rows.filter_map(|row| Some(row.strip_prefix("| `")?.split_once('`')?.0.to_owned()))
        .collect()
}

/// The name in `NAME`, `NAME=VALUE` or `"NAME" = VALUE`, if it looks like a setting's.
fn setting(word: &str) -> Option<&str> {
    let name = word.split('=').next()?.trim_matches('"');
    let is_part = |part: &str| !part.is_empty() && part.bytes().all(|it| it.is_ascii_lowercase());
    (name.contains('.') && name.split('.').all(is_part)).then_some(name)
}

#[test]
fn every_setting_exists() {
    let mut known = generated_names("docs/reference/configuration.md");
    assert!(known.contains("retention.ms") && known.contains("log.dirs"));
    // The settings of groups and of the commands' client have no generated table.
    for file in files_below(&repository().join("broker")) {
        let source = String::from_utf8_lossy(&fs::read(file).expect("the file is readable")).into_owned();
        let product = source
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .unwrap_or_default();
        known.extend(product.split('"').filter_map(setting).map(str::to_owned));
    }
    let unknown = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        let is_assigned = |at: &usize| words[*at].contains('=') || words.get(at + 1) == Some(&"=");
        let places = (0..words.len()).filter(|at| words.len() == 1 || is_assigned(at));
        let names = places.filter_map(|at| setting(words[at]));
        let is_known = |name: &str| known.contains(name) || FOREIGN.split_whitespace().any(|it| it == name);
        names.filter(|name| !is_known(name)).map(str::to_owned).collect()
    };
    let sample: Vec<String> = unknown("topics alter t --config retention.ms=1 --config gone.ms=1");
    assert_eq!(sample, ["gone.ms"]);
    assert_eq!(in_manual(unknown), BTreeSet::new());
}

#[test]
fn every_metric_exists() {
    let known = generated_names("docs/reference/metrics.md");
    let unknown = |line: &str| {
        let words = line.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
        let names = words.filter_map(|word| word.strip_prefix("ringfence_"));
        let is_known = |name: &str| {
            // The engine's crate, the package's file, and a metric that the page describes outside its table.
            ["engine", "broker", "", "etcd_quota_bytes"].contains(&name)
                || known.contains(name.trim_end_matches("_bucket"))
        };
        names.filter(|name| !is_known(name)).map(str::to_owned).collect()
    };
    let sample: Vec<String> = unknown("ringfence_connections + ringfence_gone");
    assert_eq!(sample, ["gone"]);
    assert_eq!(in_manual(unknown), BTreeSet::new());
}
