//! Receives batches of datagrams with one `recvmmsg` call into preallocated buffers, with each datagram's
//! timestamp, destination and interface.
//!
//! nix's `recvmmsg` is not used, because it does not reset the lengths that the kernel writes into the
//! headers: after an IPv4 datagram, the longer IPv6 addresses would be truncated.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd as _, BorrowedFd};

use agent_common::wire::FRAME_MAX;

pub const BATCH: usize = 16;
/// One byte more than a frame, so that an oversized datagram is not mistaken for a valid one.
const PAYLOAD_MAX: usize = FRAME_MAX + 1;
/// Enough for a timestamp and the packet info of either family, in 64-bit words.
const CONTROL_WORDS: usize = 16;
/// Enough for a `struct sockaddr_in6`, in 64-bit words.
const SOURCE_WORDS: usize = 4;
/// Length of struct cmsghdr: a length and two integers.
const CONTROL_HEADER: usize = size_of::<libc::cmsghdr>();

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Datagram<'a> {
    pub payload: &'a [u8],
    /// The arrival time, in nanoseconds of CLOCK_REALTIME.
    pub stamp_wall_ns: Option<u64>,
    pub destination: Option<IpAddr>,
    /// The interface on which it arrived.
    pub index: Option<u32>,
    pub source: Option<IpAddr>,
}

/// The buffers for one datagram.
#[derive(Clone, Copy)]
struct Buffer {
    payload: [u8; PAYLOAD_MAX],
    control: [u64; CONTROL_WORDS],
    source: [u64; SOURCE_WORDS],
    payload_len: usize,
    control_len: usize,
    source_len: usize,
}

/// The buffers for one batch of datagrams.
pub struct Batch {
    buffers: Box<[Buffer]>,
    filled: usize,
}

impl Default for Batch {
    fn default() -> Self {
        let buffer = Buffer {
            payload: [0; PAYLOAD_MAX],
            control: [0; CONTROL_WORDS],
            source: [0; SOURCE_WORDS],
            payload_len: 0,
            control_len: 0,
            source_len: 0,
        };
        Self { buffers: vec![buffer; BATCH].into_boxed_slice(), filled: 0 }
    }
}

impl Batch {
    /// Reads up to [`BATCH`] pending datagrams, and returns whether there may be more. An error, such as a
    /// queued ICMP error, yields an empty batch and is cleared by this call.
    pub fn receive(&mut self, socket: BorrowedFd<'_>) -> bool {
        let mut iovecs = [libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 }; BATCH];
        // SAFETY: all of msghdr is integers and pointers, for which zeroes are valid.
        let mut headers: [libc::mmsghdr; BATCH] = unsafe { std::mem::zeroed() };
        for ((header, iovec), buffer) in headers.iter_mut().zip(&mut iovecs).zip(&mut self.buffers) {
            iovec.iov_base = buffer.payload.as_mut_ptr().cast();
            iovec.iov_len = PAYLOAD_MAX;
            header.msg_hdr.msg_iov = iovec;
            header.msg_hdr.msg_iovlen = 1;
            header.msg_hdr.msg_control = buffer.control.as_mut_ptr().cast();
            header.msg_hdr.msg_controllen = size_of_val(&buffer.control) as _;
            header.msg_hdr.msg_name = buffer.source.as_mut_ptr().cast();
            header.msg_hdr.msg_namelen = size_of_val(&buffer.source) as libc::socklen_t;
        }
        let flags = libc::MSG_DONTWAIT as _;
        // SAFETY: each header points into `iovecs` and `buffers`, which outlive the call and are not used meanwhile.
        let read = unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                headers.as_mut_ptr(),
                BATCH as libc::c_uint,
                flags,
                std::ptr::null_mut(),
            )
        };
        self.filled = usize::try_from(read).unwrap_or(0);
        for (header, buffer) in headers.iter().zip(&mut self.buffers).take(self.filled) {
            buffer.payload_len = header.msg_len as usize;
            buffer.control_len = header.msg_hdr.msg_controllen as _;
            buffer.source_len = header.msg_hdr.msg_namelen as usize;
        }
        self.filled == BATCH
    }

    /// Returns the datagrams of the last batch.
    pub fn datagrams(&self) -> impl Iterator<Item = Datagram<'_>> {
        self.buffers.iter().take(self.filled).filter_map(|buffer| {
            let source: [u8; SOURCE_WORDS * 8] = bytes(&buffer.source);
            let source = source.get(..buffer.source_len).and_then(address);
            let payload = buffer.payload.get(..buffer.payload_len)?;
            let mut datagram = Datagram { payload, source, ..Datagram::default() };
            let control: [u8; CONTROL_WORDS * 8] = bytes(&buffer.control);
            read_control(control.get(..buffer.control_len)?, &mut datagram);
            Some(datagram)
        })
    }
}

