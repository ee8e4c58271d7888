//! The definitions of a database's search indexes.
//!
//! The encoding is empty for an empty catalog. Otherwise it is `version u8`, and for each index `is_json u8 | name |
//! aliases | prefixes | arguments`. A string is `length u32 | bytes`, and a list `count u32 | strings`, in little endian.

use meridian_topology::{Feature, Format};
use sha2::{Digest, Sha256};

use super::DocumentType;
use crate::ReplyError;

const VERSION: u8 = 1;
/// The limit of a database's indexes without [`Feature::LiveSearch`].
const INDEXES_MAX: usize = 256;

/// Identifies a catalog by its contents. Unlike a counter, it cannot stand for two catalogs after a loss of writes.
pub type CatalogStamp = [u8; 16];

/// The definition of one index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexDefinition {
    pub name: Vec<u8>,
    pub aliases: Vec<Vec<u8>>,
    pub document_type: DocumentType,
    /// At least one, which may be empty.
    pub prefixes: Vec<Vec<u8>>,
    /// The arguments of `FT.CREATE` after the name. The engine does not interpret them.
    pub arguments: Vec<Vec<u8>>,
}

impl IndexDefinition {
    /// Whether a key has one of the prefixes, and is no staging key.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix)) && !crate::staging::is_staging_key(key)
    }

    /// Whether every key that it covers begins with one of the `permitted` prefixes.
    pub fn is_within(&self, permitted: &[impl AsRef<[u8]>]) -> bool {
        self.prefixes.iter().all(|own| permitted.iter().any(|prefix| own.starts_with(prefix.as_ref())))
    }

    /// Whether this is its name or one of its aliases.
    pub fn is_called(&self, name: &[u8]) -> bool {
        self.name == name || self.aliases.iter().any(|alias| alias == name)
    }
}

/// The indexes of a database, in the order of their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    indexes: Vec<IndexDefinition>,
}

impl Catalog {
    /// The limit of an index's prefixes, and that of its aliases.
    pub const NAMES_MAX: usize = 64;
    /// The limit of the encoding.
    pub const BYTES_MAX: usize = 1 << 20;

    pub fn indexes(&self) -> &[IndexDefinition] {
        &self.indexes
    }

    /// The position of the index with this name or alias.
    pub fn position(&self, name: &[u8]) -> Option<usize> {
        self.place_of(name).ok().or_else(|| self.indexes.iter().position(|index| index.is_called(name)))
    }

    /// The position of the index with this name, or else where it belongs.
    fn place_of(&self, name: &[u8]) -> Result<usize, usize> {
        self.indexes.binary_search_by(|index| index.name[..].cmp(name))
    }

    /// The index with this name or alias.
    pub fn find(&self, name: &[u8]) -> Option<&IndexDefinition> {
        self.position(name).map(|at| &self.indexes[at])
    }

    /// Removes the index with this name or alias.
    pub fn remove(&mut self, name: &[u8]) -> Option<IndexDefinition> {
        self.position(name).map(|at| self.indexes.remove(at))
    }

    /// Adds an index, or replaces the one of its name. It takes its name and aliases from the aliases of the others, and
    /// loses the aliases that are their names.
    pub fn insert(&mut self, mut index: IndexDefinition) {
        let at =
            self.place_of(&index.name).inspect(|at| _ = self.indexes.remove(*at)).unwrap_or_else(|at| at);
        index.aliases.sort();
        for other in &mut self.indexes {
            index.aliases.retain(|alias| *alias != other.name);
            other.aliases.retain(|alias| *alias != index.name && index.aliases.binary_search(alias).is_err());
        }
        self.indexes.insert(at, index);
    }

    /// # Errors
    /// Names the limit that the catalog exceeds in a cluster of this format.
    pub fn check(&self, format: Format) -> Result<(), ReplyError> {
        let is_crowded =
            |index: &IndexDefinition| index.prefixes.len().max(index.aliases.len()) > Catalog::NAMES_MAX;
        if self.indexes.len() > INDEXES_MAX && !format.has(Feature::LiveSearch) {
            Err(ReplyError::new("ERR A database can have at most 256 indexes"))
        } else if self.indexes.iter().any(is_crowded) {
            Err(ReplyError::new("ERR An index can have at most 64 prefixes and 64 aliases"))
        } else if self.encode().len() > Catalog::BYTES_MAX {
            Err(ReplyError::new("ERR The definitions of a database's indexes can take at most 1 MB"))
        } else {
            Ok(())
        }
    }

    /// The stamp of an encoded catalog.
    pub fn stamp_of(encoded: &[u8]) -> CatalogStamp {
        match encoded {
            [] => CatalogStamp::default(),
            _ => *Sha256::digest(encoded).first_chunk().expect("a digest has 32 bytes"),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let put = |out: &mut Vec<u8>, text: &[u8]| {
            out.extend((text.len() as u32).to_le_bytes());
            out.extend_from_slice(text);
        };
        let mut out = Vec::from_iter(self.indexes.first().map(|_| VERSION));
        for index in &self.indexes {
            out.push(u8::from(index.document_type == DocumentType::Json));
            put(&mut out, &index.name);
            for list in [&index.aliases, &index.prefixes, &index.arguments] {
                out.extend((list.len() as u32).to_le_bytes());
                for text in list.iter() {
                    put(&mut out, text);
                }
            }
        }
        out
    }

    /// `None` if the bytes are malformed, of a later version, or beyond the limits.
    pub fn decode(encoded: &[u8]) -> Option<Catalog> {
        let mut catalog = Catalog::default();
        let mut rest = match encoded {
            [] => return Some(catalog),
            [VERSION, rest @ ..] if encoded.len() <= Catalog::BYTES_MAX => rest,
            _ => return None,
        };
        while let Some(is_json) = rest.split_off_first() {
            catalog.indexes.push(IndexDefinition {
                document_type: *[DocumentType::Hash, DocumentType::Json].get(usize::from(*is_json))?,
                name: take_text(&mut rest)?,
                aliases: take_list(&mut rest)?,
                prefixes: take_list(&mut rest).filter(|prefixes| !prefixes.is_empty())?,
                arguments: take_list(&mut rest)?,
            });
        }
        let is_ordered = catalog.indexes.is_sorted_by(|one, next| one.name < next.name);
        (is_ordered && catalog.check(Format::NEWEST).is_ok()).then_some(catalog)
    }
}

fn take_text(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let length = crate::wire::take_u32(rest)? as usize;
    rest.split_off(..length).map(<[u8]>::to_vec)
}

fn take_list(rest: &mut &[u8]) -> Option<Vec<Vec<u8>>> {
    (0..crate::wire::take_u32(rest)?).map(|_| take_text(rest)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(name: &str, alias: &str) -> IndexDefinition {
        let prefixes = vec![b"doc:".to_vec()];
        IndexDefinition {
            name: name.into(),
            aliases: vec![alias.into()],
            prefixes,
            ..IndexDefinition::default()
        }
    }

    #[test]
    fn a_name_stands_for_one_index_and_survives_the_encoding() {
        let mut catalog = Catalog::default();
        assert!(catalog.encode().is_empty());
        for one in [index("b", "x"), index("a", "x"), index("c", "a")].into_iter() {
            catalog.insert(one);
        }
        assert_eq!(catalog.indexes().iter().map(|one| one.aliases.len()).collect::<Vec<_>>(), [1, 0, 0]);
        let encoded = catalog.encode();
        assert_eq!(Catalog::decode(&encoded), Some(catalog));
        assert_eq!(Catalog::decode(&encoded[..encoded.len() - 1]), None);
    }
}
