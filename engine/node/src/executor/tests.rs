//! Sockets, timers, files and other threads, on the real kernel.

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
use crate::machine::requirements;

const LONG: Duration = Duration::from_secs(20);

/// A listener, and where it is reached.
fn listen() -> (std::net::TcpListener, SocketAddr) {
    let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// A connection: one end of this executor, and one of any thread.
async fn connection() -> (TcpStream, std::net::TcpStream) {
    let (listener, address) = listen();
    let near = TcpStream::connect(address, LONG).await.unwrap();
    (near, listener.accept().unwrap().0)
}

#[test]
fn sleepers_wake_in_the_order_of_their_ends_and_not_before() {
    run_here(async {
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
        // One that is given up disturbs nobody.
        or(sleep(Duration::from_millis(1)), sleep(LONG)).await;
        for sleeper in sleepers {
            sleeper.await;
        }
        assert_eq!(*woken.borrow(), [0, 10, 20, 30]);
        assert!(begun.elapsed() < LONG);
    });
}

#[test]
fn connections_come_in_wherever_a_node_listens() {
    let ((one, at_one), (other, at_other)) = (listen(), listen());
    run_here(async move {
        let both = TcpListener::new(vec![one, other]).unwrap();
        for (address, expected) in [(at_one, 0), (at_other, 1), (at_other, 1), (at_one, 0)] {
            let mut near = TcpStream::connect(address, LONG).await.unwrap();
            let (mut far, number) = both.accept().await.unwrap();
            assert_eq!(number, expected);
            near.write_all(b"x").await.unwrap();
            let mut heard = [0];
            far.read_exact(&mut heard).await.unwrap();
            assert_eq!(heard, *b"x");
        }
    });
}

#[test]
fn nobody_listens_any_more_when_an_executor_has_ended() {
    for round in 0..200 {
        let (listener, address) = listen();
        run_here(async move {
            let listener = TcpListener::new(vec![listener]).unwrap();
            spawn(async move { listener.accept().await.map(drop) }).detach();
            yield_now().await;
        });
        let refused = std::net::TcpStream::connect(address).unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused, "{round}");
    }
}

#[test]
fn no_word_of_another_thread_is_missed() {
    let (ask, asked) = flume::bounded::<u32>(1);
    let (answer, answered) = flume::bounded(1);
    let thread = spawn_here(|| async move {
        while let Ok(number) = asked.recv_async().await {
            answer.send_async(number + 1).await.unwrap();
        }
    });
    for number in 0..20_000 {
        ask.send(number).unwrap();
        assert_eq!(answered.recv_timeout(LONG), Ok(number + 1));
        // So that it is met awake, asleep, and in between.
        for _ in 0..number % 500 {
            std::hint::spin_loop();
        }
    }
    drop(ask);
    thread.join().unwrap();
}

