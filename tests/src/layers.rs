//! Imports go one way inside the engine and inside the broker's core. Between crates, the compiler sees to that.

use std::fs;
use std::iter::Peekable;
use std::path::{Path, PathBuf};

/// The modules in one folder. Each may import those before it; its tests may import any.
struct Layers {
    /// The crate's folder in the workspace.
    package: &'static str,
    /// The path of the module that holds them; empty for the crate's root.
    parent: &'static [&'static str],
    order: &'static [&'static str],
    /// Files that may import anything, and that nothing imports, not even a test.
    facade: &'static [&'static str],
    /// Types at the crate's root that come from lower crates, or from the lowest layer.
    vocabulary: &'static [&'static str],
}

const ENGINE: Layers = Layers {
    package: "engine",
    parent: &[],
    order: &[
        "types",
        "limits",
        "fifo",
        "names",
        "canary",
        "clock",
        "stats",
        "io",
        "formats",
        "config",
        "error",
        "journal",
        "extents",
        "partition",
        "maintenance",
        "store",
        "recovery",
        "embedded",
    ],
    facade: &["lib"],
    vocabulary: &[],
};

const BROKER_CORE: Layers = Layers {
    package: "broker/core",
    parent: &[],
    order: &[
        "testing",
        "util",
        "mirror",
        "settings",
        "limits",
        "host",
        "faults",
        "metadata",
        "stats",
        "listener",
        "security",
        "wire",
        "metadata_cache",
        "tier",
        "replica",
        "coordinator",
        "transaction",
        "group",
        "controller",
        "work",
        "share",
        "mailbox",
        "control_thread",
        "frontend",
        "shard",
    ],
    facade: &["lib"],
    vocabulary: &[
        "BufSlice",
        "Canary",
        "GroupError",
        "LeaderEpoch",
        "MonoTime",
        "NodeId",
        "Now",
        "Offset",
        "PartitionId",
        "ShardId",
        "TopicId",
        "WireError",
    ],
};

impl Layers {
    fn rank(&self, module: &str) -> Option<usize> {
        self.order.iter().position(|name| *name == module)
    }

    /// Why a file in the layer `own` may not import `target`.
    fn objection(&self, own: usize, target: &str, is_test: bool) -> Option<&'static str> {
        match self.rank(target) {
            None if self.vocabulary.contains(&target) => None,
            None => Some("which is not a layer"),
            Some(rank) => (rank > own && !is_test).then_some("which is a higher layer"),
        }
    }

    fn check(&self) {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../{}/src", self.package));
        let (mut checked, mut violations) = (0, Vec::new());
        for file in sources(&root.join(self.parent.join("/"))) {
            let name = file
                .strip_prefix(&root)
                .expect("below the root")
                .with_extension("");
            let name = name.to_str().expect("UTF-8");
            let layer = name.split('/').nth(self.parent.len()).expect("in the folder");
            if self.facade.contains(&layer) {
                continue;
            }
            let own = self
                .rank(layer)
                .unwrap_or_else(|| panic!("add `{layer}` to the layers"));
            for (path, is_test) in imports(name, &fs::read_to_string(&file).expect("readable")) {
                let path: Vec<&str> = path.iter().map(String::as_str).collect();
                let Some([target, ..]) = path.strip_prefix(self.parent) else {
                    continue;
                };
                checked += 1;
                if let Some(why) = self.objection(own, target, is_test) {
                    violations.push(format!("{name}.rs imports {}, {why}", path.join("::")));
                }
            }
        }
        assert!(violations.is_empty(), "{}", violations.join("\n"));
        assert!(checked > 100, "found only {checked} imports");
    }
}

fn sources(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flat_map(|entry| sources(&entry.expect("readable").path()))
            .collect(),
        Err(_) if path.extension().is_some_and(|it| it == "rs") => vec![path.to_owned()],
        Err(_) => Vec::new(),
    }
}

/// The paths within its crate that the file `name` mentions, from the root, and whether only tests do.
fn imports(name: &str, source: &str) -> Vec<(Vec<String>, bool)> {
    let mut module: Vec<&str> = name.split('/').filter(|part| *part != "mod").collect();
    let is_test = module
        .iter()
        .any(|part| *part == "tests" || part.ends_with("_tests"));
    let (code, tests) = source
        .split_once("#[cfg(test)]\nmod tests {")
        .unwrap_or((source, ""));
    let in_code = paths(&module, code).into_iter().map(|path| (path, is_test));
    module.push("tests");
    in_code
        .chain(paths(&module, tests).into_iter().map(|path| (path, true)))
        .collect()
}

/// Resolves the paths that begin with `crate` or `super` outside comments.
fn paths(module: &[&str], code: &str) -> Vec<Vec<String>> {
    let mut tokens = code
        .lines()
        .filter_map(|line| line.split("//").next())
        .flat_map(tokens)
        .peekable();
    let mut found = Vec::new();
    while let Some(token) = tokens.next() {
        let start = match token {
            "crate" => &[],
            "super" => &module[..module.len() - 1],
            _ => continue,
        };
        if tokens.next_if_eq(&"::").is_some() {
            expand(start.to_vec(), &mut tokens, &mut found);
        }
    }
    found
}

/// Reads what follows `prefix::`, which is one path or a list of them in braces.
fn expand<'a>(
    mut prefix: Vec<&'a str>,
    tokens: &mut Peekable<impl Iterator<Item = &'a str>>,
    found: &mut Vec<Vec<String>>,
) {
    match tokens.next() {
        Some("{") => {
            while tokens.next_if_eq(&"}").is_none() && tokens.peek().is_some() {
                expand(prefix.clone(), tokens, found);
                while tokens.next_if(|token| !matches!(*token, "," | "}")).is_some() {}
                tokens.next_if_eq(&",");
            }
            return;
        }
        Some("super") => drop(prefix.pop()),
        Some("self" | "*") | None => {}
        Some(name) => prefix.push(name),
    }
    match tokens.next_if_eq(&"::") {
        Some(_) => expand(prefix, tokens, found),
        None => found.push(prefix.into_iter().map(str::to_owned).collect()),
    }
}

/// Splits a line into words, `::` and single characters.
fn tokens(mut line: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        line = line.trim_start();
        let word = line
            .find(|c: char| !c.is_alphanumeric() && c != '_')
            .unwrap_or(line.len());
        let len = match word {
            0 if line.starts_with("::") => 2,
            0 => line.chars().next()?.len_utf8(),
            _ => word,
        };
        let (token, rest) = line.split_at(len);
        line = rest;
        Some(token)
    })
}

#[test]
fn the_engine_imports_one_way() {
    ENGINE.check();
}

#[test]
fn the_core_of_the_broker_imports_one_way() {
    BROKER_CORE.check();
}

#[test]
fn grouped_and_relative_imports_are_resolved() {
    let source = "use crate::{a::{self, B as C}, d}; // crate::e\npub(super) fn f() { super::super::g::h() }\n\
                  #[cfg(test)]\nmod tests {\n    use super::*;\n}";
    let found: Vec<_> = imports("x/y/z/mod", source)
        .into_iter()
        .map(|(path, is_test)| format!("{} {is_test}", path.join("::")))
        .collect();
    assert_eq!(
        found,
        [
            "a false",
            "a::B false",
            "d false",
            "x::g::h false",
            "x::y::z true"
        ]
    );
}
