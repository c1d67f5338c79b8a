//! Queries this machine's name servers for SRV records (RFC 2782), which the standard library
//! cannot look up.

use std::io::{Error, ErrorKind, Read as _, Result, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use rustix::rand::{GetRandomFlags, getrandom};
use simple_dns::header_buffer;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, ResourceRecord, TYPE};

const SETTINGS: &str = "/etc/resolv.conf";
const PORT: u16 = 53;
/// The timeout for each response. Callers retry their lookups.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The size of response that queries announce with EDNS0. Without it, Consul returns three records
/// and does not mark the response as truncated.
const DATAGRAM_BYTES_MAX: u16 = 4_096;

/// Returns the `HOST:PORT` of each SRV record of a name. Blocks.
///
/// # Errors
/// The name has no such record, or no name server responds.
pub(super) fn look_up(name: &str) -> Result<Vec<String>> {
    // As in the C library, invalid lines are ignored, and the file may be missing.
    let settings = std::fs::read(SETTINGS).unwrap_or_default();
    let (settings, _) = resolv_conf::Config::parse_with_errors(&settings);
    let servers = settings.get_nameservers_or_local();
    for name in qualified_names(name, &settings) {
        let mut response = Err(Error::from(ErrorKind::NotFound));
        for server in &servers {
            response = response.or_else(|_| {
                let with_server =
                    |error| Error::other(format!("the name server {server}: {error}"));
                query_server(SocketAddr::new(server.into(), PORT), &name).map_err(with_server)
            });
        }
        // A failure ends the search, because a later name may belong to another cluster.
        let found = response?;
        if !found.is_empty() {
            return Ok(found);
        }
    }
    Err(Error::new(ErrorKind::NotFound, "it has no SRV record"))
}

/// The fully qualified candidates for a name, in the order of resolv.conf(5).
fn qualified_names(name: &str, settings: &resolv_conf::Config) -> Vec<String> {
    if let Some(absolute) = name.strip_suffix('.') {
        return vec![absolute.to_owned()];
    }
    let domains = settings.get_last_search_or_domain();
    let mut names: Vec<_> = domains.map(|domain| format!("{name}.{domain}")).collect();
    let is_first = name.matches('.').count() >= settings.ndots as usize;
    names.insert(if is_first { 0 } else { names.len() }, name.to_owned());
    names
}

/// Queries one server for the SRV records of a name.
fn query_server(server: SocketAddr, name: &str) -> Result<Vec<String>> {
    let edns = OPT {
        opt_codes: Vec::new(),
        udp_packet_size: DATAGRAM_BYTES_MAX,
        version: 0,
        flags: 0,
    };
    let mut bytes = exchange(server, name, Some(edns))?;
    // This is how a server without EDNS0 responds (RFC 6891, section 7).
    let code = header_buffer::rcode(&bytes).map_err(Error::other)?;
    if matches!(code, RCODE::FormatError | RCODE::NotImplemented) {
        bytes = exchange(server, name, None)?;
    }
    let response = Packet::parse(&bytes).map_err(Error::other)?;
    let address = |record: &ResourceRecord<'_>| match &record.rdata {
        // The root as a target means that the service is not available.
        RData::SRV(at) if !at.target.get_labels().is_empty() => {
            Some(format!("{}:{}", at.target, at.port))
        }
        _ => None,
    };
    match response.rcode() {
        RCODE::NoError | RCODE::NameError => {
            Ok(response.answers.iter().filter_map(address).collect())
        }
        code => Err(Error::other(format!("it responded with {code:?}"))),
    }
}

/// Sends a query, and returns the complete response.
fn exchange(server: SocketAddr, name: &str, edns: Option<OPT<'static>>) -> Result<Vec<u8>> {
    let mut id = [0; 2];
    getrandom(&mut id, GetRandomFlags::empty())?;
    let mut query = Packet::new_query(u16::from_le_bytes(id));
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    let name = Name::new_unchecked(name);
    let question = Question::new(name, TYPE::SRV.into(), CLASS::IN.into(), false);
    query.questions.push(question);
    *query.opt_mut() = edns;
    let request = query.build_bytes_vec().map_err(Error::other)?;
    let has_flag = |bytes: &[u8], flag| header_buffer::has_flags(bytes, flag).map_err(Error::other);
    let bytes = match over_udp(server, &request) {
        // A truncated response may end in the middle of a record, so only its header is read.
        Ok(bytes) if !has_flag(&bytes, PacketFlag::TRUNCATION)? => bytes,
        Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
        // Also after a timeout: some networks drop the fragments of a large datagram.
        _ => over_tcp(server, &request)?,
    };
    let id = header_buffer::id(&bytes).map_err(Error::other)?;
    if id != query.id() || !has_flag(&bytes, PacketFlag::RESPONSE)? {
        return Err(Error::other("its response does not match the query"));
    }
    Ok(bytes)
}

fn over_udp(server: SocketAddr, request: &[u8]) -> Result<Vec<u8>> {
    let any: IpAddr = match server {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.send(request)?;
    let mut response = vec![0; usize::from(u16::MAX)];
    let bytes = socket.recv(&mut response)?;
    response.truncate(bytes);
    Ok(response)
}

fn over_tcp(server: SocketAddr, request: &[u8]) -> Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(&[&(request.len() as u16).to_be_bytes(), request].concat())?;
    let mut bytes = [0; 2];
    stream.read_exact(&mut bytes)?;
    let mut response = vec![0; usize::from(u16::from_be_bytes(bytes))];
    stream.read_exact(&mut response)?;
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queries a server that has five records, of which it returns three without EDNS0.
    fn records_found(supports_edns: bool) -> usize {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = socket.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            loop {
                let mut bytes = [0; 512];
                let (length, client) = socket.recv_from(&mut bytes).unwrap();
                let query = Packet::parse(&bytes[..length]).unwrap();
                let mut response = Packet::new_reply(query.id());
                let records = match (query.opt().is_some(), supports_edns) {
                    (true, true) => 5,
                    (true, false) => 0,
                    (false, _) => 3,
                };
                for port in 1..=records {
                    let name = Name::new_unchecked("db");
                    let data = RData::SRV(simple_dns::rdata::SRV {
                        priority: 1,
                        weight: 1,
                        port,
                        target: name.clone(),
                    });
                    response
                        .answers
                        .push(ResourceRecord::new(name, CLASS::IN, 0, data));
                }
                if records == 0 {
                    *response.rcode_mut() = RCODE::FormatError;
                }
                socket
                    .send_to(&response.build_bytes_vec().unwrap(), client)
                    .unwrap();
                if records > 0 {
                    return;
                }
            }
        });
        let found = query_server(address, "db").unwrap();
        server.join().unwrap();
        found.len()
    }

    #[test]
    fn queries_use_edns0_unless_the_server_rejects_it() {
        assert_eq!((records_found(true), records_found(false)), (5, 3));
    }

    #[test]
    fn short_names_are_tried_in_the_search_domains_first() {
        let settings = resolv_conf::Config::parse("search a b\noptions ndots:2").unwrap();
        assert_eq!(qualified_names("x.y", &settings), ["x.y.a", "x.y.b", "x.y"]);
        let long = qualified_names("x.y.z", &settings);
        assert_eq!(long, ["x.y.z", "x.y.z.a", "x.y.z.b"]);
        assert_eq!(qualified_names("x.", &settings), ["x"]);
    }
}
