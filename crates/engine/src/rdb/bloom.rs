//! Reads and writes Bloom filters in the module encoding of RedisBloom.

use meridian_command::rdb::put_length;

use super::{Corrupt, input::Input, module, read::module_text};
use crate::value::bloom::{BloomFilter, BloomLayer, bits_per_item, chunks_of};

const PIECE_BYTES: usize = 256 << 10;

fn unsigned<T: TryFrom<u64>>(input: &mut Input<'_>) -> Result<T, Corrupt> {
    if input.length()? != module::UNSIGNED {
        return Err(Corrupt::Value);
    }
    T::try_from(input.length()?).map_err(|_| Corrupt::Value)
}

fn double(input: &mut Input<'_>) -> Result<f64, Corrupt> {
    if input.length()? == module::DOUBLE {
        input.array().map(f64::from_le_bytes)
    } else {
        Err(Corrupt::Value)
    }
}

/// Reads a value whose module id is [`module::BLOOM`].
pub(super) fn read(input: &mut Input<'_>) -> Result<BloomFilter, Corrupt> {
    input.length()?;
    let items = unsigned(input)?;
    let count: u16 = unsigned(input)?;
    let mut filter =
        BloomFilter { options: unsigned(input)?, expansion: unsigned(input)?, layers: Vec::new() };
    for _ in 0..count {
        let capacity = unsigned(input)?;
        let error_rate = double(input)?;
        let hashes = unsigned(input)?;
        // The bits per item follow from the error rate. Their last digit depends on the writer's logarithm.
        double(input)?;
        let bits = unsigned(input)?;
        if unsigned::<u64>(input)? != 0 {
            return Err(Corrupt::Value);
        }
        let data = module_text(input)?;
        filter.layers.push(BloomLayer {
            capacity,
            error_rate,
            hashes,
            bits,
            bytes: data.len() as u64,
            items: unsigned(input)?,
            chunks: chunks_of(&data),
        });
    }
    if input.length()? == module::END && filter.is_valid(items) { Ok(filter) } else { Err(Corrupt::Value) }
}

fn put_unsigned(out: &mut Vec<u8>, numbers: &[u64]) {
    numbers.iter().flat_map(|number| [module::UNSIGNED, *number]).for_each(|part| put_length(out, part));
}

/// Appends one piece of the value after its module id. Returns the offset of the next piece, if any.
pub(super) fn write_piece(out: &mut Vec<u8>, filter: &BloomFilter, offset: u64) -> Option<u64> {
    if offset == 0 {
        put_unsigned(
            out,
            &[filter.items(), filter.layers.len() as u64, filter.options.into(), filter.expansion.into()],
        );
    }
    let Some((layer, start)) = filter.locate(offset) else {
        put_length(out, module::END);
        return None;
    };
    let layer = &filter.layers[layer];
    if start == 0 {
        for (number, float) in
            [(layer.capacity, layer.error_rate), (layer.hashes.into(), bits_per_item(layer.error_rate))]
        {
            put_unsigned(out, &[number]);
            put_length(out, module::DOUBLE);
            out.extend(float.to_le_bytes());
        }
        put_unsigned(out, &[layer.bits, 0]);
        put_length(out, module::STRING);
        put_length(out, layer.bytes);
    }
    let bytes = layer.read(start, PIECE_BYTES, out);
    if start + bytes == layer.bytes as usize {
        put_unsigned(out, &[layer.items]);
    }
    Some(offset + bytes as u64)
}
