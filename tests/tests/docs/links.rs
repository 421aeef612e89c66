//! Relative links and anchors in Markdown files. External URLs are not fetched.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::repository;

/// Searched recursively. Other top-level directories hold build output or a broker's data.
const SOURCE_DIRS: [&str; 5] = ["bench", "broker", "docs", "engine", "tests"];

#[derive(Default)]
struct Page {
    links: Vec<String>,
    anchors: BTreeSet<String>,
}

impl Page {
    fn read(path: &Path) -> Page {
        let source = fs::read_to_string(path).expect("the page is readable");
        let mut page = Page::default();
        let mut text = String::new();
        for event in Parser::new_ext(&source, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Text(part) | Event::Code(part) => text.push_str(&part),
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&text),
                _ => {}
            }
        }
        page
    }

    /// Names the anchor as GitHub does, which numbers repeated headings.
    fn add_anchor(&mut self, heading: &str) {
        let mut slug = heading.to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        let (mut anchor, mut repeats) = (slug.clone(), 0);
        while !self.anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

fn entries(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(dir).expect("the directory is readable");
    entries.map(|entry| entry.expect("the entry is readable").path())
}

pub(super) fn files_below(dir: &Path) -> Vec<PathBuf> {
    let (dirs, mut files): (Vec<_>, Vec<_>) = entries(dir).partition(|path| path.is_dir());
    files.extend(dirs.iter().flat_map(|dir| files_below(dir)));
    files
}

pub(super) fn pages_below(dir: &Path) -> Vec<PathBuf> {
    let mut pages = files_below(dir);
    pages.retain(|path| is_markdown(path));
    pages
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => page.with_file_name(file),
    };
    let has_anchor = || is_markdown(&target) && Page::read(&target).anchors.contains(anchor);
    target.exists() && (anchor.is_empty() || has_anchor())
}

fn broken_links(page: &Path) -> Vec<String> {
    let mut links = Page::read(page).links;
    links.retain(|link| !link.contains("://") && !resolves(page, link));
    links
}

#[test]
fn every_link_resolves() {
    let top = entries(repository()).filter(|path| is_markdown(path));
    let nested = SOURCE_DIRS
        .iter()
        .flat_map(|dir| pages_below(&repository().join(dir)));
    let broken: Vec<_> = top
        .chain(nested)
        .map(|page| (broken_links(&page), page))
        .filter(|(links, _)| !links.is_empty())
        .collect();
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn the_readme_leads_to_an_index_of_every_page() {
    let readme = Page::read(&repository().join("README.md"));
    assert!(readme.links.iter().any(|link| link == "docs/README.md"));
    let docs = repository().join("docs");
    let index = docs.join("README.md");
    let links = Page::read(&index).links;
    let mut pages = pages_below(&docs);
    pages.retain(|page| *page != index);
    assert!(!pages.is_empty());
    pages.retain(|page| !links.iter().any(|link| docs.join(link) == *page));
    assert!(pages.is_empty(), "not linked from docs/README.md: {pages:#?}");
}

#[test]
fn every_alert_links_to_its_own_entry() {
    let rules = fs::read_to_string(repository().join("packaging/monitoring/alerts.yml"));
    let rules = rules.expect("the rules are readable");
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(!alerts.is_empty());
    for alert in alerts {
        let name = alert.lines().next().expect("a name");
        let link = format!("docs/reference/alerts.md#{}", name.to_lowercase());
        assert!(
            alert.contains(&format!("runbook_url: {link}\n")),
            "{name} lacks {link}"
        );
        assert!(
            resolves(&repository().join("README.md"), &link),
            "{link} is broken"
        );
    }
}

#[test]
fn missing_files_and_anchors_are_found() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let write = |name, text| fs::write(dir.path().join(name), text).expect("it is writable");
    write("b.md", "# Run, `test`\n# Twice\n# Twice\n```\n# comment\n```\n");
    write(
        "a.md",
        "# Top\n[x](#top) [x](b.md#run-test) [x](b.md#twice-1) `[x](code.md)`\n\n\
         | [x](c.md) | [x](#twice) |\n|---|---|\n| [x](b.md#comment) | ![x](d.png) |\n",
    );
    let broken = broken_links(&dir.path().join("a.md"));
    assert_eq!(broken, ["c.md", "#twice", "b.md#comment", "d.png"]);
}
