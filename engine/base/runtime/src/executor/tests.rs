//! Tests of sockets, timers, files and cross-thread wake-ups, on the real kernel.

use std::cell::{Cell, RefCell};
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::os::unix::fs::OpenOptionsExt as _;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};

use futures_lite::future::{or, poll_once, yield_now};
use futures_lite::{AsyncReadExt as _, AsyncWriteExt as _};
use rustix::fs::OFlags;
use rustix::net::{AddressFamily, SocketType};

use super::*;

const LONG: Duration = Duration::from_secs(20);

/// A listener and its address.
fn listen() -> (std::net::TcpListener, SocketAddr) {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// A connected pair of sockets: one on this executor, and a blocking one.
async fn connection() -> (TcpStream, std::net::TcpStream) {
    let (listener, address) = listen();
    let near = TcpStream::connect(address, LONG).await.unwrap();
    (near, listener.accept().unwrap().0)
}

#[test]
fn timers_fire_in_deadline_order_and_never_early() {
    run_for_test(async {
        let woken = Rc::new(RefCell::new(Vec::new()));
        let begun = Instant::now();
        let sleepers = [30, 10, 20, 0].map(|time| {
            let woken = Rc::clone(&woken);
            spawn(async move {
                sleep(Duration::from_millis(time)).await;
                assert!(begun.elapsed() >= Duration::from_millis(time));
                woken.borrow_mut().push(time);
            })
        });
        yield_now().await;
        // Each timer starts with its task, so a stall until here may reorder the deadlines.
        let is_prompt = begun.elapsed() < Duration::from_millis(10);
        // A cancelled timer does not affect the others.
        or(sleep(Duration::from_millis(1)), sleep(LONG)).await;
        for sleeper in sleepers {
            sleeper.await;
        }
        assert!(
            !is_prompt || *woken.borrow() == [0, 10, 20, 30],
            "{woken:?}"
        );
        assert!(begun.elapsed() < LONG);
    });
}

#[test]
fn connections_are_accepted_on_every_listen_address() {
    let ((one, at_one), (other, at_other)) = (listen(), listen());
    run_for_test(async move {
        let both = TcpListener::new(vec![one, other]).unwrap();
        for (address, expected) in [(at_one, 0), (at_other, 1), (at_other, 1), (at_one, 0)] {
            let mut near = TcpStream::connect(address, LONG).await.unwrap();
            let (mut far, number) = both.accept().await.unwrap();
            assert_eq!(number, expected);
            near.write_all(b"x").await.unwrap();
            let mut received = [0];
            far.read_exact(&mut received).await.unwrap();
            assert_eq!(received, *b"x");
        }
    });
}

#[test]
fn listeners_are_closed_when_the_executor_exits() {
    for round in 0..200 {
        let (listener, address) = listen();
        run_for_test(async move {
            let listener = TcpListener::new(vec![listener]).unwrap();
            spawn(async move { listener.accept().await.map(drop) }).detach();
            yield_now().await;
        });
        let refused = std::net::TcpStream::connect(address).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "{round}");
    }
}

#[test]
fn no_wake_up_from_another_thread_is_lost() {
    let (request, requests) = flume::bounded::<u32>(1);
    let (response, responses) = flume::bounded(1);
    let thread = spawn_thread_for_test(|| async move {
        while let Ok(number) = requests.recv_async().await {
            response.send_async(number + 1).await.unwrap();
        }
    });
    for number in 0..20_000 {
        request.send(number).unwrap();
        assert_eq!(responses.recv_timeout(LONG), Ok(number + 1));
        // Vary the delay, to find the executor awake, asleep and falling asleep.
        for _ in 0..number % 500 {
            std::hint::spin_loop();
        }
    }
    drop(request);
    thread.join().unwrap();
}

