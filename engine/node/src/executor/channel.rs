//! A channel from any thread to the tasks of an executor.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::take_turns;

/// The receiver has gone: nobody takes anything any more.
#[derive(Debug)]
pub struct Closed;

/// Hands things over, from any thread. Clones are to the same receiver.
pub struct Sender<T> {
    sender: flume::Sender<T>,
    is_closed: Arc<AtomicBool>,
}

/// Takes things on an executor. When it is dropped, those that wait are dropped too.
pub struct Receiver<T> {
    receiver: flume::Receiver<T>,
    is_closed: Arc<AtomicBool>,
}

/// Makes a channel without a bound.
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = flume::unbounded();
    let is_closed = Arc::new(AtomicBool::new(false));
    let receiver = Receiver {
        receiver,
        is_closed: Arc::clone(&is_closed),
    };
    (Sender { sender, is_closed }, receiver)
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self {
            sender: self.sender.clone(),
            is_closed: Arc::clone(&self.is_closed),
        }
    }
}

impl<T> Sender<T> {
    /// Hands something over. On success it is taken, or dropped: an answer to it may be waited for
    /// without a limit.
    ///
    /// What is sent while the receiver goes away can stay in the channel, whose senders keep it
    /// alive: nobody would ever drop it. So the receiver first says that it has gone and then
    /// empties the channel, and the sender looks for that after it has sent: one of the two finds
    /// the other.
    pub fn send(&self, thing: T) -> Result<(), Closed> {
        self.sender.send(thing).map_err(|_| Closed)?;
        if self.is_closed() {
            return Err(Closed);
        }
        Ok(())
    }

    /// Whether the receiver has gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }
}

impl<T> Receiver<T> {
    /// The next thing; `None` if nobody can send any more.
    pub async fn recv(&self) -> Option<T> {
        // Some threads may always have another one.
        poll_fn(|context| take_turns(context)).await;
        self.receiver.recv_async().await.ok()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        drop(self.receiver.drain());
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;
    use crate::executor;

    #[test]
    fn a_channel_that_is_never_empty_lets_other_tasks_go_on() {
        const THINGS: usize = 10_000;
        let (sender, receiver) = channel();
        for thing in 0..THINGS {
            sender.send(thing).unwrap();
        }
        let taken = executor::run_here(async move {
            let taken = Rc::new(Cell::new(0));
            let count = Rc::clone(&taken);
            let takes = executor::spawn(async move {
                while receiver.recv().await.is_some() {
                    count.set(count.get() + 1);
                }
            });
            futures_lite::future::yield_now().await;
            drop(takes);
            taken.get()
        });
        assert!((1..THINGS).contains(&taken), "{taken}");
    }

    #[test]
    fn a_question_that_nobody_takes_any_more_lets_its_asker_go() {
        let (sender, receiver) = channel();
        let (reply, answer) = flume::bounded::<()>(1);
        sender.send(reply).unwrap();
        drop(receiver);
        assert!(answer.recv().is_err());
        let (reply, _answer) = flume::bounded(1);
        assert!(sender.send(reply).is_err());
    }
}
