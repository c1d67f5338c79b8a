//! An HTTP proxy that injects faults. Each connection carries one request.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

/// What the proxy does with a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// Forwards it.
    None,
    /// Closes the connection without forwarding. The port stays bound, so no other test takes it.
    Refuse,
    /// Holds it until the fault is changed, and then closes the connection without forwarding.
    Hang,
    /// Returns status 500 without forwarding, with this probability.
    ServerErrors(f64),
    /// Forwards it but discards the response, with this probability.
    LoseResponses(f64),
    /// Closes the connection after this many bytes of the response's body.
    CutResponses(u64),
}

struct State {
    fault: Fault,
    /// Faults for the next request whose first line contains the pattern.
    scheduled: Vec<(String, Fault)>,
    requests: u64,
    random: fastrand::Rng,
    is_stopped: bool,
}

struct Shared {
    upstream: SocketAddr,
    state: Mutex<State>,
    changed: Condvar,
}

/// A proxy on a free loopback port. It stops on drop.
pub struct FaultProxy {
    address: SocketAddr,
    shared: Arc<Shared>,
}

impl FaultProxy {
    /// Starts a proxy without faults in front of a plain HTTP server.
    pub(crate) fn start(upstream: SocketAddr) -> FaultProxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let state = State {
            fault: Fault::None,
            scheduled: Vec::new(),
            requests: 0,
            random: fastrand::Rng::with_seed(1),
            is_stopped: false,
        };
        let shared = Arc::new(Shared {
            upstream,
            state: Mutex::new(state),
            changed: Condvar::new(),
        });
        let proxy = FaultProxy {
            address: listener.local_addr().unwrap(),
            shared: shared.clone(),
        };
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if shared.state.lock().unwrap().is_stopped {
                    break;
                }
                let shared = shared.clone();
                thread::spawn(move || shared.serve(&client));
            }
        });
        proxy
    }

    /// The address for clients.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Applies a fault to all later requests.
    pub fn set(&self, fault: Fault) {
        self.shared.state.lock().unwrap().fault = fault;
        self.shared.changed.notify_all();
    }

    /// Applies a fault to the next request whose first line contains `pattern`, such as `"PUT "`.
    pub fn once(&self, pattern: &str, fault: Fault) {
        let mut state = self.shared.state.lock().unwrap();
        state.scheduled.push((pattern.to_owned(), fault));
    }

    /// The number of requests received, including those that failed.
    pub fn requests(&self) -> u64 {
        self.shared.state.lock().unwrap().requests
    }

    /// Waits until [`requests`](Self::requests) reaches `count`.
    pub fn wait_for_requests(&self, count: u64) {
        let state = self.shared.state.lock().unwrap();
        drop((self.shared.changed).wait_while(state, |state| state.requests < count));
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        self.shared.state.lock().unwrap().is_stopped = true;
        self.shared.changed.notify_all();
        // A connection wakes the thread that accepts.
        let _ = TcpStream::connect(self.address);
    }
}

impl Shared {
    /// Counts a request and picks its fault. A hanging request waits here.
    fn decide(&self, head: &str) -> Fault {
        let mut state = self.state.lock().unwrap();
        state.requests += 1;
        self.changed.notify_all();
        let line = head.lines().next().unwrap_or_default();
        let general = state.fault;
        let index = state.scheduled.iter().position(|(it, _)| line.contains(it));
        let fault = index.map_or(general, |index| state.scheduled.remove(index).1);
        match fault {
            Fault::ServerErrors(share) | Fault::LoseResponses(share)
                if state.random.f64() >= share =>
            {
                Fault::None
            }
            Fault::Hang => {
                let is_unchanged = |state: &mut State| state.fault == general && !state.is_stopped;
                drop(self.changed.wait_while(state, is_unchanged));
                Fault::Refuse
            }
            _ => fault,
        }
    }

    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        client.set_nodelay(true)?;
        let mut input = BufReader::new(client);
        let head = read_head(&mut input)?;
        let fault = self.decide(&head);
        if fault == Fault::Refuse {
            return Ok(());
        }
        if let Fault::ServerErrors(_) = fault {
            client.write_all(
                b"HTTP/1.1 500 Injected\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            )?;
            client.shutdown(Shutdown::Write)?;
            // Closing with unread input would reset the connection and discard the response.
            return io::copy(&mut input, &mut io::sink()).map(drop);
        }
        let server = TcpStream::connect(self.upstream)?;
        server.set_nodelay(true)?;
        let head = format!("{}\r\nConnection: close\r\n\r\n", head.trim_end());
        (&server).write_all(head.as_bytes())?;
        thread::scope(|scope| {
            scope.spawn(|| {
                let _ = io::copy(&mut input, &mut &server);
                let _ = server.shutdown(Shutdown::Both);
            });
            let relayed = relay_response(&server, client, fault);
            let _ = client.shutdown(Shutdown::Write);
            relayed
        })
    }
}

fn relay_response(server: &TcpStream, mut client: &TcpStream, fault: Fault) -> io::Result<()> {
    let mut response = BufReader::new(server);
    let mut head = read_head(&mut response)?;
    if head.starts_with("HTTP/1.1 100") {
        client.write_all(head.as_bytes())?;
        head = read_head(&mut response)?;
    }
    let body_bytes_max = match fault {
        Fault::LoseResponses(_) => return io::copy(&mut response, &mut io::sink()).map(drop),
        Fault::CutResponses(bytes) => bytes,
        _ => u64::MAX,
    };
    client.write_all(head.as_bytes())?;
    io::copy(&mut response.take(body_bytes_max), &mut client).map(drop)
}

fn read_head(input: &mut BufReader<&TcpStream>) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if input.read_line(&mut head)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(head)
}