#[test]
fn data_larger_than_the_socket_buffers_arrives_in_both_directions() {
    const BYTES: usize = 24 << 20;
    run_for_test(async {
        let (near, mut far) = connection().await;
        let mirror = std::thread::spawn(move || {
            let mut chunk = vec![0; 100_000];
            loop {
                match far.read(&mut chunk).unwrap() {
                    0 => return,
                    bytes => far.write_all(&chunk[..bytes]).unwrap(),
                }
            }
        });
        let sent: Vec<u8> = (0..BYTES).map(|at| (at % 251) as u8).collect();
        let mut received = vec![0; BYTES];
        let (mut writer, mut reader) = (&near, &near);
        let write = async {
            writer.write_all(&sent).await.unwrap();
            writer.close().await.unwrap();
        };
        let read = async { reader.read_exact(&mut received).await.unwrap() };
        futures_lite::future::zip(write, read).await;
        assert!(sent == received);
        assert_eq!(reader.read(&mut [0]).await.unwrap(), 0);
        mirror.join().unwrap();
    });
}

#[test]
fn a_send_completes_or_is_aborted_when_dropped() {
    const BYTES: usize = 24 << 20;
    run_for_test(async {
        let (near, mut far) = connection().await;
        far.set_read_timeout(Some(LONG)).unwrap();
        let sent: Vec<u8> = (0..BYTES).map(|at| (at % 251) as u8).collect();
        let expected = sent.clone();
        let reader = std::thread::spawn(move || {
            let mut received = vec![0; BYTES];
            far.read_exact(&mut received).unwrap();
            assert!(received == expected);
            far
        });
        let spare = near.send(sent).await.unwrap();
        assert_eq!(spare.len(), BYTES);
        let mut far = reader.join().unwrap();
        // The peer no longer reads, so this send stalls until it is dropped.
        let sends = async { near.send(spare).await.is_err() };
        let times_out = async {
            sleep(Duration::from_millis(20)).await;
            true
        };
        assert!(or(sends, times_out).await);
        drop(near);
        let (sender, end) = flume::bounded(1);
        std::thread::spawn(move || {
            let mut rest = Vec::new();
            let ended = far.read_to_end(&mut rest).map_err(|error| error.kind());
            sender.send((ended, rest.len())).unwrap();
        });
        let (ended, rest) = end.recv_async().await.unwrap();
        // The connection is closed or reset. The read does not time out.
        assert!(
            matches!(ended, Ok(_) | Err(ErrorKind::ConnectionReset)),
            "{ended:?}"
        );
        assert!(rest < BYTES);
    });
}

#[test]
fn a_send_that_is_dropped_immediately_reaches_no_later_connection() {
    run_for_test(async {
        let (near, _far) = connection().await;
        let (listener, address) = listen();
        let mut sends = Box::pin(near.send(b"for the first one".to_vec()));
        // Without io_uring, the data is sent now.
        drop(poll_once(&mut sends).await);
        drop(sends);
        drop(near);
        // This socket reuses the descriptor number, unless another thread was faster.
        let later = std::net::TcpStream::connect(address).unwrap();
        let mut far = listener.accept().unwrap().0;
        sleep(Duration::from_millis(1)).await;
        drop(later);
        assert_eq!(far.read(&mut [0; 100]).unwrap(), 0);
    });
}

/// The last bytes and the FIN arrive together, and cause a single event.
#[test]
fn end_of_stream_directly_after_data_is_detected() {
    run_for_test(async {
        for _ in 0..200 {
            let (mut near, mut far) = connection().await;
            far.write_all(b"bye").unwrap();
            drop(far);
            let mut all = Vec::new();
            let read = async { near.read_to_end(&mut all).await.map(Some) };
            let late = async {
                sleep(LONG).await;
                Ok(None)
            };
            assert_eq!(or(read, late).await.unwrap(), Some(3));
        }
    });
}

