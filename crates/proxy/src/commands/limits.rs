//! Limits the arguments of the commands that the process answers itself, since no shard's budget meters their work.
//!
//! A tenant's command takes few arguments unless it is listed as linear, so a new command is bounded by default.

use meridian_command::{Args, ProxyCommand, ReplyError, acl::User};
use meridian_topology::DatabaseId;

/// The most arguments of a command whose work or reply may grow faster than its request.
const ARGUMENTS_MAX: usize = 1024;
/// The most rules of a user, and of one ACL SETUSER, with those in selectors. Every process that loads the user compares each
/// rule with the others.
const RULES_MAX: usize = 4096;
/// The most bytes of glob patterns in a command that matches them against every setting or command.
const PATTERN_BYTES_MAX: usize = 1024;

/// Checks the call of a client of `database`.
///
/// # Errors
/// Fails if the call exceeds a limit.
// Inlined, it would cost every command of the shards a larger stack frame.
#[inline(never)]
pub(crate) fn check(command: ProxyCommand, args: &Args<'_>, database: DatabaseId) -> Result<(), ReplyError> {
    check_size(command, args)?;
    if database == DatabaseId::DEFAULT { Ok(()) } else { check_count(command, args) }
}

/// Limits the total argument size of commands that store their arguments or match each of them against a whole table.
fn check_size(command: ProxyCommand, args: &Args<'_>) -> Result<(), ReplyError> {
    use ProxyCommand as C;
    let limit = match command {
        C::ConfigGet | C::CommandList | C::CommandInfo | C::CommandDocs | C::Info | C::LatencyHistogram => {
            16 << 10
        }
        C::Hello
        | C::ClientSetname
        | C::ClientSetinfo
        | C::ClientTracking
        | C::ClientList
        | C::ClientKill
        | C::AclSetuser => 256 << 10,
        _ => return Ok(()),
    };
    // Each word counts 8 extra bytes, which also bounds the number of words.
    if args.iter().map(|word| word.len() + 8).sum::<usize>() > limit {
        let name = command.spec().name.to_ascii_lowercase();
        return Err(ReplyError::from_text(format!(
            "ERR max argument size of '{name}' exceeded. Limit: {limit} bytes"
        )));
    }
    Ok(())
}

fn check_count(command: ProxyCommand, args: &Args<'_>) -> Result<(), ReplyError> {
    use ProxyCommand as C;
    match command {
        // The work of these is proportional to the request.
        C::Subscribe
        | C::Psubscribe
        | C::Ssubscribe
        | C::Unsubscribe
        | C::Punsubscribe
        | C::Sunsubscribe
        | C::PubsubNumsub
        | C::PubsubShardnumsub
        | C::ClientTracking
        | C::Watch
        | C::CommandGetkeys
        | C::CommandGetkeysandflags
        | C::AclDryrun
        | C::AclDeluser
        | C::HotkeysStart
        | C::FtCreate
        | C::FtAlter
        | C::FtSearch
        | C::FtAggregate
        | C::FtHybrid => Ok(()),
        C::AclSetuser => {
            let rules = args.iter().map(|rule| rule.split(|byte| *byte == b' ').count());
            at_most("rules", rules.sum(), RULES_MAX)
        }
        C::ConfigGet | C::CommandList => {
            at_most("arguments", args.len(), ARGUMENTS_MAX)?;
            let patterns = args.iter().filter(|word| word.iter().any(|byte| b"*?[".contains(byte)));
            at_most("bytes of patterns", patterns.map(<[u8]>::len).sum(), PATTERN_BYTES_MAX)
        }
        _ => at_most("arguments", args.len(), ARGUMENTS_MAX),
    }
}

/// Checks the rules of a tenant's user after a change. A user that has too many already may still lose some.
///
/// # Errors
/// Fails if the change adds rules beyond the limit.
pub(super) fn check_user(user: &User, before: Option<&User>) -> Result<(), ReplyError> {
    let rules = |user: &User| user.describe().split(|byte| *byte == b' ').count();
    at_most("rules", rules(user), before.map_or(0, rules).max(RULES_MAX))
}

/// Checks a count of `unit`.
///
/// # Errors
/// Fails if `count` exceeds `limit`.
pub(super) fn at_most(unit: &str, count: usize, limit: usize) -> Result<(), ReplyError> {
    if count <= limit {
        return Ok(());
    }
    Err(ReplyError::from_text(format!("ERR too many {unit}. Limit: {limit}, Actual: {count}")))
}
