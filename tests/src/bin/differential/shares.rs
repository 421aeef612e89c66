//! Removes from the responses about share groups what the protocol leaves to the broker: epochs, when an assignment comes,
//! how acquired offsets form ranges, and batches of which nothing is acquired.

use std::collections::BTreeMap;

use ringfence_engine::formats::batch;
use serde_json::{Value, json};

use crate::connection::{Connection, Request};
use crate::json::{edit_fields, int, items, text};

/// Stands for the epoch that this broker last gave the group's member.
pub(crate) const CURRENT_EPOCH: &str = "current";

/// By group.
#[derive(Default)]
pub(crate) struct MemberEpochs(BTreeMap<String, i64>);

impl MemberEpochs {
    pub(crate) fn resolve(&self, request: &mut Request) {
        if request.body["MemberEpoch"] == CURRENT_EPOCH {
            request.body["MemberEpoch"] = json!(self.0.get(text(&request.body["GroupId"])).unwrap_or(&1));
        }
    }

    /// Kafka assigns partitions only once it has initialized their state, in the background.
    pub(crate) fn await_assignment(
        &mut self,
        connection: &mut Connection<'_>,
        request: &Request,
        response: &mut Value,
    ) {
        if int(&response["MemberEpoch"]) <= 0 {
            return;
        }
        if request.body["MemberEpoch"] == 0 {
            *response = connection.poll(request, |it| {
                items(&it["Assignment"]["TopicPartitions"][0]["Partitions"]).len() == 3
            });
        }
        self.0.insert(
            text(&request.body["GroupId"]).to_owned(),
            int(&response["MemberEpoch"]),
        );
    }
}

pub(crate) fn normalize(response: &mut Value) {
    edit_fields(response, &mut |field, value| match field {
        "GroupEpoch" | "AssignmentEpoch" => *value = json!("any"),
        "MemberEpoch" if int(value) > 0 => *value = json!("positive"),
        // Without a leader to name, Kafka leaves zeros. A single node counts leader epochs from 1.
        "CurrentLeader" => *value = json!(value.to_string()),
        "LeaderEpoch" => *value = json!(-1),
        "Partitions" if value[0].get("AcquiredRecords").is_some() => {
            value.as_array_mut().into_iter().flatten().for_each(keep_acquired);
        }
        _ => {}
    });
}

fn keep_acquired(part: &mut Value) {
    let ranges = items(&part["AcquiredRecords"]).iter();
    let counts = BTreeMap::from_iter(ranges.flat_map(|it| {
        (int(&it["FirstOffset"])..=int(&it["LastOffset"]))
            .map(|offset| (offset as u64, int(&it["DeliveryCount"])))
    }));
    let bytes: Vec<_> = items(&part["Records"])
        .iter()
        .map(|byte| int(byte) as u8)
        .collect();
    let batches = batch::batches(&bytes).map_while(Result::ok);
    let acquired = batches.filter(|(it, _)| {
        counts
            .range(it.base_offset.0..it.next_offset().0)
            .next()
            .is_some()
    });
    part["Records"] = acquired.flat_map(|(_, bytes)| bytes).copied().collect();
    part["AcquiredRecords"] = counts
        .iter()
        .map(|(offset, count)| json!({"FirstOffset": offset, "DeliveryCount": count}))
        .collect();
}
