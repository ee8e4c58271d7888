//! An ACL user: its passwords, flags and permissions.

use std::collections::BTreeSet;

use sha2::{Digest as _, Sha256};

use super::{
    AclDenial, Denial, RuleError,
    rules::has_space,
    selector::{CallOrigin, KeyAccess, Keys, Selector},
};
use crate::{Command, Steps};

/// The length of a password hash in hexadecimal digits.
const HASH_DIGITS: usize = 64;

/// The prefix of the rule that sets a user's read consistency level.
const READS: &[u8] = b"reads=";

/// A user and its rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    enabled: bool,
    no_password: bool,
    /// Whether RESTORE should deeply validate this user's payloads. Payloads are always validated, so the flag is only
    /// stored.
    sanitize: bool,
    /// SHA-256 hashes in hexadecimal.
    passwords: Vec<String>,
    /// The name of the user's read consistency level, which this crate does not interpret.
    reads: Option<String>,
    root: Selector,
    selectors: Vec<Selector>,
}

/// A user without rules is disabled, and has no password and no permissions.
impl Default for User {
    fn default() -> User {
        User {
            enabled: false,
            no_password: false,
            sanitize: true,
            passwords: Vec::new(),
            reads: None,
            root: Selector::default(),
            selectors: Vec::new(),
        }
    }
}

/// The stored form of a password: its SHA-256 hash in hexadecimal.
pub fn password_hash(password: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha256::digest(password))
}

/// Whether `name` is a valid user name: it has no whitespace and no NUL byte.
pub fn is_word(name: &[u8]) -> bool {
    !has_space(name)
}

impl User {
    /// The prefixes under which a call without keys may access every key, for a search index.
    pub fn permitted_prefixes(&self, command: Command, words: &[&[u8]], name: usize) -> Vec<Vec<u8>> {
        let access = if command.spec().is_write() { KeyAccess::WRITE } else { KeyAccess::READ };
        let mut keys = Keys::new(CallOrigin::Client);
        let mut steps = Steps::for_call(words.len());
        let selectors = std::iter::once(self.root()).chain(self.selectors());
        let permitting =
            selectors.filter(|one| one.check(command, words, name, &mut keys, &mut steps).is_ok());
        permitting.flat_map(|selector| selector.prefixes(access)).collect()
    }

    /// A user without rules. `all_channels` is the value of `acl-pubsub-default`.
    pub fn new(all_channels: bool) -> User {
        let mut user = User::default();
        user.root.all_channels = all_channels;
        user
    }

    /// The initial `default` user, which has all permissions. It needs no password unless `password` is given.
    pub fn all_powerful(password: Option<&[u8]>) -> User {
        let mut user = User { enabled: true, ..User::default() };
        for rule in [&b"~*"[..], b"&*", b"+@all"] {
            user.root.set(rule).expect("a rule");
        }
        user.set_password(password);
        user
    }

    /// Replaces all passwords with `password`. With `None`, any password is accepted (`nopass`).
    pub fn set_password(&mut self, password: Option<&[u8]>) {
        self.passwords = password.map(password_hash).into_iter().collect();
        self.no_password = password.is_none();
    }

    /// Applies all rules or none. A selector may span several arguments. `all_channels` is the value of
    /// `acl-pubsub-default`.
    ///
    /// # Errors
    /// Returns Redis' message, which names the invalid rule and the reason.
    pub fn set_all(&mut self, rules: &[&[u8]], all_channels: bool) -> Result<(), Vec<u8>> {
        let mut changed = self.clone();
        for rule in whole_selectors(rules)? {
            changed.set(&rule, all_channels).map_err(|error| {
                [b"Error in ACL SETUSER modifier '", rule.as_slice(), b"': ", error.text().as_bytes()]
                    .concat()
            })?;
        }
        changed.selectors.iter_mut().chain([&mut changed.root]).for_each(Selector::normalize_keys);
        *self = changed;
        Ok(())
    }

