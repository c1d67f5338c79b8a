//! Connections for threads of the program: see [`crate::sql::lent`].

use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};

use ringlite_replica::{
    Effect, Input, Result,
    request::{MayWrite, Outcome, Reply, RequestId, SessionId},
};

use super::waiting::{SharedAnswer, Waiter};
use super::{Shard, time_of};
use crate::sql::lent::Lent;

/// A connection that was asked for.
pub(crate) struct Asked {
    pub(crate) lent: flume::Receiver<Lent>,
    /// Why there is none.
    pub(crate) told: flume::Receiver<Result<Reply>>,
    pub(crate) answer: Arc<SharedAnswer>,
}

/// One that was asked for ahead of its use. It is for whoever takes this first: a thread that wants
/// to write, or the shard, which so has it back.
#[derive(Clone)]
pub(crate) struct Offer(Arc<Mutex<Option<Asked>>>);

impl Offer {
    pub(crate) fn new(asked: Asked) -> Self {
        Self(Arc::new(Mutex::new(Some(asked))))
    }

    pub(crate) fn take(&self) -> Option<Asked> {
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
                let offer = self.offer_of(request).map(|offer| (request.session, offer));
                self.offers.borrow_mut().extend(offer);
                Input::Captured { captures }
            }
            Err(mut ran) => {
                // Nobody queues for a turn that he may never want.
                let offer = self.offer_of(request);
                if offer.and_then(|offer| offer.take()).is_some() {
                    ran.outcome = Outcome::Reply(Reply::Done);
                }
                Input::Ran(*ran)
            }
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

    fn offer_of(&self, request: RequestId) -> Option<Offer> {
        match &self.waiters.borrow().get(&request)?.waiter {
            Waiter::Remote(asker) => asker.offer.clone(),
            Waiter::Local(_) => None,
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
