//! Connections for threads of the program: see [`crate::sql::lent`].

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use ringlite_replica::{
    Effect, Input,
    request::{MayWrite, RequestId, SessionId},
};

use super::waiting::Waiter;
use super::{Shard, time_of};
use crate::sql::lent::Lent;

/// Where a connection arrives that was asked for ahead of its use. It is for whoever takes this
/// first: a thread that wants to write, or the shard, which so has it back.
#[derive(Clone)]
pub(crate) struct Offer(Arc<Mutex<Option<flume::Receiver<Lent>>>>);

impl Offer {
    pub(crate) fn new(lent: flume::Receiver<Lent>) -> Self {
        Self(Arc::new(Mutex::new(Some(lent))))
    }

    pub(crate) fn take(&self) -> Option<flume::Receiver<Lent>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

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
            let offer = asker.offer.take().map(|offer| (request.session, offer));
            self.offers.borrow_mut().extend(offer);
        }
    }

    /// Takes back what these sessions have borrowed ahead, unless a thread has taken it.
    pub(super) fn withdraw_offers(&self, of: impl Fn(SessionId) -> bool) {
        let mut offers = self.offers.borrow_mut();
        for (_, offer) in offers.extract_if(.., |(session, _)| of(*session)) {
            drop(offer.take());
        }
    }
}
