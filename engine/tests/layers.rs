//! Imports between the engine's top-level modules go one way.

use std::fs;
use std::path::{Path, PathBuf};

/// A module may import those before it. Nothing imports `paths`, which only keeps public paths.
const LAYERS: [&str; 19] = [
    "types",
    "limits",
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
    "paths",
    "lib",
];

fn sources(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        _ if path.file_stem().is_some_and(|stem| stem == "tests") => Vec::new(),
        Ok(entries) => entries
            .flat_map(|entry| sources(&entry.expect("readable").path()))
            .collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// What follows `crate::` outside comments and test modules.
fn imports(source: &str) -> impl Iterator<Item = &str> {
    let code = source
        .split("#[cfg(test)]\nmod tests {")
        .take(1)
        .flat_map(str::lines);
    code.filter_map(|line| line.split("//").next())
        .flat_map(|line| line.split("crate::").skip(1))
        .filter_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_').next())
}

#[test]
fn no_module_imports_from_a_higher_layer() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut checked = 0;
    for file in sources(&root) {
        let top = Path::new(file.strip_prefix(&root).unwrap().iter().next().unwrap());
        let module = top.file_stem().unwrap().to_str().unwrap();
        let layer = LAYERS.iter().position(|name| *name == module);
        let allowed = &LAYERS[..=layer.unwrap_or_else(|| panic!("add `{module}` to LAYERS"))];
        for import in imports(&fs::read_to_string(&file).unwrap()) {
            assert!(
                allowed.contains(&import),
                "{} imports crate::{import}",
                file.display()
            );
            checked += 1;
        }
    }
    assert!(checked > 100, "found only {checked} imports");
}
