//! Reads the scaling decisions of this replica, and proposes those of the meta leader.

use std::sync::Arc;

use meridian_proto::{
    admin::{ListDecisionsRequest, ListDecisionsResponse},
    meta::{self, command::Kind},
};
use meridian_rt::clock::Instant;

use super::{Control, ControlContext, ControlError};
use crate::{plan::View, scale::Scaler};

impl Control {
    /// The splits that are needed and refused now. Only the meta leader knows any.
    pub fn refused_splits(&self) -> Vec<meta::ScalingDecision> {
        self.check_leads().map(|()| self.shared.refused_splits.lock().clone()).unwrap_or_default()
    }

    /// The scaling mode and the decisions that this replica has applied. It needs no leader.
    pub fn decisions(&self, request: &ListDecisionsRequest) -> ListDecisionsResponse {
        let map = Arc::clone(&self.shared.machine.map().borrow());
        let mode = meta::ScalingMode::from(map.scaling.mode).into();
        ListDecisionsResponse {
            mode,
            epoch: map.epoch.0,
            decisions: self.shared.machine.with_decisions(|log| log.list(request)),
        }
    }
}

impl ControlContext {
    /// Takes one step of the scaler. Returns the decision that it has recorded, if any.
    pub(crate) async fn scale(
        &self,
        scaler: &mut Scaler,
        view: &View<'_>,
    ) -> Result<Option<meta::ScalingDecision>, ControlError> {
        let Some(now_ms) = self.time_ms() else { return Ok(None) };
        let kind = {
            let loads = self.loads.lock();
            let now = (Instant::now(), now_ms);
            self.machine
                .with_decisions(|log| scaler.step(view, (&mut self.history.lock(), &*loads), log, now))
        };
        self.shortages.lock().clone_from(&scaler.shortages);
        self.refused_splits.lock().clone_from(&scaler.refused_splits);
        let Some(kind) = kind else { return Ok(None) };
        let is_decision = matches!(kind, Kind::DecideScaling(_));
        match self.propose(kind).await {
            Ok(_) => {
                let latest =
                    ListDecisionsRequest { limit: is_decision.into(), ..ListDecisionsRequest::default() };
                Ok(self.machine.with_decisions(|log| log.list(&latest)).pop())
            }
            // The map has changed meanwhile, and the next step decides again.
            Err(ControlError::Refused(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
