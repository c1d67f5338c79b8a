//! Drives a [`ClientMachine`] with a transport. It performs the machine's actions, and decides
//! nothing itself.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use futures_lite::FutureExt as _;
use futures_lite::future::poll_once;
use ringlite_os::lock;
use ringlite_types::pragmas::Settings;
use ringlite_types::{Reply, Result, Work, WriteIds, WriteTag};

use crate::machine::{
    Action, AfterLoss, Attempted, Call, Carryover, ClientMachine, Delivery, Dispatch, Environment,
    TransactionStatus,
};

/// How requests reach the leader.
#[expect(
    async_fn_in_trait,
    reason = "its callers are generic, so they see `Send`"
)]
pub trait Transport: Environment {
    /// The source of ids for writes, unless they would be of no use.
    fn write_ids(&self) -> Option<&WriteIds>;

    /// Makes one attempt to get a session with this state.
    async fn connect(&mut self, carryover: &Carryover) -> Attempted<()>;

    /// Sends the request when it is first polled. Dropping the future cancels a read, and rolls
    /// back a transaction that the request has begun.
    async fn send(&mut self, request: Outgoing<'_>) -> Delivery;

    /// Waits for `time`, or until leadership changes.
    async fn pause(&self, time: Duration);
}

/// One attempt of a request.
#[derive(Clone, Copy)]
pub struct Outgoing<'a> {
    /// Where it goes.
    pub dispatch: &'a Dispatch,
    /// What it runs.
    pub work: &'a Work,
    /// Its write id, if it may commit.
    pub tag: Option<WriteTag>,
}

/// A machine that any number of threads may use.
pub struct Calls {
    state: Mutex<State>,
    /// Copies of the machine's state, so that reads of this node's copy need no lock.
    transaction: AtomicU8,
    has_settings: AtomicBool,
    has_private_state: AtomicBool,
}

struct State {
    machine: ClientMachine,
    /// By the number of a call. Dropping a sender wakes it.
    waiting: BTreeMap<u64, flume::Sender<()>>,
}

/// An action, and for [`Action::Wait`] the channel that ends it.
type Next = (Action, Option<flume::Receiver<()>>);

/// Abandons a call whose future is dropped.
struct Issued<'a> {
    calls: &'a Calls,
    call: Call,
}

impl Drop for Issued<'_> {
    fn drop(&mut self) {
        if self.call.is_pending() {
            self.calls.with(|machine| machine.abandon(&mut self.call));
        }
    }
}

impl Calls {
    /// A session that starts with these PRAGMAs.
    pub fn new(settings: Settings, after_loss: AfterLoss) -> Self {
        let (machine, waiting) = (ClientMachine::new(settings, after_loss), BTreeMap::new());
        Self {
            state: Mutex::new(State { machine, waiting }),
            transaction: AtomicU8::new(TransactionStatus::None as u8),
            has_settings: AtomicBool::new(settings != Settings::NONE),
            has_private_state: AtomicBool::new(false),
        }
    }

    /// Uses the machine, and wakes the calls that can then continue.
    pub fn with<T>(&self, change: impl FnOnce(&mut ClientMachine) -> T) -> T {
        self.with_state(|state| change(&mut state.machine))
    }

