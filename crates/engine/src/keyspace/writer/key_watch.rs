//! Implements the writer's support for WATCH, for blocking commands, and for SWAPDB, which affects both.

use meridian_command::{Args, ReplyError, ReplyWriter};
use meridian_topology::{DatabaseId, Feature};

use super::{Key, Keyspace, StoreContext, Writer};
use crate::{
    budget::tally,
    effect::{Effect, KeyAt},
    family::Outcome,
    key_watch::{Block, KeySet, KeyWatch, Origin, Waiters},
    keyspace::{KeyName, Placing, SlotKeys, Visited},
    slot_move::Change,
};

impl Writer<'_> {
    /// Blocks the client of a command that found nothing, or writes the empty reply where blocking is not allowed.
    ///
    /// The handler must return this result, and any change that it has made must be idempotent: when a key is ready,
    /// it is called again with the same arguments (or with `block.retry`).
    pub(crate) fn block(&mut self, reply: &mut ReplyWriter<'_>, block: Block<'_>) -> Outcome {
        let waiters = &mut self.shared.key_watch.waiters;
        if let Some(origin) = waiters.may_park {
            tally::charge(block.price(waiters.waits(origin)));
            waiters.parking = Some(block.into());
        } else {
            block.empty.write(reply);
        }
        Ok(())
    }

    /// Checks that the database's blocked commands have room for the current one, should it block.
    ///
    /// # Errors
    /// Fails if they would exceed the memory limit of a command.
    pub(crate) fn admit_waiter(&self, args: Args<'_>) -> Outcome {
        let waiters = &self.shared.key_watch.waiters;
        let is_new = waiters.may_park.is_some_and(|origin| !waiters.waits(origin));
        let limit = self.meter.limits().memory;
        let is_over =
            || waiters.bytes_of(self.database.id).saturating_add(Waiters::bytes_at_most(args)) > limit;
        if self.meter.format().has(Feature::MeteredData) && is_new && is_over() {
            return Err(ReplyError::too_much_blocked(limit));
        }
        Ok(())
    }

    /// Whether the current command must block without taking anything. A command that a proxy has resent goes back to its
    /// place in the queue first, because clients with lower ranks may be waiting, or still on their way.
    pub(crate) fn must_queue(&self) -> bool {
        self.shared.key_watch.waiters.is_resent() && self.format().has(Feature::ClaimedWaiters)
    }

    /// The watched keys and blocked clients.
    pub(crate) fn key_watch(&mut self) -> &mut KeyWatch {
        &mut self.shared.key_watch
    }

    /// Runs a closure with blocking disabled, for EXEC and scripts.
    pub(crate) fn without_blocking<R>(&mut self, run: impl FnOnce(&mut Self) -> R) -> R {
        let may_park = self.shared.key_watch.waiters.may_park.take();
        let result = run(self);
        self.shared.key_watch.waiters.may_park = may_park;
        result
    }

    /// Publishes a message once the entry is applied, after the entry's earlier effects.
    pub(crate) fn publish(&mut self, shard: bool, channel: &[u8], payload: &[u8]) {
        self.shared.effects.add(Effect::Published {
            database: DatabaseId(self.database.id),
            shard,
            channel: channel.into(),
            payload: payload.into(),
        });
    }

    /// Attributes the following effects to this command.
    pub(crate) fn done_by(&mut self, origin: Origin) {
        let Origin { session, sequence } = origin;
        self.shared.effects.push(|| Effect::By { session, sequence });
    }

    /// Whether the keys that scripts read are reported, for client tracking.
    pub(crate) fn tells_reads(&self) -> bool {
        self.shared.effects.is_wanted()
    }

    /// Reports keys that a script has read.
    pub(crate) fn read_by_script<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        let database = DatabaseId(self.database.id);
        let db_index = self.db_index;
        for key in keys {
            self.shared.effects.push(|| Effect::Read(KeyAt { database, db_index, key: key.into() }));
        }
    }

    /// The id of the writer's database.
    pub(crate) fn database(&self) -> u32 {
        self.database.id
    }

    /// The type of a key's value, without recording an access.
    pub(crate) fn type_of(&mut self, key: Key<'_>) -> Option<&'static str> {
        let position = self.position(key)?;
        let table = self.database.keyspace(self.db_index)?.table(key.place.slot)?;
        Some(table.at(position).value().type_name())
    }

    /// Exchanges the keys of two numbered databases.
    pub(crate) fn swap(&mut self, one: u8, other: u8) {
        if one == other {
            return;
        }
        tally::commit();
        self.record_swap([one, other]);
        if self.try_swap(one, other) {
            return;
        }
        self.shared.versions.note_all();
        let id = self.database.id;
        let kept = [one, other].map(|db_index| self.database.keyspaces[usize::from(db_index)].take());
        self.shared.expiries.iter_mut().for_each(|index| index.swap(id, one, other));
        let contents = kept.iter().flatten().map(|keyspace| &**keyspace);
        let contents: Vec<&Keyspace> = contents.filter(|keyspace| keyspace.keys() > 0).collect();
        for db_index in [one, other] {
            self.database.ownership.note(|| Change::Space { db_index });
            self.database.ownership.begin_again(db_index);
            self.shared.catalogs.mark_all(id, db_index);
            self.shared.touch_contents(id, db_index, &contents);
        }
        self.shared.walks.swapped(id, one, other);
        for (keyspace, db_index) in kept.into_iter().zip([other, one]) {
            self.database.keyspaces[usize::from(db_index)] = keyspace;
            // Any key may have a different value now, so report a flush.
            self.shared.effects.push(|| Effect::Flushed { database: DatabaseId(id), db_index });
        }
    }
}

impl StoreContext {
    /// Notifies the watchers and blocked clients of a numbered database whose keys exist in any of `contents`.
    pub(super) fn touch_contents(&mut self, database: u32, db_index: u8, contents: &[&Keyspace]) {
        self.key_watch.touched_all(
            database,
            db_index,
            &Contents { placing: &self.placing, keyspaces: contents },
        );
    }
}

/// The keys of a flushed or swapped numbered database.
pub(super) struct Contents<'a> {
    pub(super) placing: &'a Placing,
    pub(super) keyspaces: &'a [&'a Keyspace],
}

impl KeySet for Contents<'_> {
    fn count(&self) -> usize {
        self.keyspaces.iter().map(|keyspace| keyspace.keys()).sum()
    }

    fn contains(&self, key: &[u8]) -> bool {
        tally::charge(Placing::price(key));
        let place = self.placing.of(key);
        self.keyspaces.iter().any(|keyspace| keyspace.dues_of(place, key).is_some())
    }

    fn keys(&self) -> impl Iterator<Item = KeyName<'_>> {
        let slots = self.keyspaces.iter().flat_map(|keyspace| keyspace.slots());
        slots.flat_map(SlotKeys::iter).map(Visited::into_name)
    }
}
