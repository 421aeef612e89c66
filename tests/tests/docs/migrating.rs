//! The recipe that mirrors back to Kafka. `scripts/ecosystem mirror-back` runs it.

use std::fs;

use ringfence_core::settings::TopicSettings;

use crate::repository;

/// MirrorMaker hands a topic's settings to Kafka, which refuses the topic for one that it does not know.
#[test]
fn the_mirror_to_kafka_excludes_every_setting_that_only_ringfence_knows() {
    let read = |path| fs::read_to_string(repository().join(path)).expect(path);
    let page = read("docs/migrating.md").replace("\\\n", "");
    let list = page
        .lines()
        .find_map(|line| line.strip_prefix("config.properties.exclude = "));
    let excluded = Vec::from_iter(list.expect("the recipe has exclusions").split(',').map(str::trim));
    let kafkas = read("broker/core/src/settings/kafka_values.txt");
    for (name, _) in TopicSettings::docs() {
        assert!(
            kafkas.contains(&format!("\ntopic {name} ")) || excluded.contains(&name),
            "add {name} to config.properties.exclude in docs/migrating.md"
        );
    }
}
