//! Applies `FT.CREATE`, `FT.ALTER`, `FT.DROPINDEX` and the commands for aliases to a catalog.

use meridian_command::{
    ProxyCommand, ReplyError,
    search::{Catalog, IndexDefinition},
};
use meridian_topology::{Feature, Format};

use crate::{
    Schema,
    words::{Words, refusal},
};

/// The error for an index that covers keys which the user may not access.
pub const NO_PERMISSION: ReplyError =
    ReplyError::new("NOPERM No permissions to access all keys under the prefixes of the index");

const SKIPPED_KEYS: ReplyError = ReplyError::new(
    "ERR DD would also delete the keys from before the index, which was created with SKIPINITIALSCAN: drop it without DD",
);

/// The definition that `FT.CREATE name arguments…` stores.
///
/// # Errors
/// If the arguments are malformed, or name something unsupported.
pub fn define(name: &[u8], arguments: &[&[u8]]) -> Result<IndexDefinition, ReplyError> {
    let Schema { document_type, prefixes, .. } = Schema::parse(arguments)?;
    let arguments = arguments.iter().map(|word| word.to_vec()).collect();
    Ok(IndexDefinition { name: name.to_vec(), aliases: Vec::new(), document_type, prefixes, arguments })
}

/// The catalog after a command of a user who may write under the `permitted` prefixes, in a cluster of this format.
///
/// # Errors
/// The command's reply.
pub fn apply(
    mut catalog: Catalog,
    command: ProxyCommand,
    args: &[&[u8]],
    permitted: &[Vec<u8>],
    format: Format,
) -> Result<Catalog, ReplyError> {
    use ProxyCommand as C;
    let checked =
        |index: IndexDefinition| Some(index).filter(|index| index.is_within(permitted)).ok_or(NO_PERMISSION);
    let known =
        |index: Option<&IndexDefinition>, error| checked(index.cloned().ok_or(ReplyError::new(error))?);
    let mut words = Words(args);
    let name = words.text("the index")?;
    let found = catalog.find(name);
    match command {
        C::FtCreate if found.is_some() => return Err(ReplyError::new("Index already exists")),
        C::FtCreate => {
            let schema = Schema::parse(words.0)?;
            if schema.is_temporary {
                format
                    .require(Feature::TemporaryIndexes)
                    .map_err(|incomplete| refusal!("ERR {incomplete}"))?;
            }
            catalog.insert(checked(define(name, words.0)?)?);
        }
        C::FtAlter => {
            let mut index = known(found, "Unknown index name")?;
            words.eat("SKIPINITIALSCAN");
            if !words.eat("SCHEMA") || !words.eat("ADD") {
                return Err(ReplyError::new("ALTER must be followed by SCHEMA ADD"));
            }
            // The new words must not pass for options of the last field.
            let added = Schema::parse(&[&[&b"SCHEMA"[..]], words.0].concat())?.fields.len();
            let before = Schema::of(&index)?.fields.len();
            index.arguments.extend(words.0.iter().map(|word| word.to_vec()));
            if Schema::of(&index)?.fields.len() != before + added {
                return Err(ReplyError::SYNTAX);
            }
            catalog.insert(index);
        }
        C::FtDropindex => {
            let index = known(found, "Unknown Index name")?;
            // Some versions of redis-py send an empty word in place of DD.
            let deletes_documents = !words.eat("") && words.eat("DD");
            words.end()?;
            if deletes_documents && Schema::of(&index)?.skips_initial_scan {
                return Err(SKIPPED_KEYS);
            }
            catalog.remove(name);
        }
        C::FtAliasadd | C::FtAliasupdate => {
            let target = words.text("the index")?;
            let index = catalog.find(target).filter(|index| index.name == target);
            let mut index = known(index, "Unknown index name (or name is an alias itself)")?;
            if found.is_some_and(|holder| command == C::FtAliasadd || holder.name == name) {
                return Err(ReplyError::new("Alias already exists"));
            }
            found.cloned().map(checked).transpose()?;
            index.aliases.extend((!index.is_called(name)).then(|| name.to_vec()));
            catalog.insert(index);
        }
        C::FtAliasdel => {
            let mut index = known(found.filter(|index| index.name != name), "Alias does not exist")?;
            index.aliases.retain(|alias| alias != name);
            catalog.insert(index);
        }
        _ => return Err(ReplyError::INTERNAL_MALFORMED),
    }
    catalog.check(format).map(|()| catalog)
}
