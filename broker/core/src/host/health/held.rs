//! The [held changes](crate::settings::held) that a broker knows of, as its report carries them to `ringfence recovery`.

use ringfence_protocol::health::{Impact, Problem, Subject};
use serde::{Deserialize, Serialize};

use crate::settings::held::HeldChange;
use crate::{NodeId, TopicId};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    Topic { name: String, id: String },
    Broker(NodeId),
}

impl Target {
    pub(crate) fn topic(name: &str, id: TopicId) -> Target {
        Target::Topic {
            name: name.to_owned(),
            id: id.to_string(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub target: Target,
    pub change: HeldChange,
}

impl Held {
    /// One problem for each cause.
    pub fn problems(all: &[Held]) -> Vec<Problem> {
        let is_first =
            |(at, held): &(usize, &Held)| all[..*at].iter().all(|it| it.change.cause != held.change.cause);
        let problem = |(_, held): (usize, &Held)| {
            let others = all
                .iter()
                .filter(|it| it.change.cause == held.change.cause)
                .count()
                - 1;
            let what = match &held.target {
                Target::Topic { name, .. } if others > 0 => format!("topic {name} and {others} more"),
                Target::Topic { name, .. } => format!("topic {name}"),
                Target::Broker(_) => "topics that follow this broker's defaults".to_owned(),
            };
            let cause = format!(
                "a change that would delete records of {what} is held back, because it comes from {}; review it with `ringfence recovery`",
                held.change.cause.origin()
            );
            Problem::new(Subject::Recovery, Impact::Warning, &cause)
        };
        all.iter().enumerate().filter(is_first).map(problem).collect()
    }
}
