//! Which topics and groups a command is about.

use std::collections::BTreeSet;

use clap::Args;
use regex_lite::Regex;
use ringfence_core::mirror::Scope;

use super::bookmark;
use super::copies::Inventory;
use crate::cli::wall_clock_ms;

/// A regular expression for a whole name.
#[derive(Debug, Clone)]
pub(super) struct Pattern {
    pub(super) text: String,
    regex: Regex,
}

impl Pattern {
    pub(super) fn parse(text: &str) -> Result<Pattern, String> {
        let regex = Regex::new(text).and_then(|_| Regex::new(&format!("^(?:{text})$")));
        let regex = regex
            .map_err(|error| format!("{error}; give a regular expression, such as 'orders.*' or 'a|b'"))?;
        let text = text.to_owned();
        Ok(Pattern { text, regex })
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.regex.is_match(name)
    }
}

pub(super) fn matches(patterns: &[Pattern], name: &str) -> bool {
    patterns.iter().any(|it| it.matches(name))
}

/// The patterns that match none of these names, which suggests a typo.
pub(super) fn idle<'a, 'n>(
    patterns: impl IntoIterator<Item = &'a Pattern>,
    names: impl Iterator<Item = &'n String> + Clone,
) -> BTreeSet<&'a str> {
    let idle = patterns
        .into_iter()
        .filter(|it| !names.clone().any(|name| it.matches(name)));
    idle.map(|it| &*it.text).collect()
}

fn selects([included, excluded]: [&[Pattern]; 2], name: &str) -> bool {
    (included.is_empty() || matches(included, name)) && !matches(excluded, name)
}

#[derive(Debug, Clone, Default, Args)]
pub(super) struct Selection {
    /// Topics whose whole name matches; repeatable. Default: all
    #[arg(long, value_name = "REGEX", value_parser = Pattern::parse)]
    pub(super) topics: Vec<Pattern>,
    /// Leave out topics whose whole name matches; repeatable
    #[arg(long, value_name = "REGEX", value_parser = Pattern::parse)]
    exclude: Vec<Pattern>,
    /// Groups whose whole name matches; repeatable. Default: all
    #[arg(long, value_name = "REGEX", value_parser = Pattern::parse)]
    groups: Vec<Pattern>,
    /// Leave out groups whose whole name matches; repeatable
    #[arg(long, value_name = "REGEX", value_parser = Pattern::parse)]
    exclude_groups: Vec<Pattern>,
}

impl Selection {
    pub(super) fn has(&self, name: &str) -> bool {
        selects([&self.topics, &self.exclude], name)
    }

    /// Each cluster has a bookmark of its own.
    pub(super) fn has_group(&self, name: &str) -> bool {
        name != bookmark::GROUP && selects([&self.groups, &self.exclude_groups], name)
    }

    pub(super) fn scope(&self, access: bool) -> Scope {
        let texts = |patterns: &[Pattern]| patterns.iter().map(|it| it.text.clone()).collect();
        Scope {
            topics: texts(&self.topics),
            exclude: texts(&self.exclude),
            groups: texts(&self.groups),
            exclude_groups: texts(&self.exclude_groups),
            access,
        }
    }

    fn of(scope: &Scope) -> Selection {
        let parsed = |texts: &[String]| texts.iter().flat_map(|it| Pattern::parse(it)).collect();
        Selection {
            topics: parsed(&scope.topics),
            exclude: parsed(&scope.exclude),
            groups: parsed(&scope.groups),
            exclude_groups: parsed(&scope.exclude_groups),
        }
    }
}

/// What should be protected: what a command names, or else what the mirrors of one source are told to copy.
pub(super) struct Expectation {
    pub(super) asked: Selection,
    /// Empty if that is unknown.
    mirrors: Vec<Selection>,
    pub(super) access: bool,
}

impl Expectation {
    pub(super) fn of_mirror(selection: &Selection, access: bool) -> Expectation {
        Expectation {
            asked: selection.clone(),
            mirrors: vec![selection.clone()],
            access,
        }
    }

    /// By the mirrors that run, or else by those that have run.
    pub(super) fn of_command(asked: &Selection, inventory: &Inventory, cluster: &str) -> Expectation {
        let now_ms = wall_clock_ms();
        let mut reports = Vec::from_iter(inventory.mirrors(cluster));
        if reports.iter().any(|it| now_ms <= it.due_ms) {
            reports.retain(|it| now_ms <= it.due_ms);
        }
        Expectation {
            asked: asked.clone(),
            access: reports.iter().any(|it| it.scope.access),
            mirrors: reports.iter().map(|it| Selection::of(&it.scope)).collect(),
        }
    }

    pub(super) fn has_topic(&self, name: &str) -> bool {
        self.asked.has(name) && (!self.asked.topics.is_empty() || self.mirrors.iter().any(|it| it.has(name)))
    }

    /// Whether the mirrors are known, and none selects the topic.
    pub(super) fn is_unattended(&self, name: &str) -> bool {
        !self.mirrors.is_empty() && !self.mirrors.iter().any(|it| it.has(name))
    }

    pub(super) fn has_group(&self, name: &str) -> bool {
        let is_copied = self.mirrors.is_empty() || self.mirrors.iter().any(|it| it.has_group(name));
        self.asked.has_group(name) && (is_copied || !self.asked.groups.is_empty())
    }

    /// The patterns for topics that match none of these.
    pub(super) fn idle_patterns<'a>(
        &self,
        names: impl Iterator<Item = &'a String> + Clone,
    ) -> BTreeSet<&str> {
        let patterns = self.mirrors.iter().chain([&self.asked]).flat_map(|it| &it.topics);
        idle(patterns, names)
    }
}