fn bytes<const N: usize>(words: &[u64]) -> [u8; N] {
    let mut bytes = [0; N];
    for (bytes, word) in bytes.as_chunks_mut().0.iter_mut().zip(words) {
        *bytes = word.to_ne_bytes();
    }
    bytes
}

/// Parses a `struct sockaddr_in` (family, port, address) or `struct sockaddr_in6` (family, port, flow info,
/// address).
fn address(name: &[u8]) -> Option<IpAddr> {
    match i32::from(u16::from_ne_bytes(array(name, 0)?)) {
        libc::AF_INET => array::<4>(name, 4).map(|octets| IpAddr::V4(Ipv4Addr::from(octets))),
        libc::AF_INET6 => array::<16>(name, 8).map(|octets| Ipv6Addr::from(octets).to_canonical()),
        _ => None,
    }
}

/// Walks the control messages (cmsg(3)): length of the message with its header, level, type, then the data.
fn read_control(mut rest: &[u8], datagram: &mut Datagram<'_>) {
    while let Some((length, level, kind)) = control_header(rest) {
        let data = rest.get(CONTROL_HEADER..length).unwrap_or(&[]);
        match (level, kind) {
            (libc::SOL_SOCKET, libc::SCM_TIMESTAMPNS) => datagram.stamp_wall_ns = wall_ns(data),
            // struct in_pktinfo: interface, address of the socket, destination in the header
            (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                datagram.index = array(data, 0).map(u32::from_ne_bytes);
                datagram.destination = array::<4>(data, 8).map(IpAddr::from);
            }
            // struct in6_pktinfo: destination, interface
            (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                datagram.destination = array::<16>(data, 0).map(IpAddr::from);
                datagram.index = array(data, 16).map(u32::from_ne_bytes);
            }
            _ => {}
        }
        let next = length.checked_next_multiple_of(size_of::<usize>());
        rest = next.and_then(|next| rest.get(next..)).unwrap_or(&[]);
    }
}

fn control_header(bytes: &[u8]) -> Option<(usize, i32, i32)> {
    let length = usize::from_ne_bytes(array(bytes, 0)?);
    let level = i32::from_ne_bytes(array(bytes, size_of::<usize>())?);
    let kind = i32::from_ne_bytes(array(bytes, size_of::<usize>() + 4)?);
    (length >= CONTROL_HEADER).then_some((length, level, kind))
}

/// Parses a native `struct timespec` into nanoseconds.
fn wall_ns(data: &[u8]) -> Option<u64> {
    let seconds = libc::c_long::from_ne_bytes(array(data, 0)?);
    let nanoseconds = libc::c_long::from_ne_bytes(array(data, size_of::<libc::c_long>())?);
    let seconds = u64::try_from(seconds).ok()?;
    seconds.checked_mul(1_000_000_000)?.checked_add(u64::try_from(nanoseconds).ok()?)
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::{BATCH, Batch, Datagram, read_control};
    use std::net::{IpAddr, Ipv4Addr, UdpSocket};
    use std::os::fd::AsFd;

    use nix::sys::socket::{setsockopt, sockopt};

    #[test]
    fn each_datagram_has_its_payload_timestamp_destination_and_interface() {
        let receiver = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        setsockopt(&receiver, sockopt::ReceiveTimestampns, &true).expect("stamps");
        setsockopt(&receiver, sockopt::Ipv4PacketInfo, &true).expect("packet information");
        let sender = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        let to = receiver.local_addr().expect("an address");
        let before = crate::clock::wall_ns();
        for payload in 0..=BATCH as u8 {
            sender.send_to(&[payload; 3], to).expect("sent");
        }

        let mut batch = Batch::default();
        assert!(batch.receive(receiver.as_fd()), "a full batch means more");
        assert_eq!(batch.datagrams().count(), BATCH);
        for (datagram, sequence) in batch.datagrams().zip(0u8..) {
            assert_eq!(datagram.payload, [sequence; 3]);
            assert_eq!(datagram.destination, Some(IpAddr::V4(Ipv4Addr::LOCALHOST)));
            assert_eq!(datagram.source, datagram.destination);
            assert!(datagram.index.is_some_and(|index| index > 0));
            let stamp = datagram.stamp_wall_ns.expect("stamped");
            assert!(stamp + 1_000_000_000 > before && stamp <= crate::clock::wall_ns());
        }
        for left in [1, 0] {
            assert!(!batch.receive(receiver.as_fd()));
            assert_eq!(batch.datagrams().count(), left);
        }
    }

    #[test]
    fn parsing_stops_at_a_malformed_control_message() {
        let mut datagram = Datagram::default();
        for length in [0usize, 3, 15, 4096, usize::MAX - 3] {
            let mut bytes = length.to_ne_bytes().to_vec();
            bytes.extend([0xff; 16]);
            read_control(&bytes, &mut datagram);
        }
        assert_eq!(datagram.stamp_wall_ns, None);
    }
}
