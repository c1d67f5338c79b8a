//! The example of an HTTP service, under load, while the process of its leader is killed.
//!
//! Its processes are this test's own executable, started again with [`ARGUMENTS`].

#[allow(dead_code, reason = "its `main` is not called")]
#[path = "../../examples/service.rs"]
mod example;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ringlite::{Client, ClientOptions};
use ringlite_node::local_cluster::free_addresses;

const ARGUMENTS: &str = "TEST_ARGUMENTS";
const CUSTOMERS: u64 = 12;
/// The leader is killed after half of them.
const ORDERS: u64 = 1_200;
const LIMIT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "it is what the other test starts"]
fn process() {
    let arguments = std::env::var(ARGUMENTS).unwrap();
    example::run(&arguments.lines().map(Into::into).collect::<Vec<_>>()).unwrap();
}

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The status and the body of the answer, if there is one.
fn ask(address: &str, request: &str, body: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(LIMIT)).unwrap();
    let length = body.len();
    let head = format!("Content-Type: application/json\r\nContent-Length: {length}");
    let request = format!("{request} HTTP/1.0\r\n{head}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
}

fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + LIMIT;
    while !is_so() {
        assert!(Instant::now() < deadline, "not {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Places orders, one at a time, and goes to the next process if one is gone. Returns how many
/// errors it has met.
fn customer(mut at: usize, ports: &[String], next: &AtomicU64) -> usize {
    let mut errors = 0;
    let numbers = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
    for number in numbers.take_while(|number| *number < ORDERS) {
        let request = format!("PUT /orders/{number}");
        let mut is_repeated = false;
        wait_until("placed", || {
            match ask(
                &ports[at % ports.len()],
                &request,
                r#"{"item": "tea", "count": 2}"#,
            ) {
                Some((201, _)) => return true,
                Some((409, _)) if is_repeated => return true,
                Some((503, _)) => {}
                Some(answer) => panic!("order {number}: {answer:?}"),
                None => at += 1,
            }
            errors += 1;
            is_repeated = true;
            false
        });
    }
    errors
}

#[test]
fn no_order_is_lost_with_the_leader_and_nobody_meets_two_errors() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let addresses = free_addresses(6).unwrap();
    let (nodes, ports) = addresses.split_at(3);
    let start = |(id, port): (usize, &String)| {
        let data = directory.path().join(id.to_string());
        let arguments = format!("{id}\n{}\n{port}\n{}", data.display(), nodes.join(","));
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "service::process", "--ignored", "--nocapture"]);
        command.env(ARGUMENTS, arguments).stdout(Stdio::null());
        Process(command.spawn().unwrap())
    };
    let mut processes: Vec<_> = (1..).zip(ports).map(start).collect();
    for port in ports {
        wait_until("served", || ask(port, "GET /orders", "").is_some());
    }
    let mut client = Client::connect(nodes, ClientOptions::default()).unwrap();
    let leader = client.leader().unwrap().unwrap().id as usize - 1;
    let next = &AtomicU64::new(0);
    let errors: Vec<_> = std::thread::scope(|scope| {
        let customer = |at| scope.spawn(move || customer(at as usize, ports, next));
        let customers: Vec<_> = (0..CUSTOMERS).map(customer).collect();
        wait_until("half done", || next.load(Ordering::Relaxed) > ORDERS / 2);
        drop(processes.remove(leader));
        customers.into_iter().map(|at| at.join().unwrap()).collect()
    });
    println!("{ORDERS} orders; the errors of each customer: {errors:?}");
    assert_eq!(errors.iter().max(), Some(&1), "{errors:?}");
    let survivor = &ports[(leader + 1) % 3];
    let declined = ask(
        survivor,
        "PUT /orders/-1",
        r#"{"item": "tea", "count": 9000}"#,
    );
    assert_eq!(
        declined,
        Some((422, r#"{"NotEnough":{"left":7600}}"#.into()))
    );
    assert_eq!(ask(survivor, "GET /ready", ""), Some((200, String::new())));
    let (_, metrics) = ask(survivor, "GET /metrics", "").unwrap();
    assert!(
        metrics.contains("ringlite_waiting_writers{shard=\"0\"} 0"),
        "{metrics}"
    );
    let (_, orders) = ask(survivor, "GET /orders", "").unwrap();
    let orders: Vec<serde_json::Value> = serde_json::from_str(&orders).unwrap();
    let numbers = orders.iter().map(|order| order["number"].as_u64().unwrap());
    assert!(numbers.eq(0..ORDERS));
}
