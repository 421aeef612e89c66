//! Access to messages as JSON values. A missing field reads as empty or zero.

use serde_json::Value;

pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn int(value: &Value) -> i64 {
    value.as_i64().unwrap_or_default()
}

/// Calls `edit` with every field at any depth, parents first.
pub(crate) fn edit_fields(value: &mut Value, edit: &mut impl FnMut(&str, &mut Value)) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| edit_fields(item, edit)),
        Value::Object(fields) => {
            for (name, field) in fields {
                edit(name, field);
                edit_fields(field, edit);
            }
        }
        _ => {}
    }
}

/// Every field called `name`, at any depth.
pub(crate) fn find<'a>(value: &'a Value, name: &str) -> Vec<&'a Value> {
    let fields = value.as_object().into_iter().flat_map(|fields| fields.values());
    let nested = fields.chain(items(value)).flat_map(|child| find(child, name));
    value.get(name).into_iter().chain(nested).collect()
}