    /// Applies one rule.
    ///
    /// # Errors
    /// Fails if the rule is invalid.
    pub fn set(&mut self, rule: &[u8], all_channels: bool) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.enabled = true,
            b"off" => self.enabled = false,
            b"skip-sanitize-payload" => self.sanitize = false,
            b"sanitize-payload" => self.sanitize = true,
            b"nopass" => self.set_password(None),
            b"resetpass" => {
                self.passwords.clear();
                self.no_password = false;
            }
            b"clearselectors" => self.selectors.clear(),
            b"reset" => *self = User::new(all_channels),
            word if word.starts_with(READS) => {
                let level = std::str::from_utf8(&word[READS.len()..]).map_err(|_| RuleError::Syntax)?;
                if has_space(level.as_bytes()) {
                    return Err(RuleError::Syntax);
                }
                self.reads = (!level.is_empty()).then(|| level.to_owned());
            }
            _ => match rule {
                [b'>', password @ ..] => self.add_hash(password_hash(password)),
                [b'#', hash @ ..] => self.add_hash(checked_hash(hash)?),
                [b'<', password @ ..] => self.remove_hash(&password_hash(password))?,
                [b'!', hash @ ..] => self.remove_hash(&checked_hash(hash)?)?,
                [b'(', inner @ .., b')'] => {
                    let mut selector = Selector::default();
                    words(inner).try_for_each(|rule| selector.set(rule))?;
                    self.selectors.push(selector);
                }
                _ => self.root.set(rule)?,
            },
        }
        Ok(())
    }

    fn add_hash(&mut self, hash: String) {
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
        self.no_password = false;
    }

    fn remove_hash(&mut self, hash: &str) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|known| known == hash).ok_or(RuleError::NoSuchPassword)?;
        self.passwords.remove(at);
        Ok(())
    }

    /// The `flags` field of `ACL GETUSER`.
    pub fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.enabled { "on" } else { "off" }];
        if self.no_password {
            flags.push("nopass");
        }
        flags.push(if self.sanitize { "sanitize-payload" } else { "skip-sanitize-payload" });
        flags
    }

    /// The hashes of the passwords.
    pub fn passwords(&self) -> &[String] {
        &self.passwords
    }

    /// The level of the rule `reads=LEVEL`, if the user has one.
    pub fn reads(&self) -> Option<&str> {
        self.reads.as_deref()
    }

    /// The root selector: the permissions outside parentheses.
    pub fn root(&self) -> &Selector {
        &self.root
    }

    /// The additional selectors, which are written in parentheses.
    pub fn selectors(&self) -> &[Selector] {
        &self.selectors
    }

    /// The rules from which [`User::of_rules`] rebuilds this user. A selector in parentheses is a single rule.
    pub fn rules(&self) -> Vec<Vec<u8>> {
        let flags = self.flags().into_iter().map(|flag| flag.as_bytes().to_vec());
        let hashes = self.passwords.iter().map(|hash| format!("#{hash}").into_bytes());
        let selectors = self.selectors.iter().map(|selector| [b"(", &selector.describe()[..], b")"].concat());
        let reads = self.reads.iter().map(|level| [READS, level.as_bytes()].concat());
        flags.chain(hashes).chain(reads).chain(self.root.rules()).chain(selectors).collect()
    }

    /// All rules, as `ACL LIST` shows them.
    pub fn describe(&self) -> Vec<u8> {
        self.rules().join(&b' ')
    }

    /// Rebuilds a user from its [`User::rules`], which another version may have written. Unknown commands are ignored.
    /// A rule that denies an unknown category denies all commands.
    ///
    /// # Errors
    /// Fails if this version does not know the kind of a rule.
    pub fn of_rules<'a>(rules: impl Iterator<Item = &'a [u8]>) -> Result<User, RuleError> {
        let mut user = User::default();
        for rule in rules {
            match rule {
                [b'(', inner @ .., b')'] => {
                    let mut selector = Selector::default();
                    for rule in words(inner) {
                        selector.set_kept(rule)?;
                    }
                    user.selectors.push(selector);
                }
                _ => match user.set(rule, false) {
                    Err(RuleError::Unknown | RuleError::KeysAfterAll) => user.root.set_kept(rule)?,
                    taken => taken?,
                },
            }
        }
        Ok(user)
    }

    /// Whether the user is enabled and needs no password.
    pub fn needs_no_password(&self) -> bool {
        self.enabled && self.no_password
    }

    /// Whether the user has `nopass`, so that any password is accepted.
    pub fn takes_any_password(&self) -> bool {
        self.no_password
    }

    /// Whether `password` authenticates this user. The hashes are compared in constant time.
    pub fn admits(&self, password: &[u8]) -> bool {
        if !self.enabled {
            return false;
        }
        let given = password_hash(password);
        let same = |known: &String| {
            let pairs = known.bytes().zip(given.bytes());
            known.len() == given.len() && pairs.fold(0, |sum, (one, other)| sum | (one ^ other)) == 0
        };
        self.no_password || self.passwords.iter().fold(false, |found, known| found | same(known))
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Whether the user may use all commands, keys and channels.
    pub fn is_unrestricted(&self) -> bool {
        self.all_selectors().any(Selector::is_unrestricted)
    }

    /// Checks that a call is permitted. `name` is the number of leading `words` that form the command name.
    ///
    /// # Errors
    /// Returns the part of the call that is denied.
    pub fn check(&self, command: Command, words: &[&[u8]], name: usize) -> Result<(), Denial> {
        check(
            self.all_selectors(),
            command,
            words,
            name,
            CallOrigin::Client,
            &mut Steps::for_call(words.len()),
        )
    }

    /// Repeats [`User::check`] and [`User::reads_all_keys`] for a call that was admitted under other rules.
    ///
    /// # Errors
    /// Returns the part of the call that is denied, also if the steps run out.
    pub fn recheck(
        &self,
        command: Command,
        words: &[&[u8]],
        name: usize,
        steps: &mut Steps,
    ) -> Result<(), Denial> {
        check(self.all_selectors(), command, words, name, CallOrigin::Client, steps)?;
        if command.spec().pattern_option(words).is_some()
            && !reads_all_keys(self.all_selectors(), command, words, name, steps)
        {
            return Err(Denial { reason: AclDenial::Key, at: name });
        }
        Ok(())
    }

    /// Whether a check may match patterns, and so take milliseconds.
    pub fn has_patterns(&self) -> bool {
        self.all_selectors().any(|selector| !selector.keys.is_empty() || !selector.channels.is_empty())
    }

    /// Whether the call may read keys that it does not name (BY and GET of SORT).
    pub fn reads_all_keys(&self, command: Command, words: &[&[u8]], name: usize) -> bool {
        reads_all_keys(self.all_selectors(), command, words, name, &mut Steps::for_call(words.len()))
    }

    /// Whether replacing this user's rules with those of `next` may revoke access to a channel.
    pub fn narrows_channels(&self, next: &User) -> bool {
        let has_all = |user: &User| user.all_selectors().any(|selector| selector.all_channels);
        let kept: BTreeSet<_> = next.all_selectors().flat_map(|selector| &selector.channels).collect();
        let has = |channel: &Vec<u8>| kept.contains(channel);
        !has_all(next)
            && (has_all(self) || !self.all_selectors().flat_map(|selector| &selector.channels).all(has))
    }

    /// Whether a client of this user may stay subscribed to a channel or pattern. False if the steps run out.
    pub fn permits_channel(&self, channel: &[u8], is_pattern: bool, steps: &mut Steps) -> bool {
        !steps.is_exhausted()
            && self.all_selectors().any(|selector| selector.permits_channel(channel, is_pattern, steps))
    }
}

