//! Relates a session's positions to the routes of its database, which may change while a command is in flight.

use meridian_router::{Link, RoutingTable};

use crate::{DatabaseState, follower_read::session_token::SessionPositions};

impl SessionPositions {
    /// Whether `table` may choose a follower for this client: it has every move that the client or this process knows of.
    pub(crate) fn accepts_routes(&self, db: &DatabaseState, table: &RoutingTable) -> bool {
        current_version(db, table).is_some_and(|version| version >= self.slot_version())
    }

    /// Records the replies to commands that were planned with `table` for the shard of `link`. They may have been redirected.
    pub(crate) fn note_replies(&mut self, db: &DatabaseState, table: &RoutingTable, link: &Link) {
        // A script may have strayed to any shard.
        let version =
            if table.cross_shard(db.id).has_transactions() { None } else { current_version(db, table) };
        match version {
            Some(version) => self.note_routes(version),
            None => self.note_all_replies(db, table),
        }
        self.advance(link.shard(), link.index());
    }

    /// Assumes that the client has seen every reply for its database that this process has received so far.
    pub(crate) fn note_all_replies(&mut self, db: &DatabaseState, table: &RoutingTable) {
        if let Some(version) = current_version(db, table) {
            for link in table.owners(db.id).map(|link| table.link(link)) {
                self.advance(link.shard(), link.index());
            }
            self.note_routes(version);
        } else {
            let router = &db.process.router;
            for link in router.possible_owners(db.id) {
                self.advance(link.shard(), link.index());
            }
            self.note_routes(router.newest_slot_version(db.id));
        }
    }

    /// Issues a [token](SessionPositions::token) without the shards that the database has left.
    pub(crate) fn issue_token(&mut self, db: &DatabaseState, client: u64) -> Vec<u8> {
        let table = db.process.router.table();
        if let Some(version) = table.complete_slot_version(db.id) {
            self.keep_only(version, table.owners(db.id).map(|link| table.link(link).shard()));
        }
        self.token(db.scope(), client)
    }
}

/// The slot version of `table`, if this process knows of no move that it lacks. Then it has sent no command elsewhere.
fn current_version(db: &DatabaseState, table: &RoutingTable) -> Option<u64> {
    let newest = db.process.router.newest_slot_version(db.id);
    table.complete_slot_version(db.id).filter(|version| *version >= newest)
}
