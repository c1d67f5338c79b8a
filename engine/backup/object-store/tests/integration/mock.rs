//! An HTTP server on loopback whose responses come from a closure.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::thread;

use ringlite_object_store::Store;
use ringlite_object_store::testing::open_with_variables;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

pub(crate) const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "key"),
    ("AWS_SECRET_ACCESS_KEY", "HIDDEN"),
];

#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// The first line.
    pub(crate) line: String,
    pub(crate) headers: BTreeMap<String, String>,
    pub(crate) body: Vec<u8>,
}

impl Request {
    pub(crate) fn read(stream: impl Read) -> io::Result<Request> {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
        let fields = head.lines().filter_map(|line| line.split_once(": "));
        let headers =
            BTreeMap::from_iter(fields.map(|(name, value)| (name.to_lowercase(), value.into())));
        let length = headers.get("content-length");
        let mut body = vec![0; length.map_or(0, |it: &String| it.parse().unwrap())];
        stream.read_exact(&mut body)?;
        Ok(Request {
            line: head.lines().next().unwrap_or_default().to_owned(),
            headers,
            body,
        })
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

/// The status, which further header lines may follow, and the body.
pub(crate) type Response = (String, String);

pub(crate) fn ok(body: impl Into<String>) -> Response {
    ("200 OK\r\nETag: \"1\"".into(), body.into())
}

pub(crate) fn error(status: &str, code: &str) -> Response {
    (status.into(), format!("<Error><Code>{code}</Code></Error>"))
}

pub(crate) struct Mock {
    pub(crate) url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Mock {
    pub(crate) fn start(handler: impl FnMut(&Request) -> Response + Send + 'static) -> Mock {
        Mock::with_tls(None, handler)
    }

    pub(crate) fn with_tls(
        tls: Option<Arc<ServerConfig>>,
        mut handler: impl FnMut(&Request) -> Response + Send + 'static,
    ) -> Mock {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<Request>>>::default();
        let seen = requests.clone();
        let mut record = move |request: Request| {
            let response = handler(&request);
            seen.lock().unwrap().push(request);
            response
        };
        thread::spawn(move || {
            for socket in listener.incoming().flatten() {
                let _ = match tls.clone().map(|it| ServerConnection::new(it).unwrap()) {
                    Some(connection) => serve(StreamOwned::new(connection, socket), &mut record),
                    None => serve(socket, &mut record),
                };
            }
        });
        Mock { url, requests }
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    /// A location with this server as its endpoint.
    pub(crate) fn location(&self) -> String {
        format!("s3://b/p?endpoint={}", self.url)
    }

    pub(crate) fn store(&self) -> Store {
        open_with_variables(&self.location(), &KEYS).unwrap()
    }
}

fn serve(
    mut stream: impl Read + Write,
    handler: &mut impl FnMut(Request) -> Response,
) -> io::Result<()> {
    let (status, body) = handler(Request::read(&mut stream)?);
    let length = body.len();
    let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {length}");
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())
}