#[test]
fn more_than_a_socket_takes_arrives_whole_in_both_directions() {
    const BYTES: usize = 24 << 20;
    run_here(async {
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
fn what_is_sent_arrives_whole_or_is_given_up() {
    const BYTES: usize = 24 << 20;
    run_here(async {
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
        // Nobody reads it, which ends with the wait for it.
        let sends = async { near.send(spare).await.is_err() };
        let gives_up = async {
            sleep(Duration::from_millis(20)).await;
            true
        };
        assert!(or(sends, gives_up).await);
        drop(near);
        let (told, end) = flume::bounded(1);
        std::thread::spawn(move || {
            let mut rest = Vec::new();
            let ended = far.read_to_end(&mut rest).map_err(|error| error.kind());
            told.send((ended, rest.len())).unwrap();
        });
        let (ended, rest) = end.recv_async().await.unwrap();
        // An end, orderly or not, and no timeout.
        assert!(
            matches!(ended, Ok(_) | Err(ErrorKind::ConnectionReset)),
            "{ended:?}"
        );
        assert!(rest < BYTES);
    });
}

#[test]
fn what_is_given_up_at_once_reaches_no_later_connection() {
    run_here(async {
        let (near, _far) = connection().await;
        let (listener, address) = listen();
        let mut sends = Box::pin(near.send(b"for the first one".to_vec()));
        // Without io_uring it is sent now.
        drop(poll_once(&mut sends).await);
        drop(sends);
        drop(near);
        // Its descriptor has the number that has just become free, unless another thread was
        // faster.
        let later = std::net::TcpStream::connect(address).unwrap();
        let mut far = listener.accept().unwrap().0;
        sleep(Duration::from_millis(1)).await;
        drop(later);
        assert_eq!(far.read(&mut [0; 100]).unwrap(), 0);
    });
}

/// The last bytes and the end arrive together, and are told as one.
#[test]
fn an_end_behind_what_is_read_is_noticed() {
    run_here(async {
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
fn waits_for_the_other_end_are_bounded_if_asked() {
    run_here(async {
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

/// Its end of the connection is told of with every other news, also with what is no room to write.
#[test]
fn one_that_has_ended_its_words_and_reads_nothing_is_waited_for_like_others() {
    run_here(async {
        let (mut near, mut far) = connection().await;
        far.shutdown(Shutdown::Write).unwrap();
        near.set_write_timeout(Some(Duration::from_millis(20)));
        let all = vec![7; 64 << 20];
        let error = near.write_all(&all).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::TimedOut);

        near.set_write_timeout(Some(LONG));
        let (told, read) = flume::bounded(1);
        std::thread::spawn(move || {
            told.send(std::io::copy(&mut far, &mut std::io::sink()).unwrap())
        });
        near.write_all(&all).await.unwrap();
        drop(near);
        assert!(read.recv_async().await.unwrap() > 64 << 20);
    });
}

#[test]
fn a_connection_ends_for_the_other_end_when_it_is_dropped() {
    run_here(async {
        for _ in 0..500 {
            let (mut near, mut far) = connection().await;
            far.set_read_timeout(Some(LONG)).unwrap();
            let (told, end) = flume::bounded(1);
            std::thread::spawn(move || {
                // What is told of the socket just when nobody wants to hear it any more.
                far.write_all(&[1]).unwrap();
                far.shutdown(Shutdown::Write).unwrap();
                told.send(far.read(&mut [0]).ok()).unwrap();
            });
            near.read_exact(&mut [0]).await.unwrap();
            drop(near);
            assert_eq!(end.recv_async().await, Ok(Some(0)));
        }
    });
}

#[test]
fn who_can_always_go_on_lets_the_others_go_on_too() {
    run_here(async {
        let (mut near, mut far) = connection().await;
        let (ended, has_ended) = flume::bounded(1);
        std::thread::spawn(move || {
            while far.write_all(&[0; 4096]).is_ok() {}
            ended.send(()).unwrap();
        });
        let read = Rc::new(Cell::new(0_u64));
        let count = Rc::clone(&read);
        let reader = spawn(async move {
            // One that never has to wait for its bytes.
            while near.read(&mut [0]).await.is_ok() {
                count.set(count.get() + 1);
            }
        });
        let mut before = 0;
        for _ in 0..100 {
            yield_now().await;
            assert!(read.get() <= before + 2 * u64::from(STEPS_MAX));
            before = read.get();
        }
        sleep(Duration::from_millis(5)).await;
        assert!(read.get() > before);
        reader.cancel().await;
        has_ended.recv_async().await.unwrap();
    });
}

/// Two tasks, each of which has another thread wake the other one.
#[test]
fn who_is_always_woken_by_other_threads_lets_the_ring_go_on() {
    run_here(async {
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

/// Its ring would hold each socket open that it has ever watched.
#[test]
fn nothing_that_is_under_way_keeps_an_executor() {
    // Who connects has to wait as soon as one other connection does.
    let full = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    rustix::net::bind(&full, &any).unwrap();
    rustix::net::listen(&full, 0).unwrap();
    let full = std::net::TcpListener::from(full);
    let address = full.local_addr().unwrap();
    let _waits = std::net::TcpStream::connect(address).unwrap();
    let executor = run_here(async move {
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
    let (buffer, _ends) = run_here(async {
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
fn what_writes_files_on_other_threads_has_ended_with_the_executor() {
    let has_written = Arc::new(AtomicBool::new(false));
    let writes = Arc::clone(&has_written);
    run_here(async move {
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
fn what_others_wait_for_comes_first() {
    run_here(async {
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
fn what_others_wait_for_is_sent_before_anything_else_is_done() {
    run_here(async {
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
fn what_is_written_to_a_file_is_read_until_its_end() {
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let path = directory.path().join("file");
    run_here(async move {
        let mut options = std::fs::OpenOptions::new();
        options.read(true).write(true).create_new(true);
        let file = options.open(&path).unwrap();
        for block in 0..20 {
            let mut buffer = allocate(4096);
            buffer.as_bytes_mut().fill(block);
            let at = u64::from(block) * 4096;
            assert_eq!(write_at(file.as_fd(), buffer, at).await.unwrap(), 4096);
            sync(file.as_fd()).await.unwrap();
            let read = read_at(file.as_fd(), 4096, at).await.unwrap();
            assert_eq!(read.as_bytes(), [block; 4096]);
            let behind = read_at(file.as_fd(), 4096, at + 1).await;
            assert_eq!(behind.unwrap_err().kind(), ErrorKind::UnexpectedEof);
        }
    });
}

#[test]
fn it_sleeps_while_a_file_is_written_however_long_it_looks_around_before() {
    if requirements::no_ring().is_some() {
        // A thread reads at a place of the file, which a pipe has not.
        return;
    }
    let (end, mut other_end) = std::io::pipe().unwrap();
    let (begin, has_begun) = flume::bounded(1);
    // The kernel has the bytes of a pipe when the other end gives them: a file that takes its time.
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
        for_answers: LONG * 2,
    };
    spin_here(spin, async move {
        begin.send(rustix::thread::gettid()).unwrap();
        let read = read_at(end.as_fd(), 512, 0).await.unwrap();
        assert_eq!(read.as_bytes(), [7; 512]);
    });
    assert!(watcher.join().unwrap() < LONG);
}

/// So that another life can have the file.
#[test]
fn what_was_begun_in_a_file_is_done_when_the_executor_has_ended() {
    const BYTES: usize = 1 << 20;
    let directory = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let path = directory.path().join("file");
    std::fs::write(&path, vec![0; BYTES]).unwrap();
    for round in 1..=20 {
        let mut options = std::fs::OpenOptions::new();
        let direct = OFlags::DIRECT.bits().cast_signed();
        let file = options.write(true).custom_flags(direct).open(&path);
        let file = file.unwrap();
        run_here(async move {
            let writer = spawn(async move {
                let mut buffer = allocate(BYTES);
                buffer.as_bytes_mut().fill(round);
                write_at(file.as_fd(), buffer, 0).await
            });
            writer.detach();
            yield_now().await;
        });
        assert!(std::fs::read(&path).unwrap() == [round; BYTES]);
    }
}

/// As when a node with many clients stops: more is asked of the ring, and told by it, than it holds
/// at once.
#[test]
fn more_watches_end_at_once_than_the_ring_holds() {
    let (told, ended) = flume::bounded(1);
    spawn_here(|| async move {
        let ring = &current().ring;
        let (listener, _address) = listen();
        let watched: Vec<_> = (0..10_000).map(|_| Rc::default()).collect();
        for watched in &watched {
            ring.watch(watched, listener.as_fd(), PollFlags::IN, true);
        }
        watched.iter().for_each(|watched| ring.unwatch(watched));
        sleep(Duration::from_millis(1)).await;
        told.send(()).unwrap();
    });
    ended.recv_timeout(LONG).unwrap();
}

#[test]
fn a_panic_closes_the_connections_of_all_tasks() {
    let (listener, address) = listen();
    let thread = spawn_here(move || async move {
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
