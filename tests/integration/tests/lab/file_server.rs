//! An HTTP server on the machine's address in the network of a lab.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use berth_integration::World;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Serves one file under every path.
pub(crate) struct FileServer {
    address: SocketAddr,
    requests: Arc<AtomicU32>,
    /// While this is true, answers stall after half of the file.
    pub(crate) is_stalled: watch::Sender<bool>,
}

impl FileServer {
    pub(crate) async fn start(world: &World, file: Vec<u8>) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::new(10, 88, world.lab().number(), 1), 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = Self { address, requests: Arc::default(), is_stalled: watch::Sender::new(false) };
        let (requests, mut is_stalled) = (Arc::clone(&server.requests), server.is_stalled.subscribe());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut lines = BufReader::new(&mut stream).lines();
                while lines.next_line().await.ok().flatten().is_some_and(|line| !line.is_empty()) {}
                requests.fetch_add(1, Ordering::Relaxed);
                let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", file.len());
                let (first, second) = file.split_at(file.len() / 2);
                // A client may be killed at any time.
                let _ = stream.write_all(&[head.as_bytes(), first].concat()).await;
                let _ = is_stalled.wait_for(|is_stalled| !is_stalled).await;
                let _ = stream.write_all(second).await;
            }
        });
        server
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/disk.img", self.address)
    }

    /// Its address as a list of subnets in `hostd.toml`.
    pub(crate) fn subnets(&self) -> String {
        format!("['{}/32']", self.address.ip())
    }

    pub(crate) fn request_count(&self) -> u32 {
        self.requests.load(Ordering::Relaxed)
    }
}
