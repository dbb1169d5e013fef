//! Stands in for a webhook of Slack or Discord: it records each request's body, and answers as the test says.

use crate::locked;
use netns::Netns;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// The secret part of the URLs. It is too short for the support bundle's redaction of keys.
pub const TOKEN: &str = "hunter2";

#[derive(Debug, Clone, Copy)]
pub enum Reply {
    Status(u16),
    /// Status 429 with this header.
    RetryAfter(&'static str),
    /// The connection stays open until the client gives up.
    Never,
}

#[derive(Clone)]
pub struct MockWebhook {
    address: SocketAddr,
    reply: Arc<Mutex<Reply>>,
    bodies: Arc<Mutex<Vec<String>>>,
}

impl MockWebhook {
    pub fn on_loopback() -> Self {
        Self::start(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap())
    }

    /// Listens at this address of a host in the LAN.
    pub fn on_host(host: &Netns, address: Ipv4Addr) -> Self {
        Self::start(host.run(move || TcpListener::bind((address, 0))).join().unwrap().unwrap())
    }

    fn start(listener: TcpListener) -> Self {
        let reply = Arc::new(Mutex::new(Reply::Status(200)));
        let mock = Self { address: listener.local_addr().unwrap(), reply, bodies: Arc::default() };
        let server = mock.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = server.clone();
                std::thread::spawn(move || server.answer_request(&stream));
            }
        });
        mock
    }

    pub fn slack_url(&self) -> String {
        format!("http://{}/services/t/b/{TOKEN}", self.address)
    }

    pub fn discord_url(&self) -> String {
        format!("http://{}/api/webhooks/1/{TOKEN}", self.address)
    }

    pub fn reply_with(&self, reply: Reply) {
        *locked(&self.reply) = reply;
    }

    /// The bodies of all requests so far, including the refused ones.
    pub fn bodies(&self) -> Vec<String> {
        locked(&self.bodies).clone()
    }

    fn answer_request(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        let mut length = 0;
        for line in reader.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()) {
            if let Some(value) = line.to_lowercase().strip_prefix("content-length: ") {
                length = value.parse().unwrap();
            }
        }
        let body = io::read_to_string(reader.by_ref().take(length))?;
        let reply = *locked(&self.reply);
        locked(&self.bodies).push(body);
        let head = match reply {
            Reply::Status(status) => format!("{status} Mock"),
            Reply::RetryAfter(seconds) => format!("429 Mock\r\nRetry-After: {seconds}"),
            Reply::Never => return io::copy(&mut reader, &mut io::sink()).map(drop),
        };
        stream.write_all(
            format!("HTTP/1.1 {head}\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok").as_bytes(),
        )
    }
}
