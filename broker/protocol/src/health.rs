//! The entries of a broker's list of problems, which probes, metrics, `ringfence cluster` and the console all read.
//!
//! A new dependency is a new [`Subject`]. The compiler then asks for its source in the broker and its check in `doctor`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What a broker depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// Also the controller that is elected there.
    Etcd,
    Drive,
    Bucket,
    TokenKeys,
    Certificate,
    /// The replicas and syncs that its settings ask for.
    Durability,
    /// A change that is held back.
    Recovery,
    Clock,
    /// A shard that has work and makes no progress.
    Shard,
    /// The copies of another cluster's topics.
    Mirror,
}

impl Subject {
    pub const ALL: [Subject; 10] = [
        Subject::Etcd,
        Subject::Drive,
        Subject::Bucket,
        Subject::TokenKeys,
        Subject::Certificate,
        Subject::Durability,
        Subject::Recovery,
        Subject::Clock,
        Subject::Shard,
        Subject::Mirror,
    ];

    pub fn label(self) -> &'static str {
        match self {
            Subject::Etcd => "etcd",
            Subject::Drive => "drive",
            Subject::Bucket => "bucket",
            Subject::TokenKeys => "token_keys",
            Subject::Certificate => "certificate",
            Subject::Durability => "durability",
            Subject::Recovery => "recovery",
            Subject::Clock => "clock",
            Subject::Shard => "shard",
            Subject::Mirror => "mirror",
        }
    }

    /// Completes a sentence about a broker.
    pub fn summary(self) -> &'static str {
        match self {
            Subject::Etcd => "cannot fail over",
            Subject::Drive => "has a drive problem",
            Subject::Bucket => "has a bucket problem",
            Subject::TokenKeys => "cannot read the token keys",
            Subject::Certificate => "has a certificate problem",
            Subject::Durability => "is less durable than configured",
            Subject::Recovery => "holds back a deletion",
            Subject::Clock => "doubts its clock",
            Subject::Shard => "has a shard that makes no progress",
            Subject::Mirror => "has a copy that is not up to date",
        }
    }
}

/// Each includes those before it. Protocol version 1 has the numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Impact {
    Warning = 1,
    Critical = 2,
    /// The next broker must not be restarted.
    StopsRollout = 3,
    /// Never for something that brokers share, because all would become unready at once.
    Unready = 4,
}

impl Impact {
    pub fn severity(self) -> &'static str {
        match self {
            Impact::Warning => "warning",
            Impact::Critical | Impact::StopsRollout | Impact::Unready => "critical",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    pub subject: Subject,
    pub impact: Impact,
    /// One line, with the next step.
    cause: String,
}

impl Problem {
    /// The cause may quote another server. Control characters are dropped, and so are the queries of URLs, which may hold secrets.
    pub fn new(subject: Subject, impact: Impact, cause: &str) -> Problem {
        let words = cause
            .split(|c: char| c == ' ' || c.is_control())
            .filter(|word| !word.is_empty());
        let words = words.map(|word| match word.split_once('?') {
            Some((url, _)) if url.contains("://") => url,
            _ => word,
        });
        Problem {
            subject,
            impact,
            cause: Vec::from_iter(words).join(" "),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_crosses_the_wire_as_one_line_without_secrets() {
        for subject in Subject::ALL {
            for impact in [
                Impact::Warning,
                Impact::Critical,
                Impact::StopsRollout,
                Impact::Unready,
            ] {
                let problem = Problem::new(subject, impact, "GET https://h/a?sig=secret failed:\r\n\x1bwhy?");
                assert_eq!(problem.to_string(), "GET https://h/a failed: why?");
                assert_eq!(crate::native::Fields::of(&problem).parse(), Ok(problem));
            }
        }
    }
}
