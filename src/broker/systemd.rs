//! Reports the readiness of a broker to systemd (`Type=notify`). The protocol is described in sd_notify(3).

use std::ffi::{OsStr, OsString};
use std::io;
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use milepost_admin::console::{Readiness, ReadinessState};
use tokio::time::timeout;
use tracing::warn;

const SEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends each change of the readiness to `socket`, the value of `NOTIFY_SOCKET`. Returns after it has sent that the broker
/// is stopping.
pub async fn notify_systemd(socket: OsString, readiness: Readiness) {
    let mut states = readiness.subscribe();
    loop {
        let state = states.borrow_and_update().clone();
        if let Err(error) = send(&socket, &message(&state)).await {
            warn!(socket = %socket.display(), %error, "notifying systemd failed");
        }
        if state == ReadinessState::Stopping || states.changed().await.is_err() {
            return;
        }
    }
}

fn message(state: &ReadinessState) -> String {
    let change = match state {
        ReadinessState::Serving => "READY=1\n",
        ReadinessState::Stopping => "STOPPING=1\n",
        _ => "",
    };
    // A reason can contain text of another broker, and each line is a command.
    format!("{change}STATUS={}\n", state.to_string().replace('\n', " "))
}

async fn send(socket: &OsStr, message: &str) -> io::Result<()> {
    let address = match socket.as_encoded_bytes() {
        #[cfg(target_os = "linux")]
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    let sender = UnixDatagram::unbound()?;
    sender.connect_addr(&address)?;
    sender.set_nonblocking(true)?;
    timeout(SEND_TIMEOUT, tokio::net::UnixDatagram::from_std(sender)?.send(message.as_bytes())).await??;
    Ok(())
}
