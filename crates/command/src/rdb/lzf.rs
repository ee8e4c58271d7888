//! Decompresses LZF, which Redis uses for long strings.

/// A back reference of three bytes yields at most this many bytes.
const REFERENCE_BYTES_MAX: usize = 264;

/// Decompresses `packed`. Returns `None` if it is malformed or does not yield exactly `length` bytes.
pub fn unpack(packed: &[u8], length: usize) -> Option<Vec<u8>> {
    if length > packed.len().saturating_mul(REFERENCE_BYTES_MAX) {
        return None;
    }
    let mut text = Vec::new();
    let mut rest = packed;
    while let Some(&control) = rest.split_off_first() {
        if control < 0x20 {
            text.extend_from_slice(rest.split_off(..=usize::from(control))?);
        } else {
            let mut count = usize::from(control >> 5);
            if count == 7 {
                count += usize::from(*rest.split_off_first()?);
            }
            let back = (usize::from(control & 0x1f) << 8 | usize::from(*rest.split_off_first()?)) + 1;
            let start = text.len().checked_sub(back)?;
            // The source of a reference may overlap its output.
            for at in start..start + count + 2 {
                text.push(text[at]);
            }
        }
        if text.len() > length {
            return None;
        }
    }
    (text.len() == length).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn references_may_overlap_their_output() {
        // One literal `a`, then nine bytes from one back.
        assert_eq!(unpack(&[0, b'a', 0xe0, 0, 0], 10), Some(b"aaaaaaaaaa".to_vec()));
        assert_eq!(unpack(&[2, b'a', b'b', b'c', 0x20, 2], 6), Some(b"abcabc".to_vec()));
    }

    #[test]
    fn malformed_input_is_refused() {
        assert_eq!(unpack(&[0, b'a', 0xe0, 0, 0], 9), None);
        assert_eq!(unpack(&[0, b'a', 0xe0, 0, 1], 10), None);
        assert_eq!(unpack(&[3, b'a'], 4), None);
        assert_eq!(unpack(&[0, b'a'], usize::MAX), None);
        assert_eq!(unpack(&[0x20, 2], 3), None);
        assert_eq!(unpack(&[2, b'a', b'b', b'c'], 2), None);
    }
}
