//! Lends connections to application threads; see [`crate::sql::borrowed_connection`].

use std::rc::Rc;

use ringlite_replica::{
    Effect, Input,
    request::{MayWrite, RequestId},
};

use super::pending_requests::Waiter;
use super::{Shard, time_of};
use crate::sql::borrowed_connection::Lent;

impl Shard {
    /// Lends a connection to whoever has made a request, if its turn to write has come.
    pub(super) fn lend(self: &Rc<Self>, request: RequestId, may_write: MayWrite) {
        let lent = self
            .sql
            .borrow_mut()
            .lend(request, may_write, &self.give_back);
        let input = match lent {
            Ok((lent, captures)) => {
                self.answer(Input::Left {
                    request,
                    writes: true,
                });
                self.hand_over(request, lent);
                Input::Captured { captures }
            }
            Err(ran) => Input::Ran(*ran),
        };
        self.answer(input);
    }

    /// Takes a connection back that nobody uses.
    pub(super) fn end_idle(&self, idle: Effect) {
        if let Effect::EndIdle {
            session,
            ticks,
            why,
        } = idle
        {
            let time = time_of(ticks);
            let ended = self.sql.borrow_mut().end_idle(session, time, why);
            ended
                .into_iter()
                .for_each(|ran| self.answer(Input::Ran(ran)));
        }
    }

    /// Nobody may want it any more: then it comes back at once, or as soon as its receiver is
    /// dropped, since no sender is left.
    fn hand_over(&self, request: RequestId, lent: Lent) {
        let mut waiters = self.waiters.borrow_mut();
        if let Some(waiting) = waiters.get_mut(&request)
            && let Waiter::Remote(asker) = &mut waiting.waiter
            && let Some(borrower) = asker.borrower.take()
        {
            drop(borrower.send(lent));
        }
    }
}
