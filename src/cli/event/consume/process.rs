//! What a handler gets and leaves: the payload, the variables, and the end of its standard error.

use std::{
    fs::File,
    io::{self, Seek as _, Write as _},
    os::fd::OwnedFd,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::unix::pipe::Receiver,
    sync::watch,
    task::JoinHandle,
    time::timeout,
};

use crate::cli::output::lines;
use quorate_proto::event::v1::RecordedEvent;
use quorate_types::Duration;

/// How much of standard error a reason has, in bytes. A reason may have 1 KiB.
const TAIL_BYTES_MAX: usize = 800;

/// How long to wait for the end of standard error, which a daemon may keep open.
const TAIL_WAIT: Duration = Duration::from_secs(1);

/// Linux refuses to start a program with a variable of 128 KiB.
const VARIABLE_BYTES_MAX: usize = 127 << 10;

/// The variables that describe an event; `None` if they are too long for a process.
pub(super) fn variables(event: &RecordedEvent) -> Option<Vec<(&'static str, String)>> {
    let json = lines::render(&RecordedEvent { data: None, ..event.clone() });
    let text = |bytes: &[u8]| {
        str::from_utf8(bytes)
            .ok()
            .filter(|text| !text.contains('\0'))
            .unwrap_or_default()
            .to_owned()
    };
    (json.len() <= VARIABLE_BYTES_MAX).then(|| {
        vec![
            ("QUORATE_EVENT_STREAM", text(event.stream.as_bytes())),
            ("QUORATE_EVENT_VERSION", event.version.to_string()),
            ("QUORATE_EVENT_POSITION", event.position.to_string()),
            ("QUORATE_EVENT_ID", text(event.id.as_bytes())),
            ("QUORATE_EVENT_TYPE", text(event.r#type.as_bytes())),
            ("QUORATE_EVENT_KEY", text(event.key())),
            ("QUORATE_EVENT_JSON", json),
        ]
    })
}

/// A file with the payload. From a pipe, a handler would read only a part if `quorate` is killed.
pub(super) fn payload(event: &RecordedEvent) -> io::Result<OwnedFd> {
    let mut file = unnamed_file()?;
    file.write_all(event.data.as_deref().unwrap_or_default())?;
    file.rewind()?;
    Ok(file.into())
}

/// The file needs no writable directory, which a container may lack.
#[cfg(target_os = "linux")]
fn unnamed_file() -> io::Result<File> {
    Ok(rustix::fs::memfd_create("payload", rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

#[cfg(not(target_os = "linux"))]
fn unnamed_file() -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let name = crate::cli::common::file::Stored::temporary();
    File::options().read(true).write(true).create_new(true).mode(0o600).open(&name.path)
}

/// Copies a handler's standard error to that of this process, and keeps its end.
pub(super) struct Tail {
    copying: JoinHandle<()>,
    bytes: watch::Receiver<Vec<u8>>,
}

impl Tail {
    /// Also returns the descriptor for the handler.
    pub(super) fn start() -> io::Result<(Self, OwnedFd)> {
        let (reader, writer) = io::pipe()?;
        let mut reader = Receiver::from_owned_fd(reader.into())?;
        let (kept, bytes) = watch::channel(Vec::new());
        let copying = tokio::spawn(async move {
            let mut chunk = vec![0; 8 << 10];
            let mut errors = tokio::io::stderr();
            while let Ok(count @ 1..) = reader.read(&mut chunk).await {
                kept.send_modify(|kept: &mut Vec<u8>| {
                    kept.extend_from_slice(&chunk[..count]);
                    kept.drain(..kept.len().saturating_sub(2 * TAIL_BYTES_MAX));
                });
                let _ = errors.write_all(&chunk[..count]).await;
                let _ = errors.flush().await;
            }
        });
        Ok((Self { copying, bytes }, writer.into()))
    }

    /// The end of the text, once the handler has ended. `...` marks a cut.
    pub(super) async fn finish(self) -> String {
        let _ = timeout(TAIL_WAIT, self.copying).await;
        let bytes = self.bytes.borrow().clone();
        let text = String::from_utf8_lossy(&bytes);
        let text = text.trim();
        match text.char_indices().find(|(at, _)| text.len() - at <= TAIL_BYTES_MAX) {
            Some((at @ 1.., _)) => format!("...{}", &text[at..]),
            _ => text.to_owned(),
        }
    }
}
