//! Forwards DNS queries that the host cannot answer to upstream servers.
//!
//! Each query uses a new socket with a random port and a random transaction ID, so that nobody can guess where to send a
//! forged response. Apart from the ID, query and response are forwarded unchanged.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use berth_model::network::NetworkSpec;
use hickory_proto::op::Message;
use ipnet::IpNet;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::dns::{is_forbidden_server, is_response_to, server_failure};

/// Timeout for one server. Guests give up after five seconds.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of servers to try.
const MAX_SERVERS_TRIED: usize = 2;
/// Maximum length of a response over UDP, in bytes.
const MAX_UDP_RESPONSE_BYTES: usize = 4096;
const DNS_PORT: u16 = 53;

/// The servers to ask, in order of preference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct UpstreamServers(Vec<IpAddr>);

impl UpstreamServers {
    /// Selects the servers of the network, those of the configuration, or the host's own, in this order.
    ///
    /// The owner of a network may not have access to everything: the host asks no server for its guests that they could not
    /// reach themselves.
    pub(crate) fn choose(spec: &NetworkSpec, configured: &[IpAddr], blocked: &[IpNet]) -> Self {
        let is_usable =
            |server: &&IpAddr| !is_forbidden_server(**server) && !blocked.iter().any(|net| net.contains(*server));
        Self(if !spec.dns.upstreams.is_empty() {
            spec.dns.upstreams.iter().filter(is_usable).copied().collect()
        } else if !configured.is_empty() {
            configured.to_vec()
        } else {
            // The file has some hundred bytes and is in the page cache, so blocking is acceptable.
            parse_resolv_conf(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
        })
    }
}

/// The servers in a `resolv.conf` file.
pub(crate) fn parse_resolv_conf(text: &str) -> Vec<IpAddr> {
    let server = |line: &str| line.trim().strip_prefix("nameserver")?.trim().parse().ok();
    text.lines().filter_map(server).collect()
}

/// Sends a query over UDP. If no server answers, the response is an error for the guest.
pub(crate) async fn query_udp(query: &[u8], servers: &UpstreamServers) -> Vec<u8> {
    for &server in servers.0.iter().take(MAX_SERVERS_TRIED) {
        if let Ok(Ok(answer)) = timeout(SERVER_TIMEOUT, query_server_udp(query, server)).await {
            return answer;
        }
    }
    server_failure(query)
}

/// Sends a query over TCP. If no server answers, the response is an error for the guest.
pub(crate) async fn query_tcp(query: &[u8], servers: &UpstreamServers) -> Vec<u8> {
    for &server in servers.0.iter().take(MAX_SERVERS_TRIED) {
        if let Ok(Ok(answer)) = timeout(SERVER_TIMEOUT, query_server_tcp(query, server)).await {
            return answer;
        }
    }
    server_failure(query)
}

async fn query_server_udp(query: &[u8], server: IpAddr) -> io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(SocketAddr::new(server, DNS_PORT)).await?;
    let (id, upstream_query) = with_random_id(query);
    socket.send(&upstream_query).await?;
    let mut answer = vec![0; MAX_UDP_RESPONSE_BYTES];
    loop {
        let length = socket.recv(&mut answer).await?;
        if is_response_to(query, id, &answer[..length]) {
            answer.truncate(length);
            return Ok(with_query_id(query, answer));
        }
    }
}

async fn query_server_tcp(query: &[u8], server: IpAddr) -> io::Result<Vec<u8>> {
    let mut connection = TcpStream::connect(SocketAddr::new(server, DNS_PORT)).await?;
    let (id, upstream_query) = with_random_id(query);
    let length = u16::try_from(upstream_query.len()).map_err(io::Error::other)?;
    connection.write_all(&[&length.to_be_bytes(), &upstream_query[..]].concat()).await?;
    let mut answer = vec![0; usize::from(connection.read_u16().await?)];
    connection.read_exact(&mut answer).await?;
    if is_response_to(query, id, &answer) {
        Ok(with_query_id(query, answer))
    } else {
        Err(io::ErrorKind::InvalidData.into())
    }
}

/// The query with a random transaction ID.
fn with_random_id(query: &[u8]) -> ([u8; 2], Vec<u8>) {
    let id = Message::query().metadata.id.to_be_bytes();
    (id, id.iter().chain(query.iter().skip(2)).copied().collect())
}

/// The response with the transaction ID of the guest's query.
fn with_query_id(query: &[u8], mut answer: Vec<u8>) -> Vec<u8> {
    for (byte, given) in answer.iter_mut().zip(query.iter().take(2)) {
        *byte = *given;
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::network;

    #[test]
    fn unreachable_upstreams_are_filtered_out() {
        let mut spec = network(1).spec;
        let (blocked, configured) = (["192.0.2.0/24".parse().unwrap()], ["192.0.2.53".parse().unwrap()]);
        assert_eq!(UpstreamServers::choose(&spec, &configured, &blocked), UpstreamServers(configured.to_vec()));
        spec.dns.upstreams = ["192.0.2.53", "127.0.0.1", "169.254.169.254", "::ffff:192.0.2.53", "198.51.100.1"]
            .map(|text| text.parse().unwrap())
            .to_vec();
        assert_eq!(
            UpstreamServers::choose(&spec, &configured, &blocked),
            UpstreamServers(vec!["198.51.100.1".parse().unwrap()])
        );
    }

    #[test]
    fn resolv_conf_servers_are_parsed() {
        let text = "# made by hand\nsearch example\nnameserver 192.0.2.1\nnameserver 2001:db8::1\noptions edns0\n";
        let servers: [IpAddr; 2] = ["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()];
        assert_eq!(parse_resolv_conf(text), servers);
    }
}
