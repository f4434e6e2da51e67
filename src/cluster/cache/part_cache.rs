use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use foyer::{
    BlockEngineConfig, DeviceBuilder, FsDeviceBuilder, HybridCache, HybridCacheBuilder, HybridCacheProperties,
    LruConfig, PsyncIoEngineConfig, RecoverMode,
};
use milepost_base::config::CacheDiskConfig;

use crate::cache::CacheOpenError;
use crate::cache::checked::CachedBytes;
use crate::cache::part_key::PartKey;
use crate::cache::part_layout::PartLayout;

/// Memory per entry in addition to its bytes.
const ENTRY_BYTES: usize = 128;

/// Room for at least two of the largest parts. Parts that arrive faster than the disk writes are not kept there.
const WRITE_BUFFER_BYTES: usize = 64 << 20;

/// Config of the disk tier, which keeps the parts evicted from memory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskCacheConfig {
    /// A directory that no other broker uses.
    pub dir: PathBuf,
    /// Should be several blocks of 16 MiB, because eviction frees whole blocks.
    pub capacity_bytes: usize,
}

/// The cached parts, in memory and in the optional disk tier. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct PartCache {
    pub cache: HybridCache<PartKey, CachedBytes>,
    /// The lock file of the directory, locked while the disk tier is in use.
    _lock: Option<Arc<File>>,
}

impl PartCache {
    /// # Errors
    /// The directory cannot be used.
    pub async fn open(
        capacity_bytes: usize,
        layout: &PartLayout,
        cluster_prefix: &str,
        disk: Option<&DiskCacheConfig>,
    ) -> Result<PartCache, CacheOpenError> {
        // Each shard must have room for several parts, otherwise one part evicts all others.
        let shards = (capacity_bytes as u64 / (8 * layout.part_bytes_max())).clamp(1, 8) as usize;
        let builder = HybridCacheBuilder::new()
            .with_name("parts")
            // Do not write the parts in memory to disk at shutdown: that would take too long, and they can be fetched
            // again.
            .with_flush_on_close(false)
            .memory(capacity_bytes)
            .with_shards(shards)
            .with_eviction_config(LruConfig { high_priority_pool_ratio: 0.5 })
            .with_weighter(|_: &PartKey, cached: &CachedBytes| ENTRY_BYTES + cached.bytes.memory_bytes())
            .storage();
        let Some(disk) = disk else {
            let failed = |e: foyer::Error| CacheOpenError { dir: "none".to_owned(), reason: e.to_string() };
            let cache = builder.build().await.map_err(failed)?;
            return Ok(PartCache { cache, _lock: None });
        };
        // Object names are unique only within a cluster and incarnation, and part numbers only within a layout.
        let dir = disk.dir.join(format!("{cluster_prefix}.{}.{}", layout.head_bytes, layout.chunk_bytes));
        let failed = |reason: String| CacheOpenError { dir: dir.display().to_string(), reason };
        DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(|e| failed(e.to_string()))?;
        let lock = File::create(dir.join("lock")).map_err(|e| failed(e.to_string()))?;
        lock.try_lock().map_err(|e| failed(format!("another broker uses it: {e}")))?;
        let block_bytes = CacheDiskConfig::block_bytes(disk.capacity_bytes);
        remove_unused_blocks(&dir, block_bytes, disk.capacity_bytes / block_bytes)
            .map_err(|e| failed(e.to_string()))?;
        // foyer's device with a single file prints to stdout, and is meant for raw disks.
        let device = FsDeviceBuilder::new(&dir).with_capacity(disk.capacity_bytes).build();
        let device = device.map_err(|e| failed(e.to_string()))?;
        let engine = BlockEngineConfig::<PartKey, CachedBytes, HybridCacheProperties>::new(device)
            .with_block_size(block_bytes)
            .with_buffer_pool_size(WRITE_BUFFER_BYTES)
            .with_submit_queue_size_threshold(WRITE_BUFFER_BYTES);
        let cache = builder
            .with_io_engine_config(PsyncIoEngineConfig::new())
            .with_engine_config(engine)
            .with_recover_mode(RecoverMode::Quiet)
            .build()
            .await
            .map_err(|e| failed(e.to_string()))?;
        Ok(PartCache { cache, _lock: Some(Arc::new(lock)) })
    }
}

/// After a change of the capacity, foyer would leave these files on the disk.
fn remove_unused_blocks(dir: &Path, block_bytes: usize, blocks: usize) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let Some(number) = entry.file_name().to_str().and_then(block_number) else { continue };
        if number >= blocks || entry.metadata()?.len() != block_bytes as u64 {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn block_number(file_name: &str) -> Option<usize> {
    file_name.strip_prefix("foyer-")?.rsplit('-').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use milepost_types::ObjectId;

    use super::*;
    use crate::cache::DEFAULT_LAYOUT;

    #[tokio::test]
    async fn a_large_disk_tier_has_few_files_and_none_remain_after_a_change_of_its_size() {
        let dir = tempfile::tempdir().unwrap();
        for (capacity_bytes, blocks) in [(4 << 30, 256), (1 << 30, 64), (100 << 30, 200), (1 << 40, 256)] {
            let disk = DiskCacheConfig { dir: dir.path().into(), capacity_bytes };
            let parts = PartCache::open(1000, &DEFAULT_LAYOUT, "cluster", Some(&disk)).await.unwrap();
            let key = |sequence| PartKey { name: ObjectId { sequence, ..ObjectId::default() }.into(), part: 0 };
            (0..3).for_each(|sequence| drop(parts.cache.insert(key(sequence), Bytes::from(vec![7; 800]).into())));
            parts.cache.storage().wait().await;
            assert!(parts.cache.get(&key(0)).await.unwrap().unwrap().value().bytes == vec![7; 800]);
            parts.cache.close().await.unwrap();
            let own = fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap().path();
            let sizes = fs::read_dir(own).unwrap().map(|entry| entry.unwrap().metadata().unwrap().len() as usize);
            assert_eq!(Vec::from_iter(sizes.filter(|len| *len > 0)), vec![capacity_bytes / blocks; blocks]);
        }
    }
}
