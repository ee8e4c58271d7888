//! Encodes the WATCH conditions of a transaction, each as `db_index u8 | moment (LEB128) | length (LEB128) | key`.

/// The key must not have changed since `moment`, which `WATCH-KEYS` has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchCondition<'a> {
    /// The numbered database.
    pub db_index: u8,
    /// The start of the watch. A condition with 0 never holds.
    pub moment: u64,
    /// The watched key.
    pub key: &'a [u8],
}

impl<'a> WatchCondition<'a> {
    /// Appends the condition.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.push(self.db_index);
        for mut number in [self.moment, self.key.len() as u64] {
            while number >= 0x80 {
                out.push(number as u8 | 0x80);
                number >>= 7;
            }
            out.push(number as u8);
        }
        out.extend_from_slice(self.key);
    }

    /// Decodes all conditions; `None` if one is malformed.
    pub fn decode_all(mut rest: &'a [u8]) -> Option<Vec<WatchCondition<'a>>> {
        let mut conditions = Vec::new();
        while let Some(db_index) = rest.split_off_first() {
            let moment = take_varint(&mut rest)?;
            let length = usize::try_from(take_varint(&mut rest)?).ok()?;
            conditions.push(WatchCondition { db_index: *db_index, moment, key: rest.split_off(..length)? });
        }
        Some(conditions)
    }
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f).checked_mul(1 << shift)?;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_read_back_and_a_cut_one_is_malformed() {
        let conditions =
            [0, 300, u64::MAX].map(|moment| WatchCondition { db_index: 3, moment, key: &[7; 200] });
        let mut bytes = Vec::new();
        for condition in conditions.iter() {
            condition.put(&mut bytes);
        }
        assert_eq!(WatchCondition::decode_all(&bytes), Some(conditions.to_vec()));
        assert_eq!(WatchCondition::decode_all(&bytes[..bytes.len() - 1]), None);
    }
}