    fn with_state<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = lock(&self.state);
        let result = change(&mut state);
        let State { machine, waiting } = &mut *state;
        (self.transaction).store(machine.transaction() as u8, Ordering::Release);
        (self.has_settings).store(*machine.settings() != Settings::NONE, Ordering::Release);
        (self.has_private_state).store(machine.has_private_state(), Ordering::Release);
        let woken = machine.take_woken().into_iter();
        let woken = Vec::from_iter(woken.filter_map(|number| waiting.remove(&number)));
        drop(state);
        drop(woken);
        result
    }

    /// The PRAGMAs that its calls have set.
    pub fn settings(&self) -> Settings {
        if self.has_settings.load(Ordering::Acquire) {
            *lock(&self.state).machine.settings()
        } else {
            Settings::NONE
        }
    }

    /// Continues from the state of `other`, whose session this one replaces.
    pub fn succeed(&self, other: &Self) {
        other.with(|other| self.with(|machine| machine.succeed(other)));
    }

    /// See [`ClientMachine::has_private_state`].
    pub fn has_private_state(&self) -> bool {
        self.has_private_state.load(Ordering::Acquire)
    }

    /// Starts again with only the PRAGMAs. No call is sent until `end_session` has returned.
    pub fn reset(&self, end_session: impl FnOnce()) {
        self.with(|machine| {
            machine.reset();
            end_session();
        });
    }

    /// See [`ClientMachine::settings_for_transaction`].
    pub fn settings_for_transaction(&self) -> Settings {
        if self.has_settings.load(Ordering::Acquire) {
            self.with(ClientMachine::settings_for_transaction)
        } else {
            Settings::NONE
        }
    }

    /// The transaction, as the caller has seen it.
    pub fn transaction(&self) -> TransactionStatus {
        use TransactionStatus::{Aborted, Beginning, Ending, None, Open};
        let stored = self.transaction.load(Ordering::Acquire);
        let mut all = [Beginning, Open, Ending, Aborted].into_iter();
        all.find(|status| *status as u8 == stored).unwrap_or(None)
    }

    /// Whether the caller has a transaction to end. If it has left during its `COMMIT`, only the
    /// transport knows.
    pub fn in_transaction(&self, is_reported_open: impl FnOnce() -> bool) -> bool {
        match self.transaction() {
            TransactionStatus::None | TransactionStatus::Beginning => false,
            TransactionStatus::Ending => is_reported_open(),
            TransactionStatus::Open | TransactionStatus::Aborted => true,
        }
    }

    /// Whether calls fail because their transaction has been lost.
    pub fn is_aborted(&self) -> bool {
        self.transaction() == TransactionStatus::Aborted
    }

    /// Makes calls fail after a loss, up to the transaction's `ROLLBACK` or `COMMIT`. `is_lost`:
    /// from now on, because the session replaces one that had a transaction.
    pub fn fail_until_end(&self, is_lost: bool) {
        self.with(|machine| {
            machine.set_after_loss(AfterLoss::FailUntilEnd);
            if is_lost {
                machine.lose_transaction();
            }
        });
    }

    /// Runs a call of `work` until it has a result.
    pub async fn run<T: Transport>(
        &self,
        transport: &mut T,
        work: &Work,
        call: Call,
    ) -> Result<Reply> {
        let mut issued = Issued { calls: self, call };
        let call = &mut issued.call;
        let mut next = self.next(transport, call, ClientMachine::issue);
        loop {
            next = match next {
                (Action::Return(result), _) => return result,
                (Action::Send(dispatch), _) => {
                    let delivery = self.send(transport, work, call, &dispatch).await;
                    self.next(transport, call, |machine, call| {
                        machine.delivered(call, dispatch.to, delivery);
                    })
                }
                (Action::Connect, _) => {
                    let carryover = self.with(|machine| machine.carryover());
                    let connected = Box::pin(transport.connect(&carryover)).await;
                    self.next(transport, call, |machine, call| {
                        machine.connected(call, connected);
                    })
                }
                (Action::Pause(time) | Action::Wait(time), woken) => {
                    let woken = async {
                        match woken {
                            Some(woken) => woken.recv_async().await.unwrap_or(()),
                            None => std::future::pending().await,
                        }
                    };
                    Box::pin(woken.or(transport.pause(time))).await;
                    self.next(transport, call, |_, _| {})
                }
            };
        }
    }

    /// Reports the result of the last action, and gets the next one.
    fn next<T: Transport>(
        &self,
        transport: &mut T,
        call: &mut Call,
        report: impl FnOnce(&mut ClientMachine, &mut Call),
    ) -> Next {
        self.with_state(|State { machine, waiting }| {
            report(machine, call);
            let action = machine.next(call, transport);
            let woken = matches!(action, Action::Wait(_)).then(|| {
                let (wakes, woken) = flume::bounded(0);
                waiting.insert(call.number(), wakes);
                woken
            });
            (action, woken)
        })
    }

    async fn send<T: Transport>(
        &self,
        transport: &mut T,
        work: &Work,
        call: &mut Call,
        dispatch: &Dispatch,
    ) -> Delivery {
        let request = Outgoing {
            dispatch,
            work: dispatch.instead.as_ref().unwrap_or(work),
            tag: call.tag(dispatch, transport.write_ids()),
        };
        let mut delivery = pin!(transport.send(request));
        if call.is_ordered() {
            if let Some(delivery) = poll_once(&mut delivery).await {
                return delivery;
            }
            self.with(|machine| machine.sent(call, dispatch.to));
        }
        delivery.await
    }
}
