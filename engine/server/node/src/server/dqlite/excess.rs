//! Serves a connection beyond the limit on clients. It can only log in, get the status or the
//! leader, and join. An operator then sees what is wrong, other nodes and clients see that this one
//! lives, and a lost node can be replaced.

use std::time::Duration;

use ringlite_protocol::{FailureCode, Request};
use ringlite_runtime::executor::with_timeout;

use super::authentication::UNAUTHENTICATED_BODY_BYTES_MAX;
use super::{ClientConnection, reject};

/// A login, the status and a join.
const REQUESTS_MAX: usize = 3;
/// Such a connection takes one of the few places that are left, so it must not be idle.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(1);
/// Nor may it wait long for a password check.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(5);

impl ClientConnection {
    /// Responds to any other request with `refusal`, and closes the connection.
    pub(super) async fn serve_excess(mut self, refusal: String) -> std::io::Result<()> {
        self.stream.set_write_timeout(Some(REQUEST_TIME_MAX));
        // However that ends, a client that is still there gets the refusal.
        drop(self.serve_operator().await);
        reject(&mut self.stream, FailureCode::Busy, refusal).await
    }

    async fn serve_operator(&mut self) -> std::io::Result<()> {
        self.incoming.set_body_limit(UNAUTHENTICATED_BODY_BYTES_MAX);
        for _ in 0..REQUESTS_MAX {
            let next = (self.incoming).next_request(&self.stream, &self.place, REQUEST_TIME_MAX);
            let request = with_timeout(REQUEST_TIME_MAX, next).await?;
            let Some(request) = request.and_then(Result::ok).filter(is_for_operators) else {
                break;
            };
            if let Some(request) = with_timeout(LOGIN_TIME_MAX, self.admit(request)).await? {
                self.handle(request).await?;
            }
        }
        Ok(())
    }
}

fn is_for_operators(request: &Request) -> bool {
    matches!(
        request,
        Request::LogIn { .. }
            | Request::ActFor { .. }
            | Request::Leader
            | Request::Status
            | Request::StatusWithTotals
            | Request::Join { .. }
            | Request::JoinWith { .. }
    )
}
