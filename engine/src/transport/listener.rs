//! Accepts TCP and Unix connections, and finds out where they come from.

use super::connection_limits::Origin;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::io;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// A source of connections.
pub(super) trait Listener: Sync {
    type Stream;
    fn next(&self) -> BoxFuture<'_, io::Result<(Self::Stream, Origin)>>;
}

impl Listener for TcpListener {
    type Stream = TcpStream;
    fn next(&self) -> BoxFuture<'_, io::Result<(TcpStream, Origin)>> {
        async { self.accept().await.map(|(stream, from)| (stream, Origin::of(from.ip()))) }.boxed()
    }
}

impl Listener for UnixListener {
    type Stream = UnixStream;
    fn next(&self) -> BoxFuture<'_, io::Result<(UnixStream, Origin)>> {
        async {
            let (stream, _) = self.accept().await?;
            // The user is read again and checked when the client sends its hello. An unknown user has no
            // permissions.
            let uid = stream.peer_cred().map_or(u32::MAX, |credentials| credentials.uid());
            Ok((stream, Origin::User(uid)))
        }
        .boxed()
    }
}
