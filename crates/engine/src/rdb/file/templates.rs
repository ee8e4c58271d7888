//! Reads the hash templates of an RDB file, and turns the hashes that refer to them into plain ones.

use std::io::Read;

use meridian_command::{
    number::parse_u64,
    rdb::{put_length, put_text},
};

use super::{RdbError, RdbFile, kind};
use crate::rdb::listpack;

impl<R: Read> RdbFile<R> {
    /// Reads a template: its number and its field names.
    pub(super) fn template(&mut self) -> Result<(), RdbError> {
        let id = self.count()?;
        let names = (0..self.count()?).map(|_| self.text()).collect::<Result<_, _>>()?;
        self.templates.insert(id, names);
        Ok(())
    }

    /// Reads a hash that refers to a template, and returns it as a payload without a footer.
    pub(super) fn hash_of_template(&mut self, kind: u8) -> Result<Vec<u8>, RdbError> {
        let (id, values) = if kind == kind::HASH_TEMPLATE_LISTPACK_REF {
            let mut entries = self.listpack()?.into_iter();
            (entries.next().and_then(|id| parse_u64(&id)), entries.collect())
        } else {
            let id = self.count()?;
            let count = self.templates.get(&id).map_or(0, Vec::len);
            (Some(id), (0..count).map(|_| self.text()).collect::<Result<Vec<_>, _>>()?)
        };
        let names = id.and_then(|id| self.templates.get(&id)).filter(|names| names.len() == values.len());
        let names = names.ok_or_else(|| self.unknown("the file has no template for this hash"))?;
        let mut payload = vec![kind::HASH];
        put_length(&mut payload, names.len() as u64);
        for (name, value) in names.iter().zip(&values) {
            put_text(&mut payload, name);
            put_text(&mut payload, value);
        }
        Ok(payload)
    }

    /// Reads past a hash that has the names of its template, as in a payload.
    pub(super) fn hash_with_names(&mut self, kind: u8) -> Result<(), RdbError> {
        let count = if self.count()? == 0 {
            // `text` would leave the string out of the value.
            let start = self.value.len();
            self.skip_text()?;
            let names = crate::rdb::input::Input::new(&self.value[start..]).listpack();
            names.map_err(|_| self.unknown("a listpack is damaged"))?.len() as u64
        } else {
            let count = self.count()?;
            (0..count).try_for_each(|_| self.skip_text()).map(|()| count)?
        };
        let texts = if kind == kind::HASH_TEMPLATE_LISTPACK { 1 } else { count };
        (0..texts).try_for_each(|_| self.skip_text())
    }

    fn listpack(&mut self) -> Result<Vec<Vec<u8>>, RdbError> {
        let pack = self.text()?;
        listpack::entries(&pack, true).map_err(|_| self.unknown("a listpack is damaged"))
    }
}
