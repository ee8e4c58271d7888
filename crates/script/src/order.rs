//! Sorts table keys into a deterministic order: numbers, then strings, then booleans.
//!
//! Keys are copied out of Lua, and values are fetched one at a time, because `mlua` can hold only a few thousand
//! references to Lua values at once, while a table may be of any size.

use std::cmp::Ordering;

use mlua::{IntoLua, Lua, Table, Value};

use crate::work;

/// A table key of a type that can be sorted.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OrderedKey {
    Number(f64),
    Text(Vec<u8>),
    Boolean(bool),
}

impl OrderedKey {
    fn of(value: &Value) -> Option<OrderedKey> {
        match value {
            Value::String(text) => {
                let text = text.as_bytes().to_vec();
                work::add(text.len() / 8);
                Some(OrderedKey::Text(text))
            }
            Value::Boolean(value) => Some(OrderedKey::Boolean(*value)),
            other => number(other).map(OrderedKey::Number),
        }
    }

    /// The key, if it is a number.
    pub(crate) fn number(&self) -> Option<f64> {
        if let OrderedKey::Number(number) = self { Some(*number) } else { None }
    }

    fn compare(&self, other: &OrderedKey) -> Ordering {
        match (self, other) {
            (OrderedKey::Number(one), OrderedKey::Number(other)) => one.total_cmp(other),
            (OrderedKey::Text(one), OrderedKey::Text(other)) => one.cmp(other),
            (OrderedKey::Boolean(one), OrderedKey::Boolean(other)) => one.cmp(other),
            _ => self.rank().cmp(&other.rank()),
        }
    }

    fn rank(&self) -> u8 {
        match self {
            OrderedKey::Number(_) => 0,
            OrderedKey::Text(_) => 1,
            OrderedKey::Boolean(_) => 2,
        }
    }
}

impl IntoLua for &OrderedKey {
    fn into_lua(self, lua: &Lua) -> mlua::Result<Value> {
        Ok(match self {
            OrderedKey::Number(number) => Value::Number(*number),
            OrderedKey::Text(text) => Value::String(lua.create_string(text)?),
            OrderedKey::Boolean(value) => Value::Boolean(*value),
        })
    }
}

/// Returns a table's keys in sorted order, or `None` if one of them has a type that cannot be sorted.
pub(crate) fn sorted_keys(table: &Table) -> mlua::Result<Option<Vec<OrderedKey>>> {
    let mut keys = Some(Vec::new());
    table.for_each(|key: Value, _: Value| {
        work::add(2 * work::VALUE);
        keys = keys.take().zip(OrderedKey::of(&key)).map(|(mut keys, key)| {
            keys.push(key);
            keys
        });
        Ok(())
    })?;
    if let Some(keys) = &mut keys {
        // Sorting compares each key with about log2(n) others.
        work::add(keys.len() * (keys.len().checked_ilog2().unwrap_or(0) as usize + 1));
        keys.sort_by(OrderedKey::compare);
    }
    Ok(keys)
}

/// The value of a Lua number, whether `mlua` represents it as an integer or as a float.
pub(crate) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(integer) => Some(*integer as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}
