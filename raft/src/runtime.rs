//! The interface to everything outside the process: network, wall clock, blocking work.
//!
//! The broker and this crate use no other functions for these purposes. With the feature `simulation`, whole clusters
//! therefore run in one thread and in simulated time (`tests/simulation`). Timers and elapsed time come from
//! `tokio::time`, which the simulation controls. Randomness comes from the operating system, which the simulation
//! replaces.

use std::time::SystemTime;

use tokio::task::JoinHandle;

#[cfg(not(feature = "simulation"))]
pub mod net {
    pub use tokio::net::{TcpListener, TcpStream};
}

#[cfg(feature = "simulation")]
pub mod net {
    pub use turmoil::net::{TcpListener, TcpStream};
}

/// Sets TCP_NODELAY and TCP keepalive. The load balancers of AWS drop an idle connection after 350 s, those of Azure
/// after 240 s.
pub fn prepare_socket(stream: &net::TcpStream) -> std::io::Result<()> {
    #[cfg(not(feature = "simulation"))]
    socket2::SockRef::from(stream)
        .set_tcp_keepalive(&socket2::TcpKeepalive::new().with_time(std::time::Duration::from_secs(120)))?;
    stream.set_nodelay(true)
}

/// The wall clock. Use it for timestamps, never to measure elapsed time.
pub fn now() -> SystemTime {
    #[cfg(feature = "simulation")]
    if let Some(since_epoch) = turmoil::since_epoch() {
        return SystemTime::UNIX_EPOCH + since_epoch;
    }
    SystemTime::now()
}

/// Runs blocking work, such as disk access, outside the async threads.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    #[cfg(feature = "simulation")]
    return tokio::spawn(async move {
        crate::simulation::wait_for_disk_delay().await;
        work()
    });
    #[cfg(not(feature = "simulation"))]
    tokio::task::spawn_blocking(work)
}
