//! A TFTP client that follows the RFCs, or does what a test wants.

use std::{
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    time::{Duration, Instant},
};

/// A packet from the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Said {
    Data { block: u16, bytes: Vec<u8> },
    Oack(Vec<(String, String)>),
    Error { code: u16, text: String },
}

/// A client's socket.
pub(crate) struct Client {
    pub(crate) socket: UdpSocket,
    pub(crate) server: Ipv4Addr,
}

impl Client {
    /// Must run on a host's thread. Port 0 means any port.
    pub(crate) fn new(server: Ipv4Addr, port: u16) -> Self {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)).unwrap();
        socket2::SockRef::from(&socket).set_recv_buffer_size(1 << 20).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        Self { socket, server }
    }

    /// Sends to port 69.
    pub(crate) fn ask(&self, bytes: &[u8]) {
        self.socket.send_to(bytes, (self.server, 69)).unwrap();
    }

    pub(crate) fn say(&self, bytes: &[u8], to: SocketAddr) {
        self.socket.send_to(bytes, to).unwrap();
    }

    /// The next packet, or `None` after the time-out.
    pub(crate) fn hear(&self) -> Option<(Said, SocketAddr)> {
        let mut buffer = [0; 2048];
        match self.socket.recv_from(&mut buffer) {
            Ok((length, from)) => Some((said(&buffer[..length]), from)),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => None,
            Err(error) => panic!("{error}"),
        }
    }

    pub(crate) fn get(&self, name: &str, options: &[(&str, &str)]) -> Vec<u8> {
        let mut file = Vec::new();
        self.download(name, options, None, |block, _| file.extend_from_slice(block));
        file
    }

    /// Passes each block and the server's port to `take`, until the file ends or the time `until` has come.
    /// Asks again after a second of silence. Allocates nothing for a block, because the bench uses it, too.
    pub(crate) fn download(
        &self,
        name: &str,
        options: &[(&str, &str)],
        until: Option<Instant>,
        mut take: impl FnMut(&[u8], SocketAddr),
    ) {
        self.socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
        let request = read_request(name.as_bytes(), options);
        self.ask(&request);
        let (mut block_size, mut window, mut in_window) = (512, 1, 0);
        let (mut arrived, mut server, mut silences) = (0_u16, None, 0);
        let mut buffer = [0; 70_000];
        while in_window > 0 || until.is_none_or(|until| Instant::now() < until) {
            let Ok((length, from)) = self.socket.recv_from(&mut buffer) else {
                (silences, in_window) = (silences + 1, 0);
                assert!(silences < 60, "the server fell silent");
                match server {
                    None => self.ask(&request),
                    Some(server) => self.say(&ack(arrived), server),
                }
                continue;
            };
            silences = 0;
            // Other servers start another transfer for a repeated request. The first one that is heard counts.
            if *server.get_or_insert(from) != from {
                continue;
            }
            let ahead = u16::from_be_bytes([buffer[2], buffer[3]]).wrapping_sub(arrived).cast_signed();
            let acknowledge = match buffer[1] {
                DATA if ahead == 1 => {
                    (arrived, in_window) = (arrived.wrapping_add(1), in_window + 1);
                    take(&buffer[4..length], from);
                    if length - 4 < block_size {
                        return self.say(&ack(arrived), from);
                    }
                    in_window == window
                }
                // A block that comes again is acknowledged again. A gap is reported once.
                DATA => ahead <= 0 || in_window > 0,
                _ => {
                    let said = said(&buffer[..length]);
                    let Said::Oack(granted) = said else { panic!("{said:?}") };
                    let value = |option| granted.iter().find(|(name, _)| name == option)?.1.parse().ok();
                    (block_size, window) =
                        (value("blksize").unwrap_or(512), value("windowsize").unwrap_or(1));
                    arrived == 0
                }
            };
            if acknowledge {
                in_window = 0;
                self.say(&ack(arrived), from);
            }
        }
        if let Some(server) = server {
            self.say(b"\0\x05\0\0time is up\0", server);
        }
    }
}

const DATA: u8 = 3;

pub(crate) fn read_request(name: &[u8], options: &[(&str, &str)]) -> Vec<u8> {
    let mut bytes = vec![0, 1];
    bytes.extend_from_slice(name);
    bytes.extend_from_slice(b"\0octet\0");
    for (name, value) in options {
        bytes.extend_from_slice(name.as_bytes());
        bytes.push(0);
        bytes.extend_from_slice(value.as_bytes());
        bytes.push(0);
    }
    bytes
}

pub(crate) fn ack(block: u16) -> [u8; 4] {
    let [high, low] = block.to_be_bytes();
    [0, 4, high, low]
}

fn said(bytes: &[u8]) -> Said {
    let number = u16::from_be_bytes([bytes[2], bytes[3]]);
    match bytes[1] {
        DATA => Said::Data { block: number, bytes: bytes[4..].into() },
        5 => Said::Error {
            code: number,
            text: String::from_utf8_lossy(&bytes[4..]).trim_end_matches('\0').into(),
        },
        6 => {
            let texts: Vec<String> = bytes[2..]
                .split(|byte| *byte == 0)
                .map(|text| String::from_utf8_lossy(text).into())
                .collect();
            Said::Oack(texts.chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect())
        }
        other => panic!("operation {other}"),
    }
}
