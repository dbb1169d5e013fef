//! Reads blocks from the file and sends them, with few system calls for both.

use super::packet::data_header;
use crate::boot::published::Opened;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, MsgFlags, SockaddrIn, sendmsg};
use nix::sys::uio::preadv;
use std::io::{self, IoSlice, IoSliceMut};
use std::{net::UdpSocket, ops::Range, os::fd::AsRawFd};

pub(super) struct BlockSender {
    file: Opened,
    /// Bytes in a block.
    block: u16,
    /// The DATA packets of the blocks `buffered`, one after the other.
    packets: Vec<u8>,
    buffered: Range<u64>,
    /// Whether one call can send many datagrams (`UDP_SEGMENT`, Linux 4.18).
    segmentation: bool,
}

impl BlockSender {
    pub(super) fn new(file: Opened, block: u16) -> Self {
        Self { file, block, packets: Vec::new(), buffered: 0..0, segmentation: true }
    }

    /// A packet that cannot be sent now is no error. It counts as lost, and the timer sends it again.
    pub(super) fn send(
        &mut self,
        socket: &UdpSocket,
        to: SockaddrIn,
        mut blocks: Range<u64>,
    ) -> io::Result<()> {
        let segment = self.block + HEADER as u16;
        while !blocks.is_empty() {
            let count = if self.segmentation { BATCH.min(blocks.end - blocks.start) } else { 1 };
            let control = (count > 1).then_some(ControlMessage::UdpGsoSegments(&segment));
            let packets = [IoSlice::new(self.packets(blocks.start, count)?)];
            match sendmsg(socket.as_raw_fd(), &packets, control.as_slice(), MsgFlags::MSG_DONTWAIT, Some(&to))
            {
                // EIO: the interface has no checksum offload. The others: an old kernel or an unusual route.
                Err(Errno::EIO | Errno::EINVAL | Errno::ENOPROTOOPT | Errno::EMSGSIZE) if count > 1 => {
                    self.segmentation = false;
                    continue;
                }
                Ok(_) | Err(Errno::EAGAIN | Errno::ENOBUFS | Errno::EINTR) => {}
                Err(Errno::ENETDOWN | Errno::ENETUNREACH | Errno::ECONNREFUSED | Errno::EHOSTUNREACH) => {}
                Err(errno) => return Err(errno.into()),
            }
            blocks.start += count;
        }
        Ok(())
    }

    fn packets(&mut self, first: u64, count: u64) -> io::Result<&[u8]> {
        if first < self.buffered.start || first + count > self.buffered.end {
            self.read_from(first)?;
        }
        let stride = usize::from(self.block) + HEADER;
        let packets = &self.packets[(first - self.buffered.start) as usize * stride..];
        Ok(&packets[..packets.len().min(count as usize * stride)])
    }

    /// Fills the buffer, beginning with block `first`. The file's last block is short or empty.
    fn read_from(&mut self, first: u64) -> io::Result<()> {
        let block = u64::from(self.block);
        let offset = (first - 1) * block;
        let bytes = (self.file.size - offset).min(BATCH * block);
        let count = (bytes / block + 1).min(BATCH);
        self.packets.resize(bytes as usize + count as usize * HEADER, 0);
        let mut parts = Vec::with_capacity(count as usize);
        for (packet, number) in self.packets.chunks_mut(block as usize + HEADER).zip(first..) {
            packet[..HEADER].copy_from_slice(&data_header(number));
            parts.push(IoSliceMut::new(&mut packet[HEADER..]));
        }
        if preadv(&self.file.file, &mut parts, offset.cast_signed())? < bytes as usize {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.buffered = first..first + count;
        Ok(())
    }
}

const HEADER: usize = 4;
/// Blocks for each system call. One call sends at most 64 datagrams and 65,507 bytes.
const BATCH: u64 = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use muster_protocol::ids::Digest;
    use std::io::Write;

    fn sender(bytes: &[u8], block: u16) -> BlockSender {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        BlockSender::new(
            Opened { file: file.into(), size: bytes.len() as u64, digest: Digest([0; 32]) },
            block,
        )
    }

    #[test]
    fn a_window_arrives_as_its_datagrams() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let to = SockaddrIn::new(127, 0, 0, 1, socket.local_addr().unwrap().port());
        for (size, block, blocks) in [
            (1468 * 64 + 10, 1468, 1..65),
            // The last block is short, or empty.
            (1468 * 3 + 7, 1468, 2..5),
            (1468 * 3, 1468, 1..5),
            (8 * 32, 8, 1..34),
            (1000, 512, 2..3),
            (0, 512, 1..2),
        ] {
            let bytes: Vec<u8> = (0..251).cycle().take(size).collect();
            let mut sender = sender(&bytes, block);
            for segmentation in [true, false] {
                sender.segmentation = segmentation;
                sender.send(&socket, to, blocks.clone()).unwrap();
                assert_eq!(sender.segmentation, segmentation, "loopback can segment");
                for number in blocks.clone() {
                    let mut datagram = [0; 2000];
                    let length = socket.recv(&mut datagram).unwrap();
                    let data = bytes.chunks(block.into()).nth(number as usize - 1).unwrap_or_default();
                    assert_eq!(datagram[..length], [&data_header(number), data].concat());
                }
            }
        }
    }

    #[test]
    fn a_file_that_is_cut_short_is_an_error() {
        let mut sender = sender(&[0; 8192], 1468);
        sender.file.file.set_len(2000).unwrap();
        assert_eq!(sender.packets(1, 4).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
