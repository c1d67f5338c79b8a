//! A channel from any thread to the tasks of an executor.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::consume_budget;

/// The receiver has been dropped.
#[derive(Debug)]
pub struct Closed;

/// The sending end, for any thread.
pub struct Sender<T> {
    sender: flume::Sender<T>,
    queue: Arc<Queue<T>>,
}

/// The receiving end. Dropping it drops all queued messages.
pub struct Receiver<T>(Arc<Queue<T>>);

struct Queue<T> {
    receiver: flume::Receiver<T>,
    is_closed: AtomicBool,
}

/// Creates an unbounded channel.
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, receiver) = flume::unbounded();
    let queue = Arc::new(Queue {
        receiver,
        is_closed: AtomicBool::new(false),
    });
    let receiver = Receiver(Arc::clone(&queue));
    (Sender { sender, queue }, receiver)
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self {
            sender: self.sender.clone(),
            queue: Arc::clone(&self.queue),
        }
    }
}

impl<T> Sender<T> {
    /// Sends a message. It is always either received or dropped, so a reply to it can be awaited
    /// without a timeout.
    ///
    /// The receiver closes the queue and then empties it, and a sender checks after it has sent. So
    /// one of them drops a message that races with the end of the receiver.
    pub fn send(&self, message: T) -> Result<(), Closed> {
        self.sender.send(message).map_err(|_| Closed)?;
        if self.is_closed() {
            drop(self.queue.receiver.drain());
            return Err(Closed);
        }
        Ok(())
    }

    /// Whether the receiver has been dropped.
    pub fn is_closed(&self) -> bool {
        self.queue.is_closed.load(Ordering::SeqCst)
    }
}

impl<T> Receiver<T> {
    /// Receives the next message. Returns `None` once all senders have been dropped.
    pub async fn recv(&self) -> Option<T> {
        // Other threads may keep the channel from ever being empty.
        poll_fn(|context| consume_budget(context)).await;
        self.0.receiver.recv_async().await.ok()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.is_closed.store(true, Ordering::SeqCst);
        drop(self.0.receiver.drain());
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;
    use crate::executor;

    #[test]
    fn a_channel_that_is_never_empty_does_not_starve_other_tasks() {
        const MESSAGES: usize = 10_000;
        let (sender, receiver) = channel();
        for message in 0..MESSAGES {
            sender.send(message).unwrap();
        }
        let taken = executor::run_for_test(async move {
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
        assert!((1..MESSAGES).contains(&taken), "{taken}");
    }

    #[test]
    fn dropping_the_receiver_unblocks_callers_that_wait_for_a_reply() {
        let (sender, receiver) = channel();
        let (reply, response) = flume::bounded::<()>(1);
        sender.send(reply).unwrap();
        drop(receiver);
        assert!(response.recv().is_err());
        let (reply, _response) = flume::bounded(1);
        assert!(sender.send(reply).is_err());
    }

    #[test]
    fn a_message_sent_while_the_receiver_is_being_dropped_is_dropped() {
        enum Message {
            SendsOnDrop(Sender<Message>, flume::Sender<()>),
            Request(#[expect(dead_code, reason = "only its drop matters")] flume::Sender<()>),
        }
        impl Drop for Message {
            fn drop(&mut self) {
                if let Self::SendsOnDrop(sender, reply) = self {
                    assert!(sender.send(Self::Request(reply.clone())).is_err());
                }
            }
        }
        let (sender, receiver) = channel();
        let (reply, response) = flume::bounded(1);
        let message = Message::SendsOnDrop(sender.clone(), reply);
        sender.send(message).unwrap();
        drop(receiver);
        assert!(response.is_disconnected());
    }
}
