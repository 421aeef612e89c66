//! Remembers which seeds catch each canary, so that most runs need no search.

use ringfence_tests::cluster::Canary;

const KNOWN: &str = include_str!("../../canary-seeds.txt");

/// Tries the canary's known seeds and then those up to `last`. Prints a line for the file if that took a search.
pub(crate) fn search<T>(canary: Canary, last: u64, mut catches: impl FnMut(u64) -> Option<T>) -> Option<T> {
    let name = format!("{canary:?} ");
    let known = KNOWN.lines().filter_map(|line| line.strip_prefix(&name));
    let known: Vec<u64> = known.map(|seed| seed.parse().expect("a seed")).collect();
    let others = (1..=last).filter(|seed| !known.contains(seed));
    let mut seeds = known.iter().copied().chain(others);
    let (seed, found) = seeds.find_map(|seed| Some((seed, catches(seed)?)))?;
    if seed > 1 && !known.contains(&seed) {
        println!("new line for canary-seeds.txt: {name}{seed}");
    }
    Some(found)
}