#[test]
fn reads_and_writes_time_out() {
    run_for_test(async {
        let (mut near, far) = connection().await;
        near.set_read_timeout(Some(Duration::from_millis(20)));
        let error = near.read(&mut [0]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        near.set_write_timeout(Some(Duration::from_millis(20)));
        let error = near.write_all(&vec![0; 64 << 20]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        drop(far);

        let (listener, address) = listen();
        drop(listener);
        let refused = TcpStream::connect(address, LONG).await;
        assert_eq!(
            refused.err().map(|error| error.kind()),
            Some(ErrorKind::ConnectionRefused)
        );
    });
}

/// The half-close is reported with every event, even if the socket is not writable.
#[test]
fn a_write_to_a_half_closed_peer_that_does_not_read_waits_as_usual() {
    run_for_test(async {
        let (mut near, mut far) = connection().await;
        far.shutdown(Shutdown::Write).unwrap();
        near.set_write_timeout(Some(Duration::from_millis(20)));
        let all = vec![7; 64 << 20];
        let error = near.write_all(&all).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);

        near.set_write_timeout(Some(LONG));
        let (sender, read) = flume::bounded(1);
        std::thread::spawn(move || {
            sender.send(std::io::copy(&mut far, &mut std::io::sink()).unwrap())
        });
        near.write_all(&all).await.unwrap();
        drop(near);
        assert!(read.recv_async().await.unwrap() > 64 << 20);
    });
}

#[test]
fn dropping_a_stream_closes_the_connection() {
    run_for_test(async {
        for _ in 0..500 {
            let (mut near, mut far) = connection().await;
            far.set_read_timeout(Some(LONG)).unwrap();
            let (sender, end) = flume::bounded(1);
            std::thread::spawn(move || {
                // Cause an event just as the watch is cancelled.
                far.write_all(&[1]).unwrap();
                far.shutdown(Shutdown::Write).unwrap();
                sender.send(far.read(&mut [0]).ok()).unwrap();
            });
            near.read_exact(&mut [0]).await.unwrap();
            drop(near);
            assert_eq!(end.recv_async().await, Ok(Some(0)));
        }
    });
}

#[test]
fn a_task_that_is_always_ready_does_not_starve_others() {
    run_for_test(async {
        let (mut near, mut far) = connection().await;
        let (ended, has_ended) = flume::bounded(1);
        std::thread::spawn(move || {
            while far.write_all(&[0; 4096]).is_ok() {}
            ended.send(()).unwrap();
        });
        let read = Rc::new(Cell::new(0_u64));
        let count = Rc::clone(&read);
        let reader = spawn(async move {
            // This read never has to wait.
            while near.read(&mut [0]).await.is_ok() {
                count.set(count.get() + 1);
            }
        });
        // The timers of this wait must fire although the reader is always ready.
        let reads_beyond = async |count| {
            let begun = Instant::now();
            while read.get() <= count {
                assert!(begun.elapsed() < LONG, "the reader does not continue");
                sleep(Duration::from_millis(1)).await;
            }
            read.get()
        };
        let mut before = reads_beyond(0).await;
        for _ in 0..100 {
            yield_now().await;
            assert!(read.get() <= before + 2 * u64::from(TASK_BUDGET));
            before = read.get();
        }
        reads_beyond(before).await;
        reader.cancel().await;
        has_ended.recv_async().await.unwrap();
    });
}

/// Each of two tasks wakes the other through another thread.
#[test]
fn constant_wake_ups_from_other_threads_do_not_starve_io() {
    run_for_test(async {
        let (mut near, mut far) = connection().await;
        far.write_all(b"x").unwrap();
        let wakers = Rc::new(RefCell::new([None, None]));
        let woken = Rc::new(Cell::new(0));
        for own in 0..2 {
            let (wakers, woken) = (Rc::clone(&wakers), Rc::clone(&woken));
            let wakes = std::future::poll_fn(move |context| {
                woken.set(woken.get() + 1);
                let mut wakers = wakers.borrow_mut();
                wakers[own] = Some(context.waker().clone());
                if let Some(other) = wakers[1 - own].take() {
                    std::thread::spawn(|| Waker::wake(other)).join().unwrap();
                }
                match woken.get() {
                    ..500 => Poll::Pending,
                    _ => Poll::Ready(()),
                }
            });
            spawn(wakes).detach();
        }
        near.read_exact(&mut [0]).await.unwrap();
        assert!(woken.get() < 400, "{}", woken.get());
    });
}

/// A leaked ring would keep every socket open that it has watched.
#[test]
fn a_pending_operation_does_not_leak_the_executor() {
    // With a backlog of 0, a second connection has to wait.
    let full = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    rustix::net::bind(&full, &any).unwrap();
    rustix::net::listen(&full, 0).unwrap();
    let full = std::net::TcpListener::from(full);
    let address = full.local_addr().unwrap();
    let _waits = std::net::TcpStream::connect(address).unwrap();
    let executor = run_for_test(async move {
        let connects = spawn(TcpStream::connect(address, LONG));
        yield_now().await;
        assert!(!connects.is_finished());
        connects.detach();
        Rc::downgrade(&current())
    });
    assert!(executor.upgrade().is_none());
}

#[test]
fn an_executor_frees_the_buffer_of_a_blocked_send() {
    let (buffer, _ends) = run_for_test(async {
        let (ours, theirs) = connection().await;
        let buffer = Rc::new(vec![0; 64 << 20]);
        let ring = &current().ring;
        let sending = ring.send(ours.as_fd(), Rc::clone(&buffer), 0..buffer.len());
        ring.poll();
        assert!(!sending.has_ended());
        (buffer, (ours, theirs))
    });
    assert_eq!(Rc::strong_count(&buffer), 1);
}

#[test]
fn the_executor_waits_for_file_writes_on_other_threads() {
    let has_written = Arc::new(AtomicBool::new(false));
    let writes = Arc::clone(&has_written);
    run_for_test(async move {
        let (begins, begun) = flume::bounded(1);
        let written = unblock_write(move || {
            begins.send(()).unwrap();
            std::thread::sleep(Duration::from_millis(20));
            writes.store(true, Ordering::SeqCst);
        });
        spawn(written).detach();
        begun.recv_async().await.unwrap();
    });
    assert!(has_written.load(Ordering::SeqCst));
}

#[test]
fn urgent_tasks_run_first() {
    run_for_test(async {
        let order = Rc::new(RefCell::new(Vec::new()));
        let note = |name| {
            let order = Rc::clone(&order);
            async move { order.borrow_mut().push(name) }
        };
        let tasks = [
            spawn(note("a")),
            spawn(note("b")),
            spawn_urgent(note("first")),
        ];
        for task in tasks {
            task.await;
        }
        assert_eq!(*order.borrow(), ["first", "a", "b"]);
    });
}

#[test]
fn sends_of_urgent_tasks_are_submitted_before_other_tasks_run() {
    run_for_test(async {
        let (near, mut far) = connection().await;
        far.set_read_timeout(Some(LONG)).unwrap();
        let sender = spawn_urgent(async move {
            near.send(vec![1]).await.unwrap();
        });
        let blocks = spawn(async move { far.read(&mut [0]).unwrap() });
        assert_eq!(blocks.await, 1);
        sender.await;
    });
}

#[test]
fn written_data_is_read_back_and_a_read_past_the_end_fails() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let path = directory.path().join("file");
    run_for_test(async move {
        let mut options = std::fs::OpenOptions::new();
        options.read(true).write(true).create_new(true);
        let file = options.open(&path).unwrap();
        for block in 0..20 {
            let mut buffer = allocate(4096);
            buffer.as_bytes_mut().fill(block);
            let at = u64::from(block) * 4096;
            assert_eq!(
                write_at(file.as_fd(), Rc::new(buffer), at).await.unwrap(),
                4096
            );
            sync(file.as_fd()).await.unwrap();
            let read = read_at(file.as_fd(), 4096, at).await.unwrap();
            assert_eq!(read.as_bytes(), [block; 4096]);
            let past_end = read_at(file.as_fd(), 4096, at + 1).await;
            assert_eq!(past_end.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        }
    });
}

#[test]
fn the_executor_does_not_spin_while_file_io_is_in_flight() {
    if probe_io_uring().is_some() {
        // The fallback reads at an offset, which a pipe does not support.
        return;
    }
    let (end, mut other_end) = std::io::pipe().unwrap();
    let (begin, has_begun) = flume::bounded(1);
    // A pipe acts as a slow file: the read completes only when the other end writes.
    let watcher = std::thread::spawn(move || {
        let thread: rustix::thread::Pid = has_begun.recv().unwrap();
        let state = format!("/proc/self/task/{}/stat", thread.as_raw_nonzero());
        let sleeps = || std::fs::read_to_string(&state).unwrap().contains(") S ");
        let begun = Instant::now();
        while !sleeps() && begun.elapsed() < LONG {
            std::thread::sleep(Duration::from_millis(1));
        }
        other_end.write_all(&[7; 512]).unwrap();
        begun.elapsed()
    });
    let spin = Spin {
        always: LONG * 2,
        for_replies: LONG * 2,
    };
    run_with_spin(spin, async move {
        begin.send(rustix::thread::gettid()).unwrap();
        let read = read_at(end.as_fd(), 512, 0).await.unwrap();
        assert_eq!(read.as_bytes(), [7; 512]);
    });
    assert!(watcher.join().unwrap() < LONG);
}

/// The node's next run can then safely open the file.
#[test]
fn file_writes_have_completed_when_the_executor_exits() {
    const BYTES: usize = 1 << 20;
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let path = directory.path().join("file");
    std::fs::write(&path, vec![0; BYTES]).unwrap();
    for round in 1..=20 {
        let mut options = std::fs::OpenOptions::new();
        let direct = OFlags::DIRECT.bits().cast_signed();
        let file = options.write(true).custom_flags(direct).open(&path);
        let file = file.unwrap();
        run_for_test(async move {
            let writer = spawn(async move {
                let mut buffer = allocate(BYTES);
                buffer.as_bytes_mut().fill(round);
                write_at(file.as_fd(), Rc::new(buffer), 0).await
            });
            writer.detach();
            yield_now().await;
        });
        assert!(std::fs::read(&path).unwrap() == [round; BYTES]);
    }
}

/// When a node with many clients stops, submissions and completions exceed the ring's queues.
#[test]
fn more_watches_can_be_cancelled_together_than_the_ring_holds() {
    let (sender, ended) = flume::bounded(1);
    spawn_thread_for_test(|| async move {
        let ring = &current().ring;
        let (listener, _address) = listen();
        let watched: Vec<_> = (0..10_000).map(|_| Rc::default()).collect();
        for watched in &watched {
            ring.watch(watched, listener.as_fd(), PollFlags::IN, true);
        }
        watched.iter().for_each(|watched| ring.unwatch(watched));
        sleep(Duration::from_millis(1)).await;
        sender.send(()).unwrap();
    });
    ended.recv_timeout(LONG).unwrap();
}

#[test]
fn a_panic_closes_the_connections_of_all_tasks() {
    let (listener, address) = listen();
    let thread = spawn_thread_for_test(move || async move {
        let stream = TcpStream::connect(address, LONG).await.unwrap();
        spawn(async move { (&stream).read(&mut [0]).await }).detach();
        yield_now().await;
        spawn(async { panic!("on purpose") }).detach();
        std::future::pending::<()>().await;
    });
    let (mut far, _) = listener.accept().unwrap();
    far.set_read_timeout(Some(LONG)).unwrap();
    assert!(thread.join().is_err());
    assert_eq!(far.read(&mut [0]).unwrap(), 0);
}