/// Checks that one of the selectors permits a call. The call is denied if pattern matching runs out of steps.
pub(super) fn check<'a>(
    selectors: impl Iterator<Item = &'a Selector>,
    command: Command,
    words: &[&[u8]],
    name: usize,
    caller: CallOrigin,
    steps: &mut Steps,
) -> Result<(), Denial> {
    let mut keys = Keys::new(caller);
    let mut strongest = Denial { reason: AclDenial::Command, at: 0 };
    for selector in selectors {
        match selector.check(command, words, name, &mut keys, steps) {
            Ok(()) => return Ok(()),
            Err(denial) if steps.is_exhausted() => return Err(denial),
            Err(denial) => strongest = strongest.max(denial),
        }
    }
    Err(strongest)
}

/// Whether a single selector permits both the call and reading all keys.
pub(super) fn reads_all_keys<'a>(
    selectors: impl Iterator<Item = &'a Selector>,
    command: Command,
    words: &[&[u8]],
    name: usize,
    steps: &mut Steps,
) -> bool {
    let mut keys = Keys::new(CallOrigin::Client);
    let mut selectors = selectors;
    selectors.any(|selector| {
        selector.reads_all_keys() && selector.check(command, words, name, &mut keys, steps).is_ok()
    })
}

fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}

fn checked_hash(hash: &[u8]) -> Result<String, RuleError> {
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    match std::str::from_utf8(hash) {
        Ok(text) if hash.len() == HASH_DIGITS && hash.iter().all(is_digit) => Ok(text.to_owned()),
        _ => Err(RuleError::Hash),
    }
}

/// Joins each selector that spans several arguments into one rule.
fn whole_selectors(rules: &[&[u8]]) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let mut whole: Vec<Vec<u8>> = Vec::new();
    let mut open: Option<(&[u8], Vec<u8>)> = None;
    for rule in rules {
        match &mut open {
            None if rule.starts_with(b"(") && !rule.ends_with(b")") => open = Some((rule, rule.to_vec())),
            None => whole.push(rule.to_vec()),
            Some((_, selector)) => {
                selector.push(b' ');
                selector.extend_from_slice(rule);
                if rule.ends_with(b")") {
                    whole.extend(open.take().map(|(_, selector)| selector));
                }
            }
        }
    }
    match open {
        Some((first, _)) => {
            Err([b"Unmatched parenthesis in acl selector starting at '", first, b"'."].concat())
        }
        None => Ok(whole),
    }
}

#[cfg(test)]
mod tests;
