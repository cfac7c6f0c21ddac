//! A socket in the process of an application. The application may close its descriptor at any time, as daemons do, and
//! give the number to a file of its own.

use super::wait::Deadlines;
use rustix::fs::fstat;
use rustix::io::{Errno, fcntl_dupfd_cloexec, ioctl_fionbio};
use rustix::net::addr::SocketAddrArg;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with, sockopt};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

/// A program that has closed its standard streams may still print, or open them again.
const FIRST_DESCRIPTOR: RawFd = 3;

/// What a socket can connect to.
pub(super) trait Address: SocketAddrArg {
    fn family(&self) -> AddressFamily;
}

impl Address for SocketAddrUnix {
    fn family(&self) -> AddressFamily {
        AddressFamily::UNIX
    }
}

impl Address for SocketAddr {
    fn family(&self) -> AddressFamily {
        if self.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 }
    }
}

/// A stream socket. Whoever keeps it between two calls of the application asks [`Socket::is_owned`] before using it.
#[derive(Debug)]
pub(super) struct Socket {
    /// None only while it is dropped.
    descriptor: Option<OwnedFd>,
    /// Its device and inode.
    file: (u64, u64),
}

impl Socket {
    /// Connects. Every wait ends at the deadline, even if signals interrupt it.
    pub fn connect(address: &impl Address, deadlines: Deadlines) -> io::Result<Self> {
        let socket = Self::new(address.family(), SocketFlags::empty())?;
        let mut limit = deadlines.begin();
        loop {
            sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(limit.remaining()?))?;
            match connect(&socket, address) {
                Ok(()) | Err(Errno::ISCONN) => return Ok(socket),
                Err(Errno::INTR) => limit.interrupted(),
                Err(Errno::INPROGRESS | Errno::ALREADY) => return Err(io::ErrorKind::TimedOut.into()),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Starts to connect. The socket stays non-blocking until [`Socket::set_blocking`].
    pub fn connect_nonblocking(address: &impl Address) -> io::Result<Self> {
        let socket = Self::new(address.family(), SocketFlags::NONBLOCK)?;
        match connect(&socket, address) {
            Ok(()) | Err(Errno::INPROGRESS | Errno::INTR) => Ok(socket),
            Err(error) => Err(error.into()),
        }
    }

    pub fn set_blocking(&self) -> io::Result<()> {
        Ok(ioctl_fionbio(self, false)?)
    }

    /// False if the application has closed the descriptor.
    pub fn is_owned(&self) -> bool {
        fstat(self).is_ok_and(|file| (file.st_dev, file.st_ino) == self.file)
    }

    fn new(family: AddressFamily, flags: SocketFlags) -> io::Result<Self> {
        let mut descriptor = socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC | flags, None)?;
        if descriptor.as_raw_fd() < FIRST_DESCRIPTOR {
            descriptor = fcntl_dupfd_cloexec(&descriptor, FIRST_DESCRIPTOR)?;
        }
        let file = fstat(&descriptor)?;
        Ok(Self { descriptor: Some(descriptor), file: (file.st_dev, file.st_ino) })
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_ref().expect("is not dropped").as_fd()
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if !self.is_owned() {
            std::mem::forget(self.descriptor.take());
        }
    }
}
