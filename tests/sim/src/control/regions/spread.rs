//! Spreads the database over shards while clients keep working: with pipelines for an even seed, and with messages for an odd one.

use std::{io, sync::Arc};

use futures_util::future::{LocalBoxFuture, try_join_all};
use meridian_router::Router;
use meridian_topology::{DatabaseChange, NodeId};
use tokio_util::sync::CancellationToken;

use super::{DATABASE, HOME, check, leaders, messages, pipelines, placement, run_on, until};
use crate::{control::world::World, invariants::Violation};

/// Clients that run until they are told to end, each with a result.
pub(super) struct Clients<'w, T> {
    world: &'w World,
    end: CancellationToken,
    results: Vec<LocalBoxFuture<'static, Result<T, Violation>>>,
}

impl<'w, T: Send + 'static> Clients<'w, T> {
    pub(super) fn new(world: &'w World) -> Clients<'w, T> {
        Clients { world, end: CancellationToken::new(), results: Vec::new() }
    }

    pub(super) fn start<F>(&mut self, host: NodeId, client: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = io::Result<T>> + Send + 'static,
    {
        self.results.push(Box::pin(run_on(self.world, host, client(self.end.clone()))));
    }

    /// Ends the clients after `events`, or at the first violation.
    pub(super) async fn run_during(
        self,
        events: impl Future<Output = Result<(), Violation>>,
    ) -> Result<Vec<T>, Violation> {
        let events = async { Box::pin(events).await.map(|()| self.end.cancel()) };
        Ok(tokio::try_join!(events, try_join_all(self.results))?.1)
    }
}

/// Gives the database this many shards, and waits until they have their slots.
pub(super) async fn reshard(world: &World, router: &Router, spread: u32) -> Result<(), Violation> {
    let change = DatabaseChange::SetPlacement { name: DATABASE.to_owned(), placement: placement(), spread };
    let changed = router.admin().change_database(change).await;
    check("the spread is changed", changed.is_ok(), format!("{changed:?}"))?;
    until("the resharding ends", || {
        let map = router.map();
        let shards = map.database_named(DATABASE).map(|(_, database)| database.slots.shards().len());
        shards == Some(spread as usize) && meridian_meta::plan::is_converged(&map)
    })
    .await?;
    world.note(format!("the database has {spread} shards"));
    Ok(())
}

pub(super) async fn work(world: &World, router: &Arc<Router>) -> Result<(), Violation> {
    reshard(world, router, 1).await?;
    until("the leader is at home", || leaders(world) == [HOME]).await?;
    if world.scenario.seed.is_multiple_of(2) {
        pipelines::keep_finishing(world, router).await
    } else {
        messages::keep_their_order(world, router).await
    }
}
