//! Encodes the items of an RDB file, for keys that do not come from a file.

use meridian_command::rdb::{catalog_field, opcode, put_length, put_text};

use super::{RdbError, RdbFile, RdbItem, pieces::PIECE_ELEMENTS};
use crate::rdb::{FOOTER, VERSION_ARRAY, VERSION_VALKEY, portable::put_item};

impl RdbItem {
    /// Appends the item as an RDB file holds it.
    ///
    /// # Panics
    /// For a piece, which a file cannot hold, and for a payload without its footer.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            RdbItem::Database(number) => {
                out.push(opcode::DATABASE);
                put_length(out, *number);
            }
            RdbItem::Library(code) => {
                out.push(opcode::FUNCTION);
                put_text(out, code);
            }
            RdbItem::Catalog(encoded) => out.extend(catalog_field(encoded)),
            RdbItem::Key { key, payload, expires_at } => put_item(out, key, payload, *expires_at),
            RdbItem::Piece { .. } => panic!("a file holds whole values"),
        }
    }

    /// Appends the item to `out`, a large key as the pieces that a file read [in pieces](RdbFile::in_pieces) gives.
    ///
    /// # Errors
    /// Fails if the payload is malformed.
    pub fn split_into(self, out: &mut Vec<RdbItem>) -> Result<(), RdbError> {
        let version = match &self {
            RdbItem::Key { payload, .. } if payload.len() > PIECE_ELEMENTS => {
                &payload[payload.len() - FOOTER..]
            }
            _ => {
                out.push(self);
                return Ok(());
            }
        };
        let is_of_valkey = u16::from_le_bytes([version[0], version[1]]) >= VERSION_VALKEY;
        let mut bytes =
            format!("REDIS{:04}", if is_of_valkey { VERSION_VALKEY } else { VERSION_ARRAY }).into_bytes();
        self.encode(&mut bytes);
        drop(self);
        // A checksum of 0 is not verified.
        bytes.extend([opcode::END, 0, 0, 0, 0, 0, 0, 0, 0]);
        let mut file = RdbFile::open(&bytes[..])?.in_pieces(true);
        while let Some(item) = file.next_item()? {
            out.push(item);
        }
        Ok(())
    }
}
