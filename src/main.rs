use std::process::ExitCode;

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Options of jemalloc, which reads this symbol when the process starts. All buffers above 32 KiB share one arena, so that
/// new frames and objects take the memory of evicted ones, whichever thread receives them. Otherwise they cause page faults, and
/// the process needs a fifth more memory. Without background threads, that arena would return its memory to the system
/// immediately. `cache_oblivious` would add 4 KiB to every large frame. By default, a thread may trim its cache of small buffers
/// after each 64 KiB that it allocates. With large frames, it would then discard those that the next object needs.
#[cfg(feature = "jemalloc")]
#[expect(unsafe_code, reason = "the symbol has the type that jemalloc expects: a pointer to a C string")]
#[unsafe(export_name = "_rjem_malloc_conf")]
pub static JEMALLOC_OPTIONS: &[u8; 100] =
    b"background_thread:true,oversize_threshold:32768,cache_oblivious:false,tcache_gc_incr_bytes:16777216\0";

fn main() -> ExitCode {
    milepost::run_program()
}
