//! Requests that a leader holds back during a leadership transfer. They then run if this node is
//! still the leader.

use std::collections::VecDeque;

use ringlite_types::{RequestId, SessionId, SessionOptions};

use super::Members;
use crate::request::Request;

type HeldRequest = (RequestId, SessionOptions, Request);

/// The held requests, in the order of their arrival.
#[derive(Debug, Default)]
pub(crate) struct HeldRequests(VecDeque<HeldRequest>);

impl HeldRequests {
    pub(crate) fn push(&mut self, id: RequestId, options: SessionOptions, request: Request) {
        self.0.push_back((id, options, request));
    }

    pub(crate) fn contains(&self, request: RequestId) -> bool {
        self.0.iter().any(|(id, ..)| *id == request)
    }

    /// Whether a request of this session is held.
    pub(crate) fn has_session(&self, session: SessionId) -> bool {
        self.0.iter().any(|(id, ..)| id.session == session)
    }

    /// Removes and returns the requests of a session that has ended.
    pub(crate) fn remove_session(&mut self, session: SessionId) -> Vec<RequestId> {
        let ids = self.0.iter().map(|(id, ..)| *id);
        let removed = ids.filter(|id| id.session == session).collect();
        self.0.retain(|(id, ..)| id.session != session);
        removed
    }
}

impl Members {
    /// Whether a held request can resume.
    pub(crate) fn can_release_request(&self) -> bool {
        !self.held.0.is_empty() && !self.transfer.is_transferring_leadership()
    }

    /// Takes the next held request, if it can resume.
    pub(crate) fn release_request(&mut self) -> Option<HeldRequest> {
        if self.can_release_request() {
            self.held.0.pop_front()
        } else {
            None
        }
    }
}
