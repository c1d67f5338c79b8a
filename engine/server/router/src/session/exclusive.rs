//! A node's session for one asynchronous caller, such as a connection of sqlx.

use ringlite_session::{Calls, ExclusiveSession, Replying, Scope};
use ringlite_types::pragmas::Settings;
use ringlite_types::{SessionOptions, Work};

use super::NodeSession;
use super::transport::ViaNode;
use crate::mode::Mode;

impl ExclusiveSession for NodeSession {
    fn calls(&self) -> &Calls {
        &self.calls
    }

    fn scope(&self) -> &Scope {
        &self.scope
    }

    fn fork_boxed(&self, options: SessionOptions, settings: Settings) -> Box<dyn ExclusiveSession> {
        Box::new(self.derive(options, settings, &[]))
    }

    fn call(&self, work: Work) -> Replying<'_> {
        Box::pin(self.run(work, Mode::Async))
    }

    fn interrupt(&self) {
        self.interrupt_handle().interrupt();
    }

    fn in_transaction(&self) -> bool {
        (self.calls).in_transaction(|| self.local.in_transaction() || self.remote.in_transaction())
    }

    fn is_lost(&self) -> bool {
        let mut node = ViaNode {
            session: self,
            mode: Mode::Async,
        };
        (self.calls).with(|machine| machine.has_lost_session(&mut node))
    }
}
