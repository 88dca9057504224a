//! A stream that waits for its reader, but not for ever.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// An answer up to this is written in one piece: `send` is cheaper than `writev`, which goes by the layer of files.
const JOINED_BYTES: usize = 1 << 10;

/// A stream whose writes fail once nothing could be written for `patience`: a client that does not
/// read its answer pins memory and a connection.
#[derive(Debug)]
pub(super) struct Patient<S> {
    stream: S,
    patience: Duration,
    /// Runs while a write waits.
    waiting: Option<Pin<Box<Sleep>>>,
}

impl<S> Patient<S> {
    /// Wraps a stream.
    pub(super) fn new(stream: S, patience: Duration) -> Self {
        Self { stream, patience, waiting: None }
    }

    fn watch<T>(&mut self, context: &mut Context<'_>, progress: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if progress.is_ready() {
            self.waiting = None;
            return progress;
        }
        let patience = self.patience;
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(tokio::time::sleep(patience)));
        ready!(waiting.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Patient<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Patient<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let progress = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.watch(cx, progress)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let (stream, mut room) = (Pin::new(&mut self.stream), [0; JOINED_BYTES]);
        let progress = match joined(slices, &mut room) {
            Some(bytes) => stream.poll_write(cx, bytes),
            None => stream.poll_write_vectored(cx, slices),
        };
        self.watch(cx, progress)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let progress = Pin::new(&mut self.stream).poll_flush(cx);
        self.watch(cx, progress)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// The slices one after the other; none if `room` is too short.
fn joined<'a>(slices: &[io::IoSlice<'_>], room: &'a mut [u8]) -> Option<&'a [u8]> {
    let mut end = 0;
    for slice in slices {
        room.get_mut(end..)?.get_mut(..slice.len())?.copy_from_slice(slice);
        end += slice.len();
    }
    room.get(..end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn head_and_body_arrive_as_they_were_whether_they_are_joined_or_not() {
        for body_bytes in [0, JOINED_BYTES - 4, JOINED_BYTES - 3, 2 * JOINED_BYTES] {
            let (mut patient, body) = (Patient::new(Vec::new(), Duration::ZERO), vec![7; body_bytes]);
            let written = patient.write_vectored(&[io::IoSlice::new(b"head"), io::IoSlice::new(&body)]).await.unwrap();
            assert_eq!((written, patient.stream), (4 + body_bytes, [b"head", &body[..]].concat()));
        }
    }

    #[tokio::test]
    async fn a_short_answer_is_one_write_and_says_how_much_of_it_was_taken() {
        let (mut room, slices) = ([0; 6], [io::IoSlice::new(b"head"), io::IoSlice::new(b"body")]);
        let mut patient = Patient::new(FirstSlice(&mut room), Duration::ZERO);
        assert_eq!(patient.write_vectored(&slices).await.unwrap(), 6);
        assert_eq!(&room, b"headbo");
    }

    /// Takes what fits of the first slice, as `AsyncWrite` does by default.
    struct FirstSlice<'a>(&'a mut [u8]);

    impl AsyncWrite for FirstSlice<'_> {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Ready(io::Write::write(&mut self.0, bytes))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[test]
    fn a_reader_that_never_reads_is_given_up() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let (near, _far) = tokio::io::duplex(4);
            let mut patient = Patient::new(near, Duration::from_millis(5));
            patient.write_all(b"1234").await.unwrap();
            let error = patient.write_all(b"5").await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        });
    }
}
