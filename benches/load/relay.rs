//! The work that every broker has to do for produced bytes: receive them, compute their checksum, and send them to the
//! store. Its CPU time shows how fast the machine is at the moment.

use std::hint::black_box;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context as _, Result};
use milepost_storage::crc32c;

use crate::cluster::CACHE_BYTES;
use crate::statistics::cpu_per_gb;

const BATCH_BYTES: usize = 64 << 10;
const OBJECT_BYTES: usize = 7 << 20;

/// Relays about this many bytes between two threads with blocking calls. Returns the CPU seconds per GB of the relay.
pub fn relay_cpu_per_gb(bytes: u64) -> Result<f64> {
    let objects = (bytes as usize).div_ceil(OBJECT_BYTES);
    let (mut producer, mut input) = socket_pair()?;
    let (mut output, mut store) = socket_pair()?;
    // Both end when the relay closes its sockets.
    thread::spawn(move || while producer.write_all(&[1; BATCH_BYTES]).is_ok() {});
    thread::spawn(move || {
        let mut buffer = vec![0; 4 * BATCH_BYTES];
        while store.read_exact(&mut buffer).is_ok() {}
    });
    // Each object takes the memory of the oldest one, as in a full cache.
    let mut cache = vec![vec![1; OBJECT_BYTES]; CACHE_BYTES as usize / OBJECT_BYTES];
    let before = thread_cpu()?;
    for position in (0..cache.len()).cycle().take(objects) {
        for batch in cache[position].chunks_mut(BATCH_BYTES) {
            input.read_exact(batch)?;
            black_box(crc32c(batch));
        }
        output.write_all(&cache[position])?;
    }
    Ok(cpu_per_gb(thread_cpu()? - before, (objects * OBJECT_BYTES) as u64))
}

fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let client = TcpStream::connect(listener.local_addr()?)?;
    client.set_nodelay(true)?;
    Ok((client, listener.accept()?.0))
}

fn thread_cpu() -> Result<Duration> {
    let text = fs::read_to_string("/proc/thread-self/schedstat")?;
    Ok(Duration::from_nanos(text.split_whitespace().next().context("schedstat is empty")?.parse()?))
}
